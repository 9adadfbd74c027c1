"""Untrusted text cannot control the terminal."""

import json

import pytest
import yaml

from intertie.cli import printing
from intertie.cli.errors import print_error
from intertie.cli.options import Format
from intertie.errors import Reason, error
from intertie.terminal import LogFilter

HOSTILE = "[/red]\x1b[2J\x9b2J\x07\x7f\r\u202e\u2028\x85\U000e0041\nforged 日本"
VIEW: printing.View[str] = printing.View(
    "items", [printing.Column("TEXT", str)], str, lambda text: {text: text}
)


@pytest.mark.parametrize("output", Format)
def test_output_escapes_control_characters_and_newlines(
    output: Format, capsys: pytest.CaptureFixture[str]
) -> None:
    VIEW.print_list([HOSTILE], output)
    VIEW.print_one(HOSTILE, output)
    printing.print_table([HOSTILE], [])
    printing.print_fields([(HOSTILE, "value")])
    printing.print_json_line(HOSTILE)
    print_error(error(Reason.NOT_FOUND, HOSTILE, remedy=HOSTILE))
    for text in capsys.readouterr():
        assert text.replace("\n", "").isprintable()
        assert "\nforged" not in text
        assert "[/red]" in text
        assert "日本" in text


@pytest.mark.parametrize("text", [HOSTILE, "\u202e"], ids=["mixed", "bidi"])
def test_json_and_yaml_keep_the_exact_value(text: str, capsys: pytest.CaptureFixture[str]) -> None:
    printing.print_structured([text], Format.JSON)
    assert json.loads(capsys.readouterr().out) == [text]
    printing.print_structured([text], Format.YAML)
    printed = capsys.readouterr().out
    assert printed.isascii()
    assert yaml.safe_load(printed) == [text]


LOGS = {
    "progress": ("\r\x1b[2K\x1b[32m█\b\t".encode(), "\r\x1b[2K\x1b[32m█\b\t\x1b[0m"),
    "nested-bars": (b"a\nb\x1b[A\rc", "a\nb\x1b[1A\rc"),
    "above-the-log": (b"a\n\x1b[9A\x1b[0A\x1b[F", "a\n\x1b[1A"),
    "clear": (b"\x1b[2J\x1b[H\x1bc", r"\x1b[2J\x1b[H\x1bc"),
    "clipboard": (b"\x1b]52;c;eA==\x07", r"\x1b]52;c;eA==\x07"),
    "c1": (b"\x9b6n\xc2\x9b6n", r"\x9b6n\x9b6n"),
    "spliced": (b"\x1b\x1b[?25l[2J", r"\x1b[2J"),
    "incomplete": (b"\x1b[3", r"\x1b[3"),
}


@pytest.mark.parametrize(("data", "expected"), LOGS.values(), ids=list(LOGS))
def test_log_filter_is_independent_of_chunk_boundaries(data: bytes, expected: str) -> None:
    for cut in range(len(data) + 1):
        log = LogFilter()
        assert log.feed(data[:cut]) + log.feed(data[cut:], final=True) + log.interrupt() == expected


def test_an_error_escapes_only_the_beginning_of_a_huge_text() -> None:
    huge = "\x1b" * 4_000_000
    text = str(error(Reason.NOT_FOUND, huge, remedy="List the regions."))
    assert len(text) < 200_000
    assert text.endswith("\\x1b [3967232 more characters] List the regions.")
    assert len(str(error(Reason.NOT_FOUND, "No such region.", remedy=huge))) < 200_000
