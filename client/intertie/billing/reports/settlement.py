"""The terms of settlement, and the columns of its reports (docs/billing/settlement.md)."""

from collections.abc import Mapping
from decimal import Decimal

from intertie.base.values import Value, field
from intertie.billing.reports.table import columns_of

BY_OPERATOR = columns_of(text="operator currency", decimal="sold fee earnings owed net")
BY_PAIR = columns_of(text="debtor creditor currency", decimal="borrowed lent net")
BY_PAYER = columns_of(text="operator region payer currency", decimal="sold")
BY_CREDIT = columns_of(text="operator region credit_note task reason currency", decimal="sold")
FEDERATION = "(federation)"
"""The region and operator of the credits that the federation pays from its fee."""


class SettlementTerms(Value, frozen=True):
    """The federation's fee, and the operator that owns each region and each payer.

    A region that is not listed is its own operator. A payer that is not listed is a customer.
    """

    fee_percent: Decimal = Decimal(0)
    regions: Mapping[str, str] = field(default_factory=dict)
    payers: Mapping[str, str] = field(default_factory=dict)

    def operator_of(self, region: str) -> str:
        """Return the operator of a region."""
        return self.regions.get(region, region)

    def fee(self, sold: Decimal) -> Decimal:
        """Return the fee on an amount, rounded half-even to the decimal places of that amount."""
        return (sold * self.fee_percent / 100).quantize(sold) + 0  # Adding 0 turns -0 into 0.
