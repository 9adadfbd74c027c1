"""Serve the region's long-polling reads of live logs.

A read makes the node send its new output at once. A waiting read polls the log files.
"""

import asyncio
from collections.abc import Callable

from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.run_files.outputs.log_shipper import LogShipper
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.names import project_of
from intertie.model.task_logs import COMBINED
from serverlib.model.agent_session import AgentByteChunk, AgentRead, StartRun
from serverlib.runtime.fair_limit import FairLimit

MAX_WAIT_MS = 30_000
MAX_READS = 512
"""One project can have half of them."""
POLL_INTERVAL_S = 0.1

Find = Callable[[str, int], tuple[StartRun, bool] | None]
"""Maps a task and run number to the run's command, and whether it is live."""


class LogReads:
    """The log reads in progress. Not thread-safe.

    Args:
        find: Locates a run.
        shipper: Sends logs to the region.
        reply: Sends a chunk to the region.
        bulkhead: Records unexpected exceptions. They fail the read, not the run.
    """

    def __init__(
        self,
        find: Find,
        shipper: LogShipper,
        reply: Callable[[AgentByteChunk], None],
        bulkhead: Bulkhead,
    ) -> None:
        self._find = find
        self._shipper = shipper
        self._bulkhead = bulkhead
        self._reply = reply
        self._limit = FairLimit(MAX_READS, "log reads in progress on this node")
        self._reading: set[asyncio.Task[None]] = set()

    def read(self, request: AgentRead) -> None:
        """Start serving a read in the background."""
        task = asyncio.create_task(self._read(request))
        self._reading.add(task)
        task.add_done_callback(self._reading.discard)

    def stop(self) -> None:
        """Cancel all reads."""
        for task in self._reading:
            task.cancel()

    async def _read(self, request: AgentRead) -> None:
        try:
            with self._limit.slot(project_of(request.task)):
                self._reply(await self._wait(request))
        except IntertieError as error:
            self._reply(error_reply(request, error.reason, error.message))
        except OSError as error:
            self._reply(error_reply(request, Reason.STORE_UNAVAILABLE, f"cannot be read: {error}"))
        except Exception as error:  # noqa: BLE001 - the reader must get an answer
            message = self._bulkhead.report(request.task, "log streaming", error)
            self._reply(error_reply(request, Reason.INTERNAL, message))

    async def _wait(self, request: AgentRead) -> AgentByteChunk:
        if request.stream != COMBINED:
            return error_reply(request, Reason.INVALID_FIELD, "invalid stream")
        remaining_s = min(request.wait_ms, MAX_WAIT_MS) / 1000
        while True:
            location = self._find(request.task, request.run)
            if location is None:
                return error_reply(request, Reason.NOT_FOUND, "the run is not on this node")
            command, is_live = location
            is_due = not is_live or remaining_s <= 0
            if await self._shipper.flush(command, request.offset) or is_due:
                return _reply(request)
            await asyncio.sleep(min(POLL_INTERVAL_S, remaining_s))
            remaining_s -= POLL_INTERVAL_S


def _reply(request: AgentRead) -> AgentByteChunk:
    offset = request.offset
    return AgentByteChunk(id=request.id, data=b"", offset=offset, next_offset=offset, final=False)


def error_reply(request: AgentRead, reason: Reason, message: str) -> AgentByteChunk:
    """Build the reply to a read that cannot be served."""
    return changed(_reply(request), error=reason.value, error_message=message)
