"""Each user's target and undelivered lines, stored in the commit of the change that they report."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from federation.domain import events
from federation.domain.billing.accounts import Accounts
from federation.domain.effects import EffectBuffer
from federation.domain.members import ProjectMembers
from federation.domain.notifications.texts import (
    ending_of,
    lasting_wait,
    line_about,
    problems_of,
    service_line,
)
from federation.domain.routing.router import Router
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.provenance import untrusted_writer_error
from intertie.base.interfaces import NS_PER_S, Now
from intertie.base.values import Value, changed
from intertie.model.members import MemberRole
from intertie.model.project import Project
from intertie.model.schedules import is_repeated
from intertie.model.services import Revision, Service
from intertie.model.states import TaskState
from intertie.model.task import Task, Wait

SUBSCRIPTION = "subscription"
"""Row kind of `Subscription`, in the global shard."""
REPORTED = "reported"
"""Row kind of `ReportedProblems`, in the shard of the task."""
MAX_LINES = 40
LASTING_NS = 600 * NS_PER_S
LOW_BUDGET_PERCENT = 10
_TASKS_PER_REVIEW = 1_000


class Subscription(Value, frozen=True, kw_only=True):
    """A user's target. `omitted` counts the lines that did not fit into `pending`."""

    project: str
    user: str
    sealed_url: bytes = b""
    address: str = ""
    pending: tuple[str, ...] = ()
    omitted: int = 0
    low_funds: tuple[str, ...] = ()
    problem: str = ""
    delivered_ms: int = 0

    @property
    def key(self) -> str:
        """The key of its row."""
        return f"{self.project}/{self.user}"


class ReportedProblems(Value, frozen=True):
    """The problems of a live task or array that were already reported to its owner."""

    task: str
    codes: tuple[str, ...]


@dataclass(eq=False)
class NotificationOutbox:
    """Queues the messages that `federation.server.notifications` delivers."""

    effects: EffectBuffer
    tasks: TaskStore
    router: Router
    members: ProjectMembers
    accounts: Accounts
    project_of: Callable[[str], Project]
    wait_of: Callable[[Task, Now], Wait | None]
    describe_services: Callable[[], Iterator[Service]]

    def __post_init__(self) -> None:
        self._subscriptions: dict[str, Subscription] = {}
        self._reported: dict[str, tuple[str, ...]] = {}
        self._waiting_since_ns: dict[str, int] = {}
        self._down_since_ns: dict[str, int] = {}
        self._unreviewed: list[str] = []

    def load(self, row: Subscription | ReportedProblems) -> None:
        """Load a stored row."""
        if isinstance(row, Subscription):
            self._subscriptions[row.key] = row
        else:
            self._reported[row.task] = row.codes

    def handle(self, event: events.Subscribe | events.DeliveryEnded | events.ReviewWork) -> None:
        """Change a subscription, record the result of a delivery, or look for new warnings."""
        if isinstance(event, events.ReviewWork):
            self._review_funds()
            self._review_tasks()
            self._review_services()
        elif isinstance(event, events.DeliveryEnded):
            self._on_delivery(event)
        elif event.sealed_url:
            new = Subscription(project=event.project, user=event.user)
            after = changed(self._subscriptions.get(new.key, new), sealed_url=event.sealed_url)
            now_ms = self.effects.now.utc_ms
            self._save(changed(after, address=event.address, problem="", delivered_ms=now_ms))
            self.on_member_change(event.project, event.user)  # The test message took time.
        else:
            self._unsubscribe(event.project, event.user)
        self.effects.reply(event.correlation_id, None)

    def notify_project(self, event: events.NotifyProject) -> None:
        """Queue a line for all targets of a project."""
        for each in list(self._subscriptions.values()):
            if each.project == event.project:
                self._append(each, event.line, is_routine=True)
        self.effects.reply(event.correlation_id, None)

    def on_member_change(self, project: str, user: str) -> None:
        """Delete the target of a member who was removed."""
        if self.members.role(project, user) is MemberRole.REMOVED:
            self._unsubscribe(project, user)

    def _unsubscribe(self, project: str, user: str) -> None:
        if removed := self._subscriptions.pop(f"{project}/{user}", None):
            self.effects.erase_global(SUBSCRIPTION, removed.key)

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Report the end of a task, or a new problem."""
        if before is None:
            return
        is_run = bool(after.group) and after.spec is not None and is_repeated(after.spec)
        has_ended = after.is_final and (is_run or not after.group)
        is_retried = before.held is not None and after.held is None and not after.is_final
        if has_ended or is_retried:
            self._clear_reported(after.group or after.id)
        if before.state is not after.state:
            self._waiting_since_ns.pop(after.id, None)
        if (owner := self._owner_of(after)) is None:
            return
        if has_ended and not (is_run and after.state is not TaskState.FAILED):
            self._append(owner, ending_of(after), is_routine=after.state is not TaskState.FAILED)
        elif not after.is_final:
            self._report_problems(after)

    def on_revision_failed(self, service: Service, revision: Revision) -> None:
        """Report it to the owner of the service."""
        if owner := self._subscriptions.get(f"{service.project}/{service.user}"):
            text = f"has a failed revision, number {revision.number}"
            self._append(owner, service_line(service, text))

    def _clear_reported(self, root: str) -> None:
        if self._reported.pop(root, None) is not None:
            self.effects.erase_with_task(root, REPORTED, root)

    def _owner_of(self, task: Task) -> Subscription | None:
        if task.spec is not None and task.spec.service is not None:
            return None  # Revisions and replicas end all the time, and are replaced.
        return self._subscriptions.get(f"{task.project}/{task.user}")

    def _report_problems(self, task: Task) -> None:
        for code, text in problems_of(task, self.effects.now.utc_ms):
            self._report_once(task, code, text)
        if task.is_workspace and task.held and untrusted_writer_error(task, self.router):
            text = "needs your consent to start, because an untrusted region has written its home"
            self._report_once(task, "CONSENT", text)

    def _report_once(self, task: Task, code: str, text: str) -> None:
        self._append_once(self._owner_of(task), task.group or task.id, code, line_about(task, text))

    def _append_once(self, owner: Subscription | None, root: str, code: str, line: str) -> None:
        codes = self._reported.get(root, ())
        # If the outbox is full, a later review reports the problem.
        if code not in codes and owner is not None and len(owner.pending) < MAX_LINES:
            self._reported[root] = codes = (*codes, code)
            self.effects.write_with_task(root, REPORTED, root, ReportedProblems(root, codes))
            self._append(owner, line)

    def _review_tasks(self) -> None:
        """Look at the next tasks in turn, because a wait is computed and changes no task."""
        now = self.effects.now
        ids = self._unreviewed or list(self.tasks.live)
        self._unreviewed = ids[_TASKS_PER_REVIEW:]
        for task in map(self.tasks.live.get, ids[:_TASKS_PER_REVIEW]):
            if task is None or self._owner_of(task) is None:
                continue
            self._report_problems(task)  # They may be older than the target.
            wait = self.wait_of(task, now)
            if wait is None or not (text := lasting_wait(task, wait)):
                self._waiting_since_ns.pop(task.id, None)
            elif self._waiting_since_ns.setdefault(task.id, now.boot_ns) + LASTING_NS < now.boot_ns:
                self._report_once(task, wait.reason.value, text)

    def _review_services(self) -> None:
        """Report each lasting outage. A service that has scaled to zero has none."""
        now_ns = self.effects.now.boot_ns
        before, self._down_since_ns = self._down_since_ns, {}
        for service in self.describe_services() if self._subscriptions else ():
            if (current := service.current) is None or current.task not in self.tasks.live:
                continue
            has_demand = any(region.desired or region.queued for region in service.regions)
            if service.count_ready():
                self._clear_reported(current.task)
            elif has_demand or current.replicas.bounds[0]:
                since_ns = self._down_since_ns[service.path] = before.get(service.path, now_ns)
                if since_ns + LASTING_NS < now_ns:
                    owner = self._subscriptions.get(f"{service.project}/{service.user}")
                    line = service_line(service, "has no ready replica")
                    self._append_once(owner, current.task, "NOT_READY", line)

    def _review_funds(self) -> None:
        for each in list(self._subscriptions.values()):
            low = dict(self._low_funds(self.project_of(each.project)))
            if len(each.pending) + len(low) > MAX_LINES:
                continue  # A later review reports it.
            self._save(changed(each, low_funds=tuple(low)))
            for code, line in low.items():
                if code not in each.low_funds:
                    self._append(self._subscriptions[each.key], line)

    def _low_funds(self, project: Project) -> Iterator[tuple[str, str]]:
        if (budget := project.monthly_budget) is not None:
            spent = self.accounts.spent_nanos(project.id, budget.currency, self.effects.now.utc_ms)
            if (budget.total_nanos - spent) * 100 <= budget.total_nanos * LOW_BUDGET_PERCENT:
                text = f"At most {LOW_BUDGET_PERCENT}% of the monthly budget is left"
                yield "budget", f"{text}. See: intertie project show {project.id}"
        for unit in self.accounts.get(project.payer).low_units:
            yield unit, f"The prepaid balance in {unit} is low. See: intertie bill account show"

    def _append(self, owner: Subscription, line: str, *, is_routine: bool = False) -> None:
        """Routine lines get half of the space, so that a flood of them hides no failure."""
        if len(owner.pending) < (MAX_LINES // 2 if is_routine else MAX_LINES):
            self._save(changed(owner, pending=(*owner.pending, line)))
        else:
            self._save(changed(owner, omitted=owner.omitted + 1))

    def _on_delivery(self, event: events.DeliveryEnded) -> None:
        current = self._subscriptions.get(event.key)
        if current is None or current.sealed_url != event.sealed_url:
            return  # The new target gets these lines too.
        after = changed(current, problem=event.problem)
        if not event.problem:
            after = changed(
                after,
                pending=current.pending[event.lines :],
                omitted=current.omitted - event.omitted,
                delivered_ms=self.effects.now.utc_ms,
            )
        self._save(after)

    def _save(self, subscription: Subscription) -> None:
        if subscription != self._subscriptions.get(subscription.key):
            self._subscriptions[subscription.key] = subscription
            self.effects.write_global(SUBSCRIPTION, subscription.key, subscription)
