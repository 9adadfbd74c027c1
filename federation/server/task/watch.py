"""Watch tasks with a resumable cursor over the event logs of all shards.

A resume token holds the last sequence number seen in each shard, so a watcher that reconnects sees
each event exactly once. Events are read only as fast as the watcher consumes them.
"""

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence

import msgspec

from federation.server.task.event_feed import EventFeed
from federation.server.task.reader import TaskReader, parse_project
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.arrays import array_id_of, index_of
from intertie.model.names import TaskName
from intertie.model.states import TaskState
from intertie.model.task import Task, TaskEvent
from intertie.wire.tasks import event_to_pb
from serverlib.rpc.call import calling_run
from serverlib.rpc.outbox import MAX_BATCH_BYTES, take_batch
from serverlib.runtime.runtime import LogEntry
from serverlib.wire.tokens import Tokens, invalid_token

MAX_NAMED = 1_000
PAGE = 200
"""Maximum number of events read from one shard at a time."""
HEARTBEAT_S = 5.0
_PURPOSE = "watch"

Cursor = dict[int, int]
"""The last sequence number seen, by shard."""


class TaskWatcher:
    """Serves WatchTasks."""

    def __init__(
        self, event_feed: EventFeed, tasks: TaskReader, tokens: Tokens, clock: Clock
    ) -> None:
        self._event_feed = event_feed
        self._tasks = tasks
        self._tokens = tokens
        self._clock = clock

    async def watch(self, request: pb.WatchTasksRequest) -> AsyncIterator[pb.WatchTasksResponse]:
        """Stream events with resume tokens until cancelled. Send heartbeats while idle."""
        project = parse_project(request.parent)
        named = _named(request.tasks, project)
        bound = (project, *sorted(named))
        shards = sorted({n.shard for n in named.values()}) if named else self._event_feed.shards
        cursor = self._start(request.resume_token, bound, shards)
        if request.send_initial:
            found = [await self._tasks.get(name) for name in named.values()]
            for response in self._initial(found, self._token(bound, cursor)):
                yield response
        sent_ns = self._clock.now().boot_ns
        while True:
            sent = dict(cursor)
            entries = await self._next(cursor, project, named)
            now_ns = self._clock.now().boot_ns
            if entries:
                async for response in self._responses(entries, bound, sent, cursor):
                    yield response
                sent_ns = now_ns
            elif now_ns - sent_ns >= HEARTBEAT_S * 1000 * NS_PER_MS:
                yield pb.WatchTasksResponse(resume_token=self._token(bound, cursor))
                sent_ns = now_ns
            elif not self._behind(cursor):
                left_s = HEARTBEAT_S - (now_ns - sent_ns) / 1e9
                await self._event_feed.wait(max(left_s, 0.0))

    def _behind(self, cursor: Cursor) -> Sequence[int]:
        return [shard for shard, seq in cursor.items() if self._event_feed.head(shard) > seq]

    async def _next(
        self, cursor: Cursor, project: str, named: Mapping[str, TaskName]
    ) -> Sequence[LogEntry]:
        """Advance the cursor by up to one page per shard, and return the matching events."""
        entries: list[LogEntry] = []
        for shard in self._behind(cursor):
            page = await self._event_feed.after(shard, cursor[shard], PAGE)
            page = [each for entry in page for each in (*_ends_of_members(entry, named), entry)]
            if page:
                cursor[shard] = page[-1].seq
            entries += [
                entry
                for entry in page
                if entry.scope == project and (not named or entry.key in named)
            ]
            if len(entries) >= PAGE:
                break
        if calling_run():
            return [each for each in entries if await self._find_task(TaskName(project, each.key))]
        return entries

    def _initial(self, tasks: Sequence[Task], token: str) -> Iterator[pb.WatchTasksResponse]:
        """Yield the current states. Only the last message has a resume token."""
        while True:
            part = take_batch(self._tasks.to_pb(task) for task in tasks)
            tasks = tasks[len(part) :]
            yield pb.WatchTasksResponse(tasks=part, resume_token="" if tasks else token)
            if not tasks:
                return

    async def _responses(
        self, entries: Sequence[LogEntry], bound: Sequence[str], sent: Cursor, end: Cursor
    ) -> AsyncIterator[pb.WatchTasksResponse]:
        """Yield the events from `sent` to `end` with their tasks, split to limit message size."""
        response = pb.WatchTasksResponse()
        included = set[str]()
        size = 0
        for entry in entries:
            assert isinstance(entry.value, TaskEvent), "expected a TaskEvent"
            if entry.key not in included:
                if size >= MAX_BATCH_BYTES:
                    response.resume_token = self._token(bound, sent)
                    yield response
                    response = pb.WatchTasksResponse()
                    included = set()
                    size = 0
                included.add(entry.key)
                task = await self._find_task(TaskName(entry.scope, entry.key))
                if task is not None:  # A purged task has only its events left.
                    response.tasks.append(self._tasks.to_pb(task))
                    size += response.tasks[-1].ByteSize()
            response.events.append(event_to_pb(entry.value))
            sent[entry.shard] = entry.seq
        response.resume_token = self._token(bound, end)
        yield response

    async def _find_task(self, name: TaskName) -> Task | None:
        try:
            return await self._tasks.get(name)
        except IntertieError as exc:
            if exc.reason is not Reason.NOT_FOUND:
                raise
            return None

    # --- tokens ----------------------------------------------------------------------------------

    def _start(self, token: str, bound: Sequence[str], shards: Sequence[int]) -> Cursor:
        heads = {shard: self._event_feed.head(shard) for shard in shards}
        if not token:
            return heads
        payload = self._tokens.open(_PURPOSE, bound, token, "resume_token")
        cursor: Cursor = msgspec.msgpack.decode(payload, type=dict[int, int])
        if any(seq > heads.get(shard, -1) for shard, seq in cursor.items()):
            raise invalid_token("resume_token", "is ahead of the store, which was restored")
        return cursor

    def _token(self, bound: Sequence[str], cursor: Cursor) -> str:
        return self._tokens.seal(_PURPOSE, bound, msgspec.msgpack.encode(cursor))


def _ends_of_members(entry: LogEntry, named: Mapping[str, TaskName]) -> list[LogEntry]:
    """Repeat the end of an array for its watched members, because some may never be created."""
    event = entry.value
    if index_of(entry.key) >= 0 or not isinstance(event, TaskEvent):
        return []
    if event.after not in (TaskState.FAILED, TaskState.CANCELLED):
        return []
    return [changed(entry, key=id_) for id_ in named if array_id_of(id_) == entry.key != id_]


def _named(names: Sequence[str], project: str) -> dict[str, TaskName]:
    if len(names) > MAX_NAMED:
        raise error(
            Reason.TOO_LARGE,
            f"tasks: {len(names)} names; the limit is {MAX_NAMED}.",
            remedy="Watch the whole project.",
        )
    parsed = [TaskName.parse(text, f"tasks[{i}]") for i, text in enumerate(names)]
    for i, name in enumerate(parsed):
        if name.project != project:
            raise _wrong_project(i, project)
    return {name.id: name for name in parsed}


def _wrong_project(i: int, project: str) -> IntertieError:
    return invalid(f"tasks[{i}]", f"is not in projects/{project}, the parent")
