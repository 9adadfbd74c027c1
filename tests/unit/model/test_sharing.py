"""What a task file's gang shares, and which nodes it needs for that."""

from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.errors import CallerError
from intertie.formats.specfile import parse_spec
from intertie.formats.specwriter import format_spec
from intertie.model.sharing import describe_sharing, is_merged, without_merge_options
from intertie.model.spec import TaskSpec
from intertie.model.validate import validate
from intertie.model.validate.defaults import with_defaults
from intertie.model.validate.requests import requirements
from intertie.rules.residency.payload import without_payload
from intertie.sdk.calls.packing import pack
from intertie.wire.canonical import decode_spec, encode_spec
from intertie.wire.tasks import spec_from_pb, spec_to_pb


def parse(gang: str, checkpoint: str = "") -> TaskSpec:
    text = f"run: {{command: [id]}}\ngang: {{nodes: 2, {gang}}}\ncheckpoint: {{{checkpoint}}}"
    return parse_spec(text.encode())


@pytest.mark.parametrize(
    ("gang", "checkpoint", "line", "needs"),
    [
        ("", "", "the ranks share $INTERTIE_CHECKPOINT_DIR ", ["shared"]),
        ("shared: []", "", "the ranks share no directory", []),
        ("shared: [./out/, '${INTERTIE_OUTPUT_DIR}']", "", "out, $INTERTIE_OUTPUT_DIR", ["shared"]),
    ],
)
def test_a_new_gang(gang: str, checkpoint: str, line: str, needs: list[str]) -> None:
    spec = spec_from_pb(spec_to_pb(parse(gang, checkpoint)))
    assert line in "".join(describe_sharing(spec))
    for accepted in (with_defaults(spec), without_payload(pack(spec, Path()).spec)):
        validate(accepted)
        assert list(requirements(accepted)[1:]) == [f"gang_directories>={each}" for each in needs]


def test_only_a_gang_without_the_mark_is_merged() -> None:
    assert is_merged(parse(""))
    assert not is_merged(with_defaults(parse("")))
    assert not is_merged(parse_spec(b"run: {command: [id]}"))


@pytest.mark.parametrize("shared", ["/etc", "a/../..", "''", "$HOME", "'a*'", "a, a/b", "., a"])
def test_bad_directories_are_refused(shared: str) -> None:
    with pytest.raises(CallerError, match=r"gang\.shared"):
        validate(parse(f"shared: [{shared}]"))


@pytest.mark.parametrize(
    ("gang", "checkpoint"),
    [("", "restore: all"), ("", "restore: own"), ("", "shards: [a]"), ("directories: merged", "")],
)
def test_a_task_file_with_an_option_of_the_merge_gets_the_remedy(
    gang: str, checkpoint: str
) -> None:
    with pytest.raises(CallerError, match=r"was removed .* delete it, .* gang\.shared"):
        parse(gang, checkpoint)


def test_a_stored_spec_keeps_its_digest_and_gives_a_valid_new_task() -> None:
    data = b'{"checkpoint":{"restore":"own","shards":["a"]},'
    data += b'"gang":{"nodes":2},"run":{"command":["id"]}}'
    stored = decode_spec(data)
    assert encode_spec(stored) == data
    with pytest.raises(CallerError, match=r"checkpoint\.restore: was removed"):
        validate(stored)
    validate(changed(stored, gang=None))  # The options never had an effect on a single node.
    assert parse_spec(format_spec(without_merge_options(stored)).encode()) == parse("")
