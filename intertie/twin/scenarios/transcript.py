"""The scenario file format, modelled on the data-driven tests of etcd's raft library.

    # a comment
    command argument key=value
    ----
    output

A blank line ends the output. Rewriting a file keeps its comments and replaces the outputs.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

_RULE = "----"


@dataclass(frozen=True, slots=True)
class Step:
    """A command, the comment lines before it, and its recorded output."""

    before: tuple[str, ...]
    command: str
    output: tuple[str, ...]


def parse(text: str) -> Iterator[Step]:
    """Yield the steps of a file. Trailing comments become a step with an empty command."""
    before: list[str] = []
    lines = iter(text.splitlines())
    for line in lines:
        if not line.strip() or line.startswith("#"):
            before.append(line)
            continue
        output: list[str] = []
        rule = next(lines, "")
        assert rule == _RULE, f"expected {_RULE} after {line!r}, got {rule!r}"
        for printed in lines:
            if not printed.strip():
                break
            output.append(printed)
        yield Step(tuple(before), line, tuple(output))
        before = []
    if before:
        yield Step(tuple(before), "", ())


def played(text: str, play: Callable[[str], list[str]]) -> str:
    """Execute all commands, and return the file's text with the new outputs."""
    parts: list[str] = []
    for step in parse(text):
        parts += step.before
        if step.command:
            parts += [step.command, _RULE, *(play(step.command) or ["(no output)"]), ""]
    return "\n".join(parts).rstrip() + "\n"
