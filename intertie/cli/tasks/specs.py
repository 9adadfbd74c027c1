"""Load the task file for `plan` and `submit`, and apply `--set` overrides."""

import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from intertie.errors import invalid
from intertie.model.spec import TaskSpec
from intertie.sdk.specfile import load_spec, parse_spec
from intertie.sdk.strictyaml import MAX_BYTES

TaskFile = Annotated[
    str, typer.Argument(metavar="TASK.yaml", help="The task file; - reads it from stdin.")
]
Changes = Annotated[
    list[str] | None,
    typer.Option(
        "--set", metavar="KEY=VALUE", help="Override a field, such as resources.cpu=2. Repeatable."
    ),
]


@dataclass(frozen=True, slots=True)
class LoadedTask:
    """A spec and the directory that its paths are relative to."""

    spec: TaskSpec
    base: Path


def read_task(file: str, changes: Sequence[str] | None) -> LoadedTask:
    """Read and validate a task file, or stdin if `file` is `-`, or only `changes` if empty."""
    pairs = parse_changes(changes)
    if not file:
        return LoadedTask(parse_spec(b"{}", "command line", pairs), Path())
    if file == "-":
        data = sys.stdin.buffer.read(MAX_BYTES + 1)
        return LoadedTask(parse_spec(data, "stdin", pairs), Path())
    path = Path(file)
    return LoadedTask(load_spec(path, pairs), path.parent)


def parse_changes(changes: Sequence[str] | None) -> dict[str, str]:
    """Split the KEY=VALUE arguments of --set."""
    return dict(_pair(change) for change in changes or ())


def _pair(change: str) -> tuple[str, str]:
    key, equals, value = change.partition("=")
    if not equals or not key:
        raise invalid(
            "--set", f"{change[:80]!r} is not KEY=VALUE", remedy="Example: --set resources.cpu=2."
        )
    return key, value
