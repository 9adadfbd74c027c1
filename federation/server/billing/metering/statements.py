"""Builds a statement: the charges of a payer so far, whether or not they are invoiced."""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from typing import Any

from msgspec import to_builtins

from federation.domain.billing.usage_report import Sums
from federation.server.billing.metering.array_totals import ArrayTotals
from intertie.base.codec import encode
from intertie.base.values import changed
from intertie.billing.charges.store import ChargeStore
from intertie.billing.charges.sums import SumQuery
from intertie.billing.charges.usage import RUN_TIMES
from intertie.billing.pricing.charges import BILLED, Charge, ChargeKind, sum_by_line
from intertie.billing.pricing.invoice import to_lines
from intertie.billing.pricing.prices import SignedPrices
from intertie.errors import invalid
from intertie.model.arrays import MEMBER_DIGITS, array_id_of, is_array_id
from intertie.model.meters import USED_METERS
from intertie.model.money import Money, minor_digits
from intertie.model.units import HOUR_MS

TYPE = "intertie.statement/v3"
PAYLOAD_TYPE = "application/vnd.intertie.statement+json"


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
    store: ChargeStore,
    arrays: ArrayTotals,
    prices: Mapping[str, SignedPrices],
    of: ChargeSelection,
) -> bytes:
    """Return a statement as JSON. Each currency is rounded to the digits of its tariffs."""
    sums: dict[object, Charge] = {}
    by_group: defaultdict[str, defaultdict[str, Sums]] = defaultdict(lambda: defaultdict(Sums))
    async for group, charge in _sums_by_group(store, arrays, of):
        if of.payer not in ("", charge.payer) or of.project not in ("", charge.project):
            continue
        if group and charge.kind in BILLED:
            by_group[group][charge.currency].add(charge)
        if not is_array_id(group) and (array := array_id_of(group)) in of.groups:
            # The sums of the array include this member, which must count only once.
            if charge.kind in BILLED:
                by_group[array][charge.currency].add(charge, -1)
            continue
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


async def _sums_by_group(
    store: ChargeStore, arrays: ArrayTotals, of: ChargeSelection
) -> AsyncIterator[tuple[str, Charge]]:
    """Yield sums of all kinds, each with its entry of `of.groups`. Some are of other projects."""
    has_hours = bool(of.start_ms or of.end_ms)
    query = SumQuery(
        payer=of.payer, kinds=tuple(ChargeKind), start_ms=of.start_ms, end_ms=of.end_ms
    )
    if not of.groups:
        sums = store.sums(query) if has_hours else store.totals(payer=of.payer, kinds=ChargeKind)
        async for charge in sums:
            yield "", charge
    groups = sorted(group for group in of.groups if group and group.isprintable())
    for array in filter(is_array_id, groups):
        if has_hours:
            async for charge in store.sums(changed(query, array=array)):
                yield array, charge
        else:
            for charge in await arrays.of(array):
                yield array, charge
    if tasks := [group for group in groups if not is_array_id(group)]:
        async for charge in store.sums(changed(query, tasks=tasks, by=["task"])):
            yield charge.task, charge


async def task_charges(store: ChargeStore, task: str, payer: str = "") -> AsyncIterator[Charge]:
    """Yield the hourly charges of all kinds of a task, or of the members of an array."""
    prefix = task[:-MEMBER_DIGITS] if is_array_id(task) else task
    for period, its_payer in await store.payer_periods(payer=payer):
        async for charge in store.charges(period, its_payer, kinds=ChargeKind, task_prefix=prefix):
            if task in (charge.task, array_id_of(charge.task)):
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
