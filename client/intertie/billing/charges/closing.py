"""Compute the amounts of a period's invoices, for the federation and for payers who check them."""

from calendar import timegm
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import replace

from intertie.billing.charges.store import ChargeStore
from intertie.billing.metering.observation import RunObservation, with_tolerance
from intertie.billing.pricing.charges import Charge, ChargeKind, sum_by_line
from intertie.billing.pricing.invoice import (
    Invoice,
    PeriodClose,
)
from intertie.billing.pricing.packages import HourlyCosts, LateRefund, cover

SETTLED_MS = 60_000
"""The end of a run that was observed this long before a close is certainly known at the close."""

_FINDINGS = {
    "over_grant": "usage above the limit of its grant",
    "after_cancel": "usage too long after a cancel",
    "below_zero": "corrections that subtract more than was recorded",
    "duplicate_rid": "replayed records",
    "overlap": "records for time that was already recorded",
    "seq_gap": "runs with missing usage records",
    "non_canonical": "entries that cannot be read",
}


def observed_at(close: PeriodClose, observed: RunObservation, digest: str) -> RunObservation:
    """Return the limit that applied at a close, from an observation that was made after it."""
    if observed.ended and observed.until_ms < close.closed_ms - SETTLED_MS:
        return observed
    # The run was within its limit, unless the close lists it. The elapsed time bounds that limit.
    elapsed_ms = with_tolerance(close.closed_ms + SETTLED_MS - observed.grant.assigned_ms)
    billable_ms = close.limits.get(digest, max(observed.billable_ms, elapsed_ms))
    until_ms = min(observed.until_ms, close.closed_ms)
    return replace(observed, until_ms=until_ms, ended=False, billable_ms=billable_ms)


async def sums_by_payer(store: ChargeStore, close: PeriodClose) -> AsyncIterator[list[Charge]]:
    """Yield the sums for the lines of a close, for one payer at a time."""
    sums: list[Charge] = []
    async for charge in store.totals(close.period):
        if sums and charge.payer != sums[0].payer:
            yield sums
            sums = []
        if charge.part == close.part:
            sums += sum_by_line([charge])
    if sums:
        yield sums


async def with_amounts(draft: Invoice, sums: Sequence[Charge], store: ChargeStore) -> Invoice:
    """Return an invoice with its lines, totals and use of packages computed from a payer's sums.

    Invoices up to 0.7 have returned late corrections also to expired packages. If `draft` is signed
    with such draws, they are kept.
    """
    hours = HourlyCosts()
    if draft.packages:
        async for charge in store.charges(draft.close.period, draft.payer):
            if (charge.part, charge.currency) == (draft.close.part, draft.currency):
                hours.add(charge)
    draws = cover(draft.packages, draft.drawn_before, hours)
    if not draft.draws or tuple(draws) != draft.draws:
        year, month = map(int, draft.close.period.split("-"))
        refund = LateRefund(timegm((year, month, 1, 0, 0, 0)) * 1000, draft.close.closed_ms)
        draws = cover(draft.packages, draft.drawn_before, hours, refund)
    return draft.with_sums([c for c in sums if c.currency == draft.currency], draws)


def describe_refused(charges: Iterable[Charge]) -> list[str]:
    """Return one sentence for each region and reason among the charges of class REFUSED."""
    groups: dict[tuple[str, str], list[Charge]] = defaultdict(list)
    for charge in charges:
        if charge.kind is ChargeKind.REFUSED and (charge.records or charge.quantity):
            groups[charge.region, charge.sku].append(charge)
    messages = []
    for (region, reason), found in sorted(groups.items()):
        what = _FINDINGS.get(reason, "records that do not match a grant")
        detail = f"in {', '.join(sorted({c.meter for c in found}))}"
        if count := sum(charge.records for charge in found):
            detail = f"count {count}, first at index {min(c.first_seq for c in found)}"
        messages.append(f"region {region}: {reason}: {what} ({detail}); not billed")
    return messages
