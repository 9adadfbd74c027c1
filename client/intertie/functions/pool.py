"""The workers of one function, and the background thread that runs all pools of a process."""

import asyncio
import atexit
import functools
import threading
from collections import deque
from collections.abc import Coroutine
from concurrent.futures import Future
from time import perf_counter
from typing import Any, TypeVar

from intertie.functions.calls import QueuedCall
from intertie.functions.exceptions import WorkerError
from intertie.functions.options import FunctionOptions
from intertie.functions.shipping import Shipment
from intertie.functions.sources import log
from intertie.functions.task_files import FileVersions, TaskFiles
from intertie.functions.tasks import Output
from intertie.functions.workers import LostError, Worker
from intertie.sdk.client import Client
from intertie.sdk.contexts import config_path
from intertie.transport.forks import claim_grpc, is_forked

T = TypeVar("T")

MAX_BATCH_BYTES = 16 << 20
_GRACE_S = 1.0
"""How long an unwanted worker stays: its abandoned batch may end, or its function may be called."""
_CLOSE_TIMEOUT_S = 10.0


class _Background:
    """An event loop in a thread, with a client for each context and the pools that have workers."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.pools: set[WorkerPool] = set()
        self._clients: dict[object, Client] = {}
        threading.Thread(target=self.loop.run_forever, name="intertie", daemon=True).start()
        atexit.register(self._on_exit)

    def _on_exit(self) -> None:
        if not is_forked():  # A child lacks the thread, and the workers are its parent's.
            self.run(self._close()).result()

    def run(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop)

    def client(self, context: str) -> Client:
        if (key := (config_path(), context)) not in self._clients:
            self._clients[key] = Client.from_context(context)
        return self._clients[key]

    async def _close(self) -> None:
        await asyncio.gather(*(pool.close() for pool in self.pools))
        await asyncio.gather(*(client.close() for client in self._clients.values()))


_first_background, _lock = functools.cache(_Background), threading.Lock()


def background() -> _Background:
    """Return the background thread of this process. The first call starts it."""
    claim_grpc()
    with _lock:
        return _first_background()


class WorkerPool:
    """Queues calls, and keeps one worker for each unfinished call, up to `max_workers`.

    Any thread may call `submit` and `check_task_files`. Other methods run on the background loop.
    """

    def __init__(self, options: FunctionOptions, shipment: Shipment | None = None) -> None:
        self.options = options
        self.shipment = shipment or Shipment(options.base, options.include)
        self._task_files = TaskFiles(options.spec, options.base)
        self._task_files_version: FileVersions | None = None
        self._has_warned = False
        self._output = Output()
        self._queue: deque[QueuedCall] = deque()
        self._jobs: dict[Worker, asyncio.Task[None]] = {}
        self._has_calls = asyncio.Event()
        self._is_notified = False
        self._limit = options.max_workers
        self._timer: asyncio.Handle | None = None

    @property
    def is_starved(self) -> bool:
        """Whether calls wait while all workers are queued for a node."""
        return bool(self._queue) and all(worker.is_queued for worker in self._jobs)

    def check_task_files(self) -> None:
        """Replace workers before their next batch if a file of their task has changed."""
        before = self._task_files_version
        versions = self._task_files.versions()
        if versions != before:  # Workers compare it by identity, because it can be large.
            self._task_files_version = versions
            if before is not None and self._jobs:
                path, _ = min(before.items() ^ versions.items())
                log.warning("%s gets new workers, because %s has changed", self.options.name, path)
        if before is not None and not self._has_warned:
            self._has_warned = True
            text = "Running workers of %s do not see changes in input %s. %s"
            for name in self.options.unpinned_inputs():
                log.warning(text, self.options.name, name, "If it changes, call close().")

    def submit(self, call: QueuedCall) -> None:
        """Queue a call."""
        claim_grpc()
        self._queue.append(call)
        self._notify()

    def _notify(self) -> None:
        if not self._is_notified:  # Waking the loop costs more than a whole call in a batch.
            self._is_notified = True
            background().loop.call_soon_threadsafe(self._on_new_calls)

    def _on_new_calls(self) -> None:
        self._is_notified = False
        if sum(not worker.is_stopping for worker in self._jobs) == self.options.max_workers:
            self._has_calls.set()  # No worker can be added, and the timer does the rest.
        else:
            self._reconcile()

    async def close(self) -> None:
        """Fail all unfinished calls, and wait until all workers are disconnected or cancelled."""
        _fail_all(self._queue, WorkerError("The workers were stopped."))
        for worker in self._jobs:
            self._stop(worker)
        if self._jobs:
            await asyncio.wait(self._jobs.values(), timeout=_CLOSE_TIMEOUT_S)

    async def _take(self, worker: Worker) -> list[QueuedCall]:
        """Wait for calls, and give a worker its share of those at the head of the queue.

        Returns:
            The next batch. It is empty if the worker must first answer earlier calls.
        """
        batch: list[QueuedCall] = []
        while not batch:
            while not self._queue:
                self._has_calls.clear()
                await self._has_calls.wait()
            if not self._may_send(worker):
                return []
            if worker.task_files_version is not self._task_files_version:
                self._stop(worker)
                await asyncio.Event().wait()  # until the job is cancelled
            batch = self._pop_batch(worker)
        worker.calls += batch
        worker.needed_at = perf_counter()
        return batch

    def _may_send(self, worker: Worker) -> bool:
        """Return whether a worker is idle, or may get a batch behind its unanswered calls."""
        if not worker.pipeline.is_open(perf_counter()):
            return False
        if not worker.calls:
            return True
        previous = worker.calls[-1]
        call = self._queue[0]
        group = call.group
        # If one call kills the worker, those before and behind it must have a retry left.
        has_retries = max(previous.attempts, call.attempts + 1) <= self.options.retries
        return (
            has_retries
            and group is previous.group
            and len(self._queue) >= group.max_batch
            and len(worker.calls) + group.max_batch <= group.sizes.get(worker, 1)
            and worker.pipeline.size_bytes + len(call.data) <= MAX_BATCH_BYTES
            and worker.task_files_version is self._task_files_version
        )

    def _pop_batch(self, worker: Worker) -> list[QueuedCall]:
        queue = self._queue
        group = queue[0].group
        size_bytes = worker.pipeline.size_bytes
        count = min(group.max_batch, group.sizes.get(worker, 1), 1 + len(queue) // len(self._jobs))
        batch: list[QueuedCall] = []
        while queue and queue[0].group is group and len(batch) < count:
            # A last attempt runs alone, so that an input that kills workers fails no other.
            is_last = 0 < queue[0].attempts >= self.options.retries
            size_bytes += len(queue[0].data)
            if (batch or worker.calls) and (is_last or size_bytes > MAX_BATCH_BYTES):
                break
            if (call := queue.popleft()).start() and not call.is_abandoned:
                batch.append(call)
                count = 1 if is_last else count
        return batch

    def _requeue(self, call: QueuedCall) -> None:
        """Put a revoked call at the head of the queue. It has not used an attempt."""
        call.attempts -= 1
        self._queue.appendleft(call)
        self._notify()

    def _reconcile(self) -> None:
        """Start workers for waiting calls, and stop those that are no longer needed."""
        queue = self._queue
        now = perf_counter()
        while queue and (queue[0].is_abandoned or queue[0].future.cancelled()):
            queue.popleft().start()
        self._has_calls.set()
        # Idle workers may hold the very resources that another function of this process needs.
        must_yield = any(pool.is_starved for pool in background().pools)
        for worker in self._jobs:
            worker.revoke_if_slow(now)
            limit_s = _GRACE_S if worker.calls or must_yield else self.options.idle_s
            is_needed = not worker.calls[0].is_abandoned if worker.calls else bool(queue)
            if is_needed:
                worker.needed_at = now
            elif now - worker.needed_at > limit_s:
                self._stop(worker)
        active = [worker for worker in self._jobs if not worker.is_stopping]
        self._limit = self._limit if active else self.options.max_workers
        unfinished = len(queue) + sum(bool(worker.calls) for worker in active)
        try:
            for _ in range(min(unfinished, self._limit) - len(active)):
                client = background().client(self.options.context)
                worker = Worker(client, self.options, self.shipment, self._output, self._requeue)
                worker.task_files_version = self._task_files_version
                self._jobs[worker] = asyncio.create_task(self._run(worker))
        except Exception as exc:  # noqa: BLE001 - the callers get it
            _fail_all(queue, exc)
        if self._timer is not None:
            self._timer.cancel()
        if self._jobs:
            background().pools.add(self)
            self._timer = background().loop.call_later(_GRACE_S / 2, self._reconcile)
        else:
            background().pools.discard(self)

    def _stop(self, worker: Worker) -> None:
        if not worker.is_stopping:
            worker.is_stopping = True
            background().loop.call_soon(self._jobs[worker].cancel)  # after the job's first step

    async def _run(self, worker: Worker) -> None:
        try:
            await worker.run(self._take)
        except LostError as exc:
            if worker.calls:
                log.warning("%s lost a worker: %s", self.options.name, exc)
            retried = [call for call in worker.calls if call.may_retry(self.options.retries)]
            worker.calls = deque(c for c in worker.calls if not c.may_retry(self.options.retries))
            self._queue.extendleft(reversed(retried))
            _fail_all(
                worker.calls, WorkerError(f"Its worker was lost, and it is not retried: {exc}")
            )
        except Exception as exc:  # noqa: BLE001 - the callers get it
            # The worker did not start. Continue with the others, if there are any.
            self._limit = sum(not other.is_stopping for other in self._jobs) - 1
            _fail_all(worker.calls, exc)
            if self._limit <= 0:
                _fail_all(self._queue, exc)
            elif any(other.is_connected for other in self._jobs):
                log.warning("%s continues with fewer workers: %s", self.options.name, exc)
        finally:
            worker.is_stopping = True
            _fail_all(worker.calls, WorkerError("The workers were stopped."))
            await worker.close()
            del self._jobs[worker]
            self._reconcile()


def _fail_all(calls: deque[QueuedCall], exc: Exception) -> None:
    while calls:
        call = calls.popleft()
        call.index = call.index if isinstance(exc, WorkerError) else None  # No input is the cause.
        call.fail(exc)
