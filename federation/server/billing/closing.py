"""Close a billing period, and sign its invoices."""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.codec import encode
from intertie.base.values import changed
from intertie.billing.charges.closing import SETTLED_MS, sums_by_payer, with_amounts
from intertie.billing.charges.rater import decode_state
from intertie.billing.charges.store import ChargeStore, SignedInvoice
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.intervals import month_of
from intertie.billing.metering.record_ids import MONTH
from intertie.billing.pricing.charges import sum_by_line
from intertie.billing.pricing.invoice import (
    PAYLOAD_TYPE,
    SERIES_SIZE,
    Invoice,
    LogRoot,
    PeriodClose,
)
from intertie.billing.pricing.packages import drawn_after
from intertie.errors import invalid
from intertie.model.account import BillingAccount


@dataclass(frozen=True, slots=True)
class Issuer:
    """The federation's trust domain and key, and its lookup of a payer's account.

    `restored_ms` returns the UTC time of the store's last restore, or 0. It names the series of
    invoice numbers. A counter could not, because the same backup can be restored twice.
    """

    name: str
    signer: StatementSigner
    account_of: Callable[[str], BillingAccount] = lambda payer: BillingAccount(id=payer)
    restored_ms: Callable[[], int] = lambda: 0

    @property
    def series_start(self) -> int:
        """The serial number before the first one of the current series."""
        return self.restored_ms() // 1000 * SERIES_SIZE

    async def next_serial(self, store: ChargeStore) -> int:
        """Return the serial number of the next invoice or credit note."""
        return max(await store.last_serial(), self.series_start) + 1

    async def draft(
        self, store: ChargeStore, payer: str, currency: str, close: PeriodClose
    ) -> Invoice:
        """Return a payer's next document, without a number and amounts."""
        account = self.account_of(payer)
        start = self.series_start
        return Invoice(
            voids_after=await store.last_serial(up_to=start) if start else None,
            issuer=self.name,
            payer=payer,
            bill_to=tuple(filter(None, (account.display_name, *account.address.splitlines()))),
            currency=currency,
            close=close,
            previous=None,
            packages=account.packages,
            drawn_before=await store.invoiced_draws(payer) if account.packages else {},
        )

    def sign(self, invoice: Invoice) -> SignedInvoice:
        """Return a numbered document with its envelope."""
        return invoice, self.signer.sign(PAYLOAD_TYPE, encode(invoice))


async def close_period(
    store: ChargeStore, period: str, issuer: Issuer, now_ms: int, *, early: bool = False
) -> bool:
    """Close a month and sign its invoices. Return False if there is nothing left to close.

    The caller has rated the logs and rechecked the grants since `now_ms`. With `early`, the month
    need not have ended.

    Raises:
        IntertieError: INVALID_FIELD if the month has not ended, or an earlier one is still open.
    """
    early = check_period(period, month_of(now_ms), early=early)
    version = await store.version()
    previous = next(iter(await store.closes(1)), None)
    first_open = previous.next_open if previous else ("", 1)
    if period < first_open[0]:
        return False
    async for charge in store.totals():
        is_earlier = first_open <= (charge.period, charge.part) < (period, 1)
        if is_earlier and charge.part > 0 and sum_by_line([charge]):
            remedy = f"Close it first: intertie bill close {charge.period}"
            raise invalid("period", f"{charge.period} has usage and is still open", remedy=remedy)
    part = max((period, 1), first_open)[1]
    close = await describe_close(store, period, part, now_ms, early=early)
    signed = await sign_invoices(store, issuer, close, previous)
    if early and not signed:
        return False
    await store.add_close(version, close, signed)
    return True


async def sign_invoices(
    store: ChargeStore, issuer: Issuer, close: PeriodClose, previous: PeriodClose | None = None
) -> list[SignedInvoice]:
    """Number and sign the invoices of a close that the store does not have."""
    issued = {(i.payer, i.currency, i.close.part) async for i, _ in store.invoices(close.period)}
    first_serial = await issuer.next_serial(store)
    signed: list[SignedInvoice] = []
    async for sums in sums_by_payer(store, close):
        draft = changed(await issuer.draft(store, sums[0].payer, "", close), previous=previous)
        for currency in sorted({charge.currency for charge in sums}):
            if (draft.payer, currency, close.part) in issued:
                continue
            invoice = await with_amounts(changed(draft, currency=currency), sums, store)
            draft = changed(draft, drawn_before=drawn_after(draft.drawn_before, invoice.draws))
            signed.append(issuer.sign(invoice.numbered(first_serial + len(signed))))
    return signed


async def describe_close(
    store: ChargeStore, period: str, part: int, now_ms: int, *, early: bool
) -> PeriodClose:
    """Return what a verifier needs to rate the logs as the store has rated them."""
    exceeded = await store.exceeded_grants(now_ms - SETTLED_MS)
    states = {grant: decode_state(state.encode()) for grant, state in exceeded.items()}
    return PeriodClose(
        period=period,
        part=part,
        early=early,
        closed_ms=now_ms,
        logs={name: LogRoot(t.size, t.root().hex()) for name, t in (await store.rated()).items()},
        limits={grant: state.billable_ms for grant, state in states.items()},
    )


def check_period(period: str, current: str, *, early: bool) -> bool:
    """Validate the month to close, and return whether it is still running."""
    if MONTH.fullmatch(period) is None or period > current:
        raise invalid(
            "period", f"{period[:40]!r} is not a month up to {current}, such as {current}"
        )
    if period == current and not early:
        remedy = "To invoice its usage so far, add --early. Later usage gets another invoice."
        raise invalid("period", f"{period} has not ended (UTC)", remedy=remedy)
    return period == current
