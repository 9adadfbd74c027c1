"""Rules that every command follows (CONTRIBUTING.md, "Add a command")."""

import re
import shlex
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import Any, get_args, get_type_hints

import pytest
import typer
from typer.main import get_command

from intertie.cli.app import COMMANDS, app
from intertie.cli.help import help_rows

DEVELOPMENT = ("dev",)
WITHOUT_RESULT = {
    *("task logs", "task exec", "task ssh", "service logs"),  # the task's own output
    "bill feed",  # always CloudEvents
    *("server federation serve", "server federation restore", "server region serve"),
    *("server agent serve", "server agent pause", "server agent resume"),
}
SHORT_FLAGS = {
    "-f": "--follow",
    "-i": "--stdin",
    "-l": "--label",
    "-o": "--output",
    "-q": "--quiet",
    "-v": "--verbose",
    "-t": "--tty",
    "-w": "--watch",
    "-y": "--yes",
}
SYNONYMS = {
    "--detach": "--no-wait",
    "--end": "--until",
    "--file": "--out",
    "--json": "--output",
    "--output-file": "--out",
    "--page-size": "--limit",
    "--selector": "--label",
    "--start": "--since",
    "--confirm": "--yes",
}
FLAG_OR_VALUE = {"--devices", "--force", "--grant-keys", "--nodes"}
"""Options that take a value in some commands and none in others. Do not add to them.

`--devices` without a value is only in `server agent doctor`, which has no device count to give.
`--region` without a value is left only in `ui`; elsewhere it is `--pool`.
"""


def _walk(command: Any, path: str) -> Iterator[tuple[str, Any]]:
    if not hasattr(command, "list_commands"):
        yield path, command
        return
    context = typer.Context(command)
    for name in command.list_commands(context):
        below = command.get_command(context, name)
        if path or name not in DEVELOPMENT:
            yield from _walk(below, f"{path} {name}".strip())


@cache
def commands() -> dict[str, Any]:
    return dict(_walk(get_command(app), ""))


def options(command: Any) -> dict[str, Any]:
    """Return the options by their long name."""
    params = (p for p in command.params if p.param_type_name == "option")
    return {next(name for name in p.opts if name.startswith("--")): p for p in params}


def has_examples_that_parse(path: str, command: Any) -> Iterator[str]:
    examples = re.findall(rf"Example: .*intertie {path}\b([^<>)\n]*)", command.help)
    if not examples:
        yield "has no example"
    for example in examples:
        context = typer.Context(command)
        words = shlex.split(example.partition(" -- ")[0])
        given, extra, _ = command.make_parser(context).parse_args(words)
        missing = [p.name for p in command.params if p.required and not given.get(p.name)]
        if extra or missing:
            yield f"has an example with extra {extra} or without {missing}"


def has_help_that_fits(path: str, command: Any) -> Iterator[str]:
    context = typer.Context(command, info_name=f"intertie {path}")
    for line in command.get_help(context).splitlines():
        if len(line) > 100 or re.search(r"<(str|int|float|path|list)", line):
            yield line
    yield from (f"{param.name} has no help" for param in command.params if not param.help)


def prints_json(path: str, command: Any) -> Iterator[str]:
    if ("--output" in options(command)) == (path in WITHOUT_RESULT):
        yield "needs -o, or an entry in WITHOUT_RESULT, but not both"


def uses_the_usual_flags(path: str, command: Any) -> Iterator[str]:
    found = options(command)
    for flag, param in found.items():
        expected = [short for short, long in SHORT_FLAGS.items() if long == flag]
        if [name for name in param.opts if not name.startswith("--")] != expected:
            yield f"{flag} must have the short flags {expected}"
        if flag in SYNONYMS:
            yield f"{flag} is called {SYNONYMS[flag]} elsewhere"
    starts_now = path == "project member update"
    if "--until" in found and "--since" not in found and not starts_now:
        yield "--until ends a time range; a duration is --for"


def has_one_spelling(_: str, command: Any) -> Iterator[str]:
    if command.hidden:
        yield "is hidden"
    for flag, param in options(command).items():
        if param.hidden or sum(name.startswith("--") for name in param.opts) > 1:
            yield f"{flag} is hidden, or has a second long name"


def names_the_type_of_values(_: str, command: Any) -> Iterator[str]:
    hints = get_type_hints(command.callback.__wrapped__)
    labels = [label for label, _ in help_rows(command, typer.Context(command), "option")]
    for param, label in zip(options(command).values(), labels, strict=False):
        types = get_args(hints[param.name]) or (hints[param.name],)
        if Path in types and not label.endswith((" FILE", " DIR")):
            yield f"{label} needs the metavar FILE or DIR"
        if int in types and not label.endswith(" N"):
            yield f"{label} needs the metavar N"


@pytest.mark.parametrize(
    "rule",
    [
        has_examples_that_parse,
        has_help_that_fits,
        prints_json,
        uses_the_usual_flags,
        has_one_spelling,
        names_the_type_of_values,
    ],
)
def test_every_command(rule: Callable[[str, Any], Iterator[str]]) -> None:
    assert len(commands()) > 100
    problems = [f"{path}: {text}" for path, each in commands().items() for text in rule(path, each)]
    assert not problems, "\n".join(problems)


def test_there_are_at_most_186_commands() -> None:
    development = list(_walk(COMMANDS["dev"].load("dev"), "dev"))
    assert len(commands()) + len(development) <= 186, "merge commands that answer one question"


def test_an_option_takes_a_value_everywhere_or_nowhere() -> None:
    uses = {(flag, p.is_flag) for each in commands().values() for flag, p in options(each).items()}
    assert {flag for flag, is_flag in uses if (flag, not is_flag) in uses} == FLAG_OR_VALUE
