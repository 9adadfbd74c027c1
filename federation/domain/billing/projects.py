"""Project records, priority entitlements and fair-share usage.

A project is stored when an administrator creates it or when it submits its first task.
"""

from collections.abc import Container

from federation.domain.billing.accounts import Accounts
from federation.domain.billing.payers import project_name_error
from federation.domain.effects import EffectBuffer
from federation.domain.events import SetProject
from federation.domain.rows import PROJECT
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.store import TaskStore
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.project import TRUST_ALL, Project, ProjectTrust, Quotas
from intertie.model.queueing import QueueInfo
from intertie.model.spec import Priority, TaskSpec
from intertie.model.states import OnDisconnect, RunState
from intertie.model.tags import suggestion
from intertie.model.task import Task
from intertie.rules.scheduling.order import OrderPolicy, attained_ms, run_rate, served_time_ms
from serverlib.rules.queue_order import (
    PRIORITY_NUMBERS,
    FairShare,
    OrderKey,
    UserShares,
    count_preemptions,
    with_spec,
)

_SAVE_INTERVAL_MS = 60_000
"""Usage is stored at most this often. It only orders the queue, so a restart may lose some."""
_ON_NODE = frozenset({RunState.STAGING, RunState.STARTING, RunState.RUNNING, RunState.STOPPING})


class Projects:
    """Keeps the project records, and computes the place of a task in the queue order.

    `default_max_priority` and `default_quotas` apply where no administrator has set others.
    `regions` has the IDs of all regions, which a project must not use as its name.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        order: OrderPolicy,
        default_max_priority: Priority,
        default_quotas: Quotas,
        regions: Container[str],
    ) -> None:
        self.order = order
        self._effects = effects
        self._regions = regions
        self._default_max_priority = default_max_priority
        self._default_quotas = default_quotas
        self._quotas: dict[str, Quotas] = {}
        self.records: dict[str, Project] = {}
        self._usage = FairShare(order.usage_half_life_ms)
        self._users = UserShares()
        self._rates: dict[str, tuple[float, bool]] = {}
        """For each task that is on a node, its service rate and whether it is at home."""

    @property
    def names(self) -> list[str]:
        """The IDs of the projects that have a record, sorted."""
        return sorted(self.records)

    def exists(self, name: str) -> bool:
        """Return whether a project has a record."""
        return name in self.records

    def load(self, project: Project) -> None:
        """Put a stored record into memory."""
        self.records[project.id] = changed(project, payer=project.payer or project.id)
        self._quotas[project.id] = project.quotas.over(self._default_quotas)
        self._usage.restore(project.id, project.usage_ms, project.updated_ms)

    def location(self, name: str) -> str:
        """Return the default location of a project's members, or empty."""
        return self.records[name].location if name in self.records else ""

    def trust(self, name: str) -> ProjectTrust:
        """Return where a project's data may go."""
        return self.records[name].trust if name in self.records else TRUST_ALL

    def set_trust(self, name: str, trust: ProjectTrust) -> None:
        """Store a project's trust, also before its first task. Raises for the name of a region."""
        if rejection := project_name_error(name, self._regions):
            raise rejection
        self._save(changed(self.get(name), trust=trust))

    def home(self, name: str) -> str:
        """Return the region that a project has named as its home, or empty."""
        return self.records[name].home if name in self.records else ""

    def set_home(self, name: str, home: str, on_disconnect: OnDisconnect | None) -> None:
        """Store a project's home and its default there. Raises for the name of a region."""
        if rejection := project_name_error(name, self._regions):
            raise rejection
        self._save(changed(self.get(name), home=home, on_disconnect=on_disconnect))

    def get(self, name: str) -> Project:
        """Return a project's record, or the defaults if it has none yet."""
        return self.records.get(name) or Project(
            id=name,
            payer=name,
            max_priority=self._default_max_priority,
            created_ms=self._effects.now.utc_ms,
        )

    def weights_at(self, tasks: TaskStore, region: str) -> dict[str, int]:
        """Return the weights of the projects that have runs in a region."""
        names = {tasks.live[task_id].project for task_id in tasks.at_region.get(region, ())}
        return {name: self.get(name).weight for name in sorted(names)}

    def with_usage(self, project: Project, now_ms: int) -> Project:
        """Return a record with its usage brought up to date."""
        usage_ms = round(self._usage.usage_ms(project.id, now_ms))
        return changed(project, usage_ms=usage_ms, updated_ms=now_ms)

    def quotas(self, name: str) -> Quotas:
        """Return the quotas that apply to a project."""
        return self._quotas.get(name, self._default_quotas)

    def user_device_millis(self, name: str, user: str) -> int | None:
        """Return a user's device limit: their own, or else the project's for each user."""
        for limit in self.records[name].user_limits if name in self.records else ():
            if limit.user == user:
                return limit.device_millis
        return self.quotas(name).user_device_millis

    def remove_expired_limits(self) -> list[str]:
        """Remove the limits of single users that have ended, and return their projects."""
        now_ms = self._effects.now.utc_ms
        names = []
        for project in list(self.records.values()):
            kept = tuple(each for each in project.user_limits if not 0 < each.until_ms <= now_ms)
            if kept != project.user_limits:
                self._save(changed(project, user_limits=kept))
                names.append(project.id)
        return names

    def set(self, event: SetProject, accounts: Accounts) -> Project:
        """Create or update a project. Raises an `IntertieError` before it changes anything."""
        project, settings = self.get(event.id), event.settings
        after = settings.apply(project)
        if rejection := project_name_error(event.id, self._regions):
            raise rejection
        if not event.create and not self.exists(event.id):
            raise self.not_found(event.id)
        if event.create and self.exists(event.id) and after != project:  # Else: a retry.
            message = f"The project {event.id} already exists."
            remedy = f"Change it with: intertie project update {event.id}"
            raise error(Reason.ALREADY_EXISTS, message, remedy=remedy)
        if after.payer != event.id and not accounts.exists(after.payer):
            raise accounts.not_found(after.payer, "payer")
        if settings.monthly_budget is not None:
            accounts.check_currency("monthly_budget", settings.monthly_budget.currency)
        self._quotas[event.id] = after.quotas.over(self._default_quotas)
        return self._save(after)

    def not_found(self, name: str) -> IntertieError:
        """Return the error for a project without a record."""
        return error(
            Reason.NOT_FOUND,
            f"There is no project {name}{suggestion(name, self.records)}.",
            remedy=f"An administrator can create it: intertie project create {name}",
            metadata={"resource": f"projects/{name}"},
        )

    def entitlement_error(self, name: str, spec: TaskSpec) -> IntertieError | None:
        """Return an error if the project may not use the priority class of a spec."""
        allowed = self.priority(name, spec.priority)
        if allowed is spec.priority:
            return None
        return error(
            Reason.PERMISSION_DENIED,
            f"priority: the project {name} is not entitled to {spec.priority}.",
            remedy=f"Use priority: {allowed}, or ask an administrator to run: "
            f"intertie project update {name} --max-priority {spec.priority}",
            metadata={"field": "priority", "project": name},
        )

    def priority(self, name: str, requested: Priority) -> Priority:
        """Limit a priority class to the entitlement, which may be lowered while tasks wait."""
        return max(requested, self.get(name).max_priority, key=PRIORITY_NUMBERS.__getitem__)

    def queue_info(self, task: Task, work_ms: int) -> QueueInfo:
        """Return the current order inputs of a task whose work is expected to take `work_ms`."""
        spec, age_ms = spec_of(task), self._effects.now.utc_ms - task.created_ms
        # Otherwise all future members of an array would be ahead of every later task.
        blocked_ms = max(0, task.queued_ms - task.created_ms)
        slack_ms = None
        if spec.tolerance.deadline:
            saved_ms = sum(run.useful_ms for run in task.runs) if task.checkpoint else 0
            slack_ms = spec.tolerance.deadline - age_ms - max(0, work_ms - saved_ms)
        info = QueueInfo(
            project=task.project,
            weight=self.get(task.project).weight,
            priority=self.priority(task.project, spec.priority),
            attained_ms=attained_ms(task),
            waited_ms=max(0, age_ms - blocked_ms - sum(map(served_time_ms, task.runs))),
            slack_ms=slack_ms,
            as_of_ms=self._effects.now.utc_ms,
            preemptions=count_preemptions(task),
            principal=task.principal,
        )
        return with_spec(info, spec)

    def queue_info_of_spec(
        self, name: str, principal: str, spec: TaskSpec, work_ms: int
    ) -> QueueInfo:
        """Return the order inputs that a spec would have if it were submitted now."""
        task = Task(
            project=name, id="", principal=principal, spec=spec, created_ms=self._effects.now.utc_ms
        )
        return self.queue_info(task, work_ms)

    def order_key(self, info: QueueInfo, due_ms: int) -> OrderKey:
        """Return the current sort key of a task with the given due time (UTC)."""
        share = self._usage.key(info.project, info.weight, self._effects.now.utc_ms)
        turn = self._users.turn(info.principal, self._effects.now.utc_ms)
        return PRIORITY_NUMBERS[info.priority], share, turn, due_ms

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Store a new project, and count the time of its guests on nodes as its usage."""
        if not self.exists(after.project):
            self._save(self.get(after.project))
        run, now_ms = after.run, self._effects.now.utc_ms
        is_on_node = run is not None and run.state in _ON_NODE and not after.is_final
        if is_on_node == (after.id in self._rates):
            return
        if run is not None and is_on_node:
            self._rates[after.id] = (run_rate(after, run), run.at_home)
            rate, at_home = self._rates[after.id]
        else:
            rate, at_home = self._rates.pop(after.id)
            rate = -rate
        if not at_home:
            self._usage.allocate(after.project, rate, now_ms)
        self._users.allocate(after.principal, rate, now_ms)
        project = self.get(after.project)
        if before is not None and now_ms - project.updated_ms >= _SAVE_INTERVAL_MS:
            self._save(project)

    def _save(self, project: Project) -> Project:
        project = self.records[project.id] = self.with_usage(project, self._effects.now.utc_ms)
        self._effects.write_global(PROJECT, project.id, project)
        return project
