"""Reserve run time from prepaid balances and monthly budgets (docs/billing/accounts.md).

A hold covers the part of a grant that is not rated yet, at the grant's highest price. It shrinks as
usage is rated. Rated charges plus holds never exceed a balance or a budget, and a region cannot
bill more than its grant, so concurrent regions cannot overdraw either.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from fractions import Fraction
from functools import partial
from math import ceil

from federation.domain.billing.accounts import Accounts
from federation.domain.effects import EffectBuffer
from intertie.base.values import Value, changed
from intertie.billing.metering.grant import RateTerms
from intertie.billing.pricing.prices import PriceList
from intertie.model.account import COMPUTE_UNITS, BillingAccount, format_amount
from intertie.model.meters import CU_METER
from intertie.model.project import Project
from intertie.model.units import HOUR_MS, format_millis

HOLD = "hold"
"""Row kind of holds, by grant digest. They are in the global shard and outlive their tasks."""
RELEASE_AFTER_MS = 24 * HOUR_MS
"""How long the hold of an ended run waits for usage that its region has not reported."""
_UNLIMITED_MS = 1 << 42
_SHARE_DIVISOR = 4
"""A run takes at most 1 / (4 x runs) of what is left, so that many more can start."""


class Hold(Value, frozen=True, kw_only=True):
    """The run time of one grant that a balance or a monthly budget pays for.

    Attributes:
        grant: The grant's digest. Empty until the run is assigned.
        hourly_nanos: The highest price of one hour, in `currency`.
        cu_hourly_nanos: The part of that price that is for compute units.
        cu_per_s: Compute-unit milliseconds per second.
        granted_ms: The run time that may be billed.
        rated_ms: The run time that the rated charges include.
        ended_ms: UTC time at which the run was settled, or 0.
    """

    grant: str = ""
    payer: str
    project: str
    currency: str
    hourly_nanos: int
    cu_hourly_nanos: int = 0
    cu_per_s: int = 0
    nodes: int = 1
    granted_ms: int = 0
    rated_ms: int = 0
    ended_ms: int = 0

    def amounts(self, ms: int) -> tuple[int, int, int]:
        """Return the price of some run time, the same without compute units, and those units."""
        other = self.hourly_nanos - self.cu_hourly_nanos
        nanos, other_nanos = (-(-hourly * ms // HOUR_MS) for hourly in (self.hourly_nanos, other))
        return nanos, other_nanos, -(-self.cu_per_s * ms // 1000)


@dataclass(slots=True)
class _Held:
    """Sums of `Hold.amounts`, and the highest price of a compute-unit millisecond in nanos."""

    runs: int = 0
    nanos: int = 0
    other_nanos: int = 0
    cu_ms: int = 0
    cu_price: Fraction = Fraction(0)

    def money(self, cu_balance: int, hold: Hold, ms: int) -> int:
        """Return the nanos that these holds and `ms` more of a run need beyond `cu_balance`."""
        _, other_nanos, cu_ms = hold.amounts(ms)
        excess = max(0, self.cu_ms + cu_ms - cu_balance)
        return self.other_nanos + other_nanos + ceil(excess * max(self.cu_price, _cu_price(hold)))


class Funds:
    """Owns the holds. `project_of` returns a project's record."""

    def __init__(
        self, effects: EffectBuffer, accounts: Accounts, project_of: Callable[[str], Project]
    ) -> None:
        self.holds: dict[str, Hold] = {}
        self._effects = effects
        self._accounts = accounts
        self._project_of = project_of
        self._by_payer: defaultdict[str, _Held] = defaultdict(_Held)
        self._by_project: defaultdict[str, _Held] = defaultdict(_Held)

    def load(self, hold: Hold) -> None:
        """Put a hold into memory, in place of its earlier version."""
        if (old := self.holds.get(hold.grant)) is not None:
            self._count(old, -1)
        self.holds[hold.grant] = hold
        self._count(hold, 1)

    def new_hold(
        self,
        name: str,
        prices: PriceList,
        resources: Mapping[str, int],
        terms: RateTerms,
        nodes: int,
    ) -> Hold | None:
        """Return an empty hold for a project's next grant, or None if nothing limits that run."""
        project = self._project_of(name)
        if project.monthly_budget is None and not self._accounts.get(project.payer).is_prepaid:
            return None
        units = {CU_METER: resources.get(CU_METER, 0)}
        hold = Hold(
            payer=project.payer,
            project=name,
            currency=prices.currency,
            hourly_nanos=prices.hourly_nanos(resources, terms),
            cu_hourly_nanos=prices.hourly_nanos(units, terms),
            cu_per_s=units[CU_METER],
            nodes=nodes,
        )
        return hold if hold.hourly_nanos else None

    def reserved(self, account: BillingAccount, unit: str, now_ms: int) -> int:
        """Return how much of an account's balance in one unit its runs have reserved."""
        held = self._by_payer.get(account.id, _Held())
        cu_ms = min(held.cu_ms, self._accounts.balance(account, COMPUTE_UNITS, now_ms))
        if unit == COMPUTE_UNITS:
            return cu_ms
        return held.other_nanos + int((held.cu_ms - cu_ms) * held.cu_price)

    def shortfall(self, hold: Hold, needed_ms: int) -> str:
        """Return why a run of `needed_ms` cannot be paid for, or an empty string."""
        project, account = self._project_of(hold.project), self._accounts.get(hold.payer)
        now_ms, currency = self._effects.now.utc_ms, hold.currency
        price = format_amount(currency, hold.amounts(needed_ms)[0])
        needs = f"the first {format_millis(needed_ms)} cost up to {price}"
        if self._budget_ms(hold) < needed_ms:
            spent = self._accounts.spent_nanos(project.id, currency, now_ms)
            reserved = self._by_project[project.id].nanos
            return (
                f"of the monthly budget of {project.id} ({project.monthly_budget}), "
                f"{format_amount(currency, spent)} is spent and "
                f"{format_amount(currency, reserved)} is reserved; {needs}"
            )
        if self._prepaid_ms(hold, 0) < needed_ms:
            balances = ", ".join(
                f"{format_amount(unit, self._accounts.balance(account, unit, now_ms))} "
                f"({format_amount(unit, self.reserved(account, unit, now_ms))} reserved)"
                for unit in account.units
            )
            if COMPUTE_UNITS in account.units and hold.hourly_nanos > hold.cu_hourly_nanos:
                needs += " (compute units pay only for what the tariff prices in them)"
            return (
                f"the prepaid account {account.id} has {balances}; {needs}. A package must be "
                "valid for that long. "
                f"To continue: intertie bill account add-package {account.id} AMOUNT"
            )
        return ""

    def grantable_ms(self, hold: Hold, *, used_ms: int, needed_ms: int, min_ms: int) -> int:
        """Return the total run time that a grant may have now.

        Args:
            hold: The run's current hold, or a new one.
            used_ms: How long it has run.
            needed_ms: The run time that it needs in order to stop now.
            min_ms: The shortest useful extension.
        """
        unused_ms = max(0, hold.granted_ms - used_ms)
        max_ms = hold.granted_ms + min(self._budget_ms(hold), self._prepaid_ms(hold, unused_ms))
        runs = self._by_payer[hold.payer].runs + (not hold.grant)
        share_ms = max((max_ms - needed_ms) // (_SHARE_DIVISOR * runs), min_ms)
        return min(max_ms, needed_ms + share_ms)

    def _budget_ms(self, hold: Hold) -> int:
        """Return how much more run time the monthly budget pays for."""
        budget = self._project_of(hold.project).monthly_budget
        if budget is None:
            return _UNLIMITED_MS
        spent = self._accounts.spent_nanos(hold.project, hold.currency, self._effects.now.utc_ms)
        left = budget.total_nanos - spent - self._by_project[hold.project].nanos
        is_payable = budget.currency == hold.currency and left > 0
        return left * HOUR_MS // hold.hourly_nanos if is_payable else 0

    def _prepaid_ms(self, hold: Hold, unused_ms: int) -> int:
        """Return how much more run time the packages pay for, after `unused_ms` from now.

        A package counts only for time that ends before it expires, so each expiry is tried.
        """
        account, best_ms = self._accounts.get(hold.payer), 0
        if not account.is_prepaid:
            return _UNLIMITED_MS
        start_ms, held = self._effects.now.utc_ms + unused_ms, self._by_payer[hold.payer]
        for ends_ms in sorted({p.ends_ms for p in account.packages if p.ends_ms > start_ms}):
            money = self._accounts.balance(account, hold.currency, ends_ms - 1)
            units = self._accounts.balance(account, COMPUTE_UNITS, ends_ms - 1)
            durations = range(1, min(ends_ms - start_ms, _UNLIMITED_MS) + 1)
            ms = bisect_right(durations, money, key=partial(held.money, units, hold))
            best_ms = max(best_ms, ms)
            if ms < len(durations) or ms == _UNLIMITED_MS:
                break  # Later expiries leave fewer packages.
        return best_ms

    def put(self, hold: Hold) -> None:
        """Store a hold, or delete it if its run has ended and no more usage is expected."""
        self.load(hold)
        is_overdue = self._effects.now.utc_ms > hold.ended_ms + RELEASE_AFTER_MS
        if hold.ended_ms and (hold.rated_ms >= hold.granted_ms or is_overdue):
            self._count(self.holds.pop(hold.grant), -1)
            self._effects.erase_global(HOLD, hold.grant)
        else:
            self._effects.write_global(HOLD, hold.grant, hold)

    def settle(self, grant: str, billable_ms: int) -> None:
        """Release the time that an ended run has not used."""
        if (hold := self.holds.get(grant)) is not None:
            self.put(changed(hold, granted_ms=billable_ms, ended_ms=self._effects.now.utc_ms))

    def on_rated(self, rated_ms: Mapping[str, int]) -> None:
        """Release the time that has become a charge. `rated_ms` is by grant digest."""
        overdue_ms = self._effects.now.utc_ms - RELEASE_AFTER_MS
        for hold in list(self.holds.values()):
            ms = rated_ms.get(hold.grant, hold.rated_ms)
            if ms != hold.rated_ms or 0 < hold.ended_ms < overdue_ms:
                self.put(changed(hold, rated_ms=ms))

    def _count(self, hold: Hold, sign: int) -> None:
        nanos, other_nanos, cu_ms = hold.amounts(max(0, hold.granted_ms - hold.rated_ms))
        for held in (self._by_payer[hold.payer], self._by_project[hold.project]):
            held.runs += 0 if hold.ended_ms else sign
            held.nanos += sign * nanos
            held.other_nanos += sign * other_nanos
            held.cu_ms += sign * cu_ms
            held.cu_price = max(held.cu_price, _cu_price(hold)) if held.cu_ms else Fraction(0)


def _cu_price(hold: Hold) -> Fraction:
    return Fraction(hold.cu_hourly_nanos, 3600 * hold.cu_per_s or 1)
