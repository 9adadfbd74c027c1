"""Read the log of a whole task: its runs one after another, and their ranks merged by time."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import chain
from typing import NamedTuple

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.task import Run, Task
from intertie.model.task_logs import COMBINED, STREAMS
from intertie.model.units import format_size, parse_delay
from intertie.model.variants import max_nodes, with_variant
from intertie.sdk.calls.concurrency import merge_streams, run_concurrently
from intertie.sdk.calls.log_lines import Chunks, merge_by_time, whole_lines, with_timestamps
from intertie.sdk.calls.log_read import LogResponses, decode_log, read_log
from intertie.sdk.calls.watch import is_settled, watch
from intertie.sdk.connection import Connection, is_unavailable
from intertie.sdk.resources import LogChunk
from intertie.terminal import escape
from intertie.wire.tasks import task_from_pb

_PAUSE_S = 0.5
_EARLIER_RUN_RETRY_S = 2.0
"""The region of an earlier run may be lost, which must not delay the later runs for long."""
_LINE_BYTES = 200
_TAIL_BYTES = 16 << 20
"""How far a tail looks back beyond its expected size. A progress bar can be a line of gigabytes."""

_log = logging.getLogger("intertie.files")


@dataclass(frozen=True, slots=True, kw_only=True)
class LogQuery:
    """Selects from a task's log. `Client.task_log` describes the fields.

    `max_tail_bytes` limits what a tail reads of each run, or is 0 for the default.
    """

    run: int = 0
    ranks: Sequence[int] | None = None
    streams: Sequence[str] = STREAMS
    since_ms: int = 0
    tail: int | None = None
    timestamps: bool = False
    follow: bool = False
    max_tail_bytes: int = 0


class _Source(NamedTuple):
    run: int
    rank: int
    stream: str


def since_time_ms(since: str | timedelta | datetime | None, now_ms: int) -> int:
    """Convert a time, or a duration before now, to UTC milliseconds. Raises INVALID_FIELD."""
    if since is None:
        return 0
    if isinstance(since, datetime):
        return max(0, int(since.timestamp() * 1000))
    if isinstance(since, timedelta):
        return max(0, now_ms - int(since.total_seconds() * 1000))
    return max(0, now_ms - parse_delay(since, "since"))


def warn(message: str) -> None:
    """Report what is missing from a log. The message may quote a region."""
    _log.warning("%s", escape(message))


class TaskLogReader:
    """One reading of a task's log. `notify` receives a sentence for each part that is missing.

    Attributes:
        shortened_ranks: The ranks of which a tail has left out earlier output.
    """

    def __init__(
        self,
        connection: Connection,
        task: Task,
        query: LogQuery,
        notify: Callable[[str], None] = warn,
    ) -> None:
        self._connection = connection
        self._task = task
        self._query = query
        self._on_notice = notify
        self._notices: set[str] = set()
        self._offsets: dict[_Source, int] = {}
        self._stream = query.streams[0] if len(query.streams) == 1 else COMBINED
        self.shortened_ranks: set[int] = set()

    def chunks(self) -> Chunks:
        """Yield the selected output.

        Raises:
            IntertieError: INVALID_FIELD; NOT_FOUND for a run or rank that the task does not have;
                any error in reading the newest selected run.
        """
        self._check_query()
        return with_timestamps(self._chunks()) if self._query.timestamps else self._chunks()

    def _check_query(self) -> None:
        query, task = self._query, self._task
        if not query.streams or not set(query.streams) <= set(STREAMS):
            raise invalid("stream", "must be stdout or stderr")
        if query.tail is not None and query.tail < 0:
            raise invalid("tail", "must not be negative", remedy="Omit it to read all lines.")
        nodes = max_nodes(task.spec) if task.spec else 1
        for rank in query.ranks or ():
            if not 0 <= rank < nodes:
                remedy = f"Its highest rank is {nodes - 1}."
                raise error(Reason.NOT_FOUND, f"{task.id} has no rank {rank}.", remedy=remedy)
        if not self._runs() and (query.run or not query.follow):
            what = f"run {query.run}" if query.run else "run"
            remedy = f"See `intertie task show {task.id}`. For an array, name one of its members."
            raise error(Reason.NOT_FOUND, f"{task.id} has no {what}.", remedy=remedy)

    async def _chunks(self) -> Chunks:
        query, runs = self._query, self._runs()
        if query.tail is not None:
            for line in await self._tail(runs, query.tail):
                yield line
        for run in runs if query.tail is None else ():
            ranks = self._ranks(run)
            if query.follow and run is runs[-1] and len(ranks) == 1:
                break  # There is nothing to merge, so following it reads all of it.
            sources = [self._read_rank(run, rank, follow=False) for rank in ranks]
            with self._skipping_errors(run, is_newest=run is runs[-1]):
                async with aclosing(merge_by_time(sources)) as chunks:
                    async for chunk in chunks:
                        yield chunk
        if query.follow:
            async with aclosing(self._follow(runs[-1].n if runs else 1)) as chunks:
                async for chunk in chunks:
                    yield chunk

    def _runs(self) -> list[Run]:
        return [run for run in self._task.runs if self._query.run in (0, run.n)]

    def _ranks(self, run: Run) -> list[int]:
        """Leave out the ranks that only another variant of the task has."""
        spec, wanted = self._task.spec, self._query.ranks
        nodes = max_nodes(with_variant(spec, run.variant)) if spec else 1
        return [rank for rank in range(nodes) if wanted is None or rank in wanted]

    def _notify(self, message: str) -> None:
        if message not in self._notices:
            self._notices.add(message)
            self._on_notice(message)

    @contextmanager
    def _skipping_errors(self, run: Run, *, is_newest: bool) -> Iterator[None]:
        try:
            yield
        except IntertieError as exc:
            may_pass = exc.reason is Reason.NOT_FOUND or is_unavailable(exc)
            if may_pass and is_newest and self._query.follow:
                if self._query.tail is None or not (run.started_ms or self._offsets):
                    return  # Following it waits, and continues where this read has stopped.
                raise
            if may_pass and not (run.placements or run.node) and len(self._runs()) > 1:
                return  # It has never had a node.
            if is_newest:
                raise
            problem = "is missing" if may_pass else "cannot be read"
            self._notify(f"the log of run {run.n} in {run.stored_at} {problem}: {exc.message}")

    # --- one rank --------------------------------------------------------------------------------

    def _read_rank(self, run: Run, rank: int, *, follow: bool) -> Chunks:
        return self._read(run, _Source(run.n, rank, self._stream), follow=follow)

    async def _read(
        self, run: Run, source: _Source, *, follow: bool = False, tail_bytes: int = 0
    ) -> Chunks:
        """Continue after what was read of a source, or else read its last `tail_bytes`."""
        query = self._query
        offset = None if tail_bytes else self._offsets.get(source, None if query.since_ms else 0)
        if follow:
            responses = self._follow_source(source, offset or 0)
        else:
            retry_s = None if run.n == self._runs()[-1].n else _EARLIER_RUN_RETRY_S
            responses = self._open(source, offset or 0, retry_s, tail_bytes=tail_bytes)
        has_times = bool(query.timestamps or tail_bytes) or len(self._ranks(run)) > 1
        first = LogChunk(source.run, source.stream, 0, b"", rank=source.rank)
        chunks = decode_log(responses, first, offset, follow=follow, by_time=has_times)
        async with aclosing(chunks):
            async for chunk in chunks:
                if not chunk.time_ms:
                    if 0 < run.ended_ms < query.since_ms:
                        return
                    self._notify_of_untimed_log(run)
                yield chunk
                self._offsets[source] = chunk.end  # Until now, an error could have discarded it.

    def _open(
        self,
        source: _Source,
        offset: int,
        retry_s: float | None,
        *,
        tail_bytes: int = 0,
        follow: bool = False,
    ) -> LogResponses:
        request = pb.ReadTaskLogsRequest(
            run=source.run,
            rank=source.rank,
            stream=source.stream,
            offset=offset,
            tail_bytes=tail_bytes,
            since_ms=self._query.since_ms,
            follow=follow,
        )
        return read_log(self._connection, self._task, request, self._notify, retry_s)

    def _notify_of_untimed_log(self, run: Run) -> None:
        """Say what a log from before version 0.6 lacks."""
        if self._query.timestamps or self._query.since_ms:
            self._notify(f"run {run.n} has no times, because an older version has recorded it")
        if run.placements > 1:
            self._notify(
                f"run {run.n} was restarted in its region, and its version kept only the logs of "
                "its last start"
            )

    # --- the last lines --------------------------------------------------------------------------

    async def _tail(self, runs: Sequence[Run], count: int) -> list[LogChunk]:
        """Return the last lines of each rank, as kubectl does for each container."""
        lines: list[LogChunk] = []
        wanted = {rank: count for run in runs for rank in self._ranks(run)}
        for run in reversed(runs):
            ranks = [rank for rank in self._ranks(run) if rank in wanted]
            with self._skipping_errors(run, is_newest=run is runs[-1]):
                tails = await run_concurrently(
                    self._tail_of(run, _Source(run.n, rank, self._stream), wanted[rank])
                    for rank in ranks
                )
                lines[:0] = sorted(chain(*tails), key=lambda line: line.time_ms)
                for rank, tail in zip(ranks, tails, strict=True):
                    wanted[rank] -= len(tail)
                    if wanted[rank] <= 0 or rank in self.shortened_ranks:
                        del wanted[rank]
        return lines

    async def _tail_of(self, run: Run, source: _Source, count: int) -> list[LogChunk]:
        """Read ever more of the end, until it has a line more than `count`, which may be cut."""
        query = self._query
        size = min(count * _LINE_BYTES + 1, 1 << 40)
        max_size = query.max_tail_bytes // len(self._ranks(run)) or _TAIL_BYTES + 8 * size
        while True:
            size = min(size, max_size)
            chunks = [chunk async for chunk in self._read(run, source, tail_bytes=size)]
            lines = whole_lines(chunks)
            if len(lines) > count:
                self.shortened_ranks.add(source.rank)
                return lines[len(lines) - count :]
            if not chunks or size >= chunks[-1].end:
                return lines
            if size == max_size:
                # A shorter result begins at `since`, unless it begins after a gap.
                if not query.since_ms or chunks[-1].end - chunks[0].offset >= size:
                    self.shortened_ranks.add(source.rank)
                    if not query.max_tail_bytes:
                        self._notify(f"the tail has only the last {format_size(size)} of output")
                return lines
            size *= 8

    # --- following -------------------------------------------------------------------------------

    async def _follow(self, next_run: int) -> Chunks:
        """Follow one run after another, until the task is final or held."""
        name = self._task.name
        parent = f"projects/{name.project}"
        batches = watch(self._connection, parent, tasks=[str(name)], send_initial=True)
        async with aclosing(batches):
            async for batch in batches:
                if not batch.tasks:
                    continue
                await self._refresh()
                while run := next((each for each in self._runs() if each.n >= next_run), None):
                    next_run = run.n + 1
                    sources = [self._read_rank(run, rank, follow=True) for rank in self._ranks(run)]
                    async for chunk in merge_streams(sources):
                        yield chunk
                    await self._refresh()
                if self._query.run or is_settled(self._task):
                    return

    async def _follow_source(self, source: _Source, offset: int) -> LogResponses:
        """Stream one log to its end, waiting for it if it does not exist yet.

        Stops early if a newer run has started, or if the task has ended without a stored log.
        """
        connection = self._connection
        settled_ns: int | None = None
        was_settled = False
        # The end of a log that was live is worth waiting for through an outage.
        limit_s = connection.timeouts.retry_s
        if not is_settled(self._task):
            limit_s = max(limit_s, connection.timeouts.outage_s)
        while True:
            newest = self._task.run
            was_replaced = newest is not None and newest.n > source.run
            try:
                async with aclosing(self._open(source, offset, 0, follow=True)) as responses:
                    async for response in responses:
                        offset = response.offset + len(response.data)
                        yield response
                    return
            except IntertieError as exc:
                absent = exc.reason is Reason.NOT_FOUND
                if not absent and not is_unavailable(exc):
                    raise
                # The run ended before this read, so a stored log would exist by now.
                if was_replaced or (absent and was_settled):
                    if any(run.n == source.run and run.placements for run in self._task.runs):
                        self._notify(f"the rest of run {source.run} is missing: {exc.message}")
                    return
                if exc.reason is Reason.NODE_UNREACHABLE:
                    self._notify(f"waiting for the output of run {source.run}: {exc.message}")
                await self._refresh()
                was_settled = is_settled(self._task)
                now_ns = connection.clock.now().boot_ns
                settled_ns = (settled_ns or now_ns) if was_settled else None
                if settled_ns is not None and (now_ns - settled_ns) / 1e9 > limit_s:
                    raise
            await asyncio.sleep(0 if was_settled and absent else _PAUSE_S)

    async def _refresh(self) -> None:
        self._task = await get_task_with_retries(self._connection, str(self._task.name))


async def get_task_with_retries(connection: Connection, name: str) -> Task:
    """Read a task, and retry for as long as a stream would."""
    request = pb.GetTaskRequest(name=name)

    async def call() -> AsyncGenerator[Task, None]:
        yield task_from_pb(await connection.unary(TaskServiceStub, "GetTask", request))

    async with aclosing(connection.resumable_stream(call)) as tasks:
        return await anext(tasks)
