"""Force-fence a run that is unreachable, so that its task continues (docs/internals/guarantees.md).

A run with `on_disconnect: stay` is never rescheduled because of a timeout. If its region does not
come back, an administrator can attest that the run is dead, which ends its billing. The request is
rejected while the region is connected, because it stops or fences its runs itself. A cancelled task
is the exception: it never runs again, and its region may be ignoring the cancellation.

A user can fence a run whose region or node is unreachable. That proves nothing, so the run keeps
its money and its part of the device quota until its end is reported or attested. If its region
stays unreachable until its lease expires, `ReservationLedger.expire_fenced` releases them.
"""

from collections.abc import Callable
from dataclasses import dataclass

from federation.domain.billing.ledger import ReservationLedger
from federation.domain.copies.regions import GONE
from federation.domain.copies.snapshots import best_location
from federation.domain.effects import EffectBuffer
from federation.domain.events import FenceRun
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRecord, RegionRegistry
from federation.domain.task_state import lifecycle
from federation.domain.task_state.store import TaskStore
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.codes import EventReason
from intertie.model.failure import Attestation
from intertie.model.states import RunState, TaskState, WaitReason
from intertie.model.task import Task
from serverlib.model.federation_session import CancelRun


@dataclass(eq=False)
class RunFences:
    """Applies fence requests. `is_missing` returns whether a task's region has lost its run."""

    effects: EffectBuffer
    timing: Timing
    fleet: Fleet
    registry: RegionRegistry
    tasks: TaskStore
    ledger: ReservationLedger
    is_missing: Callable[[Task], bool]

    def on_region_change(self, _before: RegionRecord | None, record: RegionRecord) -> None:
        """Settle the fenced runs of a region that is gone, and so will never report them."""
        if record.state in GONE:
            self.ledger.settle_fenced(record.id)

    def fence(self, task: Task, event: FenceRun) -> Task:
        """End the current run as lost, and return the task. Raises WRONG_STATE.

        If runs that a user has fenced are still billable, an administrator's request settles only
        those. It says nothing about their replacement, and the task may have ended.
        """
        regions = [run.region for run in task.runs if run.may_be_alive and not event.by_user]
        settled = [region for region in regions if self.ledger.settle_fenced(region, task.id)]
        if settled:
            self.tasks.record_event(task, task, EventReason.FENCED, event.reason, actor=event.actor)
            return task
        if (rejection := self._check(task, by_user=event.by_user)) is not None:
            raise rejection
        now_ms = self.effects.now.utc_ms
        attestation = Attestation(by=event.actor, at_ms=now_ms, reason=event.reason)
        if event.by_user:
            after = self._give_up(task, attestation)
        else:
            message = f"{event.actor} attests that it is dead: {event.reason}"
            after = lifecycle.lose_run(task, now_ms, message, attestation)
        assert any(run.attestation == attestation for run in after.runs), "attestation was dropped"
        assert after.is_final or after.region != task.region, "a lost run must release its region"
        self.tasks.update(task, after, EventReason.FENCED, event.reason, actor=event.actor)
        if (record := self.registry.records.get(task.region)) is not None:
            self.on_region_change(None, record)
        return after

    def _give_up(self, task: Task, attestation: Attestation) -> Task:
        run = changed(task.runs[-1], may_be_alive=True)
        marked = changed(task, runs=(*task.runs[:-1], run))
        message = f"{attestation.by} fenced it: {attestation.reason}"
        after = lifecycle.lose_run(marked, attestation.at_ms, message, attestation)
        cancel = CancelRun(task=str(task.name), epoch=run.token.epoch, reason="a user fenced it")
        self.effects.send(run.region, changed(cancel, superseded=True))
        if after.state is TaskState.HELD and task.state is not TaskState.CANCELLING:
            return lifecycle.retry(after, attestation.at_ms)  # The user has asked to continue.
        return after

    def _check(self, task: Task, *, by_user: bool) -> IntertieError | None:
        """Return why the task's current run may not be fenced, or None."""
        run = task.run
        if task.is_final or not task.region or run is None or run.state is RunState.ENDED:
            return error(
                Reason.WRONG_STATE,
                f"{task.name} is {task.state.value} and has no active run.",
                remedy="There is nothing to fence.",
                metadata={"resource": str(task.name), "state": task.state.value},
            )
        if self.is_missing(task):
            return None  # The region cannot stop or fence a run of which it has no record.
        if by_user and _is_node_unreachable(task):
            return None
        if not by_user and task.state is TaskState.CANCELLING:
            return None
        since_ns = self.fleet.unreachable_since(task.region)
        if since_ns is None:
            return error(
                Reason.WRONG_STATE,
                f"{task.region} is connected, so it can check and stop run {run.n} itself.",
                remedy="Cancel the task. Once its node is reported as unreachable, its user can "
                "fence the run, and so can the region's operator (intertie pool run fence).",
                metadata={"resource": str(task.name), "region": task.region},
            )
        unreachable_ms = (self.effects.now.boot_ns - since_ns) // NS_PER_MS
        if unreachable_ms < self.timing.unknown_after_ms:
            return error(
                Reason.WRONG_STATE,
                f"{task.region} has had only {unreachable_ms / 1000:.0f} s to reconnect, "
                f"so run {run.n} may still be alive.",
                remedy=f"Try again when it has had {self.timing.unknown_after_ms / 1000:.0f} s.",
                metadata={"resource": str(task.name), "region": task.region},
            )
        return None


def is_run_unreachable(task: Task) -> bool:
    """Return whether the region or a node of the current run is unreachable."""
    return task.state is TaskState.UNKNOWN or _is_node_unreachable(task)


def _is_node_unreachable(task: Task) -> bool:
    run = task.live_run
    return run is not None and run.wait is not None and run.wait.reason is WaitReason.STALE


def fence_advice(task: Task) -> str:
    """Say how to free a task from a lost region or node, and where it would resume."""
    advice = f"To stop waiting, run `intertie task fence {task.id} --project {task.project}`"
    origin = task.checkpoint_origin
    if origin is None or origin.in_s3 or task.state is TaskState.CANCELLING:
        return advice
    lost = task.region if task.state is TaskState.UNKNOWN else ""
    copy = best_location(task, lambda region: region != lost)
    if copy is None:
        return f"{advice}; no other region has the task's checkpoint"
    return f"{advice}; the task then gets snapshot {copy.checkpoint.step} in {copy.region}"
