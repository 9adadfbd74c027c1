"""Debug sessions: the live usage of a task, and commands inside its sandbox."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from intertie.api.federation.v1 import debug_service_pb2 as pb
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.api.federation.v1.region_service_pb2 import GetRegionRequest
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.debug import HISTORY_SAMPLES, RankStats, not_running_error
from intertie.model.gateway import Scope
from intertie.model.states import RunState
from intertie.model.task import Run, Task
from intertie.rules.residency import constraints_of
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.connection import Connection
from intertie.wire.secrets import RANK_STATS

_CHUNK_BYTES = 256 << 10


@dataclass(frozen=True, slots=True)
class Terminal:
    """A pseudo-terminal: its size in characters, and its value of TERM."""

    rows: int = 24
    columns: int = 80
    term: str = "xterm"


@dataclass(frozen=True, slots=True)
class ExecOutput:
    """Output of a command. The last item has only `exit_code`, which is 128 + N for signal N."""

    stdout: bytes = b""
    stderr: bytes = b""
    exit_code: int | None = None


async def read_stats(connection: Connection, task: Task) -> list[RankStats]:
    """Measure all ranks at once. A rank that cannot be measured has `error` set."""
    run = active_run(task)

    async def read(rank: int, node: str) -> RankStats:
        start = pb.DebugStart(task=str(task.name), run=run.n, rank=rank, stats={})
        try:
            async for response in debug_session(connection, start, b""):
                stats = response.stats  # Keep only the last one: a region can send any number.
        except IntertieError as exc:
            if len(run.nodes) <= 1:
                raise
            return RankStats(rank=rank, node=node, error=exc.message)
        return RANK_STATS.from_pb(stats)

    return await asyncio.gather(*(read(*each) for each in enumerate(run.nodes or (run.node,))))


async def read_history(connection: Connection, task: Task) -> list[list[RankStats]]:
    """Return the earlier samples that all ranks have. See `Client.task_stats_history`."""
    run = active_run(task)

    async def read(rank: int) -> dict[int, RankStats]:
        start = pb.DebugStart(task=str(task.name), run=run.n, rank=rank, history={})
        async for response in debug_session(connection, start, b""):
            samples = response.history[-HISTORY_SAMPLES:]
        return {sample.measured_ms: RANK_STATS.from_pb(sample) for sample in samples}

    ranks = await run_concurrently(map(read, range(len(run.nodes) or 1)))
    return [[rank[at_ms] for rank in ranks] for at_ms in sorted(set(ranks[0]).intersection(*ranks))]


async def execute(
    connection: Connection,
    task: Task,
    command: Sequence[str],
    *,
    rank: int,
    stdin: bytes | AsyncIterable[bytes | Terminal],
    terminal: Terminal | None,
) -> AsyncGenerator[ExecOutput, None]:
    """Run a command. See `Client.exec`. It is never retried, because it may have run."""
    if isinstance(command, str) or not command or not command[0] or "\0" in "".join(command):
        raise invalid("command", "must be a list of a program and its arguments, without NUL")
    run, name = active_run(task), str(task.name)
    start = pb.DebugStart(task=name, run=run.n, rank=rank, exec=pb.ExecStart(command=command))
    if terminal is not None:
        start.exec.terminal.CopyFrom(_size(terminal))
        start.exec.term = terminal.term
    if task.spec and constraints_of(task.spec).is_restricted:
        request = GetRegionRequest(name=f"regions/{run.region}")
        if (await connection.unary(RegionServiceStub, "GetRegion", request)).gateway:
            connection = connection.gateway(run.region, Scope.EXEC, name)
    async with aclosing(debug_session(connection, start, stdin)) as responses:
        async for response in responses:
            exit_code = response.exit_code if response.HasField("exit_code") else None
            yield ExecOutput(response.stdout, response.stderr, exit_code)


async def worker_session(
    connection: Connection, task: Task, data: AsyncIterable[bytes]
) -> AsyncGenerator[bytes, None]:
    """Send `data` to a function worker through its region's gateway, and yield what it sends.

    Raises:
        IntertieError: WRONG_STATE if the worker does not listen yet; RESIDENCY_VIOLATION if this
            client may not read the task's results.
    """
    run, name = active_run(task), str(task.name)
    gateway = connection.gateway(run.region, Scope.CALL, name)
    start = pb.DebugStart(task=name, run=run.n, worker={})
    async with aclosing(debug_session(gateway, start, data)) as responses:
        async for response in responses:
            yield response.stdout


async def debug_session(
    connection: Connection, start: pb.DebugStart, stdin: bytes | AsyncIterable[bytes | Terminal]
) -> AsyncGenerator[pb.DebugResponse, None]:
    """Yield the responses of one session, up to its `exit_code` or `stats`."""

    async def requests() -> AsyncIterator[pb.DebugRequest]:
        yield pb.DebugRequest(start=start)
        async for item in _once(stdin) if isinstance(stdin, bytes) else stdin:
            if isinstance(item, Terminal):
                yield pb.DebugRequest(size=_size(item))
                continue
            for at in range(0, len(item), _CHUNK_BYTES):
                yield pb.DebugRequest(stdin=item[at : at + _CHUNK_BYTES])
        yield pb.DebugRequest(stdin=b"")

    async with aclosing(connection.stream(DebugServiceStub, "Debug", requests())) as responses:
        async for response in responses:
            yield response
            if response.WhichOneof("message") in ("exit_code", "stats"):
                return
    raise error(Reason.UNREACHABLE, "The session ended without a result.")


async def _once(data: bytes) -> AsyncIterator[bytes]:
    yield data


def active_run(task: Task) -> Run:
    """Return the run that sessions go to. Raises WRONG_STATE, or INVALID_FIELD for an array."""
    if task.members is not None:
        remedy = f"Name one member, as in {task.display_name or task.id}[0]."
        raise invalid("ID", "is an array", remedy=remedy)
    if task.is_workspace and task.held is not None and not task.is_final:
        message = f"The workspace {task.display_name} is not running: {task.held.reason}."
        raise error(Reason.WRONG_STATE, message, remedy=f"To run it: {task.held.remedy}")
    if task.run is None or task.run.state is RunState.ENDED:
        raise not_running_error(str(task.name), task.state)
    return task.run


def _size(terminal: Terminal) -> pb.WindowSize:
    return pb.WindowSize(rows=terminal.rows, columns=terminal.columns)
