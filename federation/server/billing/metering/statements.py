"""Builds a statement: the charges of a payer so far, whether or not they are invoiced."""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from itertools import product
from typing import Any

from msgspec import to_builtins

from federation.domain.billing.usage_report import Sums
from intertie.base.codec import encode
from intertie.billing.charges.store import ChargeStore
from intertie.billing.charges.usage import RUN_TIMES
from intertie.billing.pricing.charges import BILLED, Charge, ChargeKind, sum_by_line
from intertie.billing.pricing.invoice import to_lines
from intertie.billing.pricing.prices import SignedPrices
from intertie.errors import invalid
from intertie.model.arrays import MEMBER_DIGITS, array_id_of
from intertie.model.meters import USED_METERS
from intertie.model.money import Money, minor_digits
from intertie.model.names import TASK_ID
from intertie.model.units import HOUR_MS

TYPE = "intertie.statement/v3"
PAYLOAD_TYPE = "application/vnd.intertie.statement+json"
_MAX_LOOKUPS = 600
"""For more tasks than this, all charges of the payer are scanned."""


@dataclass(frozen=True, slots=True)
class ChargeSelection:
    """The charges of a statement: the hours in [start_ms, end_ms). Empty values match all."""

    payer: str
    project: str
    start_ms: int
    end_ms: int
    groups: frozenset[str]


def check_hours(start_ms: int, end_ms: int) -> None:
    """Raise INVALID_FIELD unless these are the bounds of a `ChargeSelection`."""
    for name, at_ms in (("start_ms", start_ms), ("end_ms", end_ms)):
        if at_ms < 0 or at_ms % HOUR_MS:
            raise invalid(name, "must be a full hour in UTC, because usage is summed by hour")
    if 0 < end_ms <= start_ms:
        raise invalid("end_ms", "must be after start_ms")


async def build(
    store: ChargeStore, prices: Mapping[str, SignedPrices], of: ChargeSelection
) -> bytes:
    """Return a statement as JSON. Each currency is rounded to the digits of its tariffs."""
    sums: dict[object, Charge] = {}
    by_group: defaultdict[str, defaultdict[str, Sums]] = defaultdict(lambda: defaultdict(Sums))
    async for charge in select_charges(store, of):
        if of.groups and charge.kind in BILLED:
            group = charge.task if charge.task in of.groups else array_id_of(charge.task)
            by_group[group][charge.currency].add(charge)
        sums[charge.line] = sums[charge.line].plus(charge) if charge.line in sums else charge
    charges = sum_by_line(sums.values())
    body = {"type": TYPE, **to_builtins(of), "lines": [], "totals": []}
    for currency in sorted({charge.currency for charge in charges if charge.kind in BILLED}):
        billed = [c for c in charges if c.kind in BILLED and c.currency == currency]
        tariffs = (prices[charge.price_version].prices for charge in billed if charge.meter)
        digits = max((each.minor_digits for each in tariffs), default=minor_digits(currency))
        lines, exact, total = to_lines(billed, digits)
        body["lines"] += [to_builtins(n) | {"amount": _money(currency, n.amount)} for n in lines]
        body["totals"] += [
            {"amount": _money(currency, total), "exact": exact, "minor_digits": digits}
        ]
    body["by_group"] = {
        group: {currency: total.cell("cost") for currency, total in totals.items()}
        for group, totals in by_group.items()
    }
    body["logs"] = {region: tree.size for region, tree in (await store.rated()).items()}
    return encode(body | _not_billed(charges))


async def select_charges(store: ChargeStore, of: ChargeSelection) -> AsyncIterator[Charge]:
    """Yield the selected charges of all kinds: hourly ones, or totals if those are enough."""
    is_detailed = bool(of.start_ms or of.end_ms or of.groups)
    periods = set()
    async for total in store.totals(payer=of.payer, kinds=ChargeKind):
        if of.project in ("", total.project):
            periods.add((total.period, total.payer))
            if not is_detailed:
                yield total
    # The members of an array differ from it only in the last digits of their IDs.
    prefixes = {group[:-MEMBER_DIGITS] for group in of.groups if TASK_ID.fullmatch(group)}
    if not 0 < len(prefixes) <= _MAX_LOOKUPS:
        prefixes = {""}
    for (period, payer), prefix in sorted(product(periods, prefixes)) if is_detailed else ():
        async for charge in store.charges(period, payer, kinds=ChargeKind, task_prefix=prefix):
            is_in_time = of.start_ms <= charge.hour_ms < (of.end_ms or charge.hour_ms + 1)
            is_member = not of.groups or bool({charge.task, array_id_of(charge.task)} & of.groups)
            if is_in_time and is_member and of.project in ("", charge.project):
                yield charge


def _not_billed(charges: list[Charge]) -> dict[str, Any]:
    """Return the run times by project, refused records by reason, and quantities by meter."""
    times: dict[str, Counter[str]] = defaultdict(lambda: Counter(dict.fromkeys(RUN_TIMES, 0)))
    found: dict[str, Counter[str]] = {k: Counter() for k in ("over_grant", "below_zero")}
    refused, used = Counter[str](), Counter[str]()
    for charge in charges:
        if charge.kind is ChargeKind.INFO and charge.sku in RUN_TIMES:
            times[charge.project][charge.sku] += charge.quantity
            times[charge.project]["ranks"] += charge.records * (charge.sku == "useful_ms")
        elif charge.kind is ChargeKind.INFO and charge.sku in USED_METERS:
            used[charge.sku] += charge.quantity
        elif charge.kind is ChargeKind.REFUSED and charge.sku in found:
            found[charge.sku][charge.meter] += charge.quantity
        elif charge.kind is ChargeKind.REFUSED:
            refused[charge.sku] += charge.records
    rows = [{"project": project, **spent} for project, spent in times.items()]
    return {"times": rows, "used": dict(used), "refused_records": dict(refused)} | {
        k: dict(v) for k, v in found.items()
    }


def _money(currency: str, amount: str) -> dict[str, Any]:
    money = Money.parse(currency, amount)
    return {"currency": currency, "units": money.units, "nanos": money.nanos}
