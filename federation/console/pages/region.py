"""An operator's pages: cordon, drain and earnings. The region serves the other pages."""

from starlette.responses import Response

from federation.console.pages.sharing import show_sharing
from intertie.errors import IntertieError, Reason, error
from intertie.identity.spiffe import Role
from intertie.sdk.client import Client
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.metering.reports import ReportClient, ReportKind
from serverlib.console.actions import Form, deadline_of, duration_of, gate_of, with_actions
from serverlib.console.rendering import translatable
from serverlib.console.visit import NavigationSection, Visit, filter_problem


def _own_region(visit: Visit) -> str:
    if visit.identity.region is None:
        raise error(Reason.PERMISSION_DENIED, "This page is for the operator of a region.")
    return visit.identity.region


async def _region(visit: Visit) -> Response:
    id_ = _own_region(visit)
    region = await Client(visit.connection).get_region(id_)
    drains = [each async for each in AdminClient(visit.connection).list_drains(id_)]
    return visit.render("region/region.html", region=region, drains=drains)


async def _cordon(visit: Visit, form: Form) -> None:
    await AdminClient(visit.connection).cordon(
        _own_region(visit), form.get("reason", ""), for_ms=duration_of(form, "until")
    )


async def _uncordon(visit: Visit, form: Form) -> None:
    await AdminClient(visit.connection).uncordon(_own_region(visit), form.get("reason", ""))


async def _drain(visit: Visit, form: Form) -> None:
    await AdminClient(visit.connection).create_drain(
        _own_region(visit),
        form.get("reason", ""),
        deadline_ms=deadline_of(form),
        gate=gate_of(form),
    )


async def _cancel_drain(visit: Visit, form: Form) -> None:
    await AdminClient(visit.connection).cancel_drain(
        form.get("subject", ""), form.get("reason", "")
    )


async def _earnings(visit: Visit) -> Response:
    region, month = _own_region(visit), visit.query("month")
    costs = {name: visit.query(name) for name in ("hardware_cost", "monthly_cost")}
    try:
        settlement = await _read(visit, "settlement", month=month)
        months = await _read(visit, "payback", month=month, region=region, **costs)
    except IntertieError as exc:
        return visit.render("region/earnings.html", problem=filter_problem(exc), settlement=[])
    # Amounts become floats only for the chart.
    earnings = {(row["month"], row["currency"]): float(row["earnings"]) for row in months}
    month_names = sorted({name for name, _ in earnings})
    return visit.render(
        "region/earnings.html",
        problem=None,
        settlement=settlement,
        months=months,
        month_names=month_names,
        bars={
            currency: [earnings.get((name, currency)) for name in month_names]
            for currency in sorted({currency for _, currency in earnings})
        },
    )


async def _read(visit: Visit, kind: ReportKind, **query: str) -> list[dict[str, str]]:
    pages = ReportClient(visit.connection).read(kind, **query)
    return [dict(zip(page.columns, row, strict=True)) async for page in pages for row in page.rows]


_ACTIONS = {"cordon": _cordon, "uncordon": _uncordon, "drain": _drain, "cancel": _cancel_drain}

SECTION = NavigationSection(
    title=translatable("Region"),
    path="/region",
    roles={Role.OPERATOR},
    pages={
        "GET /region": _region,
        "POST /region": with_actions(_region, _ACTIONS),
        "GET /region/earnings": _earnings,
        "GET /region/sharing": show_sharing,
    },
)
