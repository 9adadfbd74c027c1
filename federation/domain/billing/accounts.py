"""Billing accounts, the balances of their packages, and the low-balance event.

What is spent comes from the rated charges, like the invoices. `funds.py` reserves the rest. See
docs/billing/accounts.md.
"""

from collections.abc import Container, Iterator

from federation.domain.billing.payers import project_name_error
from federation.domain.effects import EffectBuffer
from federation.domain.events import SetAccount
from federation.domain.routing.router import Router
from intertie.base.values import changed
from intertie.billing.metering.intervals import month_of
from intertie.errors import FieldViolation, IntertieError, Reason, error, invalid
from intertie.model.account import (
    COMPUTE_UNITS,
    AccountEvent,
    BillingAccount,
    Package,
    Spending,
    format_amount,
)
from intertie.model.codes import AccountEventReason
from intertie.model.tags import suggestion

ACCOUNT, SPENDING = "account", "spending"
"""Row kinds in the global shard: accounts by ID, and the one `Spending`."""
MAX_PACKAGES, MAX_EVENTS = 1_000, 20


class Accounts:
    """Keeps the accounts, and what they have spent.

    Args:
        effects: Receives the writes.
        router: Has the current tariffs.
        regions: The IDs of all regions, which an account must not use as its name.
        projects: The IDs of all projects. Each has a default account with its name.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        router: Router,
        regions: Container[str],
        projects: Container[str],
    ) -> None:
        self.records: dict[str, BillingAccount] = {}
        self._spending = Spending()
        self._effects = effects
        self._router = router
        self._regions = regions
        self._projects = projects

    def load(self, row: BillingAccount | Spending) -> None:
        """Load a stored row."""
        if isinstance(row, Spending):
            self._spending = row
        else:
            self.records[row.id] = row

    def exists(self, name: str) -> bool:
        """Return whether an account was created, or is the default account of a project."""
        return name in self.records or name in self._projects

    def get(self, name: str) -> BillingAccount:
        """Return an account, or the defaults if it has no record."""
        return self.records.get(name) or BillingAccount(id=name)

    def not_found(self, name: str, field: str = "") -> IntertieError:
        """Return the error for an account that does not exist, which `field` has named."""
        message = f"There is no billing account {name}{suggestion(name, self.records)}."
        return error(
            Reason.NOT_FOUND,
            message,
            fields=[FieldViolation(field, message)] if field else (),
            remedy=f"Create it: intertie bill account create {name}",
            metadata={"resource": f"accounts/{name}"},
        )

    @property
    def currency(self) -> str:
        """The currency of the current tariffs."""
        prices = self._router.prices
        return next(iter(prices.by_region.values()), prices.common).currency

    def check_currency(self, field: str, currency: str) -> None:
        """Raise INVALID_FIELD unless the tariffs use this currency."""
        if currency != self.currency:
            remedy = f"Give the amount in {self.currency}. Currencies are never converted."
            raise invalid(field, f"is in {currency}, but no tariff is", remedy=remedy)

    def set(self, event: SetAccount) -> None:
        """Create or change an account. Raises an `IntertieError` before it changes anything."""
        account, now_ms = self.get(event.id), self._effects.now.utc_ms
        after = event.settings.apply(account)
        if rejection := project_name_error(event.id, self._regions, "account"):
            raise rejection
        if not event.create and not self.exists(event.id):
            raise self.not_found(event.id)
        if event.create and event.id in self.records and after != account:  # Else: a retry.
            remedy = f"Change it with: intertie bill account update {event.id}"
            raise error(Reason.ALREADY_EXISTS, f"The account {event.id} exists.", remedy=remedy)
        if event.package is not None:
            after = self._with_package(after, changed(event.package, created_ms=now_ms))
        self._save(changed(after, created_ms=after.created_ms or now_ms))

    def _with_package(self, account: BillingAccount, package: Package) -> BillingAccount:
        if known := next((p for p in account.packages if p.id == package.id), None):
            if (known.unit, known.amount) == (package.unit, package.amount):
                return account  # A retry. Its expiry differs if it was given as a duration.
            message = f"The account {account.id} has another package named {package.id}."
            raise error(Reason.ALREADY_EXISTS, message, remedy="Use another ID.")
        if package.unit != COMPUTE_UNITS:
            self.check_currency("package.amount", package.unit)
        if not package.is_valid_at(package.created_ms):
            raise invalid("package.expire_time", "is in the past")
        if len(account.packages) >= MAX_PACKAGES:
            message = f"The account {account.id} has {MAX_PACKAGES} packages."
            raise error(Reason.QUOTA_EXCEEDED, message, remedy="Create another account.")
        packages = sorted((*account.packages, package), key=lambda p: p.ends_ms)
        return changed(account, packages=tuple(packages))

    # --- spending --------------------------------------------------------------------------------

    def on_spending(self, spending: Spending) -> None:
        """Store new sums of the rated charges, and report balances that have become low."""
        if spending != self._spending:
            self._spending = spending
            self._effects.write_global(SPENDING, SPENDING, spending)
        for account in list(self.records.values()):
            self._save(account)

    def spent_nanos(self, project: str, currency: str, now_ms: int) -> int:
        """Return the rated charges of a project in the current month."""
        return self._spending.by_project.get(f"{project}/{month_of(now_ms)}/{currency}", 0)

    def unused(self, account: BillingAccount, package: Package) -> int:
        """Return the part of a package that no rated charge has used."""
        return package.amount - self._spending.by_package.get(f"{account.id}/{package.id}", 0)

    def balance(self, account: BillingAccount, unit: str, at_ms: int) -> int:
        """Return the unused amount of the packages of a unit that are still valid at a time."""
        return sum(self.unused(account, p) for p in _valid(account, unit, at_ms))

    def _save(self, account: BillingAccount) -> None:
        """Store an account if it has changed, with an event for each balance that is newly low."""
        now_ms = self._effects.now.utc_ms
        low = []
        events = account.events
        for unit in account.units:
            balance = self.balance(account, unit, now_ms)
            bought = sum(p.amount for p in _valid(account, unit, now_ms) if self.unused(account, p))
            if balance * 100 > bought * account.low_balance_percent:
                continue
            low.append(unit)
            if unit not in account.low_units:
                message = f"The account {account.id} has {format_amount(unit, balance)} left."
                event = AccountEvent(now_ms, AccountEventReason.LOW_BALANCE, message)
                events = (*events, event)[-MAX_EVENTS:]
        account = changed(account, low_units=tuple(low), events=events)
        if account != self.records.get(account.id):
            self.records[account.id] = account
            self._effects.write_global(ACCOUNT, account.id, account)


def _valid(account: BillingAccount, unit: str, at_ms: int) -> Iterator[Package]:
    return (p for p in account.packages if p.unit == unit and p.is_valid_at(at_ms))
