"""Handle the tasks of regions that have no session (docs/internals/guarantees.md).

After `unknown_after_ms` their tasks become UNKNOWN. What follows depends on `on_disconnect`:

    stay        nothing, until the region reconnects or the run is fenced
    move        reschedule, once `move_after` has passed and every lease of the region has expired

A run at home counts as `stay` here, unless its task sets `move` itself (ADR 53).

The circuit breaker can delay a move. A move can also wait for a destination
(`federation.domain.tasks.destinations`).
"""

from collections.abc import Callable

from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.task_state import lifecycle
from federation.domain.task_state.lifecycle import is_movable
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.destinations import MoveDestinations
from federation.domain.tasks.fence import fence_advice
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS, NS_PER_S
from intertie.model.codes import EventReason
from intertie.model.disconnect import disconnect_policy, is_autonomous
from intertie.model.project import Project
from intertie.model.spec import TaskSpec
from intertie.model.states import OnDisconnect, RegionState, TaskState
from intertie.model.task import Task
from intertie.model.units import format_millis

_ACTIVE = frozenset({TaskState.ASSIGNED, TaskState.RUNNING})
_NEVER = 2**63
_RECHECK_NS = NS_PER_S
"""How often to check runs that are due but held by the circuit breaker, or have nowhere to go."""


class UnreachableRegions:
    """Keeps a timer for each unreachable region and applies the timeouts to its tasks.

    `may_reschedule` takes the time (boot_ns) and asks the circuit breaker for one more run.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        tasks: TaskStore,
        destinations: MoveDestinations,
        may_reschedule: Callable[[int], bool],
    ) -> None:
        self._effects = effects
        self._timing = timing
        self._fleet = fleet
        self._tasks = tasks
        self._destinations = destinations
        self._may_reschedule = may_reschedule
        self._next_check_ns: dict[str, int] = {}

    @property
    def deadline(self) -> int | None:
        """When the next region must be checked (boot_ns)."""
        due_ns = min(self._next_check_ns.values(), default=_NEVER)
        return None if due_ns == _NEVER else due_ns

    def on_start(self) -> None:
        """Treat every region that has tasks as unreachable until it connects."""
        for region, task_ids in self._tasks.at_region.items():
            if task_ids:
                self.add(region)

    def add(self, region: str) -> None:
        """Start the timer of a region that has no session."""
        self._next_check_ns[region] = self._effects.now.boot_ns

    def remove(self, region: str) -> None:
        """Stop the timer of a region that has connected."""
        self._next_check_ns.pop(region, None)

    def recheck_all(self) -> None:
        """Check every unreachable region at the next tick."""
        for region in self._next_check_ns:
            self._recheck(region)

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Check a region again if a task's run is now there, or was UNKNOWN."""
        if before is None or after.is_final or after.region not in self._next_check_ns:
            return
        if after.region != before.region or before.state is TaskState.UNKNOWN:
            self._recheck(after.region)

    def lease_expiries(self) -> dict[str, int]:
        """Return when the lease of each unreachable region expires (boot_ns).

        One that has left does not count: it has no runs, and nobody waits for its return.
        """
        members = self._fleet.members
        return {
            region: self._fleet.lease_expiry_ns(region)
            for region in self._next_check_ns
            if region not in members or members[region].state is not RegionState.LEFT
        }

    def count_due(self) -> int:
        """Return the number of runs that are due to be rescheduled."""
        return sum(
            self._is_move_due(task)
            for region in self._next_check_ns
            for task in self._tasks_at(region)
        )

    def tick(self) -> None:
        """Check the regions whose timer is due."""
        for region, due_ns in sorted(self._next_check_ns.items()):
            if due_ns <= self._effects.now.boot_ns:
                self._next_check_ns[region] = self._check_region(region)

    def _check_region(self, region: str) -> int:
        """Apply the timeouts to a region's tasks, and return when to check again (boot_ns)."""
        now_ns, since_ns = self._effects.now.boot_ns, self._fleet.unreachable_since(region)
        assert since_ns is not None, f"{region} is connected but tracked as unreachable"
        unknown_ns = since_ns + self._timing.unknown_after_ms * NS_PER_MS
        if now_ns < unknown_ns:
            return unknown_ns
        member = self._fleet.members.get(region)
        if member is not None and not member.is_unknown:
            self._fleet.update(member, is_unknown=True)
        for task_id in self._tasks.ids_at(region):
            self._check_task(self._tasks.live[task_id])
        tasks = self._tasks_at(region)
        move_times = (reschedule_at_ns(t, self._fleet, now_ns) for t in tasks if is_movable(t))
        return max(min(move_times, default=_NEVER), now_ns + _RECHECK_NS)

    def _check_task(self, task: Task) -> None:
        now = self._effects.now
        if task.state in _ACTIVE:
            after = lifecycle.mark_unreachable(task, self._seen_ms(task.region), now.utc_ms)
            message = f"{task.region} is unreachable"
            if not is_movable(task):
                message += f". The task waits for it. {fence_advice(after)}."
            self._tasks.update(task, after, EventReason.UNREACHABLE, message)
            task = after
        if self._is_move_due(task) and self._may_reschedule(now.boot_ns):
            message = f"{task.region} was unreachable until its lease expired"
            self._tasks.update(
                task, lifecycle.lose_run(task, now.utc_ms, message), EventReason.LOST
            )

    def _seen_ms(self, region: str) -> int:
        """Return the UTC time of a region's last message, or 0 if this replica has had none."""
        member = self._fleet.members.get(region)
        if member is None:
            return 0
        now = self._effects.now
        return now.utc_ms - (now.boot_ns - member.last_seen_ns) // NS_PER_MS

    def _is_move_due(self, task: Task) -> bool:
        now_ns = self._effects.now.boot_ns
        is_due = is_movable(task) and reschedule_at_ns(task, self._fleet, now_ns) <= now_ns
        return is_due and not self._destinations.obstacle(task, self._effects.now)

    def _recheck(self, region: str) -> None:
        self._next_check_ns[region] = min(self._next_check_ns[region], self._effects.now.boot_ns)

    def _tasks_at(self, region: str) -> list[Task]:
        return [self._tasks.live[task_id] for task_id in self._tasks.at_region.get(region, ())]


def reschedule_at_ns(task: Task, fleet: Fleet, now_ns: int) -> int:
    """Return the earliest time (boot_ns) at which a `move` task may get a run elsewhere."""
    since_ns = fleet.unreachable_since(task.region)
    move_after_ns = (lifecycle.spec_of(task).tolerance.move_after or 0) * NS_PER_MS
    requested_ns = (now_ns if since_ns is None else since_ns) + move_after_ns
    return max(requested_ns, fleet.lease_expiry_ns(task.region))


def describe_policy(spec: TaskSpec, timing: Timing, home: Project | None = None) -> str:
    """Say, for a plan, what happens to a task whose node or region is unreachable.

    `home` is the task's project, if that has a home which agrees.
    """
    policy = disconnect_policy(spec)
    after = format_millis(max(timing.lease_ms, spec.tolerance.move_after or 0))
    actions = {
        OnDisconnect.STAY: "the task waits for it",
        OnDisconnect.MOVE: f"the task moves within about {after}",
    }
    rule = f"its node or region is unreachable, {actions[policy]} (on_disconnect: {policy})."
    if home is None or not is_autonomous(spec, at_home=True):
        return f"If {rule}"
    at_home = "It leaves an unreachable node or home only after `intertie task fence`."
    if disconnect_policy(spec, home.on_disconnect) is OnDisconnect.MOVE:
        at_home = (
            "A lost node is replaced, but the task leaves an unreachable home only after "
            "`intertie task fence`."
        )
    return (
        f"At home in {home.home}, the task continues without the federation. {at_home} "
        f"Elsewhere, if {rule}"
    )
