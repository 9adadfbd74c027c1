"""Find the unfinished tasks that the options of `intertie task cancel` select."""

from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

from intertie.cli.printing import print_notice
from intertie.cli.tasks.resolve import ALL_USERS_REMEDY, label_filter, select
from intertie.errors import invalid
from intertie.model.arrays import MAX_SKIPPED, indexes_of, new_member
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client

_UNFINISHED = "finished = false"


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelSelection:
    """The arguments that select tasks. A task must match each one that is given.

    Of several `states`, `users` or `patterns` (as in a shell), it must match one.
    """

    task_ids: Sequence[str]
    labels: Sequence[str]
    states: Sequence[TaskState]
    users: Sequence[str]
    patterns: Sequence[str]
    all_users: bool

    @property
    def has_filters(self) -> bool:
        """Whether options select the tasks, so that the user cannot know which they are."""
        return bool(self.labels or self.states or self.users or self.patterns)

    async def find(self, client: Client, *, quiet: bool = False) -> list[Task]:
        """Return the matching tasks, oldest first. With `quiet`, print no advice."""
        if self.task_ids:
            tasks = await select(client, self.task_ids, self.labels, all_users=self.all_users)
        else:
            query = " AND ".join([_UNFINISHED, *label_filter(self.labels)])
            tasks = [task async for task in client.list_tasks(query)][::-1]
        if not self.has_filters:
            return tasks
        tasks = [task for task in tasks if not task.is_final and self._has_user_and_name(task)]
        if not (self.task_ids or self.users or self.all_users):
            own = [task for task in tasks if task.user == client.connection.user]
            others = [t for t in tasks if t.user != client.connection.user]
            skipped = sum(not self.states or task.state in self.states for task in others)
            if skipped and not quiet:
                print_notice(f"note: skipping {skipped} of other users. {ALL_USERS_REMEDY}")
            tasks = own
        return await self._in_states(client, tasks, quiet=quiet) if self.states else tasks

    def _has_user_and_name(self, task: Task) -> bool:
        if self.users and task.user not in self.users:
            return False
        name = task.spec.name if task.spec else ""
        return not self.patterns or any(fnmatchcase(name, each) for each in self.patterns)

    async def _in_states(self, client: Client, tasks: list[Task], *, quiet: bool) -> list[Task]:
        """Filter by state. The members of an array differ, so each counts by itself."""
        candidates: list[Task] = []
        for task in tasks:
            if task.members is None or task.is_service:
                candidates.append(task)
            else:
                candidates += await self._array_or_members(client, task)
        skips_queued = TaskState.PENDING in self.states and TaskState.ASSIGNED not in self.states
        queued = sum(task.state is TaskState.ASSIGNED for task in candidates)
        if skips_queued and queued and not quiet:
            print_notice(
                f"note: skipping {queued} that a region has queued or is starting. "
                "To select those too, add --state ASSIGNED."
            )
        return [task for task in candidates if task.state in self.states]

    async def _array_or_members(self, client: Client, array: Task) -> list[Task]:
        """Return an array if it is selected with all its members, or else the unfinished ones."""
        status = array.members
        assert status is not None, "it is an array"
        assert array.spec is not None, "an unfinished array has its spec"
        query = f'group = "{array.id}" AND {_UNFINISHED}'
        members = [member async for member in client.list_tasks(query)]
        if status.schedule:
            return members  # It is PENDING between its runs, but does not wait in a queue.
        states = {array.state, *(member.state for member in members)}
        if status.uncreated:
            states.add(TaskState.PENDING)
        if states.issubset(self.states):
            return [array]
        if not status.uncreated or TaskState.PENDING not in self.states:
            return members
        if status.uncreated + len(status.skipped) > MAX_SKIPPED:
            raise invalid(
                "--state",
                f"{array.display_name} has {status.uncreated} members before their turn, and only "
                f"{MAX_SKIPPED} of those can be cancelled without the others",
                remedy=f"Cancel the whole array: intertie task cancel {array.id}",
            )
        indexes = indexes_of(array.spec)
        existing = {*status.skipped, *(member.index for member in members)}
        later = (indexes[position] for position in range(status.created, status.size))
        # These go first, because each member that ends lets the array start another.
        return [new_member(array, index) for index in later if index not in existing] + members
