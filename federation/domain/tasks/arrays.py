"""Create the members of arrays as capacity allows, and keep each array's summary up to date.

Only a window of an array's members is in the routing queue, so the cost of an array depends on how
many members run, and not on its size. The array's row records how many members exist. It changes
in the same commit as they do, so each member is created and counted exactly once.
A member that waits for its counterpart in another array is outside the window.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice

from federation.domain.effects import EffectBuffer
from federation.domain.task_state import lifecycle
from federation.domain.task_state.deadlines import is_past_deadline
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.provenance import output_writers
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.arrays import (
    MAX_SKIPPED,
    array_id_of,
    format_summary,
    indexes_of,
    new_member,
    uncreated_member,
)
from intertie.model.codes import EventReason
from intertie.model.dependencies import counterpart_arrays, with_counterparts
from intertie.model.states import TASK_FINAL, FailureClass, TaskState, WaitReason
from intertie.model.task import ArrayStatus, Task, Wait

MIN_WINDOW, MAX_WINDOW = 32, 256
"""Members in the routing queue. The window grows with the number of members that have a region."""
MAX_HELD = 256
"""An array with this many held members creates no more, because they would be held too."""


@dataclass(slots=True)
class _Members:
    """The members of one live array.

    Attributes:
        status: The newest cursor and counts of final members. `refresh` stores it.
        live: The state of each live member, by ID.
        counts: The number of live members by state.
        waiting: The pending members that may not enter the routing queue yet, oldest first.
        blocked: The pending members that wait for upstream tasks.
        exit_code: That of the member that failed last.
        fatal: A member whose failure every later member would repeat.
    """

    status: ArrayStatus
    live: dict[str, TaskState] = field(default_factory=dict)
    counts: Counter[TaskState] = field(default_factory=Counter)
    waiting: dict[str, None] = field(default_factory=dict)
    blocked: set[str] = field(default_factory=set)
    exit_code: int | None = None
    fatal: Task | None = None

    @property
    def admitted(self) -> int:
        """The number of members that count toward `max_parallel`."""
        return len(self.live) - len(self.waiting) - len(self.blocked) - self.counts[TaskState.HELD]

    @property
    def queued(self) -> int:
        """The number of members in the routing queue."""
        return self.counts[TaskState.PENDING] - len(self.waiting) - len(self.blocked)


class Arrays:
    """Reconciles each array with its members.

    Args:
        effects: Provides the time.
        tasks: The live tasks.
        release: Puts a member into the routing queue when its turn has come.
        queue_space: Returns how many more tasks a project may queue.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        release: Callable[[Task], None],
        queue_space: Callable[[str], int],
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._release = release
        self._queue_space = queue_space
        self._arrays: dict[str, _Members] = {}
        self._dirty: dict[str, None] = {}
        self._followers: dict[str, dict[str, None]] = {}
        """The arrays that name an array as `ARRAY[i]`, by its ID."""

    @property
    def deadline(self) -> int | None:
        """Now, if an array was loaded and has not been reconciled yet (boot_ns)."""
        return self._effects.now.boot_ns if self._dirty else None

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Track arrays and their members. `reconcile` acts on the changes."""
        if after.members is not None:
            if before is None or after.is_final:
                self._index_follower(after)
            if after.is_final:
                del self._arrays[after.id]
            elif before is None or before.waits_for:
                self._arrays.setdefault(
                    after.id, _Members(after.members, exit_code=after.exit_code)
                )
                self._dirty[after.id] = None
            elif _image_of(before) != _image_of(after):
                members = self._arrays[after.id]
                members.status = changed(members.status, image_digests={}, image_regions={})
        elif after.group:
            self._pin_image(after)
            if before is None or _stage_of(before) != _stage_of(after):
                self._track(self._arrays[after.group], after)
                self._dirty[after.group] = None
            if after.is_final:
                self._dirty.update(self._followers.get(after.group, {}))
            elif before is not None and after.state is TaskState.PENDING and not after.waits_for:
                self._enforce_limit(before, after)

    def _index_follower(self, array: Task) -> None:
        for upstream_id in counterpart_arrays(lifecycle.spec_of(array)):
            followers = self._followers.setdefault(upstream_id, {})
            followers[array.id] = None
            if array.is_final:
                del followers[array.id]
            if not followers:
                del self._followers[upstream_id]

    def _enforce_limit(self, before: Task, member: Task) -> None:
        """Take the turn from a member that is queued again while `max_parallel` is exceeded."""
        members = self._arrays[member.group]
        limit = _limit_of(self._tasks.live[member.group])
        is_requeued = before.state is not member.state or before.spec != member.spec
        if is_requeued and 0 < limit < members.admitted:
            members.waiting = {member.id: None, **members.waiting}

    def _pin_image(self, member: Task) -> None:
        run, members = member.run, self._arrays.get(member.group)
        if run is None or members is None or run.n <= member.code_changed_run:
            return
        if members.status.schedule:
            return  # Each run of a schedule gets the image that its tag has at that time.
        if run.image_digest and _image_of(member) == _image_of(self._tasks.live[member.group]):
            status = members.status
            if str(run.variant) in status.image_digests:
                return
            members.status = changed(
                status,
                image_digests={**status.image_digests, str(run.variant): run.image_digest},
                image_regions={run.image_digest: run.region, **status.image_regions},
            )
            self._dirty[member.group] = None

    def _track(self, members: _Members, member: Task) -> None:
        previous = members.live.get(member.id)
        if previous is not None:
            members.counts[previous] -= 1
        members.waiting.pop(member.id, None)
        was_blocked = member.id in members.blocked
        members.blocked.discard(member.id)
        if member.is_final:
            del members.live[member.id]
            members.status = _with_result(members.status, member)
            if member.state is TaskState.FAILED:
                members.exit_code = member.exit_code
                is_late = is_past_deadline(member, self._effects.now.utc_ms)
                if is_late or member.failure_class is FailureClass.BUDGET:
                    members.fatal = member
            return
        members.live[member.id] = member.state
        members.counts[member.state] += 1
        if member.state is not TaskState.PENDING:
            return
        if member.waits_for:
            members.blocked.add(member.id)
        elif was_blocked or previous in (None, TaskState.HELD):
            members.waiting[member.id] = None

    def reconcile(self) -> None:
        """Refresh the arrays whose members have changed."""
        while self._dirty:
            array = self._tasks.live.get(array_id := next(iter(self._dirty)))
            if array is not None:
                self.refresh(array)
            self._dirty.pop(array_id, None)

    def refresh(self, array: Task) -> Task:
        """Fill an array's window, store its summary and state, and return the result."""
        members, after = self._arrays[array.id], array
        if members.fatal is not None and members.status.uncreated:
            failure, message = members.fatal.failure_class, members.fatal.message
            after = changed(array, failure_class=failure, message=message)
        members.fatal = None
        self._fill(after, members)
        return self._store(array, after, EventReason.MEMBERS)

    def _fill(self, array: Task, members: _Members) -> None:
        queued = members.queued
        free = min(MAX_WINDOW, MIN_WINDOW + members.admitted - queued) - queued
        if limit := _limit_of(array):
            free = min(free, limit - members.admitted)
        if free > 0 and _creates_members(array) and members.counts[TaskState.HELD] < MAX_HELD:
            # A slow counterpart must not keep later members from being created.
            wanted = free - len(members.waiting) - len(members.blocked)
            wanted += self._live_counterparts(array)
            # One member may exceed the project's quota, so that every array makes progress.
            quota = self._queue_space(array.project)
            self._create(array, members, min(wanted, max(quota, 1 - members.admitted)))
        for member_id in list(islice(members.waiting, max(0, free))):
            del members.waiting[member_id]
            self._release(self._tasks.live[member_id])

    def _live_counterparts(self, array: Task) -> int:
        upstream = map(self._arrays.get, counterpart_arrays(lifecycle.spec_of(array)))
        return sum(len(members.live) for members in upstream if members is not None)

    def _create(self, array: Task, members: _Members, count: int) -> None:
        """Create the next `count` members, as far as there are any."""
        if count <= 0:
            return
        status, indexes = members.status, indexes_of(lifecycle.spec_of(array))
        position, skipped = status.created, set(status.skipped)
        while count and position < status.size:
            if (index := indexes[position]) in skipped:
                skipped.remove(index)
            else:
                queued_ms = max(self._effects.now.utc_ms, array.scheduled_ms)
                member = changed(new_member(array, index), queued_ms=queued_ms)
                self._tasks.add(with_counterparts(member))
                count -= 1
            position += 1
        members.status = changed(status, created=position, skipped=tuple(sorted(skipped)))

    def _store(
        self, array: Task, after: Task, reason: EventReason, actor: str | None = None
    ) -> Task:
        members, now_ms = self._arrays[array.id], self._effects.now.utc_ms
        status, state = _summarize(after, members)
        if after is array and (status, state) == (array.members, array.state):
            return array
        summary = format_summary(status, state)
        after = changed(
            after,
            state=state,
            members=status,
            exit_code=members.exit_code if status.failed else None,
        )
        if state is TaskState.CANCELLED and 0 < status.unneeded == status.size:
            after = changed(after, is_unneeded=True)
        message = ""
        if after.failure_class:
            message = after.message
        elif state in TASK_FINAL:
            message = summary
        after = lifecycle.transition(after, state, now_ms, message=message)
        self._tasks.update(array, after, reason, summary, actor=actor)
        return after

    # --- requests --------------------------------------------------------------------------------

    def cancel(self, array: Task, reason: str, actor: str | None = None, **changes: bool) -> Task:
        """Stop creating members. The array is CANCELLED when the live ones have ended."""
        after = changed(array, state=TaskState.CANCELLING, cancel_reason=reason, failure_class=None)
        return self._store(array, changed(after, **changes), EventReason.CANCEL, actor)

    def fail(self, array: Task, failure: FailureClass, message: str) -> None:
        """Stop creating members. The array is FAILED when the live ones have ended."""
        after = changed(array, failure_class=failure, message=message)
        self._store(array, after, EventReason.UPSTREAM_FAILED)

    def append(self, array: Task, member: Task) -> None:
        """Add a member to an array that has no fixed size."""
        size = self.status_of(array).size + 1
        self.change_status(array, size=size, created=size)
        self._tasks.add(with_counterparts(member))

    def change_status(self, array: Task, **changes: object) -> None:
        """Change fields of an array's status. They are stored before the current event ends."""
        members = self._arrays[array.id]
        members.status = changed(members.status, **changes)
        self._dirty[array.id] = None

    def add_replica(self, revision: Task, region: str) -> None:
        """Create a replica of a service in `region`, unless its project may queue no more tasks."""
        if self._queue_space(revision.project) > 0:
            member = new_member(revision, self.status_of(revision).size)
            now_ms = self._effects.now.utc_ms
            self.append(revision, changed(member, queued_ms=now_ms, pinned_region=region))

    def create_early(self, project: str, task_id: str) -> None:
        """If the ID names a member that does not exist yet, create it so it can be cancelled.

        Raises:
            IntertieError: TOO_LARGE if too many members were created this way.
        """
        member = self._uncreated(task_id)
        if member is None or member.project != project:
            return
        members = self._arrays[member.group]
        if len(members.status.skipped) >= MAX_SKIPPED:
            raise error(
                Reason.TOO_LARGE,
                f"{MAX_SKIPPED} members of this array were already cancelled before their turn.",
                remedy="Cancel the array, and submit it again with the indexes that you need.",
            )
        members.status = changed(members.status, skipped=(*members.status.skipped, member.index))
        self._tasks.add(with_counterparts(member))

    def recover_member(self, task_id: str) -> None:
        """Create a member that ran after the restored backup was taken, and all before it."""
        while (member := self._uncreated(task_id)) is not None:
            array = changed(self._tasks.live[member.group], waits_for=())
            self._create(array, self._arrays[array.id], 1)

    def _uncreated(self, task_id: str) -> Task | None:
        members = self._arrays.get(array_id := array_id_of(task_id))
        if members is None:
            return None
        array = changed(self._tasks.live[array_id], members=members.status)
        return uncreated_member(array, task_id)

    def reopen_for(self, member: Task, stored: Task | None, actor: str) -> None:
        """Make sure that the array of a FAILED member is live. `stored` is the array's row.

        Raises:
            IntertieError: WRONG_STATE if the array was cancelled or the member was never created.
        """
        array = self._tasks.live.get(member.group, stored)
        if array is None or not (array.is_final or array.id in self._arrays):
            message = "The array changed while the request was handled."
            raise error(Reason.STORE_UNAVAILABLE, message, remedy="Try again.")
        is_cancelled = array.state in (TaskState.CANCELLING, TaskState.CANCELLED)
        if is_cancelled or uncreated_member(array, member.id) is not None:
            raise error(
                Reason.WRONG_STATE,
                f"{member.name} cannot be retried alone: its array is {array.state.value}.",
                remedy=f"Run it as a new task: intertie task rerun {member.id}"
                if is_cancelled
                else f"Retry the array: intertie task retry {array.id}",
            )
        if array.is_final:
            after = lifecycle.reopen_array(array, self._effects.now.utc_ms)
            self._tasks.reopen(array, after, f"member {member.index} is retried", actor=actor)

    def on_code_changed(self, task: Task) -> None:
        """Note that the spec of a task's array no longer describes the runs of all members."""
        array_id = task.group or task.id
        if members := self._arrays.get(array_id):
            members.status = changed(members.status, has_changed_code=True)
            self._dirty[array_id] = None

    def on_member_reopened(self, member: Task) -> None:
        """Stop counting the failure of a member."""
        members = self._arrays[member.group]
        status = members.status
        # Its runs count again when it ends. A stored array may lack the count.
        ranks = max(0, status.started_ranks - member.started_ranks)
        members.status = changed(status, failed=status.failed - 1, started_ranks=ranks)

    # --- queries ---------------------------------------------------------------------------------

    def status_of(self, array: Task) -> ArrayStatus:
        """Return the newest status of a live array, which its row may not have yet."""
        return self._arrays[array.id].status

    def live_members(self, array: Task) -> list[Task]:
        """Return the live members of an array."""
        members = self._arrays.get(array.id)
        return [self._tasks.live[id_] for id_ in members.live] if members else []

    def first_member(self, array: Task) -> Task | None:
        """Return the oldest live member that is not held."""
        live = self._arrays[array.id].live if array.id in self._arrays else {}
        ids = (id_ for id_, state in live.items() if state is not TaskState.HELD)
        return self._tasks.live.get(next(ids, ""))

    def awaits_turn(self, task: Task) -> bool:
        """Return whether a task is a member that may not enter the routing queue yet."""
        members = self._arrays.get(task.group)
        return members is not None and (task.id in members.waiting or task.id not in members.live)

    def wait_of(self, task: Task) -> Wait | None:
        """Return why a pending member is not in the routing queue, or None if it is."""
        if not self.awaits_turn(task):
            return None
        limit = lifecycle.spec_of(task).max_parallel
        return Wait(
            reason=WaitReason.ARRAY_LIMIT,
            detail="earlier members go first" + (f" (max_parallel: {limit})" if limit else ""),
            since_ms=task.created_ms,
            next="looks for a region when its turn comes",
        )


def output_bytes(task: Task) -> int:
    """Return the total size of the outputs of a task's last run, at most 1 PiB."""
    size = sum(file.size for file in task.run.outputs) if task.run else 0
    return min(size, 1 << 50)


def _with_result(status: ArrayStatus, member: Task) -> ArrayStatus:
    status = changed(status, started_ranks=status.started_ranks + member.started_ranks)
    if member.state is TaskState.FAILED:
        return changed(status, failed=status.failed + 1)
    if member.state is TaskState.CANCELLED:
        unneeded = status.unneeded + member.is_unneeded
        return changed(status, cancelled=status.cancelled + 1, unneeded=unneeded)
    return changed(
        status,
        succeeded=status.succeeded + 1,
        regions=tuple(sorted({*status.regions, member.region})),
        writers=tuple(sorted({*status.writers, *output_writers(member)})),
        output_bytes=min(status.output_bytes + output_bytes(member), 1 << 50),
    )


def is_open(array: Task) -> bool:
    """Return whether an array without a fixed size can still get members."""
    assert array.members is not None, "it is an array"
    has_ended = array.state is TaskState.CANCELLING or array.failure_class is not None
    return (array.is_service or bool(array.members.schedule)) and not has_ended


def _stage_of(member: Task) -> tuple[TaskState, bool]:
    return member.state, bool(member.waits_for)


def _limit_of(array: Task) -> int:
    """Return how many members may run at once, or 0 for any number."""
    assert array.members is not None, "it is an array"
    return 1 if array.members.schedule else lifecycle.spec_of(array).max_parallel


def _image_of(task: Task) -> str:
    return lifecycle.spec_of(task).run.image


def _creates_members(array: Task) -> bool:
    return not (array.waits_for or array.failure_class or array.state is TaskState.CANCELLING)


def _summarize(array: Task, members: _Members) -> tuple[ArrayStatus, TaskState]:
    """Return the current counts of an array, and the state that follows from them."""
    counts, status = members.counts, members.status
    is_cancelled = array.state is TaskState.CANCELLING
    to_create = 0 if is_cancelled or array.failure_class else status.uncreated
    pending, held = counts[TaskState.PENDING] + counts[TaskState.ASSIGNED], counts[TaskState.HELD]
    running = len(members.live) - pending - held
    status = changed(status, pending=pending + to_create, running=running, held=held)
    if pending or running or is_open(array) or (to_create and held < MAX_HELD):
        has_started = running or (not status.schedule and status.succeeded + status.failed)
        state = TaskState.RUNNING if has_started else TaskState.PENDING
        return status, TaskState.CANCELLING if is_cancelled else state
    if held:
        return status, TaskState.CANCELLING if is_cancelled else TaskState.HELD
    has_fixed_size = not (array.is_service or status.schedule)
    if has_fixed_size and status.succeeded and status.succeeded + status.unneeded == status.size:
        return status, TaskState.SUCCEEDED
    has_failed = not is_cancelled and (status.failed or array.failure_class)
    return status, TaskState.FAILED if has_failed else TaskState.CANCELLED
