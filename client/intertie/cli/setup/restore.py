"""`intertie admin confirm-restore`: end the pause of a restored federation, region or lab."""

from typing import TYPE_CHECKING

import typer

from intertie.cli.clients import call_api, open_at, selected_context
from intertie.cli.options import Format, Output, Yes, confirm
from intertie.cli.printing import print_notice, print_result
from intertie.errors import Reason, error
from intertie.formats.restore_checklist import restore_checklist
from intertie.sdk.contexts import Context, load_contexts

if TYPE_CHECKING:
    from intertie.model.restore import RestorePause
    from intertie.sdk.membership.admin import AdminClient
    from intertie.sdk.pool import PoolClient

_LAB_ADMIN = "-admin"
"""The head of a lab has the contexts NAME and NAME-admin."""


def confirm_restore(ctx: typer.Context, yes: Yes = False, output: Output = Format.TABLE) -> None:
    """List what a restore may have undone, and end the pause that follows it.

    A restored server starts no run, makes no copy and accepts no older join token until then. The
    command applies to the federation and the region that you administer, and in a lab to both.

    Example: intertie admin confirm-restore
    """
    from intertie.sdk.membership.admin import AdminClient
    from intertie.sdk.pool import PoolClient

    contexts = _with_lab_context(selected_context(ctx))
    federation = next((each.federation() for each in contexts if _is_admin(each)), None)
    region = next((each.pool() for each in contexts if each.region is not None), None)
    if federation is None and region is None:
        raise error(
            Reason.PERMISSION_DENIED,
            f"The context {contexts[0].name} administers no federation and no region.",
            remedy="Select another with --context. To list them: intertie auth context list",
        )

    def open_server(name: str) -> "AdminClient | PoolClient":
        if name == "federation" and federation is not None:
            return open_at(ctx, AdminClient, federation)
        assert region is not None, "only the servers of the contexts are opened"
        return open_at(ctx, PoolClient, region)

    names = [name for name, at in (("federation", federation), ("region", region)) if at]
    pauses = {
        name: call_api(open_server(name), lambda client: client.get_restore_pause())
        for name in names
    }
    paused = [name for name in names if pauses[name].is_paused]
    if paused:
        lines = restore_checklist(federation="federation" in paused, region="region" in paused)
        print_notice("\n".join(lines))
        confirm("Have you repeated all that applies?", yes=yes)
    for name in paused:
        _confirm(open_server(name), pauses[name])
    states = [
        f"the {name} {'has resumed' if name in paused else 'is not paused'}" for name in names
    ]
    if "federation" in paused:
        states.append(
            "tasks that may have run since the backup are held: intertie task list --state HELD"
        )
    print_result({"resumed": paused}, output, states)


def _confirm(server: "AdminClient | PoolClient", pause: "RestorePause") -> None:
    call_api(server, lambda client: client.confirm_restore(pause))


def _with_lab_context(context: Context) -> list[Context]:
    """Return a context, followed by the other context of its lab if this host is the head."""
    lab = context.name.removesuffix(_LAB_ADMIN).removesuffix("-operator")
    by_name = load_contexts(missing_ok=True).by_name
    owner = by_name.get(lab)
    admin = by_name.get(lab + _LAB_ADMIN)
    if owner is None or admin is None or owner.trust_domain != admin.trust_domain:
        return [context]
    return [context, owner, admin]


def _is_admin(context: Context) -> bool:
    from intertie.identity.load import load
    from intertie.identity.spiffe import Role

    return load(context.federation().identity, context.trust_domain).identity.role is Role.ADMIN
