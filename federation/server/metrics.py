"""The leader's metrics of tasks, regions, spending and credentials (docs/operate/monitoring.md).

Gauges are computed at each scrape. Only the first start and the end of a task update a metric.
"""

from collections import Counter
from collections.abc import Iterator

from federation.domain.billing.accounts import Accounts
from federation.domain.core import FederationCore
from federation.domain.rows import LIVE
from federation.server.enrollment.credentials import CredentialKind, CredentialStore
from federation.server.region.sessions import RegionSessions
from intertie.base.interfaces import Clock
from intertie.model.account import COMPUTE_UNITS
from intertie.model.money import NANOS
from intertie.model.states import TASK_FINAL, FailureClass, RegionState, TaskState
from intertie.model.task import Task
from intertie.model.units import HOUR_MS
from serverlib.rules.queue_order import PRIORITY_NUMBERS
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.telemetry import metrics as m
from serverlib.telemetry.registry import Metrics, Sample

CREDENTIALS_INTERVAL_S = 60.0
_MEMBER_STATES = (RegionState.ACTIVE, RegionState.CORDONED, RegionState.DRAINING)


class FederationMetrics:
    """Counts changes of tasks and reads the core. Set `credentials` before `read_credentials`."""

    def __init__(self, metrics: Metrics, clock: Clock, sessions: RegionSessions) -> None:
        self.credentials: CredentialStore | None = None
        self._metrics = metrics
        self._clock = clock
        self._sessions = sessions
        self._credential_samples: list[Sample] = []
        # rate() misses the first event of a series that does not start at zero.
        for state in (TaskState.SUCCEEDED, TaskState.CANCELLED):
            metrics.counter(m.TASKS_ENDED, state, "")
        for failure_class in FailureClass:
            metrics.counter(m.TASKS_ENDED, TaskState.FAILED, failure_class)
        for priority in PRIORITY_NUMBERS:
            metrics.histogram(m.TASK_WAIT, priority)

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Record the first start and the end of a task. An array counts only by its members."""
        if before is None or after.members is not None:
            return
        run = after.run
        if run and run.started_ms and after.spec and not any(r.started_ms for r in before.runs):
            started_ms = min(run.started_ms, after.updated_ms)  # The region's clock may be ahead.
            wait_ms = max(0, started_ms - (after.queued_ms or after.created_ms))
            self._metrics.histogram(m.TASK_WAIT, after.spec.priority).observe(wait_ms / 1000)
        if after.is_final:
            has_failed = after.state is TaskState.FAILED
            failure_class = (after.failure_class or FailureClass.UNKNOWN) if has_failed else ""
            self._metrics.counter(m.TASKS_ENDED, after.state, failure_class).inc()

    async def read_credentials(self) -> int:
        """Read the credentials ahead of a scrape, which cannot wait for etcd. A `Sweep`."""
        assert self.credentials is not None, "credentials are not set"
        self._credential_samples = [
            (m.CREDENTIAL_EXPIRY, (each.id, each.newest.subject), each.expires_ms / 1000)
            for each in await self.credentials.all()
            if each.kind is CredentialKind.SERVICE
            and self.credentials.state(each) in ("active", "expired")
        ]
        return 0

    def samples(self, commit_loop: CommitLoop) -> Iterator[Sample]:
        """Yield the gauges. Those of the core are missing while the store is unavailable."""
        yield m.LEADER, (), 1
        yield m.STORE_AVAILABLE, (), commit_loop.is_loaded
        yield m.LIVE_TASKS, (), commit_loop.runtime.view.count(LIVE)
        yield m.ATTACHED_REGIONS, (), len(self._sessions)
        yield from self._credential_samples
        if not isinstance(core := commit_loop.runtime.core, FederationCore):
            return
        yield m.SWEEP_STARTS, (), core.offers.sweep_starts
        states = Counter(task.state for task in core.tasks.live.values() if task.members is None)
        yield from ((m.TASKS, (s,), states[s]) for s in TaskState if s not in TASK_FINAL)
        for region in core.registry.records.values():
            if region.state in _MEMBER_STATES:
                yield m.REGION_CONNECTED, (region.id,), self._sessions.get(region.id) is not None
        now_ms, accounts = self._clock.now().utc_ms, core.accounts
        for project in core.projects.records.values():
            labels = (project.id, accounts.currency)
            yield m.PROJECT_SPENT, labels, accounts.spent_nanos(*labels, now_ms) / NANOS
            if (budget := project.monthly_budget) is not None:
                yield m.PROJECT_BUDGET, (project.id, budget.currency), budget.total_nanos / NANOS
        yield from _balances(accounts, now_ms)


def _balances(accounts: Accounts, now_ms: int) -> Iterator[Sample]:
    for account in accounts.records.values():
        for unit in account.units:
            labels, scale = (account.id, unit), HOUR_MS if unit == COMPUTE_UNITS else NANOS
            yield m.ACCOUNT_BALANCE, labels, accounts.balance(account, unit, now_ms) / scale
            yield m.ACCOUNT_LOW, labels, account.is_prepaid and unit in account.low_units
            expiries = [
                p.expires_ms
                for p in account.packages
                if p.unit == unit and p.expires_ms > now_ms and accounts.unused(account, p)
            ]
            if expiries:
                yield m.PACKAGE_EXPIRY, labels, min(expiries) / 1000
