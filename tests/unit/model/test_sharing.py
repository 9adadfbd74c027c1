"""What a task file's gang shares, and which nodes it needs for that."""

from pathlib import Path

import pytest

from intertie.errors import CallerError
from intertie.formats.specfile import parse_spec
from intertie.model.sharing import describe_sharing, sharing_of
from intertie.model.spec import TaskSpec
from intertie.model.validate import validate
from intertie.model.validate.defaults import with_defaults
from intertie.model.validate.requests import requirements
from intertie.rules.residency.payload import without_payload
from intertie.sdk.calls.packing import pack
from intertie.wire.tasks import spec_from_pb, spec_to_pb


def parse(gang: str, checkpoint: str = "") -> TaskSpec:
    text = f"run: {{command: [id]}}\ngang: {{nodes: 2, {gang}}}\ncheckpoint: {{{checkpoint}}}"
    return parse_spec(text.encode())


@pytest.mark.parametrize(
    ("gang", "checkpoint", "line", "needs"),
    [
        ("", "", "the ranks share $INTERTIE_CHECKPOINT_DIR ", ["shared"]),
        ("shared: []", "", "the ranks share no directory", ["own"]),
        ("shared: [./out/, '${INTERTIE_OUTPUT_DIR}']", "", "out, $INTERTIE_OUTPUT_DIR", ["shared"]),
        ("", "restore: all", "warning: ", []),
        ("", "restore: own, shards: [a]", "warning: ", []),
    ],
)
def test_a_new_gang(gang: str, checkpoint: str, line: str, needs: list[str]) -> None:
    spec = spec_from_pb(spec_to_pb(parse(gang, checkpoint)))
    assert line in "".join(describe_sharing(spec))
    for accepted in (with_defaults(spec), without_payload(pack(spec, Path()).spec)):
        validate(accepted)
        assert list(requirements(accepted)[1:]) == [f"gang_directories>={each}" for each in needs]


def test_a_gang_that_version_0_5_has_stored_stays_merged() -> None:
    assert sharing_of(parse("").gang) is None


@pytest.mark.parametrize("shared", ["/etc", "a/../..", "''", "$HOME", "'a*'", "a, a/b", "., a"])
def test_bad_directories_are_refused(shared: str) -> None:
    with pytest.raises(CallerError, match=r"gang\.shared"):
        validate(parse(f"shared: [{shared}]"))


@pytest.mark.parametrize("scope", ["all", "own"])
def test_a_gang_cannot_both_share_and_merge(scope: str) -> None:
    with pytest.raises(CallerError, match=r"Remove checkpoint\.restore"):
        validate(parse("shared: []", f"restore: {scope}"))
