"""Give each project its own threads and transfer slots, so that it can delay only its own runs."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import ContextVar

from serverlib.blobs.window import TransferWindow
from serverlib.telemetry.cpu import ChargingExecutor

MAX_THREADS = 32
MAX_TRANSFERS = 12
"""The blobs that are being signed, sent or committed at once, in each direction."""


class TransferLimits:
    """The limits of one direction. `window` applies while the bytes of a blob are on the link."""

    def __init__(self) -> None:
        self.slots = asyncio.Semaphore(MAX_TRANSFERS)
        self.window = TransferWindow()


class ProjectWorkers:
    """The workers of one project. Threads start on demand, and exit when this object is freed."""

    def __init__(self) -> None:
        self.threads = ChargingExecutor(MAX_THREADS)
        self.uploads = TransferLimits()
        self.downloads = TransferLimits()


current_workers: ContextVar[ProjectWorkers | None] = ContextVar("intertie_workers", default=None)
"""Those of the project that the current task works for."""


class ProjectExecutor(ChargingExecutor):
    """The default executor of the agent. Only work for no project runs in its own threads."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Schedule a job."""
        if (workers := current_workers.get()) is not None:
            return workers.threads.submit(fn, *args, **kwargs)
        return super().submit(fn, *args, **kwargs)
