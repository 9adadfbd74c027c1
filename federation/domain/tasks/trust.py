"""Stop the runs in regions that their project no longer trusts, and hold tasks for consent.

Nothing is stored here. After a restart, each loaded task is checked again.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from federation.domain.effects import EffectBuffer
from federation.domain.membership.registry import RegionRecord
from federation.domain.routing.router import Router
from federation.domain.task_state import lifecycle
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.blobs import digests_of
from federation.domain.tasks.provenance import missing_consent_error
from intertie.base.interfaces import NS_PER_S
from intertie.errors import Reason, error
from intertie.model.codes import EventReason, HoldCode
from intertie.model.failure import Held
from intertie.model.project import TRUST_ALL, ProjectTrust
from intertie.model.states import TaskState
from intertie.model.task import Run, Task
from intertie.rules.residency.trust import destination_refusal
from serverlib.model.federation_session import CancelRun

_RESEND_NS = 10 * NS_PER_S
"""An eviction is repeated at this interval, because the message may have been lost."""


def eviction_reason(task: Task, run: Run, router: Router) -> str:
    """Return why trust forbids a live run, or "". One that has already resumed needs no consent."""
    if refusal := router.refusal(task.project, run.region):
        return refusal
    has_started = lifecycle.LIVE_STATE.get(run.state) is not TaskState.ASSIGNED
    problem = None if has_started else missing_consent_error(task, router)
    return problem.message if problem else ""


@dataclass(eq=False)
class TrustController:
    """Reconciles live tasks with the trust of their projects.

    `is_blocked` returns whether a task must stay unchanged until a resync has finished.
    """

    effects: EffectBuffer
    tasks: TaskStore
    router: Router
    is_blocked: Callable[[Task], bool]
    _dirty: dict[str, None] = field(default_factory=dict)
    _due_ns: dict[str, int] = field(default_factory=dict)
    """When to check a task again, earliest first."""

    @property
    def deadline(self) -> int | None:
        """When `reconcile` is needed next (boot_ns)."""
        return self.effects.now.boot_ns if self._dirty else next(iter(self._due_ns.values()), None)

    def check_no_run_stops(self, project: str, trust: ProjectTrust) -> None:
        """Raise WRONG_STATE if new settings would stop runs that the current ones allow."""
        router = self.router
        tasks = (task for task in self.tasks.live.values() if task.project == project)
        regions = (task.region for task in tasks if task.region)
        runs = Counter(
            region
            for region in regions
            if destination_refusal(router.policy, trust, region, router.places.get(region, ""))
            and not router.refusal(project, region)
        )
        if runs:
            counts = ", ".join(f"{count} in {region}" for region, count in sorted(runs.items()))
            raise error(
                Reason.WRONG_STATE,
                f"This change would stop runs: {counts}. Tasks without a checkpoint would start "
                "again. The others would need their users' consent to resume.",
                remedy="Wait until they have ended, or add --stop-runs.",
            )

    def withheld_blobs(self, region: str) -> set[str]:
        """Return the digests that a region needs only for projects that no longer trust it."""
        if not (self._due_ns or self._dirty):
            return set()
        withheld: set[str] = set()
        needed: set[str] = set()
        tasks = (self.tasks.live[id_] for id_ in self.tasks.ids_at(region))
        for task in {task.group or task.id: task for task in tasks}.values():
            into = withheld if self.router.refusal(task.project, region) else needed
            into.update(digests_of(lifecycle.spec_of(task)))
        return withheld - needed

    def on_task_change(self, _before: Task | None, after: Task) -> None:
        """Check a task at the end of the event, if trust or the removal of its user limits it."""
        router = self.router
        if router.classes.trust_of(after.project) != TRUST_ALL or router.approval_error(after):
            self._dirty[after.id] = None

    def on_region_change(self, before: RegionRecord | None, after: RegionRecord) -> None:
        """Check all tasks if a region has moved, because it may have left a project's residency."""
        if before is not None and before.jurisdiction != after.jurisdiction:
            self.review()

    def review(self) -> None:
        """Check all tasks, because trust, a role, a zone or a region's location has changed."""
        for task in self.tasks.live.values():
            self.on_task_change(task, task)

    def reconcile(self) -> None:
        """Check the tasks that have changed or are due."""
        now_ns = self.effects.now.boot_ns
        while self._due_ns and self._due_ns[task_id := next(iter(self._due_ns))] <= now_ns:
            del self._due_ns[task_id]
            self._dirty[task_id] = None
        while self._dirty:
            task = self.tasks.live.get(self._dirty.popitem()[0])
            if task is None or task.members is not None:
                continue
            if task.state is TaskState.PENDING:
                self._hold_for_consent(task)
            elif task.id not in self._due_ns:
                self._evict(task)

    def _hold_for_consent(self, task: Task) -> None:
        now = self.effects.now
        problem = missing_consent_error(task, self.router)
        if problem is None or task.waits_for:  # A held task could not fail with its upstream task.
            return
        if self.is_blocked(task):
            self._due_ns.setdefault(task.id, now.boot_ns + _RESEND_NS)
            return
        held = Held(
            code=HoldCode.CONSENT_REQUIRED,
            reason=problem.message,
            remedy=problem.remedy,
            since_ms=now.utc_ms,
        )
        text = f"{problem.message} {problem.remedy}"
        after = lifecycle.transition(task, TaskState.HELD, now.utc_ms, held=held, message=text)
        self.tasks.update(task, after, EventReason.CONSENT_REQUIRED, text)

    def _evict(self, task: Task) -> None:
        run = task.live_run
        if run is not None and (why := eviction_reason(task, run, self.router)):
            stop = CancelRun(task=str(task.name), epoch=run.token.epoch, reason=why, evict=True)
            if task.state is not TaskState.CANCELLING:  # It must not replace the cancel.
                self.effects.send(run.region, stop)
            self._due_ns[task.id] = self.effects.now.boot_ns + _RESEND_NS
