"""Paginated lists of tasks, events and runs (AIP-158).

A page token holds the position and is bound to the other request arguments. Each call scans a
limited number of tasks, so a selective filter returns short pages instead of slow ones.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence

from federation.domain.rows import DONE, LIVE, scope_of
from federation.domain.task_state.descendants import is_visible
from federation.server.task.filters import (
    ANY_REGION,
    TaskFilter,
    field_hint,
    parse_filter,
    value_of,
)
from federation.server.task.reader import TaskReader, parse_project
from intertie.api.federation.v1 import task_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.base.codec import decoder
from intertie.base.values import changed
from intertie.errors import CallerError, Reason, error, invalid
from intertie.model.arrays import index_of, indexes_of, new_member
from intertie.model.names import RunName, TaskName, order_at_ms, order_of_id
from intertie.model.tags import suggestion
from intertie.model.task import Run, Task, TaskEvent
from intertie.wire.tasks import event_to_pb, run_to_pb
from serverlib.model.store import Store
from serverlib.rpc.call import calling_run
from serverlib.rpc.outbox import take_batch
from serverlib.wire.tokens import Tokens

MAX_PAGE = 1_000
MAX_SCANNED = 5_000
"""Maximum number of tasks that one call scans."""
_SCAN_PAGE = 500
_MEMBERS_READ = 50
"""`any_region` finds failed and cancelled members only among so many of the last ones."""
_ID_SKEW_MS = 3_600_000
"""A task's ID, which orders the list, is made shortly before its creation time is set."""

decode_event = decoder(TaskEvent)


class TaskLister:
    """Serves the List methods and GetRun."""

    def __init__(self, tasks: TaskReader, store: Store, tokens: Tokens) -> None:
        self._tasks = tasks
        self._store = store
        self._tokens = tokens

    async def tasks(self, request: pb.ListTasksRequest) -> pb.ListTasksResponse:
        """List matching tasks, newest first, or the members of the array that `group` names."""
        project = parse_project(request.parent)
        filter_ = parse_filter(request.filter)
        self._check_names(project, filter_)
        array = await self._array(project, filter_)
        size = page_size(request.page_size, 50)
        bound = (project, request.filter)
        before = self._tokens.open_page("tasks", bound, request.page_token)
        if request.count_by:
            if hint := field_hint(request.count_by):
                raise invalid("count_by", f"unknown field {request.count_by[:80]!r}", remedy=hint)
            matches, before = await self._matching(project, array, filter_, MAX_PAGE, before)
            return pb.ListTasksResponse(
                count=len(matches),
                counts=Counter(value_of(task, request.count_by) for task in matches),
                next_page_token=self._tokens.seal_page("tasks", bound, before),
            )
        if request.count_only:
            count, before = await self._count(project, array, filter_, before)
            token = self._tokens.seal_page("tasks", bound, before)
            return pb.ListTasksResponse(count=count, next_page_token=token)
        events, before = await self._matching(project, array, filter_, size, before)
        tasks = take_batch(self._messages(events, omit_specs=request.omit_repeated_specs))
        if len(tasks) < len(events):
            before = order_of_id(events[len(tasks) - 1].id)
        return pb.ListTasksResponse(
            tasks=tasks,
            next_page_token=self._tokens.seal_page("tasks", bound, before),
        )

    def _messages(self, tasks: Sequence[Task], *, omit_specs: bool) -> Iterator[task_pb2.Task]:
        spec = None
        for task in tasks:
            yield self._tasks.to_pb(task, with_spec=not (omit_specs and task.spec is spec))
            spec = task.spec

    def _check_names(self, project: str, filter_: TaskFilter) -> None:
        """Reject a filter whose region or group cannot exist. An empty value means "none"."""
        regions = self._tasks.core.registry.records
        for comparison in filter_.comparisons:
            field, value = comparison.field, comparison.value
            if field in ("region", ANY_REGION) and value and value not in regions:
                hint = suggestion(value, regions)
                remedy = "Use a region from `intertie region list`."
                raise invalid("filter", f"unknown region {value[:60]!r}{hint}", remedy=remedy)
            if field == "group" and value:
                try:
                    TaskName.parse(f"projects/{project}/tasks/{value}")
                except CallerError:
                    remedy = "Use the full GROUP shown by `intertie task list -o wide`."
                    raise invalid(
                        "filter", f"{value[:60]!r} is not a group", remedy=remedy
                    ) from None

    async def _array(self, project: str, filter_: TaskFilter) -> Task | None:
        """Return the array whose members the filter selects. Raises NOT_FOUND."""
        for comparison in filter_.comparisons:
            if comparison.field == "group" and comparison.value and not comparison.negated:
                return await self._tasks.get(TaskName(project, comparison.value))
        return None

    async def _count(
        self, project: str, array: Task | None, filter_: TaskFilter, before: str
    ) -> tuple[int, str]:
        """Return the number of matches in one page, and the position of the next page."""
        status = array.members if array is not None else None
        if len(filter_.comparisons) == (array is not None) and not (before or calling_run()):
            count = await self._store.count_rows(
                (LIVE, DONE), scope_of(project, array.id if array else "")
            )
            return count + (status.uncreated if status else 0), ""
        events, before = await self._matching(
            project, array, filter_, MAX_PAGE, before, stored=True
        )
        # The members that do not exist yet are alike, so the last page counts them all.
        is_counted = status and array and not before and filter_.matches(new_member(array, 0))
        return len(events) + (status.uncreated if status and is_counted else 0), before

    async def _matching(
        self,
        project: str,
        array: Task | None,
        filter_: TaskFilter,
        size: int,
        before: str,
        *,
        stored: bool = False,
    ) -> tuple[Sequence[Task], str]:
        """Return up to `size` tasks and the position of the next page, empty at the end.

        Members that have not been created are included, unless `stored` is set.
        """
        events: list[Task] = []
        scanned, scope = 0, scope_of(project, array.id if array else "")
        oldest = "" if array else order_at_ms(max(0, filter_.since_ms - _ID_SKEW_MS))
        while scanned < MAX_SCANNED:
            limit = _SCAN_PAGE if scanned else size + 1
            page: Sequence[tuple[str, Task | None]]
            if array is None:
                page, has_more = await self._tasks.candidates(
                    project, filter_.allowed, before, limit, size + 1
                )
            else:
                members = dict(await self._tasks.page(scope, before, limit))
                if not stored and filter_.matches(new_member(array, 0)):
                    members = _uncreated_members(array, before, limit) | members
                page = [(order, members[order]) for order in sorted(members, reverse=True)[:limit]]
                has_more = len(page) == limit
            for order, task in page:
                if len(events) == size:
                    return events, before
                before = order
                if task and is_visible(task, calling_run()) and await self._matches(filter_, task):
                    events.append(task)
            if not has_more or (page and before < oldest):
                return events, ""
            scanned += len(page)
        return events, before

    async def _matches(self, filter_: TaskFilter, task: Task) -> bool:
        """An array records only the regions of its succeeded members, so look for the others."""
        status = task.members
        if status is None or all(each.field != ANY_REGION for each in filter_.comparisons):
            return filter_.matches(task)
        members = self._tasks.core.arrays.live_members(task)
        if status.failed or status.cancelled:
            newest = await self._tasks.page(scope_of(task.project, task.id), "", _MEMBERS_READ)
            members += (member for _, member in newest)
        regions = tuple({*status.regions, *(member.region for member in members)})
        return filter_.matches(changed(task, members=changed(status, regions=regions)))

    async def events(self, request: pb.ListTaskEventsRequest) -> pb.ListTaskEventsResponse:
        """List the events of a task, oldest first."""
        name = TaskName.parse(request.parent, "parent")
        await self._tasks.get(name)
        size = page_size(request.page_size, 100)
        bound = (str(name),)
        after = int(self._tokens.open_page("events", bound, request.page_token) or 0)
        events = await self._store.events(name.shard, after, limit=size + 1, key=name.id)
        page = take_batch(event_to_pb(decode_event(event.body)) for event in events[:size])
        more = str(events[len(page) - 1].seq) if len(events) > len(page) else ""
        return pb.ListTaskEventsResponse(
            events=page,
            next_page_token=self._tokens.seal_page("events", bound, more),
        )

    async def run(self, text: str) -> Run:
        """Return a run by its resource name."""
        name = RunName.parse(text)
        task = await self._tasks.get(name.task)
        return self._tasks.readable(task, run_of(task, name.n))

    async def runs(self, request: pb.ListRunsRequest) -> pb.ListRunsResponse:
        """List the runs of a task, oldest first."""
        name = TaskName.parse(request.parent, "parent")
        task = await self._tasks.get(name)
        size = page_size(request.page_size, MAX_PAGE)
        bound = (str(name),)
        after = int(self._tokens.open_page("runs", bound, request.page_token) or 0)
        remaining = [self._tasks.readable(task, run) for run in task.runs if run.n > after]
        page = take_batch(map(run_to_pb, remaining[:size]))
        more = str(remaining[len(page) - 1].n) if len(remaining) > len(page) else ""
        return pb.ListRunsResponse(
            runs=page,
            next_page_token=self._tokens.seal_page("runs", bound, more),
        )


def _uncreated_members(array: Task, before: str, limit: int) -> dict[str, Task]:
    """Return the next members after the array's cursor and the page position, by sort key."""
    if array.members is None or array.spec is None:
        return {}
    indexes = indexes_of(array.spec)
    start = max(array.members.created, bisect_right(indexes, index_of(before)) if before else 0)
    members = (new_member(array, indexes[i]) for i in range(start, len(indexes))[:limit])
    return {order_of_id(member.id): member for member in members}


def run_of(task: Task, n: int) -> Run:
    """Return run `n` of a task, or the latest run if `n` is 0. Raises NOT_FOUND."""
    run = task.run if n == 0 else next((run for run in task.runs if run.n == n), None)
    if task.members is not None:
        remedy = f"Name one member, such as {task.display_name or task.id}[0]."
        raise error(Reason.NOT_FOUND, f"{task.name} is an array, which has no runs.", remedy=remedy)
    if run is None:
        any_run = "run" if task.is_final else "run yet"
        missing = f"run {n}" if n else any_run
        raise error(
            Reason.NOT_FOUND,
            f"{task.name} has no {missing}: it is {task.state}.",
            remedy=f"See `intertie task {'runs' if n else 'explain'} {task.id}`.",
            metadata={"resource": str(RunName(task.name, n) if n else task.name)},
        )
    return run


def page_size(size: int, default: int) -> int:
    """Return the page size. As in AIP-158, a large value is capped and a negative one fails."""
    if size < 0:
        raise invalid("page_size", "must not be negative")
    return min(size or default, MAX_PAGE)
