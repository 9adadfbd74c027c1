"""Charges as rows of the FinOps Open Cost and Usage Specification (FOCUS), version 1.2.

Hourly rows have exact costs. Each invoice adds rows for its rounding and its prepaid amount, so
that BilledCost sums to the amount due, and EffectiveCost to the total before packages.
"""

import json
from collections import defaultdict
from collections.abc import Callable, Mapping
from decimal import Decimal

from intertie.billing.pricing.charges import CREDIT_REASONS, Charge, ChargeKind
from intertie.billing.pricing.invoice import Invoice
from intertie.billing.reports.settlement import SettlementTerms
from intertie.billing.reports.table import Row, columns_of, number
from intertie.model.account import BillingAccount
from intertie.model.days import day_of, month_after
from intertie.model.units import HOUR_MS

_COSTS = (
    "ListCost",
    "ContractedCost",
    "EffectiveCost",
    "PricingCurrencyEffectiveCost",
    "BilledCost",
)
_PRICES = (
    *("ListUnitPrice", "ContractedUnitPrice"),
    *("PricingCurrencyListUnitPrice", "PricingCurrencyContractedUnitPrice"),
)
COLUMNS = columns_of(
    time="BillingPeriodStart BillingPeriodEnd ChargePeriodStart ChargePeriodEnd",
    text="""BillingAccountId BillingAccountName BillingAccountType SubAccountId SubAccountName
        SubAccountType InvoiceId InvoiceIssuerName ProviderName PublisherName RegionId RegionName
        AvailabilityZone ResourceId ResourceName ResourceType ServiceCategory ServiceSubcategory
        ServiceName ChargeCategory ChargeClass ChargeDescription ChargeFrequency SkuId SkuMeter
        SkuPriceId SkuPriceDetails PricingCategory PricingUnit PricingCurrency ConsumedUnit
        BillingCurrency Tags CapacityReservationId CapacityReservationStatus CommitmentDiscountId
        CommitmentDiscountName CommitmentDiscountCategory CommitmentDiscountStatus
        CommitmentDiscountType CommitmentDiscountUnit""",
    decimal=" ".join(
        ("CommitmentDiscountQuantity ConsumedQuantity PricingQuantity", *_PRICES, *_COSTS)
    ),
) | columns_of(text="x_LogOrigin", integer="x_FirstLeafIndex x_LastLeafIndex x_RecordCount")
COLUMNS |= columns_of(text="x_DeviceModel x_CreditReason")
"""All columns of FOCUS 1.2, including those that are always empty, because tools expect them."""
ROUNDING = "Rounding"
PREPAID = "Paid from prepaid packages"
_UNITS = {
    "core-hour": "Core-Hours",
    "device-hour": "Device-Hours",
    "CU-hour": "Compute Unit-Hours",
    "GiB-hour": "GiB-Hours",
}
"""Pricing units in the spelling of FOCUS, "Unit Format"."""


class Exporter:
    """Formats the rows of one billing period.

    Args:
        period: The month, `YYYY-MM`.
        issuer: The federation's trust domain.
        terms: Names the operator of each region.
        account_of: Returns a payer's account.
    """

    def __init__(
        self,
        period: str,
        issuer: str,
        terms: SettlementTerms,
        account_of: Callable[[str], BillingAccount],
    ) -> None:
        self._issuer = issuer
        self._terms = terms
        self._account_of = account_of
        self._start, self._end = (f"{m}-01T00:00:00Z" for m in (period, month_after(period)))

    def charge_row(self, charge: Charge, invoice: Invoice | None) -> Row:
        """Return the row of an hourly charge. `invoice` is None while the period is open."""
        cells = charge_cells(charge, self._issuer, invoice)
        where = (charge.project, charge.region)
        return self._row(cells, charge.payer, charge.currency, invoice, *where)

    def invoice_rows(self, invoice: Invoice, project: str = "") -> list[Row]:
        """Return the rows for an invoice's rounding and packages, or for one project's rounding."""
        account, rows = (invoice.payer, invoice.currency, invoice), []
        for where, amount in rounding_of(invoice).items():
            if project in ("", where[0]):
                cells = dict.fromkeys(_COSTS, number(amount))
                cells |= {"ChargeCategory": "Adjustment", "ChargeDescription": ROUNDING}
                rows.append(self._row(cells, *account, *where))
        if Decimal(invoice.prepaid) and not project:
            cells = dict.fromkeys(_COSTS, "0") | {"BilledCost": number(-Decimal(invoice.prepaid))}
            cells |= {"ChargeCategory": "Credit", "ChargeDescription": PREPAID}
            rows.append(self._row(cells, *account, "", ""))
        return rows

    def _row(
        self,
        cells: Mapping[str, str],
        payer: str,
        currency: str,
        invoice: Invoice | None,
        project: str,
        region: str,
    ) -> Row:
        is_own = not region or (invoice is not None and invoice.is_borne_by_federation)
        row = {
            "BillingPeriodStart": self._start,
            "BillingPeriodEnd": self._end,
            "ChargePeriodStart": self._start,
            "ChargePeriodEnd": self._end,
            "ChargeFrequency": "One-Time",
            "BillingAccountId": payer,
            "BillingAccountName": self._account_of(payer).display_name or payer,
            "BillingAccountType": "Billing Account",
            "BillingCurrency": currency,
            "PricingCurrency": currency,
            "SubAccountType": "Project" if project else "",
            "SubAccountId": project,
            "SubAccountName": project,
            "InvoiceId": invoice.number if invoice else "",
            "InvoiceIssuerName": self._issuer,
            "ProviderName": self._issuer,
            "PublisherName": self._issuer if is_own else self._terms.operator_of(region),
            "RegionId": region,
            "RegionName": region,
            "ServiceCategory": "Compute",
            "ServiceSubcategory": "Other (Compute)",
            "ServiceName": "Intertie",
            **cells,
        }
        return [row.get(name, "") for name in COLUMNS]


def charge_cells(charge: Charge, issuer: str, invoice: Invoice | None) -> dict[str, str]:
    """Return the cells that describe an hourly charge, by column."""
    unit = charge.pricing_unit
    unit, quantity = _UNITS.get(unit, unit), number(charge.pricing_quantity)
    cells = {
        "ChargePeriodStart": _time(charge.hour_ms),
        "ChargePeriodEnd": _time(charge.hour_ms + HOUR_MS),
        "ChargeCategory": "Credit" if charge.kind is ChargeKind.CREDIT else "Usage",
        "ChargeClass": "Correction" if charge.month < charge.period else "",
        "ChargeDescription": describe(charge, invoice),
        "ChargeFrequency": "Usage-Based",
        "ResourceId": charge.task,
        "ResourceType": "Task",
        "SkuId": charge.meter,
        "SkuMeter": charge.meter,
        "SkuPriceId": f"{charge.price_version}/{charge.sku}",
        "PricingCategory": "Standard",
        "PricingQuantity": quantity,
        "PricingUnit": unit,
        "Tags": json.dumps(dict(charge.labels), ensure_ascii=False) if charge.labels else "",
        "x_DeviceModel": charge.model,
        "x_CreditReason": charge.reason,
        "x_LogOrigin": log_origin(issuer, charge.region),
        "x_RecordCount": str(charge.records),
        **dict.fromkeys(_PRICES, number(charge.price)),
        **dict.fromkeys(_COSTS, number(charge.cost)),
    }
    if charge.kind is not ChargeKind.CREDIT:
        cells |= {"ConsumedQuantity": quantity, "ConsumedUnit": unit}
    if charge.records:
        cells["x_FirstLeafIndex"] = str(charge.first_seq)
        cells["x_LastLeafIndex"] = str(charge.last_seq)
    if invoice is not None and invoice.credit is not None:
        cells["ChargeFrequency"] = "One-Time"
    if not charge.meter:  # Goodwill has no resource, SKU or price.
        cells = {n: cell for n, cell in cells.items() if n in _COSTS or n.startswith("Charge")}
    return cells


def describe(charge: Charge, invoice: Invoice | None) -> str:
    """Return the ChargeDescription of a charge."""
    text = f"{charge.kind.capitalize()}: {charge.sku}"
    if invoice and invoice.credit:
        return f"{text}: {invoice.credit.reason}"
    return f"{text}: {CREDIT_REASONS[charge.reason]}" if charge.reason else text


def log_origin(issuer: str, region: str) -> str:
    """Return the name of a region's metering log."""
    return f"{issuer}/region/{region}/metering"


def rounding_of(invoice: Invoice) -> dict[tuple[str, str], Decimal]:
    """Return what rounding adds to the exact costs, by project and region. Zeros are left out."""
    rounding: dict[tuple[str, str], Decimal] = defaultdict(Decimal)
    for line in invoice.lines:
        rounding[line.project, line.region] += Decimal(line.amount) - Decimal(line.cost)
    return {where: amount for where, amount in rounding.items() if amount}


def _time(hour_ms: int) -> str:
    return f"{day_of(hour_ms)}T{hour_ms // HOUR_MS % 24:02}:00:00Z"
