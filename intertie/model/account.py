"""Billing accounts and their prepaid packages (docs/accounts.md). Times are UTC milliseconds."""

from intertie.model.meters import HOUR_MS
from intertie.model.money import Money
from intertie.values import Value

COMPUTE_UNITS = "CU-hours"
"""The unit of a package of compute units. The unit of any other package is a currency code."""


class Package(Value, frozen=True, kw_only=True):
    """Money or compute-unit hours that were paid in advance. A package never changes.

    Attributes:
        id: Unique within its account.
        unit: A currency code, or `COMPUTE_UNITS`.
        amount: Nanos of the currency, or compute-unit milliseconds.
        created_ms: When it was added.
        expires_ms: When the unused rest expires, or 0 for never.
    """

    id: str
    unit: str
    amount: int
    created_ms: int = 0
    expires_ms: int = 0

    def is_valid_at(self, time_ms: int) -> bool:
        """Return whether the package has not expired at that time."""
        return not self.expires_ms or time_ms < self.expires_ms


class BillingAccount(Value, frozen=True, kw_only=True):
    """A payer: the party that receives the invoices of one or more projects.

    Attributes:
        id: The payer's name in grants, usage records and invoices.
        display_name: The legal name, for invoices.
        address: The postal address, for invoices.
        allow_overage: Whether runs continue when the packages are used up.
        low_balance_percent: The share of the valid packages below which the balance is low.
        packages: In the order in which they are used: earliest expiry first.
        created_ms: When it was created.
    """

    id: str
    display_name: str = ""
    address: str = ""
    allow_overage: bool = False
    low_balance_percent: int = 10
    packages: tuple[Package, ...] = ()
    created_ms: int = 0

    @property
    def is_prepaid(self) -> bool:
        """Whether runs are limited to the balance of the packages."""
        return bool(self.packages) and not self.allow_overage


def format_amount(unit: str, amount: int) -> str:
    """Format an amount in the unit of a package, such as `12.50 EUR` or `3.25 CU-hours`."""
    if unit != COMPUTE_UNITS:
        return str(Money.of_nanos(unit, amount))
    whole, places = divmod(amount * 10_000 // HOUR_MS, 10_000)
    return f"{whole}.{places:04}".rstrip("0").rstrip(".") + f" {unit}"
