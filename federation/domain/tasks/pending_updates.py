"""Carry the pending update of a task to the region of its run, and apply the answer (ADR 64).

A change that needs another grant takes a queued run back, and is refused if the run has left the
queue. Any other change is repeated until the region answers. If the run ends first, the change
applies to the next run.
"""

from dataclasses import dataclass

from federation.domain.billing.ledger import ReservationLedger
from federation.domain.billing.projects import Projects
from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.routing.prices import Prices
from federation.domain.routing.router import Router
from federation.domain.task_state import lifecycle
from federation.domain.task_state.deadlines import remaining_ms
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.assignment import max_placements
from intertie.base.interfaces import NS_PER_S
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.model.codes import EventReason
from intertie.model.names import TaskName
from intertie.model.report_limits import MAX_DETAIL_BYTES
from intertie.model.run_update import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import RunState
from intertie.model.task import Task
from intertie.model.task_updates import TaskUpdate, UpdateSettings
from intertie.model.texts import shortened
from intertie.model.validate import resource_requests
from serverlib.model.federation_session import CancelRun, ChangeRun, GrantRenewal
from serverlib.rules.queue_order import PRIORITY_NUMBERS

_RESEND_NS = 5 * NS_PER_S


@dataclass(eq=False)
class PendingUpdates:
    """Watches the tasks whose region lacks an update."""

    effects: EffectBuffer
    tasks: TaskStore
    fleet: Fleet
    router: Router
    projects: Projects
    ledger: ReservationLedger

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the unanswered requests are sent again (boot_ns)."""
        self._due: dict[str, None] = {}
        self._unanswered: dict[str, None] = {}
        self._lost: set[str] = set()
        """Tasks whose region has lost an acknowledged update in a restore."""

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Note a task whose update is new, or whose run has advanced."""
        if after.live_run is None:
            self._lost.discard(after.id)
        if _pending(after) and (before is None or _progress(before) != _progress(after)):
            self._due[after.id] = None

    def tick(self) -> None:
        """Repeat the unanswered requests if that is due."""
        if self.deadline is not None and self.deadline <= self.effects.now.boot_ns:
            self.deadline = None
            self._due |= self._unanswered
            self._unanswered.clear()

    def reconcile(self) -> None:
        """Take the next step for the noted tasks. The core calls this after every event."""
        while self._due:
            newest_first = reversed(self._due)
            self._due = {}
            for task_id in sorted(newest_first, key=self._position):
                self._reconcile_task(task_id)

    def _position(self, task_id: str) -> int:
        """Order the requests so that no queued task outranks a running one in between.

        A region applies the requests one by one. If an array's priority changes, a queued member
        could otherwise preempt a running member. So it is lowered first, and raised last.
        """
        task = self.tasks.live.get(task_id)
        update = _pending(task) if task is not None else None
        if task is None or update is None or task.live_run is None or not is_queued(task):
            return 0
        old = spec_of(task).priority
        return PRIORITY_NUMBERS[old] - PRIORITY_NUMBERS[update.settings.priority or old]

    def _reconcile_task(self, task_id: str) -> None:
        task = self.tasks.live.get(task_id)
        if task is None:
            return
        if (update := _pending(task)) is not None:
            self._advance(task, update)
        elif task.id in self._lost:
            self._check_later(task)
            self._send(task, self._acknowledged(task))

    def on_run_update(self, region: str, report: RunUpdate) -> None:
        """Apply the answer in a report of a current run, before the report can end the task."""
        task = self.tasks.live[TaskName.parse(report.task).id]
        refusal = shortened(report.update_refusal, MAX_DETAIL_BYTES)
        update = _pending(task)
        if update and report.update_number == update.number and not update.needs_new_run:
            self._lost.discard(task.id)
            self._finish(task, update, refusal, actor=region)
        elif report.update_number < task.runs[-1].update_number:
            self._repeat_budget(task)
            if update is None:
                self._lost.add(task.id)
                self._check_later(task)
        elif task.id in self._lost:
            self._lost.remove(task.id)
            if refusal:
                message = f"{region} was restored, and this run has its earlier limits: {refusal}"
                self.tasks.record_event(
                    task, task, EventReason.UPDATE_REFUSED, message, actor=region
                )

    def _repeat_budget(self, task: Task) -> None:
        """A restored region would refuse a budget as a change, if the run has nearly used it up."""
        if budget_ms := self._acknowledged(task).budget_ms:
            renewal = GrantRenewal(task=str(task.name), epoch=task.epoch, budget_ms=budget_ms)
            self.effects.send(task.region, renewal)

    def _advance(self, task: Task, update: TaskUpdate) -> None:
        if task.live_run is None:
            budget = update.settings.budget
            prices = prices_of(task, self.router.prices)
            problem = self.ledger.budget_problem(task, budget, prices) if budget else ""
            self._finish(task, update, problem)
            return
        self._check_later(task)
        reason = update.needs_new_run
        if not reason:
            self._send(task, update)
        elif is_queued(task):
            withdrawal = CancelRun(
                task=str(task.name),
                epoch=task.epoch,
                reason="it is assigned again with its new settings",
                evict=True,
                if_queued=True,
                for_task=True,
            )
            self.effects.send(task.region, withdrawal)
        else:
            self._finish(task, update, f"the task has started, and {reason}")

    def _check_later(self, task: Task) -> None:
        self._unanswered[task.id] = None
        self.deadline = self.deadline or self.effects.now.boot_ns + _RESEND_NS

    def _acknowledged(self, task: Task) -> TaskUpdate:
        reservation = self.ledger.find(task.region, task.id, task.epoch)
        budget_ms = reservation.granted_ms if reservation and reservation.limited else 0
        number = task.runs[-1].update_number
        return TaskUpdate(number=number, settings=UpdateSettings(), budget_ms=budget_ms)

    def _send(self, task: Task, update: TaskUpdate) -> None:
        if not self.fleet.session_of(task.region):
            return
        spec = update.settings.applied_to(spec_of(task))
        wanted = changed(task, spec=spec)
        # The region must be paid for the longer run even if its answer is lost.
        self.ledger.allow_timeout(wanted, max_placements(task))
        request = ChangeRun(
            task=str(task.name),
            epoch=task.epoch,
            number=update.number,
            timeout_ms=spec.run.timeout,
            deadline_ms=spec.tolerance.deadline,
            remaining_ms=remaining_ms(wanted, self.effects.now.utc_ms),
            queue=self.projects.queue_info(wanted, self.router.classes.work_ms(wanted)),
            budget_ms=update.budget_ms,
        )
        self.effects.send(task.region, request)

    def _finish(
        self, task: Task, update: TaskUpdate, refusal: str, actor: str | None = None
    ) -> None:
        settings = UpdateSettings() if refusal else update.settings
        update = changed(update, is_pending=False, refusal=refusal)
        after = changed(with_settings(task, settings, self.effects.now.utc_ms), update=update)
        if after.live_run is not None and not refusal:
            run = changed(after.live_run, update_number=update.number)
            after = changed(after, runs=(*after.runs[:-1], run))
        array = self.tasks.live.get(task.group)
        if array is not None and array.spec == after.spec:
            after = changed(after, spec=array.spec, spec_ref=array.spec_ref)
        reason = EventReason.UPDATE_REFUSED if refusal else EventReason.UPDATED
        self.tasks.update(task, after, reason)
        if settings.budget is not None:
            self.ledger.apply_budget(after, update.budget_ms)
        self.tasks.record_event(task, after, reason, update.describe(), actor=actor)


def with_settings(task: Task, settings: UpdateSettings, now_ms: int) -> Task:
    """Return the next version of a task. With more devices, its age in queues starts again."""
    old = spec_of(task)
    new = settings.applied_to(old)
    after = lifecycle.transition(task, task.state, now_ms)
    if new == old:
        return after
    run = task.live_run
    if run is not None and run.granted_settings is None:
        original = changed(UpdateSettings.of(old), resources=None, estimate=None, placement=None)
        after = changed(after, runs=(*task.runs[:-1], changed(run, granted_settings=original)))
    if settings.resources is not None and _devices(new) > _devices(old):
        after = changed(after, queued_ms=max(now_ms, task.scheduled_ms))
    return changed(after, spec=new, spec_ref="")


def prices_of(task: Task, prices: Prices) -> PriceList:
    """Return the prices of the task's region. Without a region, only the currency counts."""
    if task.region:
        return prices.of(task.region, task.price_epoch)
    return next(iter(prices.by_region.values()), prices.common)


def is_queued(task: Task) -> bool:
    """Return whether the task's run has no node, as far as the federation knows."""
    return task.runs[-1].state in (RunState.ASSIGNED, RunState.QUEUED)


def _devices(spec: TaskSpec) -> int:
    return max(request.device_millis * request.nodes for request in resource_requests(spec))


def _pending(task: Task) -> TaskUpdate | None:
    return task.update if task.update is not None and task.update.is_pending else None


def _progress(task: Task) -> tuple[object, ...]:
    return task.update, task.state, task.run and task.run.state
