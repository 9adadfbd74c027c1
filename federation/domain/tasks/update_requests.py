"""Check a request to update a task, and split it into what changes now and what is pending.

Only the federation enforces `max_parallel`, a pause and a budget's amounts, so they change at once.
While a task has a run, all else waits for that run's region (see `pending_updates.py`).
"""

from dataclasses import dataclass

from federation.domain.billing.ledger import ReservationLedger, is_budgeted
from federation.domain.effects import EffectBuffer
from federation.domain.events import UpdateTask
from federation.domain.membership.fleet import Fleet
from federation.domain.routing.quote import granted
from federation.domain.routing.router import Router
from federation.domain.task_state.deadlines import is_past_deadline
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.admission import Admission
from federation.domain.tasks.arrays import Arrays
from federation.domain.tasks.pending_updates import is_queued, prices_of, with_settings
from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.model.codes import EventReason
from intertie.model.inputs import volume_requirements
from intertie.model.spec import Budget, Placement, Priority
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.model.task_updates import TaskUpdate, UpdateSettings
from intertie.model.units import format_millis
from intertie.model.validate import resource_requests, validate


@dataclass(eq=False)
class UpdateRequests:
    """Applies `UpdateTask` to a task, or to an array and its live members."""

    effects: EffectBuffer
    tasks: TaskStore
    fleet: Fleet
    router: Router
    admission: Admission
    arrays: Arrays
    ledger: ReservationLedger

    def apply(self, task: Task, event: UpdateTask) -> Task:
        """Store an update and return the task. If it raises IntertieError, nothing has changed."""
        _check_kind(task, event.settings)
        settings = self._with_default_sizes(task, event.settings)
        members = self.arrays.live_members(task)
        self._check_limits(task, members, settings)
        # The clock keeps the number above those that a restored store has lost.
        numbers = (each.update.number + 1 for each in (task, *members) if each.update)
        number = max([self.effects.now.utc_ms, *numbers])
        excess = _excess_members(members, settings.max_parallel)
        after = self._updated(task, settings, number, is_excess=False)
        # The newest members go first, so that they give up their turn under a lower limit.
        updated_members = [
            (member, self._updated(member, settings, number, is_excess=member.id in excess))
            for member in reversed(members)
        ]
        if task.members is not None and after.spec != task.spec:
            after = self.tasks.share_spec(after)
        self._store(task, after, event)
        for member, updated in updated_members:
            if updated.spec == after.spec:
                updated = changed(updated, spec=after.spec, spec_ref=after.spec_ref)
            self._store(member, updated, event)
        return after if task.members is None else self.arrays.refresh(after)

    def _with_default_sizes(self, task: Task, settings: UpdateSettings) -> UpdateSettings:
        spec = settings.applied_to(spec_of(task))
        validate(spec)
        if settings.resources is None:
            return settings
        sized = self.router.with_default_sizes(spec, task.project, self.effects.now)
        return changed(settings, resources=sized.resources)

    def _check_limits(self, task: Task, members: list[Task], settings: UpdateSettings) -> None:
        now_ms = self.effects.now.utc_ms
        wanted = changed(task, spec=settings.applied_to(spec_of(task)))
        self.admission.check_update(wanted, settings)
        for each in (task, *members) if settings.placement is not None else ():
            _check_placement(each, spec_of(wanted).placement)
        if settings.deadline_ms and is_past_deadline(wanted, now_ms):
            age = format_millis((now_ms - task.begin_ms) // 1000 * 1000)
            problem = f"has passed: it counts from the submission, {age} ago"
            raise invalid("tolerance.deadline", problem, remedy="Choose a later one.")
        if settings.budget is not None:
            _check_array_budget(task, members, settings.budget)
            prices = prices_of(task, self.router.prices)
            if problem := self.ledger.budget_problem(task, settings.budget, prices):
                raise invalid("budget", problem, remedy=_replacement_advice(task))
        with_own_spec = [member for member in members if not member.spec_ref]
        for member in with_own_spec:
            validate(settings.applied_to(spec_of(member)))
        for each in (task, *with_own_spec):
            # Lower limits are a way to end a run early, so a task that has started may get any.
            if each.live_run is None or is_queued(each) or settings.resources is not None:
                self.admission.check_still_matches(each, settings)

    def _updated(
        self, task: Task, settings: UpdateSettings, number: int, *, is_excess: bool
    ) -> Task:
        now_ms = self.effects.now.utc_ms
        new = settings.without(UpdateSettings.of(spec_of(task)))
        update = TaskUpdate(number=number, settings=settings)
        if task.live_run is None:
            return changed(with_settings(task, new, now_ms), update=update)
        prices = prices_of(task, self.router.prices)
        budget_ms = self.ledger.first_limit_ms(task, new.budget, prices) if new.budget else 0
        own = UpdateSettings(
            budget=None if budget_ms else new.budget,
            max_parallel=new.max_parallel,
            paused=new.paused,
        )
        pending = new.without(own)
        if task.update is not None and task.update.is_pending:
            _check_no_conflict(task, task.update, settings, pending)
            update = task.update
        elif is_excess:
            update = changed(update, is_pending=True, needs_new_run="it keeps its turn")
        elif pending.paths:
            update = TaskUpdate(
                number=number,
                settings=pending,
                is_pending=True,
                needs_new_run=self._needs_new_run(task, pending),
                budget_ms=budget_ms,
            )
        return changed(with_settings(task, own, now_ms), update=update)

    def _needs_new_run(self, task: Task, settings: UpdateSettings) -> str:
        """Return why a change needs another grant, or "". Each run has exactly one."""
        for path in ("resources", "estimate", "placement"):
            if path in settings.paths:
                return f"{path} can change only while it waits"
        if settings.priority is not None and self._has_other_price(task, settings.priority):
            return f"its grant cannot take the price of {settings.priority} in {task.region}"
        return ""

    def _has_other_price(self, task: Task, priority: Priority) -> bool:
        spec = spec_of(task)
        prices = prices_of(task, self.router.prices)
        member = self.fleet.members.get(task.region)
        if member is None or not member.classes:
            return any(rule.priority for rule in prices.rules)
        request = resource_requests(spec)[max(task.runs[-1].variant, 0)]
        old = granted(request, spec.priority, prices, member.classes)
        new = granted(request, priority, prices, member.classes)
        return prices.hourly_nanos(*old) != prices.hourly_nanos(*new)

    def _store(self, task: Task, after: Task, event: UpdateTask) -> None:
        assert after.update is not None, "the task was updated"
        reason = EventReason.UPDATE_PENDING if after.update.is_pending else EventReason.UPDATED
        self.tasks.update(task, after, reason)
        if spec_of(after).budget != spec_of(task).budget:
            self.ledger.apply_budget(after)
        message = "; ".join(filter(None, (", ".join(event.settings.paths), event.reason)))
        self.tasks.record_event(task, after, reason, message, actor=event.actor)


def _check_kind(task: Task, settings: UpdateSettings) -> None:
    if not settings.paths:
        raise invalid("settings", "has no new value", remedy="Add --set run.timeout=DURATION.")
    if task.is_service:
        remedy = "Submit its changed task file, which starts a new revision."
        raise error(Reason.WRONG_STATE, f"{task.name} belongs to a service.", remedy=remedy)
    if task.state is TaskState.CANCELLING:
        remedy = f"Run it again: {_rerun_command(task)}"
        raise error(Reason.WRONG_STATE, f"{task.name} is being cancelled.", remedy=remedy)
    if settings.paused is not None and spec_of(task).schedule is None:
        raise invalid("schedule.paused", "the task has no schedule")
    for path in ("budget", "max_parallel", "schedule.paused"):
        if task.group and path in settings.paths:
            raise invalid(path, "is shared by all members", remedy=f"Update {task.group} instead.")
    if settings.resources is None:
        return
    if task.is_workspace:
        remedy = "Use `intertie workspace start` with --set."
        raise invalid("resources", "of a workspace change with its next start", remedy=remedy)
    if any(variant.resources for variant in spec_of(task).run.variants):
        raise invalid("resources", "the variants have their own", remedy=_replacement_advice(task))


def _check_placement(task: Task, new: Placement) -> None:
    """Refuse more regions if the task's regions were a condition of its admission."""
    spec = spec_of(task)
    old = spec.placement
    if new.spread != old.spread:
        raise invalid("placement.spread", "cannot change", remedy=_replacement_advice(task))
    keeps_only = not old.only or (new.only and set(new.only) <= set(old.only))
    if keeps_only and set(old.never) <= set(new.never):
        return
    for is_bound, what in (
        (spec.run.secrets or spec.run.image_pull_secret, "has secrets"),
        (volume_requirements(spec, task.project), "has a volume"),
        (task.lineage, "another task has submitted"),
    ):
        if is_bound:
            problem = f"can only exclude more regions for a task that {what}"
            raise invalid("placement", problem, remedy=_replacement_advice(task))


def _check_array_budget(array: Task, members: list[Task], budget: Budget) -> None:
    """A budget for all members cannot wait for the answers of many regions."""
    if array.members is None:
        return
    old = spec_of(array).budget or Budget()
    is_first = not is_budgeted(array) or (budget.total is not None and old.total is None)
    if is_first and (array.members.created > len(members) or any(m.runs for m in members)):
        problem = "cannot be added to an array after a member was assigned"
        raise invalid("budget", problem, remedy=_replacement_advice(array))


def _check_no_conflict(
    task: Task, update: TaskUpdate, settings: UpdateSettings, pending: UpdateSettings
) -> None:
    """The region may have applied the earlier update, so it can be repeated but not replaced."""
    different = settings.without(update.settings).paths
    if any(path in (*pending.paths, *update.settings.paths) for path in different):
        raise error(
            Reason.WRONG_STATE,
            f"{task.region} has yet to acknowledge the last update of {task.name}.",
            remedy=f"Try again when it is no longer pending in: intertie task show {task.id}",
        )


def _excess_members(members: list[Task], max_parallel: int | None) -> set[str]:
    """Return the newest members in regions' queues, which would start beyond a new limit."""
    if not max_parallel:
        return set()
    assigned = [member for member in members if member.live_run is not None]
    queued = [member.id for member in reversed(assigned) if is_queued(member)]
    return set(queued[: max(0, len(assigned) - max_parallel)])


def _replacement_advice(task: Task) -> str:
    return f"To replace it, cancel it, and then run: {_rerun_command(task)}"


def _rerun_command(task: Task) -> str:
    return f"intertie task rerun {task.id} --set KEY=VALUE"
