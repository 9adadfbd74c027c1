"""`intertie pool scheduler` and `intertie admin router`: settings that change without a restart."""

from typing import Annotated

import typer

from intertie.cli.clients import call_api, open_changes
from intertie.cli.gate import GatedChange
from intertie.cli.options import AuditReason, DryRun, Force, Format, Output, Rehearse
from intertie.cli.printing import Column, View
from intertie.errors import invalid
from intertie.model.changes import Setting
from intertie.sdk.protojson import json_of

_SETTINGS: View[Setting] = View(
    "settings",
    (
        Column("NAME", lambda setting: setting.name),
        Column("VALUE", lambda setting: setting.value),
        Column("SOURCE", lambda setting: setting.source),
    ),
    lambda setting: setting.name,
    json_of,
)
_Items = Annotated[
    list[str], typer.Argument(metavar="SETTING", help="NAME=VALUE to set, or NAME= to reset.")
]


def _commands(subject: str, example: str, *, region: bool) -> typer.Typer:
    app = typer.Typer(help=f"Show and change the settings of {subject}.")

    @app.callback(invoke_without_command=True)
    def show(ctx: typer.Context, output: Output = Format.TABLE) -> None:
        if ctx.invoked_subcommand is None:
            client = open_changes(ctx, region=region)
            _SETTINGS.print_list(call_api(client, lambda client: client.get_settings()), output)

    def update(
        ctx: typer.Context,
        settings: _Items,
        reason: AuditReason = "",
        rehearse: Rehearse = False,
        force: Force = None,
        dry_run: DryRun = False,
        output: Output = Format.TABLE,
    ) -> None:
        values: dict[str, str] = {}
        for assignment in settings:
            name, equals, value = assignment.partition("=")
            if not equals or name in values:
                raise invalid(name, "must be given once, as NAME=VALUE", remedy=f"Try: {example}")
            values[name] = value
        reset = [name for name, value in values.items() if not value]
        values = {name: value for name, value in values.items() if value}
        gated = GatedChange(ctx, output, rehearse, force, dry_run, region)
        result = call_api(
            open_changes(ctx, region=region),
            lambda api: gated.run(api.update_settings(values, reset, reason, gated.gate)),
        )
        gated.view(_SETTINGS).print_list([s for s in result if s.name in (*values, *reset)], output)

    summary = "Override settings without a restart. An empty value restores the configured one."
    app.command("set", help=f"{summary}\n\nExample: {example}")(update)
    return app


scheduler = _commands(
    "your region's scheduler", "intertie pool scheduler set queue.quantum=30m", region=True
)
router = _commands("the router", "intertie admin router set router.risk_penalty=20", region=False)
