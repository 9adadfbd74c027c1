"""Issues a credit note for a task, or as goodwill (docs/billing/disputes.md, ADR 44).

A credit note is an `Invoice` over negative charges. They have a part of their own in an open
period, so every report includes them and no close bills them again.
"""

from collections.abc import Iterable, Sequence
from decimal import Decimal
from fractions import Fraction

from federation.server.billing.closing import Issuer, describe_close
from intertie.base.values import changed
from intertie.billing.charges.store import ChargeStore
from intertie.billing.metering.intervals import month_of
from intertie.billing.pricing import rating
from intertie.billing.pricing.charges import Charge, ChargeKind, sum_by_line
from intertie.billing.pricing.invoice import CreditOrder, Invoice
from intertie.billing.pricing.packages import HourlyCosts, LateRefund, cover, drawn_after
from intertie.errors import invalid
from intertie.model.disputes import Dispute, DisputeState
from intertie.model.money import NANOS, Money, minor_digits
from intertie.model.units import HOUR_MS


def cost_of(charges: Iterable[Charge]) -> Decimal:
    """Return the exact sum of charges in one currency."""
    return rating.total([charge.cost for charge in charges])


def reverse_charges(order: CreditOrder, charges: Sequence[Charge]) -> list[Charge]:
    """Return the negative charges of a credit. A partial one reduces each charge by the same share.

    Args:
        order: The credit.
        charges: The hourly charges of its task, with all earlier credits, in one currency.

    Raises:
        IntertieError: INVALID_FIELD if the credit exceeds what is left of the charges.
    """
    net: dict[object, Charge] = {}
    for each in charges:
        if order.start_ms <= each.hour_ms < (order.end_ms or each.hour_ms + 1):
            charge = changed(each, kind=ChargeKind.CREDIT, records=0, reason="")
            key = (charge.task, charge.hour_ms, charge.line, charge.model)
            net[key] = net[key].plus(charge) if key in net else charge
    selected = cost_of(net.values())
    left = min(selected, cost_of(charges))
    if left <= 0:
        remedy = "Check the hours, and the earlier credit notes: intertie bill invoice"
        raise invalid("task", f"{order.task} has no charge left to credit", remedy=remedy)
    wanted = order.amount.to_decimal() if order.amount else left
    currency = charges[0].currency
    # People copy the rounded amount from a bill, and mean all of it.
    if wanted > max(left, round(left, minor_digits(currency))):
        problem = f"{order.amount} exceeds the remaining charge of {left:.9f} {currency}"
        raise invalid("amount", problem, remedy="Omit the amount to credit all of it.")
    # Each note is rounded, so many credits of 0.006 would return more than the charge.
    if wanted < left and wanted != round(wanted, minor_digits(currency)):
        problem = f"{order.amount} has more than {minor_digits(currency)} decimal places"
        raise invalid("amount", problem, remedy="Round it, or omit it to credit the whole charge.")
    share = Fraction(min(wanted, left)) / Fraction(selected)
    reversed_charges = []
    missing = Fraction(0)  # Carrying it to cheaper charges keeps rounding errors from adding up.
    for charge in sorted(net.values(), key=lambda each: -each.price_nanos):
        if charge.cost:
            missing += share * charge.pricing_nanos * charge.price_nanos
            nanos = min(missing // charge.price_nanos, max(charge.pricing_nanos, 0))
            missing -= nanos * charge.price_nanos
            quantity = charge.quantity * nanos // charge.pricing_nanos
            reversed_charges.append(
                changed(charge, quantity=-quantity, pricing_nanos=-nanos, first_seq=-1, last_seq=-1)
            )
    if cost_of(reversed_charges) >= 0:
        raise invalid("amount", f"{order.amount} is too small", remedy="Credit a larger amount.")
    return reversed_charges


def goodwill_charge(payer: str, amount: Money, now_ms: int) -> Charge:
    """Return the charge of a credit without a task. It has no meter, and a price of 1."""
    return Charge(
        period=month_of(now_ms),
        payer=payer,
        project="",
        region="",
        month=month_of(now_ms),
        kind=ChargeKind.CREDIT,
        meter="",
        sku="goodwill",
        currency=amount.currency,
        price_nanos=NANOS,
        hour_ms=now_ms - now_ms % HOUR_MS,
        pricing_nanos=-amount.total_nanos,
    )


async def issue_credit_note(
    store: ChargeStore,
    version: int,
    issuer: Issuer,
    order: CreditOrder,
    charges: Sequence[Charge],
    now_ms: int,
    *,
    closes_disputes: bool = False,
) -> Invoice:
    """Commit a credit note with its negative `charges`, and note it in the open disputes.

    `version` is that of the store before the charges were read.
    """
    serial = await issuer.next_serial(store)
    first_open = await store.first_open()
    period = max(first_open[0], *(charge.month for charge in charges))
    charges = [changed(charge, period=period, part=-serial) for charge in charges]
    close = await describe_close(store, period, -serial, now_ms, early=True)
    close = changed(close, logs={c.region: close.logs[c.region] for c in charges if c.region})
    draft = await issuer.draft(store, charges[0].payer, charges[0].currency, close)
    used = draft.drawn_before
    if draft.packages:  # A credit also returns what no invoice has drawn yet.
        uninvoiced = await store.uninvoiced_hours(draft.payer)
        used = drawn_after(used, cover(draft.packages, used, uninvoiced))
    draws = cover(draft.packages, used, HourlyCosts(charges), LateRefund(now_ms + 1, now_ms))
    note = changed(draft, credit=order).with_sums(sum_by_line(charges), draws).numbered(serial)
    credited = {(task, c.region) for c in charges for task in (order.task, c.task)}
    state = DisputeState.CREDITED if closes_disputes else DisputeState.OPEN
    answered: list[Dispute] = [
        changed(each, state=state, answer=order.reason, credit_note=note.number)
        async for each in store.disputes()
        if each.state is DisputeState.OPEN and (each.task, each.region) in credited
    ]
    await store.add_credit_note(version, issuer.sign(note), charges, answered)
    return note
