"""Options shared by many commands. Imports only typer, to keep startup fast."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated

import typer


class Format(StrEnum):
    """An output format."""

    TABLE = "table"
    WIDE = "wide"
    JSON = "json"
    YAML = "yaml"
    NAME = "name"


Output = Annotated[
    Format,
    typer.Option("-o", "--output", help="Output format. `name` prints one name per line."),
]

Project = Annotated[
    str, typer.Option("--project", help="Project. Default: the project of your identity.")
]

TaskId = Annotated[
    str,
    typer.Argument(
        metavar="ID", help="Task ID, display name, a unique prefix of either, or full name."
    ),
]


@dataclass(frozen=True, slots=True)
class GlobalOptions:
    """Global options, which come before the command name."""

    context: str = ""
    traceback: bool = False
    retry_timeout: str = ""


def is_given(ctx: typer.Context, parameter: str) -> bool:
    """Return whether the command line sets a parameter, given by its Python name."""
    source = ctx.get_parameter_source(parameter)
    return source is not None and source.name == "COMMANDLINE"


def reject_options(ctx: typer.Context, *options: str, why: str) -> None:
    """Raise a usage error if any of `options` was given: it "has no effect <why>"."""
    parameters = {flag: str(param.name) for param in ctx.command.params for flag in param.opts}
    for option in options:
        if is_given(ctx, parameters[option]):
            ctx.fail(f"{option} has no effect {why}.")
