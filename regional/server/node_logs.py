"""Receive the logs of runs from their nodes."""

from collections.abc import Callable

from intertie.api.agent.v1 import log_service_pb2 as pb
from intertie.api.agent.v1.log_service_pb2_grpc import LogServiceServicer
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.names import project_of
from intertie.model.states import Outcome
from intertie.model.task_logs import MAX_BLOCK_BYTES, MAX_BLOCK_SPANS, SPAN, LogBlock, LogPosition
from intertie.model.token import Token
from regional.domain.runs.run import RegionRank, key_of
from regional.logs.store import RunLogs
from serverlib.rpc.call import Context, caller

_MAX_OFFSET = 1 << 52
_MAX_DELAY_MS = 5_000
"""A smaller difference between the two clocks may be only the time that the request took."""


class LogServicer(LogServiceServicer):
    """Implements LogService. `is_attached` returns whether a node has a session."""

    def __init__(self, logs: RunLogs, is_attached: Callable[[str], bool]) -> None:
        self._logs = logs
        self._is_attached = is_attached

    async def AppendLog(
        self, request: pb.AppendLogRequest, context: Context
    ) -> pb.AppendLogResponse:
        token = Token.parse(request.token)
        rank = self._logs.live_rank(key_of(request.task, token.epoch, request.rank))
        try:
            if rank is None:
                raise error(Reason.NOT_FOUND, f"The region has no such run on {caller().name}.")
            sender = changed(rank, token=token).with_placement(node=caller().name)
            return await self._append(sender, request)
        except IntertieError as exc:
            if self._should_wait(exc, request.task, rank):
                raise error(Reason.STORE_UNAVAILABLE, f"{exc.message} {exc.remedy}") from None
            raise

    async def _append(self, rank: RegionRank, request: pb.AppendLogRequest) -> pb.AppendLogResponse:
        received = LogPosition(request.received.stdout, request.received.stderr)
        skew_ms = request.now_ms - self._logs.references.clock.now().utc_ms
        head = await self._logs.append(
            rank,
            received,
            _checked_block(request, received),
            skew_ms=skew_ms if abs(skew_ms) > _MAX_DELAY_MS else 0,
            is_last=request.is_last,
        )
        received = head.received_from(rank)
        return pb.AppendLogResponse(
            received=pb.LogOffsets(stdout=received.stdout, stderr=received.stderr),
            is_complete=head.is_complete and head.placement == rank.token,
        )

    def _should_wait(self, exc: IntertieError, task: str, rank: RegionRank | None) -> bool:
        if exc.reason is Reason.NOT_FOUND:  # A restored region may yet learn of the run.
            is_known = self._logs.references.may_collect(project_of(task))
            return not (self._is_attached(caller().name) and is_known)
        if exc.reason is not Reason.QUOTA_EXCEEDED or rank is None:
            return False
        # The node waits for space and says why, but a cancelled task must end.
        outcome = rank.stop.outcome if rank.stop else None
        return not (rank.is_cancelled or outcome in (Outcome.CANCELLED, Outcome.SUPERSEDED))


def _checked_block(request: pb.AppendLogRequest, received: LogPosition) -> LogBlock:
    start = LogPosition(request.start.stdout, request.start.stderr)
    block = LogBlock(start=start, stdout=request.stdout, stderr=request.stderr, index=request.index)
    gap = start - received
    if min(gap.stdout, gap.stderr) < 0 or start.offset() > _MAX_OFFSET:
        raise invalid("start", "is before `received`, or too large")
    if len(block.stdout) + len(block.stderr) > MAX_BLOCK_BYTES:
        raise invalid("stdout", f"has over {MAX_BLOCK_BYTES} bytes, together with stderr")
    if len(block.index) > MAX_BLOCK_SPANS * SPAN.size:
        raise invalid("index", f"has over {MAX_BLOCK_SPANS} entries")
    return block
