"""How much of a period's charges the prepaid packages of an account cover.

The result depends only on the packages, their use in earlier periods, and hourly sums of charges.
An invoice that lists the first two can therefore be recomputed offline. See
docs/billing/accounts.md.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from decimal import Context, Decimal, localcontext

from intertie.base.values import Value
from intertie.billing.pricing.charges import Charge
from intertie.model.account import COMPUTE_UNITS, Package
from intertie.model.meters import CU_METER
from intertie.model.units import HOUR_MS

_EXACT = Context(prec=80)
_NANO = Decimal("1e-9")


class HourlyCost(Value, frozen=True, order=True):
    """A charge, or a sum of charges, in one UTC hour. Credits and corrections may be negative.

    `cu_ms` is the quantity if the charges are for the meter `cu.held_ms`, and otherwise 0.
    """

    hour_ms: int
    currency: str
    cost: Decimal
    cu_ms: int = 0


class HourlyCosts:
    """Sums charges by hour, currency and whether they are for compute units."""

    def __init__(self, charges: Iterable[Charge] = ()) -> None:
        self._sums: dict[tuple[int, str, bool], HourlyCost] = {}
        for charge in charges:
            self.add(charge)

    def __iter__(self) -> Iterator[HourlyCost]:
        return iter(self._sums.values())

    def add(self, charge: Charge) -> None:
        """Add a billed charge."""
        is_cu = charge.meter == CU_METER
        key = (charge.hour_ms, charge.currency, is_cu)
        known = self._sums.get(key) or HourlyCost(charge.hour_ms, charge.currency, Decimal(0))
        cost, cu_ms = _EXACT.add(known.cost, charge.cost), known.cu_ms + charge.quantity * is_cu
        self._sums[key] = HourlyCost(charge.hour_ms, charge.currency, cost, cu_ms)


class Draw(Value, frozen=True):
    """What one package pays in a period.

    Attributes:
        package: The package's ID.
        currency: The currency of `cost`.
        amount: What it uses of the package, in the unit of `Package.amount`.
        cost: The exact cost that it covers, which the invoice subtracts.
    """

    package: str
    currency: str
    amount: Decimal
    cost: Decimal


class LateRefund(Value, frozen=True):
    """A document that is issued at `issued_ms` refunds usage of the hours before `before_ms`."""

    before_ms: int
    issued_ms: int


def drawn_after(before: Mapping[str, Decimal], draws: Iterable[Draw]) -> dict[str, Decimal]:
    """Return the used amount of each package, by package ID, after further draws."""
    drawn = dict(before)
    for draw in draws:
        drawn[draw.package] = _EXACT.add(drawn.get(draw.package, 0), draw.amount)
    return drawn


def cover(
    packages: Sequence[Package],
    used: Mapping[str, Decimal],
    costs: Iterable[HourlyCost],
    refund: LateRefund | None = None,
) -> list[Draw]:
    """Return what each package pays of a period's charges.

    A package applies to each hour in which it was valid at some time. Compute units are used before
    money, and an earlier expiry before a later one. A negative sum is returned to the packages.

    Args:
        packages: `BillingAccount.packages`.
        used: The sum of `Draw.amount` over all earlier periods, by package ID.
        costs: The period's charges, in any order and grouping.
        refund: What it covers is not returned to a package that has expired meanwhile, where the
            payer would lose it. It lowers the amount due instead.
    """
    drawn, covered = dict(used), dict[tuple[str, str], tuple[Decimal, Decimal]]()

    def draw(hour_ms: int, currency: str, unit: str, amount: Decimal, cost: Decimal) -> Decimal:
        """Take `amount` from the packages of a unit. Return the cost that is not covered."""
        for package in packages if amount > 0 else reversed(packages):
            is_valid = package.created_ms < hour_ms + HOUR_MS and package.is_valid_at(hour_ms)
            if amount < 0 and refund and hour_ms < refund.before_ms:
                is_valid = is_valid and package.is_valid_at(refund.issued_ms)
            before = drawn.get(package.id, Decimal(0))
            # `before` is negative if a credit note precedes the invoice that it corrects.
            part = max(min(-before, Decimal(0)), min(amount, package.amount - before))
            if package.unit == unit and is_valid and part:
                share = cost if part == amount else (cost * part / amount).quantize(_NANO**2)
                sums = covered.get((package.id, currency), (0, 0))
                covered[package.id, currency] = sums[0] + part, sums[1] + share
                drawn[package.id] = before + part
                amount = amount - part
                cost = cost - share
        return cost

    with localcontext(_EXACT):
        for (hour_ms, currency), (cu_ms, cu_cost, cost) in sorted(_by_hour(costs).items()):
            rest = cost + draw(hour_ms, currency, COMPUTE_UNITS, cu_ms, cu_cost)
            draw(hour_ms, currency, currency, rest / _NANO, rest)
    return [Draw(*key, *sums) for key, sums in sorted(covered.items()) if any(sums)]


def _by_hour(costs: Iterable[HourlyCost]) -> dict[tuple[int, str], list[Decimal]]:
    """Return the compute units, their cost and all other cost, by hour and currency."""
    hours: dict[tuple[int, str], list[Decimal]] = {}
    for item in costs:
        sums = hours.setdefault((item.hour_ms, item.currency), [Decimal(0)] * 3)
        sums[0] += item.cu_ms
        sums[1 if item.cu_ms else 2] += item.cost
    return hours
