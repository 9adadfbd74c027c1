"""A text survives the way from each option to the task, whatever characters it has."""

import json
from unittest.mock import Mock, patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from intertie.cli.tasks import inline
from intertie.cli.tasks.specs import read_task
from intertie.errors import IntertieError
from intertie.formats.specfile import parse_spec
from intertie.formats.specwriter import format_spec
from intertie.wire.canonical import decode_spec, encode_spec

_SYNTAX = st.sampled_from([*" #:,'\"[]{}&*!|>%@`\\\n\t=-~", "null", "010", "1e3", *"\x85，1"])
_ANY = st.characters(exclude_categories=["Cs"], exclude_characters="\0")
TEXTS = st.lists(_SYNTAX | _ANY, max_size=8).map("".join)
QUICK = settings(max_examples=150, derandomize=True, deadline=None)


def as_the_node_gets(changes):
    return decode_spec(encode_spec(read_task("", changes).spec))


@QUICK
@given(text=TEXTS)
def test_set_keeps_the_text_of_each_kind_of_field(text):
    changes = ["run.command=[a, b]", f"run.command[1]={text}", f"run.env.VALUE={text}"]
    run = as_the_node_gets([*changes, f"run.setup={text}"]).run
    assert (run.command[1], run.env["VALUE"], run.setup) == (text, text, text)


@QUICK
@given(text=TEXTS)
def test_the_command_and_env_keep_their_text(text):
    with patch.object(inline, "command_of", return_value=["echo", text]):
        changes = inline.inline_changes(Mock(), "", {}, [f"VALUE={text}"], "")
    run = as_the_node_gets(changes).run
    assert (run.command, run.env["VALUE"]) == (("echo", text), text)


@QUICK
@given(text=TEXTS)
def test_a_rerun_keeps_the_text(text):
    changes = ["run.command=[a, b]", f"run.command[1]={text}", f"run.env.V={text}"]
    spec = read_task("", [*changes, f"matrix={json.dumps({'M': [text]})}"]).spec
    assert parse_spec(format_spec(spec).encode()) == spec


def test_a_spec_with_a_key_that_is_not_utf8_is_refused() -> None:
    with pytest.raises(IntertieError, match="canonical"):
        decode_spec(b'{"budg\xb8et":1,"run":{"command":["true"]}}')
