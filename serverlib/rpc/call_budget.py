"""Limit the memory that the calls of runs take in each process that carries them (ADR 45)."""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import aclosing, suppress

from intertie.errors import Reason, error
from serverlib.rpc.tunnels import Requests, Responses

STREAM_BYTES = 4 << 20
"""The largest request, and about what gRPC buffers for a stream that nobody reads."""
MAX_WAITING = 256
REQUEST_WAIT_S = 10.0
RESPONSE_WAIT_S = 0.5
"""Short, because a response that waits is already in memory."""


class CallBudget:
    """Shares `total_bytes` for requests, and as many for responses, between projects."""

    def __init__(self, total_bytes: int = 256 << 20) -> None:
        self._requests = _SharedBytes(total_bytes, REQUEST_WAIT_S)
        self._responses = _SharedBytes(total_bytes, RESPONSE_WAIT_S)

    async def carry(
        self, project: str, serve: Callable[[Requests], Responses], requests: Requests
    ) -> Responses:
        """Serve one call within the budget. Raises RATE_LIMITED, after which clients retry.

        Each direction counts at least `STREAM_BYTES` while messages may pile up in it. Afterwards
        it counts what can still be in memory.
        """
        call = object()

        async def counted() -> Requests:
            size = 0
            async for request in requests:
                size += request.ByteSize()
                if request.HasField("call_end"):
                    self._requests.resize(project, call, min(size, STREAM_BYTES))
                    yield request
                    return
                yield request

        try:
            await self._requests.reserve(project, call, STREAM_BYTES)
            async with aclosing(serve(counted())) as responses:
                async for response in responses:
                    size = len(response.call_response)
                    if response.HasField("call_response"):
                        await self._responses.reserve(project, call, max(size, STREAM_BYTES))
                    yield response
                    self._responses.resize(project, call, size)
        finally:
            self._requests.resize(project, call, 0)
            self._responses.resize(project, call, 0)


class _SharedBytes:
    """A project may hold as much as remains free, as in `Tunnels`, and always one message."""

    def __init__(self, total_bytes: int, wait_s: float) -> None:
        self._total_bytes = total_bytes
        self._wait_s = wait_s
        self._by_call: dict[object, int] = {}
        self._by_project: Counter[str] = Counter()
        self._waiting: Counter[str] = Counter()
        self._freed = asyncio.Event()

    async def reserve(self, project: str, call: object, size: int) -> None:
        self.resize(project, call, 0)
        self._waiting[project] += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._wait_s):
                    may_wait = size <= STREAM_BYTES and self._waiting[project] <= MAX_WAITING
                    while may_wait and not self._has_space(project):
                        self._freed.clear()
                        await self._freed.wait()
        finally:
            self._waiting[project] -= 1
        if not self._has_space(project):
            raise error(
                Reason.RATE_LIMITED,
                f"The runs of the project {project} have too much data in open calls.",
                remedy="Make fewer calls at once, and read their responses.",
                retry_after_ms=1_000,
            )
        self.resize(project, call, size)

    def resize(self, project: str, call: object, size: int) -> None:
        added = size - self._by_call.pop(call, 0)
        self._by_project[project] += added
        if size:
            self._by_call[call] = size
        if added < 0:
            self._freed.set()

    def _has_space(self, project: str) -> bool:
        free = self._total_bytes - self._by_project.total()
        return self._by_project[project] < max(free, STREAM_BYTES)
