"""Send the output of runs to the region while they run.

The supervisor's log files are the buffer, so a task never waits for the network. The region knows
how much it has, so the agent stores nothing about its progress.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

import grpc.aio

from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.domain.events import RunKey
from edge_agent.node_disk.directories import Directories
from edge_agent.node_disk.progress import report_blocked
from edge_agent.run_files.outputs.log_blocks import LogBlockReader
from intertie.api.agent.v1 import log_service_pb2 as pb
from intertie.api.agent.v1.log_service_pb2_grpc import LogServiceStub
from intertie.base.background import cancel_and_wait
from intertie.base.backoff import Backoff
from intertie.base.interfaces import NS_PER_S, Clock
from intertie.base.timeouts import scaled
from intertie.errors import InfrastructureError, IntertieError, Reason, error
from intertie.model.task_logs import MAX_BLOCK_BYTES, MAX_STORED_BYTES, LogPosition
from intertie.transport.rpc_errors import error_from_rpc
from serverlib.model.agent_session import StartRun

INTERVAL_S = 20
"""The time between two small blocks of a run. A lost node takes about this much output with it."""
_RETRY_S = 4
_POLL_S = 1.0
_FLUSH_WAIT_S = scaled(3.0)
"""How long a reader waits for a backlog. The region expects an answer soon after that."""
_CALL_TIMEOUT_S = 120.0
_TRANSIENT = (Reason.RATE_LIMITED, Reason.INTERNAL)


@dataclass(eq=False)
class _Shipment:
    """The progress of one placement. Times are on the boot clock."""

    command: StartRun
    reader: LogBlockReader
    received: LogPosition = field(default_factory=LogPosition)
    is_complete: bool = False
    due_ns: int = 0
    problem: str = ""
    """Why the last attempt has failed."""
    sending: asyncio.Task[None] | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    finishing: asyncio.Lock = field(default_factory=asyncio.Lock)


class LogShipper:
    """Sends the logs of all runs of a node. `stub` returns the stub on the current channel."""

    def __init__(
        self,
        stub: Callable[[], LogServiceStub],
        directories: Directories,
        clock: Clock,
        rng: random.Random,
        bulkhead: Bulkhead,
    ) -> None:
        self._stub = stub
        self._directories = directories
        self._clock = clock
        self._rng = rng
        self._bulkhead = bulkhead
        self._shipments: dict[RunKey, _Shipment] = {}

    async def run(self, commands: Callable[[], Sequence[StartRun]]) -> None:
        """Send what is due of the node's runs, which `commands` lists, until cancelled."""
        try:
            while True:
                await asyncio.sleep(_POLL_S)
                current = {self._shipment(command) for command in commands()}
                gone = [key for key, each in self._shipments.items() if each not in current]
                await cancel_and_wait(*[self._shipments.pop(key).sending for key in gone])
                for shipment in await asyncio.to_thread(self._due, current) if current else ():
                    self._start_sending(shipment)
        finally:
            await cancel_and_wait(*(each.sending for each in self._shipments.values()))

    async def flush(self, command: StartRun, offset: int) -> bool:
        """Send a run's output for a reader. Return False if it has none beyond a combined offset.

        Raises:
            IntertieError: NODE_UNREACHABLE if the region does not accept it.
        """
        shipment = self._shipment(command)
        end = shipment.reader.end().offset()
        if end <= offset:
            return False
        with suppress(TimeoutError):
            async with asyncio.timeout(_FLUSH_WAIT_S):
                await asyncio.wait([self._start_sending(shipment)])
                if shipment.received.offset() < end and not shipment.problem:
                    await asyncio.wait([self._start_sending(shipment)])  # That one began earlier.
        if shipment.problem:
            message = f"The node cannot deliver its newest output. {shipment.problem}"
            raise error(Reason.NODE_UNREACHABLE, message)
        return True

    async def finish(self, command: StartRun) -> None:
        """Send the rest of an ended run's output, and wait while the region is down or full.

        Raises:
            IntertieError: NOT_FOUND if the placement was replaced. QUOTA_EXCEEDED if the region is
                full and the run is cancelled.
            OSError: The log cannot be read.
        """
        shipment = self._shipment(command)
        async with shipment.finishing:
            await self._send_rest(shipment)

    async def _send_rest(self, shipment: _Shipment) -> None:
        end = await asyncio.to_thread(shipment.reader.end)
        backoff = Backoff(rng=self._rng)
        while end.offset() and not shipment.is_complete:
            try:
                await self._send_block(shipment, end)
            except grpc.aio.AioRpcError as failure:
                exc = error_from_rpc(failure)
                if not (isinstance(exc, InfrastructureError) or exc.reason in _TRANSIENT):
                    raise exc from None
                if exc.reason is Reason.STORE_UNAVAILABLE and backoff.retries:
                    report_blocked(exc.message)
                await backoff.wait()

    def unsent_bytes(self, key: RunKey) -> int:
        """Return about how much space the rest of a run's log needs in the region. Blocks."""
        shipment = self._shipments.get(key)
        reader = LogBlockReader(self._directories.for_run(key))
        return reader.bytes_after(shipment.received if shipment else LogPosition())

    def _shipment(self, command: StartRun) -> _Shipment:
        key = RunKey(command.task, command.token)
        if key not in self._shipments:
            reader = LogBlockReader(self._directories.for_run(key))
            self._shipments[key] = _Shipment(command, reader)
        return self._shipments[key]

    def _due(self, shipments: set[_Shipment]) -> list[_Shipment]:
        """Return those with a full block, or with any output after their interval. Blocks."""
        now_ns = self._clock.now().boot_ns
        due = []
        for shipment in shipments:
            with suppress(OSError):  # A reader, and the end of the run, report the error.
                unsent = (shipment.reader.end() - shipment.received).offset()
                is_full = unsent >= MAX_BLOCK_BYTES and not shipment.problem
                if is_full or (unsent > 0 and now_ns >= shipment.due_ns):
                    due.append(shipment)
        return due

    def _start_sending(self, shipment: _Shipment) -> asyncio.Task[None]:
        if shipment.sending is None or shipment.sending.done():
            shipment.sending = asyncio.create_task(self._send_backlog(shipment))
        return shipment.sending

    async def _send_backlog(self, shipment: _Shipment) -> None:
        started_ns = self._clock.now().boot_ns
        pause_s = _RETRY_S
        try:
            end = shipment.reader.end().offset()
            while await self._send_block(shipment):
                offset = shipment.received.offset()
                if offset >= end and shipment.reader.end().offset() < offset + MAX_BLOCK_BYTES:
                    break
                if offset > MAX_STORED_BYTES:  # An endless flood must not keep the region busy.
                    await asyncio.sleep(_POLL_S)
            pause_s = INTERVAL_S
        except grpc.aio.AioRpcError as failure:
            shipment.problem = error_from_rpc(failure).message
        except (IntertieError, OSError) as exc:
            shipment.problem = str(exc)
        except Exception as exc:  # noqa: BLE001 - the run goes on
            shipment.problem = self._bulkhead.report(shipment.command.task, "log streaming", exc)
        shipment.due_ns = started_ns + pause_s * NS_PER_S

    async def _send_block(self, shipment: _Shipment, final_end: LogPosition | None = None) -> bool:
        """Send the next block. Return whether the region's position has changed."""
        for key, earlier in list(self._shipments.items()):
            # The region refuses the rest of a replaced placement once the next one has written.
            if key.task == shipment.command.task and key.token < shipment.command.token:
                async with earlier.finishing:
                    pass
        async with shipment.lock:
            if shipment.is_complete:
                return False
            before = shipment.received
            block = await asyncio.to_thread(shipment.reader.read, before, self._clock.now().utc_ms)
            request = pb.AppendLogRequest(
                task=shipment.command.task,
                token=str(shipment.command.token),
                rank=shipment.command.rank,
                received=pb.LogOffsets(stdout=before.stdout, stderr=before.stderr),
                start=pb.LogOffsets(stdout=block.start.stdout, stderr=block.start.stderr),
                stdout=block.stdout,
                stderr=block.stderr,
                index=block.index,
                now_ms=self._clock.now().utc_ms,
                is_last=final_end is not None and (block.end == final_end or not block.size),
            )
            response = await self._stub().AppendLog(request, timeout=_CALL_TIMEOUT_S)
            shipment.received = LogPosition(response.received.stdout, response.received.stderr)
            shipment.is_complete = response.is_complete
            shipment.problem = ""
            return shipment.received != before
