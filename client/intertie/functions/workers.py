"""The client's end of one worker: a warm task behind a gateway, or one task for each batch."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from time import perf_counter

from intertie.base.background import wait_first
from intertie.errors import IntertieError, Reason
from intertie.functions import tasks
from intertie.functions.calls import CallGroup, QueuedCall, encode_batch
from intertie.functions.exceptions import WorkerError
from intertie.functions.options import FunctionOptions
from intertie.functions.pipeline import BatchPipeline
from intertie.functions.protocol import Frame, frame, take_frames
from intertie.functions.shipping import Shipment
from intertie.functions.sources import log
from intertie.functions.worker import CONNECT_TIMEOUT_S
from intertie.model.debug import WORKER_SOCKET
from intertie.model.states import RunState
from intertie.model.task import Task
from intertie.sdk.calls.debug import worker_session
from intertie.sdk.calls.watch import is_settled
from intertie.sdk.client import Client
from intertie.sdk.connection import is_unavailable
from intertie.terminal import escape

BATCH_S, TASK_BATCH_S = 0.1, 30.0
"""How long a batch should take on a warm worker (plus the time to connect), and as a task."""
GATEWAY_TIMEOUT_S = 15.0
"""How long to try a gateway before falling back. It outlasts a short outage."""
_EXIT_TIMEOUT_S = 5.0

Take = Callable[["Worker"], Awaitable[list[QueuedCall]]]
"""Waits for calls, adds a batch to `Worker.calls`, and returns it. A busy worker may get none."""


class LostError(WorkerError):
    """The worker ended or became unreachable after it had started."""


class Worker:
    """Runs batches. `calls` has the unanswered calls. A queued worker is waiting for a node."""

    def __init__(
        self,
        client: Client,
        options: FunctionOptions,
        shipment: Shipment,
        output: tasks.Output,
        requeue: Callable[[QueuedCall], None],
    ) -> None:
        self.calls: deque[QueuedCall] = deque()
        self.pipeline = BatchPipeline()
        self.is_queued = self.is_connected = self.is_stopping = False
        self.needed_at = perf_counter()
        self.task_files_version: object = None
        self._client, self._options = client, options
        self._shipment, self._output = shipment, output
        self._creation: asyncio.Future[Task] | None = None
        self._group = CallGroup("")
        self._requeue = requeue
        self._outgoing = asyncio.Queue[bytes]()

    async def run(self, take: Take) -> None:
        """Work until cancelled. Raises WorkerError or IntertieError. Call `close` afterwards."""
        if any([region.gateway async for region in self._client.list_regions()]):
            await self._run_warm(take)
            await self.close()
        while True:
            count = len(await take(self))
            self._group = self.calls[0].group
            started = perf_counter()
            await self._run_as_task()
            self._group.adapt(self, count, perf_counter() - started, TASK_BATCH_S)

    def revoke_if_slow(self, now: float) -> None:
        """Ask the worker to return the batches that wait behind a slow call."""
        if self.pipeline.start_revoking(now):
            self._outgoing.put_nowait(frame(Frame.REVOKE))

    async def close(self) -> None:
        """Cancel the current task. A connected worker instead exits when its connection closes."""
        if self._creation is not None and not self.is_connected:
            with suppress(Exception):  # `run` has raised any error of the creation.
                name = str((await self._creation).name)
                await self._client.cancel_task(name, "the worker is no longer needed")
        self._creation, self.is_queued = None, False

    async def _submit(self, batch: bytes, **role: object) -> Task:
        creation = tasks.submit(self._client, self._options, batch, **role)
        self._creation = asyncio.create_task(creation)
        return await asyncio.shield(self._creation)  # `close` needs the task's name.

    def _receive(self, kind: int, body: bytes) -> None:
        if kind in (Frame.STDOUT, Frame.STDERR):
            self._group.context.run(self._output.write, body, is_stdout=kind == Frame.STDOUT)
        elif self.calls:
            self.calls.popleft().resolve(kind, body, self._shipment, self._options.results)

    def _receive_warm(self, kind: int, body: bytes) -> None:
        if kind == Frame.REVOKED:
            count = self.pipeline.finish_revoking(int.from_bytes(body), len(self.calls))
            for _ in range(0 if self.is_stopping else count):  # A closed pool must stay empty.
                self._requeue(self.calls.pop())
        elif kind not in (Frame.STREAM, Frame.ITEM) or not self.calls:
            self._receive(kind, body)
        elif kind == Frame.ITEM:
            self.calls[0].open_stream().put_item(body)
        else:
            stream = self.calls[0].open_stream()

            def send(data: bytes) -> None:
                if self.calls and self.calls[0].stream is stream:  # It must not reach a later call.
                    self._outgoing.put_nowait(data)

            loop = asyncio.get_running_loop()
            stream.send = lambda data: loop.call_soon_threadsafe(send, data)
            if stream.is_closed:
                send(frame(Frame.CLOSE))

    async def _run_as_task(self) -> None:
        data = encode_batch(self._shipment.sources, self.calls[0].group.definition, self.calls)
        task = await self._submit(data, spawned=False)
        for answer in await tasks.read_answers(self._client, task, self._output, len(self.calls)):
            self._receive(*answer)
        if self.calls:
            raise LostError(await tasks.describe_end(self._client, task))

    async def _run_warm(self, take: Take) -> None:
        """Start a warm task and serve it. Return if its region has no reachable gateway."""
        # The client stops an idle worker. The worker's own timeout is for a frozen client.
        idle_s = self._options.idle_s + CONNECT_TIMEOUT_S
        task = await self._submit(b"", socket=WORKER_SOCKET, idle_s=idle_s)
        reports = tasks.report_waiting(self._client, task, self._output.reported)
        await wait_first(self._until_running(str(task.name)), reports)
        pause_s, problem = 0.02, ""
        give_up_at = perf_counter() + GATEWAY_TIMEOUT_S
        while not is_settled(task := await self._client.get_task(str(task.name))):
            try:
                await self._exchange_batches(task, take)
            except IntertieError as exc:
                problem = "" if exc.reason is Reason.WRONG_STATE else f"{exc} "  # still starting
                if exc.reason is Reason.NOT_FOUND or self._gives_up_gateway(exc, task, give_up_at):
                    return
                if problem and not (is_unavailable(exc) or self.is_connected):
                    raise
            except ValueError as exc:
                problem = f"It sent invalid data: {exc}. "
            if self.is_connected:
                self.is_connected = False
                with suppress(IntertieError):  # The task's end explains more than the connection.
                    await self._client.wait(str(task.name), timeout_s=_EXIT_TIMEOUT_S)
                raise LostError(problem + await tasks.describe_end(self._client, task))
            await asyncio.sleep(pause_s := min(1.5 * pause_s, 1.0))
        end = await tasks.describe_end(self._client, task)
        raise WorkerError(f"No worker started. {problem}{end}")

    def _gives_up_gateway(self, exc: IntertieError, task: Task, give_up_at: float) -> bool:
        """Return whether to run batches as tasks because the gateway is unreachable, and say so."""
        if exc.reason is not Reason.REGION_UNREACHABLE or self.is_connected:
            return False
        is_down = self._client.connection.gateways.is_reported_down(task.region)
        is_final = is_down or perf_counter() >= give_up_at
        if (key := ("gateway", task.region, is_final)) not in self._output.reported:
            self._output.reported.add(key)
            action = "Calls run as separate tasks, which is slower." if is_final else "Retrying."
            log.warning("%s: %s %s", self._options.name, escape(exc.message), action)
        return is_final

    async def _until_running(self, name: str) -> None:
        async with aclosing(self._client.watch_tasks([name], send_initial=True)) as batches:
            async for batch in batches:
                for task in batch.tasks:
                    state = task.run.state if task.run else RunState.QUEUED
                    self.is_queued = state in (RunState.ASSIGNED, RunState.QUEUED, RunState.ENDED)
                    if is_settled(task) or state is RunState.RUNNING:
                        return

    async def _exchange_batches(self, task: Task, take: Take) -> None:
        """Exchange batches and answers until the connection ends."""
        has_answered = asyncio.Event()
        pipeline = self.pipeline
        outgoing = self._outgoing = asyncio.Queue[bytes]()
        started = perf_counter()

        async def requests() -> AsyncIterator[bytes]:
            while data := await outgoing.get():
                yield data

        async def receive() -> None:
            buffer = bytearray()
            async with aclosing(worker_session(self._client.connection, task, requests())) as data:
                async for chunk in data:
                    self.is_connected = True
                    buffer += chunk
                    for kind, body in take_frames(buffer):
                        self._receive_warm(kind, body)
                    while batch := pipeline.pop_answered(len(self.calls)):
                        count = batch.calls_ahead + batch.calls
                        elapsed_s = perf_counter() - batch.sent_at
                        self._group.adapt(self, count, elapsed_s, pipeline.target_s)
                    has_answered.set()

        async def send() -> None:
            await has_answered.wait()
            pipeline.target_s = BATCH_S + min(perf_counter() - started, 1.0)
            sent = None
            definition = b""
            while True:
                if not (batch := await take(self)):
                    has_answered.clear()
                    await has_answered.wait()
                    continue
                self._group = batch[0].group
                sources = self._shipment.sources
                wanted = self._group.definition
                update = b"" if wanted == definition else wanted
                outgoing.put_nowait(encode_batch(sources, update, batch, sent))
                pipeline.add(batch, perf_counter())
                sent = sources
                definition = wanted
                del batch  # An idle worker must not keep arguments and results in memory.
                await asyncio.sleep(0)  # Let the other workers take their turn.

        try:
            await wait_first(receive(), send())
        finally:
            outgoing.put_nowait(b"")  # gRPC does not cancel its task that reads the requests.
