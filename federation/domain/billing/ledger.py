"""The run time granted to each run, and the money that it reserves (ADR 12).

An assignment opens a reservation, renewals extend it, and the end of the run settles it. Statements
bill no more than a reservation allows, so keeping spent plus reserved money within a budget keeps
the bill within it. All runs of a task, and all members of an array, share one account.
A task that a run has submitted also pays from the account of all descendants of its root (ADR 45).
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from federation.domain.billing.funds import Funds, Hold
from federation.domain.billing.quotas import QuotaTracker, device_millis_of
from federation.domain.effects import EffectBuffer
from federation.domain.routing.prices import NO_PRICES
from federation.domain.task_state.descendants import allows_submit, check_submitters
from federation.domain.task_state.lifecycle import spec_of, stops_with_region_lease
from federation.domain.timing import MAX_GRANT_MS, Timing
from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import Value, changed
from intertie.billing.metering.grant import Grant
from intertie.billing.metering.observation import (
    STOP_ALLOWANCE_MS,
    RunObservation,
    timeout_limit_ms,
    with_tolerance,
)
from intertie.billing.pricing.prices import PriceList
from intertie.billing.pricing.skus import max_hourly_nanos
from intertie.model.money import NANOS, Money
from intertie.model.names import HOME_LABEL, NAME_LABEL, USER_LABEL
from intertie.model.spec import Budget
from intertie.model.states import FailureClass, Outcome, TaskState
from intertie.model.task import Run, Task
from intertie.model.token import Epoch
from intertie.model.units import HOUR_MS
from intertie.model.validate.defaults import MAX_DRAIN_MS

RESERVATION, SETTLEMENT, SPENT = "reservation", "settlement", "spent"
"""Row kinds: open and settled reservations by grant digest, and spent money by account."""
RESYNCED = "/resynced"
"""Key suffix of a settlement rebuilt after a restore, which must not replace the original."""
_DESCENDANTS = "/descendants"
"""Suffix of the account that a task's `submit_limit` applies to."""

MIN_START_MS = 1_000
"""A run does not start with less run time than this."""
_GRACE_MS, _MAX_GRACE_MS = 10_000, 600_000


class FencedDevices(Value, frozen=True):
    """The thousandths of devices that a run of a project may still hold after a user's fence."""

    project: str
    millis: int
    user: str = ""
    stops_with_lease: bool = False


class RunTimeReservation(Value, frozen=True, kw_only=True):
    """The run time granted to one run.

    Args:
        task: task ID.
        epoch: the run's epoch.
        region: where it was assigned.
        grant_sha256: digest of its grant.
        assigned_ms: UTC time of the assignment.
        boot_id: the boot during which it was assigned, if known.
        boot_ns: time of the assignment on that boot's clock.
        granted_ms: run time that may be billed; final once `ended_ms` is set.
        max_ms: the limit that follows from `run.timeout` or a cancel, 0 if there is none.
        ended_ms: UTC time of the settlement, 0 while it is open.
        account: the budget that pays, empty if there is none.
        root: the task whose `submit_limit` also pays, if there is one.
        hourly_nanos: price of one hour, if there is an account.
        list_nanos: the same price also without an account, or None if it is unknown.
        limited: whether the grant has a budget. Other runs are granted time retroactively.
        resynced: whether it was rebuilt from a region's report after a restore.
        labels: the task's labels and its user. Reports need them after the task is deleted.
        fenced: set if a user has fenced the run, which may still compute.
        cutoff_ms: UTC time at which billing ends because of a cancel, or 0.
    """

    task: str
    epoch: Epoch
    region: str
    grant_sha256: str
    assigned_ms: int
    boot_id: str = ""
    boot_ns: int = 0
    granted_ms: int
    max_ms: int = 0
    ended_ms: int = 0
    account: str = ""
    root: str = ""
    hourly_nanos: int = 0
    list_nanos: int | None = None
    limited: bool = False
    resynced: bool = False
    labels: Mapping[str, str] | None = None
    fenced: FencedDevices | None = None
    cutoff_ms: int = 0

    @property
    def accounts(self) -> tuple[str, ...]:
        """The accounts that pay."""
        return _account_names(self.account, self.root) if self.account else ()

    @property
    def nanos(self) -> int:
        """The price of the granted time. One extra millisecond covers a statement's rounding."""
        return -(-self.hourly_nanos * (self.granted_ms + 1) // HOUR_MS) if self.granted_ms else 0

    def elapsed_ms(self, now: Now) -> int:
        """Time since the assignment, by the boot clock where possible: wall clocks can step."""
        if now.boot_id == self.boot_id:
            return (now.boot_ns - self.boot_ns) // NS_PER_MS
        return max(0, now.utc_ms - self.assigned_ms)

    def observed_ms(self, now: Now) -> int:
        """The longest that the run can have run so far."""
        observed_ms = with_tolerance(self.elapsed_ms(now))
        return min(observed_ms, self.max_ms or observed_ms)

    def observe(self, grant: Grant, now: Now) -> RunObservation:
        """Return what can be billed at this moment. Time granted in advance does not count yet."""
        billable_ms = self.granted_ms
        if not self.ended_ms:
            billable_ms = min(billable_ms, self.observed_ms(now))
        return RunObservation(
            grant=grant,
            until_ms=self.ended_ms or now.utc_ms,
            ended=bool(self.ended_ms),
            billable_ms=billable_ms,
            cutoff_ms=self.cutoff_ms,
            labels=self.labels or {},
        )


class Spent(Value, frozen=True):
    """The price of an account's settled runs. It outlives them, because tasks can be retried."""

    account: str
    nanos: int
    submitters: int = 0
    """How many descendants have had `allow_submit`."""
    submit_limit: Money | None = None
    """The root's latest limit, which still applies after the root has ended."""
    is_submit_withdrawn: bool = False
    """Whether the root's `allow_submit` was turned off, which also outlasts it."""


class Shortfall(Value, frozen=True):
    """Why a budget cannot pay for a run. Unless it is `final`, other runs may release money."""

    message: str
    final: bool


@dataclass(slots=True)
class _Account:
    """Sums in nanos, the live tasks, and those among them that wait for money, oldest first."""

    spent: int = 0
    reserved: int = 0
    hourly: int = 0
    submitters: int = 0
    submit_limit: Money | None = None
    """The root's latest limit. It replaces the older ones that its descendants carry."""
    is_submit_withdrawn: bool = False
    tasks: set[str] = field(default_factory=set)
    waiting: dict[str, None] = field(default_factory=dict)


class ReservationLedger:
    """Owns the open reservations and the accounts of budgets.

    Args:
        effects: receives the writes to the store.
        timing: how much run time is granted in advance.
        funds: reserves the same run time from prepaid balances and monthly budgets.
        quotas: counts the devices of fenced runs, which their tasks no longer have.
    """

    def __init__(
        self, effects: EffectBuffer, timing: Timing, funds: Funds, quotas: QuotaTracker
    ) -> None:
        self._quotas = quotas
        self._funds = funds
        self._effects = effects
        self._ahead_ms = timing.grant_ahead_ms
        self._open: dict[str, dict[tuple[str, Epoch], RunTimeReservation]] = {}
        self._accounts: dict[str, _Account] = {}
        self._woken: list[str] = []
        self._fenced: dict[str, RunTimeReservation] = {}
        """The open reservations of fenced runs, by grant digest."""

    def load(self, row: RunTimeReservation | Spent) -> None:
        """Load a stored row."""
        if isinstance(row, Spent):
            account = self._account(row.account)
            account.spent = row.nanos
            account.submitters = row.submitters
            account.is_submit_withdrawn = row.is_submit_withdrawn
            account.submit_limit = account.submit_limit or row.submit_limit
        elif not row.ended_ms:
            self._add(row)

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Settle runs that ended without a report, and track the live tasks of each budget."""
        region = before.region if before is not None else ""
        if region and (after.is_final or after.region != region):
            self._settle_unreported(after, region)
        is_unwanted = after.is_final or after.state is TaskState.CANCELLING
        for run in after.runs:
            if is_unwanted or run.may_be_alive:
                self._cut_off(after, run)
        self._track(after)
        if before is None or not after.is_workspace:
            return
        name = _account_of(after) + _DESCENDANTS
        if allows_submit(after) != allows_submit(before):
            self._account(name).is_submit_withdrawn = not allows_submit(after)
            self._write_spent(name)
        elif after.submit_limit not in (None, before.submit_limit):
            self._write_spent(name)

    def is_submit_withdrawn(self, root: str) -> bool:
        """Return whether `allow_submit` was turned off for a workspace, even a deleted one."""
        account = self._accounts.get(root + _DESCENDANTS)
        return account is not None and account.is_submit_withdrawn

    def _cut_off(self, task: Task, run: Run) -> None:
        """End the billing of a run a fixed time from now, and release the money beyond that."""
        reservation = self.find(run.region, task.id, run.token.epoch)
        if reservation is None or reservation.cutoff_ms:
            return
        now = self._effects.now
        allowance_ms = STOP_ALLOWANCE_MS
        if (service := spec_of(task).service) is not None:
            allowance_ms += min(service.request_timeout, MAX_DRAIN_MS)
        # The region chooses the dates of its records, so the quantity needs a limit too.
        max_ms = with_tolerance(reservation.elapsed_ms(now)) + allowance_ms
        if (hold := self._funds.holds.get(reservation.grant_sha256)) is not None:
            self._funds.put(changed(hold, granted_ms=min(hold.granted_ms, max_ms)))
        self._remove(reservation)
        self._write(
            changed(
                reservation,
                cutoff_ms=now.utc_ms + allowance_ms,
                max_ms=min(max_ms, reservation.max_ms or max_ms),
                granted_ms=min(max_ms, reservation.granted_ms),
            )
        )
        for name in reservation.accounts:
            self._wake(self._account(name))

    def _settle_unreported(self, task: Task, region: str) -> None:
        """Settle rejected and lost runs. One that may be alive waits for its region's report."""
        now = self._effects.now
        for run in task.runs[-2:]:
            reservation = self.find(region, task.id, run.token.epoch)
            if reservation is None:
                continue
            if run.may_be_alive:
                fenced = FencedDevices(
                    task.project,
                    device_millis_of(task, run),
                    task.user,
                    stops_with_region_lease(task, run),
                )
                self._remove(reservation)
                self._write(changed(reservation, fenced=reservation.fenced or fenced))
            elif run.outcome is Outcome.REJECTED and not run.placements:
                self._close(reservation, 0, now)
            elif run.outcome in (Outcome.REJECTED, Outcome.LOST):
                self.settle(reservation, now, run_ms=None, retroactive=False)

    def settle_fenced(self, region: str, task_id: str = "") -> bool:
        """Settle a region's fenced runs, or those of one task. Return whether there were any."""
        fenced = [r for r in self.open_at(region) if r.fenced and task_id in ("", r.task)]
        for reservation in fenced:
            self.settle(reservation, self._effects.now, run_ms=None, retroactive=False)
        return bool(fenced)

    def expire_fenced(self, is_lost: Callable[[str], bool]) -> bool:
        """Release what fenced runs hold in regions whose lease has expired (`is_lost`).

        A run that its lease or its grant has stopped is settled. Any other may still compute, so
        it stays open and releases only its devices. Return whether anything was released.
        """
        now = self._effects.now
        has_released = False
        for reservation in [each for each in self._fenced.values() if is_lost(each.region)]:
            fenced = reservation.fenced
            assert fenced is not None, "the index has only fenced runs"
            is_used_up = reservation.elapsed_ms(now) >= reservation.granted_ms
            if fenced.stops_with_lease or (reservation.limited and is_used_up):
                self.settle(reservation, now, run_ms=None, retroactive=False)
                has_released = True
            elif fenced.millis:
                self._remove(reservation)
                self._write(changed(reservation, fenced=changed(fenced, millis=0)))
                has_released = True
        return has_released

    def _track(self, task: Task) -> None:
        if (limit := task.submit_limit) is not None:
            self._account(_account_of(task) + _DESCENDANTS).submit_limit = limit
        if not is_budgeted(task):
            return
        # An array may have no members yet, and must keep the account of its root from a purge.
        names = _accounts_of(task) if task.members is None else _accounts_of(task)[1:]
        for account in map(self._account, names):
            if task.is_final:
                account.tasks.discard(task.id)
                account.waiting.pop(task.id, None)
                self._wake(account)
            else:
                account.tasks.add(task.id)

    def add_submitters(self, root: str, count: int) -> None:
        """Count new descendants that have `allow_submit`, or raise QUOTA_EXCEEDED."""
        account = self._account(root + _DESCENDANTS)
        check_submitters(account.submitters + count, root)
        account.submitters += count
        self._write_spent(root + _DESCENDANTS)

    def _write_spent(self, name: str) -> None:
        account = self._account(name)
        spent = Spent(
            name,
            account.spent,
            account.submitters,
            account.submit_limit,
            account.is_submit_withdrawn,
        )
        self._effects.write_with_task(name.removesuffix(_DESCENDANTS), SPENT, name, spent)

    def purge(self, tasks: Iterable[str]) -> None:
        """Delete the accounts of purged tasks and arrays, given by ID."""
        for task_id in tasks:
            for name in _account_names(task_id, task_id):
                account = self._accounts.get(name)
                if account is not None and not account.tasks and not account.reserved:
                    del self._accounts[name]
                    if account.spent or account.submitters or account.submit_limit:
                        self._effects.erase_with_task(task_id, SPENT, name)

    def find(self, region: str, task: str, epoch: Epoch) -> RunTimeReservation | None:
        """Return the open reservation of a run."""
        return self._open.get(region, {}).get((task, epoch))

    def open_at(self, region: str) -> list[RunTimeReservation]:
        """Return the open reservations of a region."""
        return list(self._open.get(region, {}).values())

    # --- budgets ---------------------------------------------------------------------------------

    def shortfall(self, task: Task, hourly_nanos: int, prices: PriceList) -> Shortfall | None:
        """Return why the task's budget cannot pay for another run at this price, if it cannot."""
        if not is_budgeted(task) or not hourly_nanos:
            return None
        for name, total in self._totals(task).items():
            account = self._account(name)
            # Do not start a run only to stop it again, unless this is the last chance to run.
            is_last_chance = not account.reserved and not _stopped_for_budget(task)
            needed_ms = MIN_START_MS if is_last_chance else _min_grant_ms(task)
            if _left_ms(total, account, hourly_nanos, prices) < needed_ms:
                explain = _total_shortfall if name == _account_of(task) else _submit_shortfall
                return explain(task, total, account)
        account = self._account(_account_of(task))
        per_hour = (spec_of(task).budget or Budget()).per_hour
        if per_hour and account.hourly and account.hourly + hourly_nanos > per_hour.total_nanos:
            used = Money.of_nanos(per_hour.currency, account.hourly)
            return Shortfall(f"other runs use {used} of budget.per_hour ({per_hour})", final=False)
        return None

    def move_shortfall(self, task: Task, hourly_nanos: int, run_ms: int, now: Now) -> str:
        """Return why the budget cannot pay for a run that replaces the current one, or ""."""
        budget = spec_of(task).budget or Budget()
        own = self.find(task.region, task.id, task.runs[-1].token.epoch)
        if not is_budgeted(task) or own is None:
            return ""
        account = self._account(_account_of(task))
        hourly = account.hourly - own.hourly_nanos + hourly_nanos
        if budget.per_hour is not None and hourly > budget.per_hour.total_nanos:
            return "it would exceed budget.per_hour"
        own_nanos = (own.hourly_nanos * own.elapsed_ms(now) + hourly_nanos * run_ms) // HOUR_MS
        for name, total in self._totals(task).items():
            account = self._account(name)
            if account.spent + account.reserved - own.nanos + own_nanos > total.total_nanos:
                limit = "budget.total" if name == _account_of(task) else "submit_limit"
                return f"{limit} does not cover the rest there"
        return ""

    def first_grant_ms(
        self, task: Task, hourly_nanos: int, prices: PriceList, hold: Hold | None
    ) -> int:
        """Return the run time to reserve at assignment, or 0 if nothing limits the run."""
        limits = []
        if self._totals(task) and hourly_nanos:
            affordable_ms = self._affordable_ms(task, hourly_nanos, prices)
            limits += [affordable_ms, self._share_ms(task, affordable_ms)]
        if hold is not None:
            min_ms = _min_grant_ms(task)
            funded_ms = self._funds.grantable_ms(hold, used_ms=0, needed_ms=0, min_ms=min_ms)
            limits += [funded_ms, self._ahead_ms]
        return min(limits, default=0)

    def wait(self, task: Task) -> None:
        """Remember a task that waits for money; `take_woken` returns it when its turn comes."""
        self._account(_accounts_of(task)[-1]).waiting[task.id] = None

    def take_woken(self) -> list[str]:
        """Return, once, the IDs of the waiting tasks that should try again."""
        woken, self._woken = self._woken, []
        return woken

    def _wake(self, account: _Account) -> None:
        # Each task that starts or ends wakes two more, so a large array is not rescanned each time.
        for _ in range(min(2, len(account.waiting))):
            self._woken.append(next(iter(account.waiting)))
            del account.waiting[self._woken[-1]]

    def _totals(self, task: Task) -> dict[str, Money]:
        """Return the limits on a task's cost, by account."""
        totals = {_account_of(task): (spec_of(task).budget or Budget()).total}
        if task.lineage is not None:
            name = task.lineage.root + _DESCENDANTS
            totals[name] = self._account(name).submit_limit or task.lineage.limit
        return {name: total for name, total in totals.items() if total is not None}

    def _affordable_ms(self, task: Task, hourly_nanos: int, prices: PriceList) -> int:
        left_ms = (
            _left_ms(total, self._account(name), hourly_nanos, prices)
            for name, total in self._totals(task).items()
        )
        return min(left_ms, default=MAX_GRANT_MS)

    def _share_ms(self, task: Task, affordable_ms: int) -> int:
        """Leave money for the other members of an array."""
        runs = len(self._account(_accounts_of(task)[-1]).tasks)
        return min(self._ahead_ms, max(affordable_ms // runs, _min_grant_ms(task)))

    # --- updates ---------------------------------------------------------------------------------

    def budget_problem(self, task: Task, budget: Budget, prices: PriceList) -> str:
        """Return why a task or an array cannot get this budget, or an empty string."""
        old = spec_of(task).budget or Budget()
        if (old.total and not budget.total) or (old.per_hour and not budget.per_hour):
            return "a limit can be raised, but not removed"
        if prices.currency == NO_PRICES.currency:
            return "there is no price list to count it by"
        for amount in filter(None, (budget.total, budget.per_hour)):
            if amount.currency != prices.currency:
                return f"{amount} is not in {prices.currency}"
        if self._has_unknown_cost(task):
            return "the cost of an earlier run, or of one from before an upgrade, is not counted"
        account = self._accounts.get(_account_of(task), _Account())
        used = account.spent + account.reserved
        hourly = account.hourly
        if (own := self.find(task.region, task.id, task.epoch)) is not None:
            priced = _priced(own, task)
            # The region of a run without a limit compares the new one with the time used.
            used += (priced.nanos if own.limited else 0) - own.nanos
            hourly += priced.hourly_nanos - own.hourly_nanos
        if budget.total and budget.total != old.total and _limit_nanos(budget.total, prices) < used:
            floor = Money.of_nanos(budget.total.currency, used)
            return f"{budget.total} is less than the {floor} that is billed or reserved"
        if budget.per_hour and budget.per_hour.total_nanos < hourly:
            floor = Money.of_nanos(budget.per_hour.currency, hourly)
            return f"{budget.per_hour} is less than the {floor} per hour of its current runs"
        return ""

    def _has_unknown_cost(self, task: Task) -> bool:
        if is_budgeted(task):
            return False
        own = self.find(task.region, task.id, task.epoch)
        if own is not None and own.list_nanos is None:  # Old reservations lack it.
            return True
        ended = (run for run in task.runs if run.outcome is not None)
        return any(_was_placed(run) or run.outcome is Outcome.LOST for run in ended)

    def first_limit_ms(self, task: Task, budget: Budget, prices: PriceList) -> int:
        """Return the run time that a total grants to a run without a limit, or 0 for other runs."""
        own = self.find(task.region, task.id, task.epoch)
        if own is None or own.limited or budget.total is None:
            return 0
        hourly_nanos = _priced(own, task).hourly_nanos
        if not hourly_nanos:
            return 0
        account = self._accounts.get(_account_of(task), _Account())
        others = _Account(spent=account.spent, reserved=account.reserved - own.nanos)
        affordable_ms = _left_ms(budget.total, others, hourly_nanos, prices)
        return max(1, min(affordable_ms, own.elapsed_ms(self._effects.now) + self._ahead_ms))

    def apply_budget(self, task: Task, limit_ms: int = 0) -> None:
        """Count the current run against a new budget. Its region has accepted `limit_ms`."""
        if (own := self.find(task.region, task.id, task.epoch)) is not None:
            priced = _priced(own, task)
            self._remove(own)
            self._write(changed(priced, limited=True, granted_ms=limit_ms) if limit_ms else priced)

    def allow_timeout(self, task: Task, placements: int) -> None:
        """Let the current run be billed up to the task's `run.timeout`, if that is now longer."""
        own = self.find(task.region, task.id, task.epoch)
        if own is None or own.cutoff_ms or not own.max_ms:
            return
        max_ms = timeout_limit_ms(spec_of(task).run.timeout, placements)
        if not 0 < max_ms <= own.max_ms:
            self._remove(own)
            self._write(changed(own, max_ms=max_ms))

    # --- reservations ----------------------------------------------------------------------------

    def open(
        self,
        task: Task,
        grant: Grant,
        sha256: str,
        hourly_nanos: int,
        now: Now,
        *,
        placements: int,
        home: str,
    ) -> None:
        """Reserve the first period of a new grant, for a run with up to `placements` placements.

        `home` is the project's current home, or "". Reports keep it after the home has changed.
        """
        reservation = RunTimeReservation(
            task=task.id,
            epoch=task.epoch,
            region=grant.region,
            grant_sha256=sha256,
            assigned_ms=grant.assigned_ms,
            boot_id=now.boot_id,
            boot_ns=now.boot_ns,
            granted_ms=grant.budget_ms or self._ahead_ms,
            max_ms=timeout_limit_ms(spec_of(task).run.timeout, placements),
            account=_account_of(task) if hourly_nanos and is_budgeted(task) else "",
            root=_root_of(task),
            hourly_nanos=hourly_nanos if is_budgeted(task) else 0,
            list_nanos=hourly_nanos,
            limited=bool(grant.budget_ms),
            labels={
                **spec_of(task).labels,
                USER_LABEL: task.user,
                NAME_LABEL: spec_of(task).name,
                HOME_LABEL: home,
            },
        )
        self._write(reservation)
        for name in reservation.accounts:
            self._wake(self._account(name))

    def resync(
        self, task: Task | None, grant: Grant, epoch: Epoch, prices: PriceList, now: Now
    ) -> None:
        """Reopen a grant after a restore. Pass `task` if its budget has not paid for the run."""
        if self.find(grant.region, grant.task, epoch) is not None:
            return
        granted_ms = max(0, now.utc_ms - grant.assigned_ms) + (grant.budget_ms or self._ahead_ms)
        account, hourly_nanos = "", max_hourly_nanos(grant, prices)
        if task is not None and is_budgeted(task) and hourly_nanos:
            account = _account_of(task)
            granted_ms = min(granted_ms, self._affordable_ms(task, hourly_nanos, prices))
        reservation = RunTimeReservation(
            task=grant.task,
            epoch=epoch,
            region=grant.region,
            grant_sha256=grant.sha256,
            assigned_ms=grant.assigned_ms,
            granted_ms=granted_ms,
            account=account,
            root=_root_of(task) if task else "",
            hourly_nanos=hourly_nanos if account else 0,
            limited=bool(grant.budget_ms),
            resynced=True,
        )
        self._write(reservation)

    def keep_ahead(self, reservation: RunTimeReservation, now: Now) -> None:
        """Renew the grant of a live run that no total limits, once half of it is used."""
        elapsed_ms = reservation.elapsed_ms(now)
        if not reservation.limited and reservation.granted_ms - elapsed_ms < self._ahead_ms // 2:
            self._remove(reservation)
            self._write(changed(reservation, granted_ms=elapsed_ms + self._ahead_ms))

    def renew(
        self,
        task: Task,
        reservation: RunTimeReservation,
        needed_ms: int,
        prices: PriceList,
        now: Now,
    ) -> int:
        """Extend a grant past `needed_ms` as far as the budget allows; return its run time."""
        hold = self._funds.holds.get(reservation.grant_sha256)
        if not reservation.limited or not (reservation.account or hold):
            return reservation.granted_ms
        granted_ms = min(needed_ms + self._ahead_ms, reservation.elapsed_ms(now) + MAX_GRANT_MS)
        if reservation.cutoff_ms:
            granted_ms = min(granted_ms, reservation.max_ms)
        if reservation.account:
            affordable_ms = self._affordable_ms(task, reservation.hourly_nanos, prices)
            unused_ms = max(0, reservation.granted_ms - needed_ms)
            share_ms = self._share_ms(task, affordable_ms + unused_ms)
            granted_ms = min(
                granted_ms, needed_ms + share_ms, reservation.granted_ms + affordable_ms
            )
        if hold is not None:
            run = task.run_at(reservation.region)
            used_ms = min(needed_ms, now.utc_ms - run.started_ms) if run and run.started_ms else 0
            funded_ms = self._funds.grantable_ms(
                hold, used_ms=used_ms, needed_ms=needed_ms, min_ms=_min_grant_ms(task)
            )
            granted_ms = min(granted_ms, funded_ms)
        if granted_ms <= reservation.granted_ms:
            return reservation.granted_ms
        if hold is not None:
            self._funds.put(changed(hold, granted_ms=granted_ms))
        self._remove(reservation)
        self._write(changed(reservation, granted_ms=granted_ms))
        return granted_ms

    def settle(
        self, reservation: RunTimeReservation, now: Now, *, run_ms: int | None, retroactive: bool
    ) -> None:
        """Set the final billable time of an ended run, and release the remaining money.

        Args:
            reservation: The run's open reservation.
            now: When the federation learned of the end.
            run_ms: The run time that the region reported, if it did.
            retroactive: Whether to grant time beyond the last renewal, if no total limits it.
        """
        billable_ms = reservation.observed_ms(now)
        if reservation.limited or not retroactive:
            billable_ms = min(billable_ms, reservation.granted_ms)
        if run_ms is not None and (reservation.limited or reservation.resynced):
            billable_ms = min(billable_ms, run_ms)
        self._close(reservation, billable_ms, now)

    def settle_if_unused(self, task_id: str, run: Run) -> None:
        """Bill nothing for an ended run that never had a node. A later budget counts it as free."""
        reservation = self.find(run.region, task_id, run.token.epoch)
        if reservation is not None and not reservation.account and not _was_placed(run):
            self._close(reservation, 0, self._effects.now)

    def _close(self, reservation: RunTimeReservation, billable_ms: int, now: Now) -> None:
        settled = changed(reservation, granted_ms=billable_ms, ended_ms=now.utc_ms)
        task_id, key = settled.task, settled.grant_sha256
        self._remove(reservation)
        self._funds.settle(key, billable_ms)
        self._effects.erase_with_task(task_id, RESERVATION, key)
        settled_key = key + RESYNCED if settled.resynced else key
        self._effects.write_with_task(task_id, SETTLEMENT, settled_key, settled)
        for name in settled.accounts:
            account = self._account(name)
            account.spent += settled.nanos
            if settled.nanos:
                self._write_spent(name)
            self._wake(account)

    def _write(self, reservation: RunTimeReservation) -> None:
        self._add(reservation)
        key = reservation.grant_sha256
        self._effects.write_with_task(reservation.task, RESERVATION, key, reservation)

    def _add(self, reservation: RunTimeReservation) -> None:
        at_region = self._open.setdefault(reservation.region, {})
        at_region[reservation.task, reservation.epoch] = reservation
        if reservation.fenced is not None:
            self._fenced[reservation.grant_sha256] = reservation
        self._count(reservation, 1)

    def _remove(self, reservation: RunTimeReservation) -> None:
        del self._open[reservation.region][reservation.task, reservation.epoch]
        self._fenced.pop(reservation.grant_sha256, None)
        self._count(reservation, -1)

    def _count(self, reservation: RunTimeReservation, sign: int) -> None:
        if (fenced := reservation.fenced) is not None:
            self._quotas.count_devices(fenced.project, fenced.user, sign * fenced.millis)
        for account in map(self._account, reservation.accounts):
            account.reserved += sign * reservation.nanos
            account.hourly += sign * reservation.hourly_nanos

    def _account(self, name: str) -> _Account:
        if name not in self._accounts:
            self._accounts[name] = _Account()
        return self._accounts[name]


def _account_of(task: Task) -> str:
    return task.group or task.id


def _root_of(task: Task) -> str:
    return task.lineage.root if task.lineage else ""


def _account_names(own: str, root: str) -> tuple[str, ...]:
    """The last account has all tasks of the first."""
    return (own, root + _DESCENDANTS) if root else (own,)


def _accounts_of(task: Task) -> tuple[str, ...]:
    return _account_names(_account_of(task), _root_of(task))


def is_budgeted(task: Task) -> bool:
    """Return whether a task has a budget, or counts against the `submit_limit` of an ancestor."""
    return spec_of(task).budget is not None or task.lineage is not None


def _was_placed(run: Run) -> bool:
    return bool(run.placements or run.started_ms or run.node)


def _priced(reservation: RunTimeReservation, task: Task) -> RunTimeReservation:
    """Return a reservation that the task's own account pays for, unless the run is free."""
    if not reservation.list_nanos:
        return reservation
    return changed(reservation, account=_account_of(task), hourly_nanos=reservation.list_nanos)


def _limit_nanos(total: Money, prices: PriceList) -> int:
    # A statement rounds to the currency's minor unit, which must not lift it over the budget.
    step = NANOS // pow(10, prices.minor_digits)
    limit: int = min(total.total_nanos, total.total_nanos // step * step + (step - 1) // 2)
    return limit


def _left_ms(total: Money, account: _Account, hourly_nanos: int, prices: PriceList) -> int:
    limit = _limit_nanos(total, prices)
    return max(0, (limit - account.spent - account.reserved) * HOUR_MS // hourly_nanos - 1)


def _min_grant_ms(task: Task) -> int:
    """Three grace periods: enough to work, to ask for a renewal, and to save a checkpoint."""
    checkpoint = spec_of(task).checkpoint
    return 3 * min(max(_GRACE_MS, checkpoint.write_time if checkpoint else 0), _MAX_GRACE_MS)


def min_funded_ms(task: Task) -> int:
    """Return the run time that a balance or a monthly budget must pay for before a run starts."""
    return _min_grant_ms(task) if _stopped_for_budget(task) else _GRACE_MS


def _stopped_for_budget(task: Task) -> bool:
    run = task.run
    return run is not None and run.failure_class is FailureClass.BUDGET and run.n > task.retried_run


def _submit_shortfall(task: Task, total: Money, account: _Account) -> Shortfall:
    name = f"the submit_limit of {_root_of(task)} ({total})"
    spent = Money.of_nanos(total.currency, account.spent)
    if account.reserved:
        return Shortfall(f"{name}: {spent} is spent and other runs reserve the rest", final=False)
    return Shortfall(
        f"{name} is exhausted: {spent} is spent. Submit the task from your own machine. For a "
        f"workspace, you can run there: intertie workspace start {_root_of(task)} "
        f"--set 'submit_limit=AMOUNT {total.currency}'",
        final=True,
    )


def _total_shortfall(task: Task, total: Money, account: _Account) -> Shortfall:
    name = f"budget.total ({total}{', shared by the array' if task.group else ''})"
    spent = Money.of_nanos(total.currency, account.spent)
    if account.reserved:
        reserved = Money.of_nanos(total.currency, account.reserved)
        return Shortfall(f"{name}: {spent} is spent and other runs reserve {reserved}", final=False)
    if task.pinned_region:
        return Shortfall(f"budget.total ({total}) is exhausted: {spent} is spent", final=True)
    return Shortfall(
        f"{name} is exhausted: {spent} is spent, and the rest is too little to run and stop "
        f"gracefully. To continue: intertie task retry {_account_of(task)} "
        f"--set 'budget.total=AMOUNT {total.currency}'",
        final=True,
    )
