"""The lending policy and reclaims (docs/operate/run-a-region.md)."""

from starlette.responses import Response

from intertie.base.values import changed
from intertie.errors import invalid
from intertie.identity.spiffe import Role
from intertie.model.lending import FULL_SHARE, Quantity, ReclaimState
from intertie.model.lists import parse_ids, parse_models
from intertie.model.units import (
    format_bytes,
    format_milli,
    format_millis,
    parse_bytes,
    parse_count,
    parse_milli,
)
from intertie.sdk.pool import PoolClient
from intertie.sdk.unmatched import mistyped_projects, unmatched_lending
from serverlib.console.actions import (
    Form,
    confirm_warnings,
    deadline_of,
    duration_of,
    gate_of,
    with_actions,
)
from serverlib.console.rendering import translatable
from serverlib.console.visit import NavigationSection, Visit

MAX_ENDED_RECLAIMS = 20
_MAX_INT32 = 2**31 - 1


async def _lending(visit: Visit) -> Response:
    policy = await PoolClient(visit.connection).get_lending_policy()
    # Unlike the filters for display, these formats never round.
    exact = {
        "share": format_milli(policy.share * 100),
        "cpu": format_milli(policy.floor.cpu) if policy.floor.cpu else "",
        "memory": format_bytes(policy.floor.memory) if policy.floor.memory else "",
        "notice": format_millis(policy.notice),
    }
    for name in ("default_run", "longest_run", "longest_home_run"):
        exact[name] = format_millis(getattr(policy, name)) if getattr(policy, name) else ""
    return visit.render("lending.html", policy=policy, exact=exact)


async def _lend(visit: Visit, form: Form) -> None:
    """Apply the form. The API refuses it if the policy has changed since the form's revision."""
    client = PoolClient(visit.connection)
    share, rest = divmod(parse_milli(form.get("share", ""), "share"), 100)
    if rest or share > FULL_SHARE:
        raise invalid("share", "must be between 0 and 100, with at most one decimal place")
    current = await client.get_lending_policy()
    policy = changed(
        current,
        lends="lends" in form,
        share=share,
        floor=_quantity(form),
        models=parse_models(form.get("models", ""), "models"),
        projects=_ids(form, "projects"),
        home_projects=_ids(form, "home_projects"),
        protect_guests="protect_guests" in form,
        kinds=_ids(form, "kinds"),
        data_classes=_ids(form, "data_classes"),
        notice=duration_of(form, "notice"),
        default_run=duration_of(form, "default_run"),
        longest_run=duration_of(form, "longest_run"),
        longest_home_run=duration_of(form, "longest_home_run"),
        allow_exec="allow_exec" in form,
        network="internet" if "network" in form else "none",
    )
    if policy.models != current.models:
        confirm_warnings(form, "models", await unmatched_lending(client, policy))
    else:  # A form can confirm only one question.
        confirm_warnings(form, "projects", await mistyped_projects(client, policy))
    await client.set_lending_policy(
        policy,
        form.get("reason", ""),
        form.get("revision", "0"),
        gate=gate_of(form),
        replace_home=True,
    )


async def _reclaims(visit: Visit) -> Response:
    reclaims = [each async for each in PoolClient(visit.connection).list_reclaims()]
    ended = [each for each in reclaims if each.state is ReclaimState.RETURNED]
    active = [each for each in reclaims if each.state is not ReclaimState.RETURNED]
    return visit.render(
        "reclaims.html", reclaims=active + ended[:MAX_ENDED_RECLAIMS], total=len(reclaims)
    )


async def _reclaim(visit: Visit, form: Form) -> None:
    await PoolClient(visit.connection).create_reclaim(
        _quantity(form),
        form.get("reason", ""),
        deadline_ms=deadline_of(form),
        lasts_ms=duration_of(form, "duration"),
    )


async def _give_back(visit: Visit, form: Form) -> None:
    await PoolClient(visit.connection).cancel_reclaim(form.get("subject", ""))


def _ids(form: Form, field: str) -> tuple[str, ...]:
    return parse_ids(form.get(field, ""), field)


def _quantity(form: Form) -> Quantity:
    devices = parse_count(form.get("devices", "0"), "devices")
    cpu = parse_milli(form.get("cpu", "0"), "cpu")
    for field, amount in (("devices", devices), ("cpu", cpu)):
        if amount > _MAX_INT32:
            raise invalid(field, "is too large")
    memory = parse_bytes(form["memory"], "memory") if "memory" in form else 0
    return Quantity(cpu=cpu, memory=memory, devices=devices)


SECTIONS = (
    NavigationSection(
        title=translatable("Lending"),
        path="/lending",
        roles={Role.OPERATOR},
        pages={"GET /lending": _lending, "POST /lending": with_actions(_lending, {"lend": _lend})},
    ),
    NavigationSection(
        title=translatable("Reclaims"),
        path="/reclaims",
        roles={Role.OPERATOR},
        pages={
            "GET /reclaims": _reclaims,
            "POST /reclaims": with_actions(
                _reclaims, {"reclaim": _reclaim, "give-back": _give_back}
            ),
        },
    ),
)
