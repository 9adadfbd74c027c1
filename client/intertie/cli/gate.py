"""`--rehearse`, `--force` and `--dry-run` of changes, and `admin twin reports`."""

from collections.abc import Awaitable
from dataclasses import dataclass, replace
from typing import Annotated, Any, TypeVar

import msgspec
import typer
from rich.console import Console

from intertie.base.clock import SystemIds
from intertie.cli.clients import call_api, open_changes
from intertie.cli.options import AtRegion, Format, Output
from intertie.cli.printing import Column, View, print_lines, print_notice
from intertie.cli.rehearsal import print_report
from intertie.errors import IntertieError, Reason, invalid
from intertie.formats.rehearsal import report_json
from intertie.formats.text import format_time
from intertie.model.changes import GateOptions, Rehearsal
from intertie.rules.scheduling.rehearsal import RehearsalReport
from intertie.sdk.changes import Gate
from intertie.sdk.protojson import json_of

T = TypeVar("T")


def _report(rehearsal: Rehearsal) -> RehearsalReport:
    return msgspec.json.decode(rehearsal.report, type=RehearsalReport)


def _json(rehearsal: Rehearsal) -> dict[str, Any]:
    report = {"report": report_json(_report(rehearsal))} if rehearsal.report else {}
    return json_of(rehearsal) | report


_REHEARSALS: View[Rehearsal] = View(
    "rehearsals",
    (
        Column("REHEARSAL", lambda each: each.name.removeprefix("rehearsals/")),
        Column("TIME", lambda each: format_time(each.created_ms)),
        Column("ACTION", lambda each: each.action + (" (dry run)" if each.gate.dry_run else "")),
        Column("DECISION", lambda each: each.decision),
        Column("BY", lambda each: each.creator, wide=True),
        Column("PROBLEM", lambda each: each.problem, brief=True),
        Column("FORCED BECAUSE", lambda each: each.gate.force_reason, brief=True),
    ),
    lambda each: each.name,
    _json,
)


def _print(rehearsal: Rehearsal, output: Format) -> None:
    if rehearsal.report and output in (Format.TABLE, Format.WIDE):
        print_report(_report(rehearsal), output)
        print_lines([""])
    _REHEARSALS.print_one(rehearsal, output)


@dataclass
class GatedChange:
    """The gate options of one command. `region` selects the region's gate, not the federation's."""

    ctx: typer.Context
    output: Format
    rehearse: bool
    force: str | None
    dry_run: bool
    region: bool = False
    drained: str = ""
    """The region of a drain. Its operator may read the rehearsal."""

    def __post_init__(self) -> None:
        if self.force == "" or (self.force or "").startswith("--"):
            raise invalid("--force", "needs a reason", remedy='For example: --force "court order"')
        options = GateOptions(
            rehearse=self.rehearse, force_reason=self.force or "", dry_run=self.dry_run
        )
        self.gate = Gate(options, SystemIds().uuid7())
        self._extra: dict[str, Any] = {}

    async def run(self, call: Awaitable[T]) -> T:
        """Await a call that was given `gate`, and print its rehearsal. A dry run exits here."""
        if self.gate.options != GateOptions():
            print_notice("Rehearsing the change. Ctrl-C cancels it.")
        try:
            with Console(stderr=True).status("waiting for the server"):
                result = await call
        except IntertieError as exc:
            if exc.reason is Reason.REHEARSAL_REFUSED:
                await self._show(is_applied=False)
            raise
        await self._show(is_applied=not self.dry_run)
        if self.dry_run:
            print_notice("This was a dry run: nothing was changed.")
            raise typer.Exit
        return result

    def view(self, view: View[T]) -> View[T]:
        """Add the key `rehearsal` to the JSON of the result, if `run` found one."""
        return replace(view, extra=self._extra)

    async def _show(self, *, is_applied: bool) -> None:
        try:
            async with open_changes(self.ctx, region=self.region, about=self.drained) as client:
                rehearsal = await client.get_rehearsal(self.gate.request_id)
        except IntertieError as exc:
            if exc.reason is not Reason.NOT_FOUND:
                print_notice(f"warning: the rehearsal cannot be shown: {exc.message}")
            return
        if not is_applied or self.output in (Format.TABLE, Format.WIDE):
            _print(rehearsal, self.output)
            print_lines([""] if is_applied else [])
        self._extra = {"rehearsal": _json(rehearsal)}


def reports(
    ctx: typer.Context,
    name: Annotated[str, typer.Argument(metavar="[ID]", help="The rehearsal to show.")] = "",
    region: AtRegion = False,
    output: Output = Format.TABLE,
) -> None:
    """List the rehearsals of changes with their decisions, or show one with its report.

    Example: intertie admin twin reports --pool
    """
    client = open_changes(ctx, region=region)
    if name:
        _print(call_api(client, lambda client: client.get_rehearsal(name)), output)
    else:
        _REHEARSALS.print_list(call_api(client, lambda client: client.list_rehearsals()), output)
