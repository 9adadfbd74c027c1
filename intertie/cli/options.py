"""Options that many commands share. Loads nothing but typer."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated

import typer


class Format(StrEnum):
    """How a command prints what it found."""

    TABLE = "table"
    WIDE = "wide"
    JSON = "json"
    YAML = "yaml"
    NAME = "name"


Output = Annotated[
    Format,
    typer.Option("-o", "--output", help="table, wide, json, yaml, or name (one a line)."),
]

Project = Annotated[
    str, typer.Option("--project", help="The project; that of the identity if left out.")
]

TaskId = Annotated[
    str,
    typer.Argument(metavar="ID", help="Full name, id, display name, or a unique beginning of one."),
]


@dataclass(frozen=True, slots=True)
class Globals:
    """The options that stand before the command."""

    context: str = ""
    traceback: bool = False
    patience: str = ""


def is_given(ctx: typer.Context, parameter: str) -> bool:
    """Whether the command line sets a parameter, named as in the command's function."""
    source = ctx.get_parameter_source(parameter)
    return source is not None and source.name == "COMMANDLINE"


def reject_options(ctx: typer.Context, *options: str, why: str) -> None:
    """Raise a usage error if any of `options` was given: it "has no effect <why>"."""
    parameters = {flag: str(param.name) for param in ctx.command.params for flag in param.opts}
    for option in options:
        if is_given(ctx, parameters[option]):
            ctx.fail(f"{option} has no effect {why}.")
