"""`intertie server support-bundle`: collect diagnostics for a bug report."""

from pathlib import Path
from typing import Annotated

import typer

from intertie.base.clock import SystemClock
from intertie.cli.clients import call_api, open_client, open_pool
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_result
from intertie.errors import IntertieError, invalid
from intertie.model.condition import ServiceStatus
from intertie.sdk.membership.config_file import read_config
from serverlib.support.bundle import SupportBundle


def support_bundle(
    ctx: typer.Context,
    config: Annotated[
        Path, typer.Option("--config", metavar="FILE", help="The service's configuration (TOML).")
    ],
    out: Annotated[Path, typer.Option("--out", metavar="FILE", help="The archive.")] = Path(
        "intertie-support.tar.gz"
    ),
    log: Annotated[
        Path | None,
        typer.Option("--log", metavar="FILE", help="Its log. Default: the journal of its unit."),
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Collect diagnostics of a replica, a region or an agent, without secrets or task data.

    Run it on the machine of the service, as its user. The service does not have to be running.

    Example: intertie server support-bundle --config eu/config.toml --out eu.tar.gz
    """
    settings = read_config(config)
    if "state_dir" not in settings:
        raise invalid("--config", f"{config} is not the configuration of a service.")
    service, name = "federation", settings.get("replica", "r1")
    if "region" in settings:
        service = "agent" if "node" in settings else "regional"
        name = settings.get("node", settings["region"])
    bundle = SupportBundle(settings, config)
    bundle.add_host()
    bundle.add_log(log, f"intertie-{service}-{name}.service")
    bundle.add_metrics()
    if service != "agent":
        bundle.add_status(_status(ctx, is_region=service == "regional"))
    bundle.write(out, SystemClock().now().utc_ms // 1000)
    print_result(
        {"file": str(out), "contents": list(bundle.files), "notes": bundle.notes},
        output,
        [
            f"wrote {out}: {', '.join(bundle.files)}",
            *(f"warning: {note}" for note in bundle.notes),
            "it has the names of hosts, projects and users; read it before you send it",
        ],
    )


def _status(ctx: typer.Context, *, is_region: bool) -> ServiceStatus | IntertieError:
    try:
        if is_region:
            return call_api(open_pool(ctx), lambda pool: pool.status())
        return call_api(open_client(ctx), lambda client: client.status())
    except IntertieError as exc:
        return exc
