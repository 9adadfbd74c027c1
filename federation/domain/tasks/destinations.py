"""Decide whether a task in an unreachable region could continue in another one."""

from dataclasses import dataclass

from federation.domain.copies.snapshots import best_location
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRegistry, membership_error
from federation.domain.routing.router import Router
from federation.domain.task_state.deadlines import is_past_deadline
from federation.domain.task_state.lifecycle import exclude_region, spec_of
from federation.domain.tasks.checkpoint_waits import may_restart
from intertie.base.interfaces import Now
from intertie.model.disconnect import waits_for_destination
from intertie.model.states import TaskState
from intertie.model.task import Task


@dataclass(eq=False)
class MoveDestinations:
    """Keeps the run of a task that has nowhere to go, so that its last save still counts."""

    fleet: Fleet
    registry: RegionRegistry
    router: Router

    def obstacle(self, task: Task, now: Now) -> str:
        """Return why a `move` task keeps its run although the lease expires, or ""."""
        spec = spec_of(task)
        is_ending = task.state is TaskState.CANCELLING or is_past_deadline(task, now.utc_ms)
        is_gone = membership_error(self.registry.records.get(task.region)) is not None
        if is_ending or is_gone or not waits_for_destination(spec):
            return ""
        if task.attempts >= spec.tolerance.max_attempts:
            return "it has no attempt left"
        if not self._can_resume(task):
            return "its checkpoint is unreachable"
        with self.router.errors.contain():
            elsewhere = self.router.classes.of_task(exclude_region(task, task.region))
            if not self.router.candidate_set(elsewhere, now).fails.all():
                return ""
        return "no other region can run it"

    def _can_resume(self, task: Task) -> bool:
        origin = task.checkpoint_origin
        if origin is None or origin.in_s3 or may_restart(task):
            return True
        return best_location(task, lambda r: self.fleet.unreachable_since(r) is None) is not None
