"""Options shared by many commands. Imports only typer, to keep startup fast."""

import sys
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from intertie.errors import invalid


class Format(StrEnum):
    """An output format."""

    TABLE = "table"
    WIDE = "wide"
    JSON = "json"
    YAML = "yaml"
    NAME = "name"

    @property
    def is_structured(self) -> bool:
        """Whether this is JSON or YAML."""
        return self in (Format.JSON, Format.YAML)


Output = Annotated[
    Format,
    typer.Option("-o", "--output", metavar="FORMAT", help="One of: table, wide, json, yaml, name."),
]

Project = Annotated[
    str, typer.Option("--project", help="Project. Default: the project of your identity.")
]

TaskId = Annotated[str, typer.Argument(metavar="ID", help="Task ID, display name or full name.")]

Wait = Annotated[bool, typer.Option("--wait", help="Wait until the task ends.")]


def _parse_timeout(text: str) -> float:
    from intertie.model.units import parse_millis

    has_no_unit = text.replace(".", "", 1).isdecimal()
    return float(text) if has_no_unit else parse_millis(text, "--timeout") / 1000


WaitTimeout = Annotated[
    float | None,
    typer.Option(
        "--timeout",
        parser=_parse_timeout,
        metavar="DURATION",
        help="Stop waiting after this time, such as 90s or 5m. A plain number is seconds.",
    ),
]

PropagateExitCode = Annotated[
    bool,
    typer.Option("--propagate-exit-code", help="Exit with the exit code of the task's program."),
]

NoWait = Annotated[bool, typer.Option("--no-wait", help="Return without waiting.")]

AcceptWriters = Annotated[
    list[str] | None,
    typer.Option(
        "--accept-writer",
        metavar="REGION",
        help="Resume although this less trusted region has written the saved files. Repeatable.",
    ),
]
Yes = Annotated[bool, typer.Option("-y", "--yes", help="Do not ask for confirmation.")]

TrustFile = Annotated[
    Path | None,
    typer.Option(
        "--trust",
        metavar="FILE",
        help="Trust file to verify against. Default: trust.policy in the directory of the logs.",
    ),
]

Quiet = Annotated[bool, typer.Option("-q", "--quiet", help="Print names only.")]

Verbose = Annotated[bool, typer.Option("-v", "--verbose", help="Also print each routine step.")]

AuditReason = Annotated[str, typer.Option("--reason", help="Reason, for the audit log.")]

AtRegion = Annotated[
    bool, typer.Option("--pool", help="Use your region's pool, not the federation.")
]
Rehearse = Annotated[
    bool, typer.Option("--rehearse", help="Simulate the change first, and refuse it if harmful.")
]
Force = Annotated[
    str | None,
    typer.Option("--force", metavar="REASON", help="Apply it whatever the rehearsal shows."),
]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Rehearse, but do not apply the change.")]

TaskReason = Annotated[str, typer.Option("--reason", help="Reason, recorded in the task's events.")]

Attestation = Annotated[
    str, typer.Option("--attest", help="How you verified that the run has stopped.")
]

RegionId = Annotated[str, typer.Argument(metavar="ID", help="ID or full name of the region.")]


@dataclass(frozen=True, slots=True)
class GlobalOptions:
    """Global options, which come before the command name."""

    context: str = ""
    traceback: bool = False
    retry_timeout: str = ""


def confirm(question: str, *, yes: bool) -> None:
    """Ask before an action that cannot be undone. Without a terminal, require `--yes`."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise invalid("--yes", "is required without a terminal", remedy=f"{question} Add --yes.")
    typer.confirm(question, abort=True, err=True)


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


UserLocation = Annotated[
    str,
    typer.Option(
        "--location",
        metavar="JURISDICTION",
        help="Where the user reads results, such as DE, for residency. Default: the project's.",
    ),
]
Systemd = Annotated[
    bool,
    typer.Option("--systemd", help="Install and start a systemd unit; a user unit unless root."),
]
