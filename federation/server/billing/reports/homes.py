"""Read the report by home from the daily totals of the charges, and from the regions."""

import asyncio
from datetime import date

from federation.domain.billing.home_sums import HomeSums
from federation.domain.core import FederationCore
from federation.server.region.homes import home_agreements
from federation.server.region.overview import device_history
from federation.server.task.files import RegionReader
from intertie.billing.charges.store import DAY_AND_HOME_LABEL, ChargeStore
from intertie.billing.pricing.charges import DAY_LABEL, ChargeKind
from intertie.billing.reports.homes import is_device_time
from intertie.billing.reports.table import Row
from intertie.errors import invalid
from intertie.identity.identity import Identity
from intertie.model.home_agreement import HomeState
from intertie.model.names import REGION
from intertie.model.states import RegionState

_KINDS = (ChargeKind.USAGE, ChargeKind.CORRECTION, ChargeKind.INFO)


def check_days(since: str, until: str) -> None:
    """Raise INVALID_FIELD unless these are dates as `YYYY-MM-DD`, in this order."""
    for name, text in (("since", since), ("until", until)):
        try:
            is_valid = date.fromisoformat(text).isoformat() == text
        except ValueError:
            is_valid = False
        if not is_valid:
            raise invalid(name, f"{text[:20]!r} is not a date", remedy="Write it as 2026-11-01.")
    if until <= since:
        remedy = "The period includes --since and excludes --until."
        raise invalid("until", f"{until} is not after {since}", remedy=remedy)


def sums_for(reader: Identity, core: FederationCore) -> HomeSums:
    """Return empty sums. A project sees what its home has lent only if that region agrees."""
    partners = frozenset(each.id for each in core.registry.records.values() if each.only_lends)
    if reader.region:
        return HomeSums(frozenset({reader.region}), partners=partners)
    if not reader.project:
        return HomeSums(partners=partners)
    agreements = home_agreements(core, core.projects.home(reader.project), reader)
    agreed = (each for each in agreements if each.state is HomeState.AGREED)
    regions = frozenset(each.region for each in agreed if each.project == reader.project)
    return HomeSums(regions, reader.project, partners)


async def read_lent(
    core: FederationCore, relay: RegionReader, sums: HomeSums, since: str, until: str
) -> str:
    """Add what this federation's regions have lent to partners, which only they know.

    Returns:
        A notice that names the regions that did not answer, or "".
    """
    regions = [
        record.id
        for record in core.registry.records.values()
        if record.seen_ms
        and record.state not in (RegionState.LEFT, RegionState.REMOVED)
        and not record.only_lends
        and sums.is_visible(record.id)
    ]
    answers = await asyncio.gather(
        *(device_history(relay, region, sums.project, since, until) for region in regions)
    )
    missing = []
    for region, history in zip(regions, answers, strict=True):
        if history is None or not all(REGION.fullmatch(each.partner) for each in history.partners):
            missing.append(region)
        else:
            sums.add_lent(region, {each.partner: each.lent_ms for each in history.partners})
    if not missing:
        return ""
    names = ", ".join(sorted(missing))
    return f"Any hours that {names} lent to partners are missing, because it did not answer."


async def home_rows(store: ChargeStore, sums: HomeSums, since: str, until: str) -> list[Row]:
    """Return the rows for the days from `since` up to, but without, `until`."""
    # Usage that arrives after its month is closed is in a later period.
    for period in await store.periods_since(since[:7]):
        async for charge in store.totals(period, label=DAY_LABEL, kinds=_KINDS):
            if is_device_time(charge) and since <= charge.labels[DAY_LABEL] < until:
                sums.add_total(charge)
        async for charge in store.totals(period, label=DAY_AND_HOME_LABEL, kinds=_KINDS):
            day, _, home = charge.labels[DAY_AND_HOME_LABEL].partition("/")
            if since <= day < until:
                sums.classify(charge, home)
    return sums.rows(since, until)
