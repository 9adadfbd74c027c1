"""Gives the core the sums of the rated charges, against which balances and budgets are checked.

The sums are read from the charge store once, and then follow its commits in memory.
"""

from collections import defaultdict
from collections.abc import Sequence
from decimal import Decimal
from math import ceil

from federation.domain.billing.funds import Hold
from federation.domain.events import UsageRated
from federation.server.billing.metering.billing import Billing
from federation.server.task.reader import TaskReader
from intertie.base.interfaces import NS_PER_S, Clock
from intertie.billing.charges.rater import decode_state
from intertie.billing.metering.intervals import month_of
from intertie.billing.pricing.charges import BILLED, Charge
from intertie.billing.pricing.packages import HourlyCosts, cover, drawn_after
from intertie.model.account import BillingAccount, Package, Spending
from intertie.model.money import NANOS
from serverlib.runtime.commit_loop import CommitLoop

SPENDING_INTERVAL_S = 5.0
_GRANTS_AT_ONCE = 1_000


class _PackageUse:
    """One payer's use of packages on invoices, and its charges since then by hour."""

    def __init__(self, invoiced: dict[str, Decimal], hours: HourlyCosts) -> None:
        self._invoiced = invoiced
        self._hours = hours
        self._cached: tuple[tuple[Package, ...], dict[str, int]] | None = None

    def add(self, charge: Charge) -> None:
        self._hours.add(charge)
        self._cached = None

    def used(self, account: BillingAccount) -> dict[str, int]:
        """Return the used amount by `account/package`, rounded up."""
        if self._cached is None or self._cached[0] != account.packages:
            draws = cover(account.packages, self._invoiced, self._hours)
            drawn = drawn_after(self._invoiced, draws)
            used = {f"{account.id}/{package}": ceil(amount) for package, amount in drawn.items()}
            self._cached = account.packages, used
        return self._cached[1]


class SpendingReader:
    """Sends `UsageRated` to the core."""

    def __init__(
        self, commit_loop: CommitLoop, tasks: TaskReader, billing: Billing, clock: Clock
    ) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._billing = billing
        self._store = billing.store
        self._clock = clock
        self._version, self._month = -1, ""
        self._by_project: defaultdict[str, int] = defaultdict(int)
        """The exact cost in 1e-18 of the currency, by the keys of `Spending.by_project`."""
        self._by_payer: dict[str, _PackageUse] = {}
        self._fresh_until_ns = 0
        self._has_new_charges = False
        billing.store.watchers.append(self._on_added)

    async def sweep(self) -> int:
        """Refresh the sums if they have changed, or if any balance or budget depends on them."""
        core = self._tasks.core
        projects, accounts = core.projects.records.values(), core.accounts.records.values()
        has_limits = any(p.monthly_budget for p in projects) or any(a.packages for a in accounts)
        if has_limits or core.funds.holds or self._has_new_charges:
            await self.refresh(force=True)
        return 0

    async def refresh(self, *, force: bool = False) -> None:
        """Rate new usage and update the core. Without `force`, at most once per second."""
        now = self._clock.now()
        if not force and now.boot_ns < self._fresh_until_ns:
            return
        self._fresh_until_ns = now.boot_ns + NS_PER_S
        await self._billing.catch_up()
        async with self._billing.snapshot():
            spending, rated_ms = await self._spending(month_of(now.utc_ms)), await self._rated_ms()
            await self._commit_loop.call(
                lambda n: UsageRated(correlation_id=n, spending=spending, rated_ms=rated_ms)
            )
            self._has_new_charges = False

    def _on_added(self, version: int, charges: Sequence[Charge]) -> None:
        self._has_new_charges |= any(charge.kind in BILLED for charge in charges)
        if version != self._version:
            return  # A commit was missed, so the next refresh reads everything again.
        self._version += 1
        for charge in (each for each in charges if each.kind in BILLED):
            self._add_to_project(charge)
            if (use := self._by_payer.get(charge.payer)) is not None:
                use.add(charge)

    def _add_to_project(self, charge: Charge) -> None:
        if charge.month == self._month:
            key = f"{charge.project}/{charge.month}/{charge.currency}"
            self._by_project[key] += charge.pricing_nanos * charge.price_nanos

    async def _spending(self, month: str) -> Spending:
        version, by_package = await self._store.version(), dict[str, int]()
        if (version, month) != (self._version, self._month):
            self._version = -1
            self._month = month
            self._by_payer = {}
            self._by_project.clear()
            async for total in self._store.totals(month):
                self._add_to_project(total)
            self._version = version
        for account in [a for a in self._tasks.core.accounts.records.values() if a.packages]:
            if account.id not in self._by_payer:
                self._by_payer[account.id] = await self._read_payer(account.id)
            by_package |= self._by_payer[account.id].used(account)
        by_project = {key: -(-cost // NANOS) for key, cost in self._by_project.items()}
        return Spending(by_project=by_project, by_package=by_package)

    async def _read_payer(self, payer: str) -> _PackageUse:
        store = self._store
        return _PackageUse(await store.invoiced_draws(payer), await store.uninvoiced_hours(payer))

    async def _rated_ms(self) -> dict[str, int]:
        holds, rated_ms = dict(self._tasks.core.funds.holds), dict[str, int]()
        digests = list(holds)
        for start in range(0, len(digests), _GRANTS_AT_ONCE):
            states = await self._store.grant_states(digests[start : start + _GRANTS_AT_ONCE])
            rated_ms |= {grant: _rated_ms(holds[grant], state) for grant, state in states.items()}
        return rated_ms


def _rated_ms(hold: Hold, stored: str) -> int:
    """Return the run time that is rated. All of it is, once every rank's `run_end` is rated."""
    state = decode_state(stored.encode())
    if hold.ended_ms and all(f"end/{rank}" in state.seen for rank in range(hold.nodes)):
        return hold.granted_ms
    return min(hold.granted_ms, sum(state.metered_ms.values()) // hold.nodes)
