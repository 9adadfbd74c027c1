"""Load the task file for `plan` and `submit`, and apply `--set` overrides."""

import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from intertie.base.text_input import MAX_FILE_BYTES
from intertie.cli.printing import print_notice
from intertie.errors import invalid
from intertie.formats.specfile import load_pipeline, parse_pipeline
from intertie.model.spec import TaskSpec
from intertie.sdk.calls.pipelines import steps_from

_INTERPRETERS = {".py": "python", ".sh": "bash", ".sbatch": "bash", ".slurm": "bash"}

TaskFile = Annotated[
    str, typer.Argument(metavar="TASK.yaml", help="The task file; - reads it from stdin.")
]
Changes = Annotated[
    list[str] | None,
    typer.Option(
        "--set",
        metavar="KEY=VALUE",
        help="Override a field, such as resources.cpu=2, or NAME:resources.cpu=2 for one task of a "
        "pipeline. Repeatable.",
    ),
]
FromStep = Annotated[
    str,
    typer.Option(
        "--from",
        metavar="STEP",
        help="Repeat a pipeline from this step, with the newest results of the steps before it.",
    ),
]


@dataclass(frozen=True, slots=True)
class LoadedTask:
    """A spec and the directory that its paths are relative to."""

    spec: TaskSpec
    base: Path


def read_tasks(file: str, changes: Sequence[str] | None) -> tuple[list[TaskSpec], Path]:
    """Read the tasks of a file, of stdin if `file` is `-`, or only `changes` if it is empty.

    Returns:
        The valid specs, and the directory that their paths are relative to.
    """
    pairs = parse_changes(changes)
    if not file:
        return parse_pipeline(b"{}", "command line", pairs), Path()
    if file == "-":
        return parse_pipeline(sys.stdin.buffer.read(MAX_FILE_BYTES + 1), "stdin", pairs), Path()
    if Path(file).is_dir():
        remedy = f"Run: intertie submit --workdir {file} -- COMMAND"
        raise invalid(file, "is a directory, not a task file", remedy=remedy)
    if program := _INTERPRETERS.get(Path(file).suffix):
        remedy = f"Run: intertie submit -- {program} {file}"
        if program == "bash":
            remedy += " (to convert #SBATCH lines, see docs/tasks/from-slurm.md)"
        raise invalid(file, "is a script, not a task file", remedy=remedy)
    return load_pipeline(file, pairs), Path(file).parent


def read_task(file: str, changes: Sequence[str] | None) -> LoadedTask:
    """Read a file that must have exactly one task. See `read_tasks`."""
    specs, base = read_tasks(file, changes)
    if len(specs) > 1:
        raise invalid("TASK.yaml", f"has {len(specs)} tasks, but this command takes only one")
    return LoadedTask(specs[0], base)


def select_steps(specs: list[TaskSpec], step: str, changes: Sequence[str] | None) -> list[TaskSpec]:
    """Apply --from, and name the steps that it leaves out."""
    if not step:
        return specs
    chosen = steps_from(specs, step)
    skipped = [spec.name for spec in specs if spec not in chosen]
    for name in skipped:
        if any(key.startswith(f"{name}:") for key in parse_changes(changes)):
            raise invalid("--set", f"{name} is not repeated", remedy=f"Use --from {name}.")
    if skipped:
        print_notice(f"not repeating {', '.join(skipped)}")
    return chosen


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
