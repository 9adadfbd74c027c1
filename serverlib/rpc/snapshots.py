"""SnapshotService, which the federation and the regions serve without delaying other work."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable

import msgspec

from intertie.api.federation.v1 import snapshot_service_pb2 as pb
from intertie.api.federation.v1 import snapshot_service_pb2_grpc as pb_grpc
from intertie.errors import Reason, error, invalid
from intertie.rules.scheduling.snapshot import TwinSnapshot
from serverlib.model.store import Store
from serverlib.rpc.call import Context, caller
from serverlib.rpc.server import Server
from serverlib.scheduling.capture import DEFAULT_SINCE_MS

MAX_PROJECTS = 2
"""How many projects may capture at once. Administrators and operators have a slot of their own."""
LOOKBACK = 500
"""How many rows from before the period are read, to find the tasks that overlap it."""
MAX_CALL_S = 300.0
"""A caller that does not read its snapshot loses its slot after this time."""
_CHUNK = 1 << 20


async def paced[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield items, and pause for other work after every 50."""
    for count, item in enumerate(items, 1):
        yield item
        if not count % 50:
            await asyncio.sleep(0.005)


async def read_recent(
    store: Store, kind: str, scope: str, add: Callable[[bytes], bool], *, descending: bool = True
) -> None:
    """Pass the rows of a scope to `add`, newest first. It returns whether one is in the period."""
    last = ""
    older = 0
    is_full = True
    while is_full and older < LOOKBACK:
        bound = {"before" if descending else "after": last}
        rows = await store.list_rows(kind, scope, limit=LOOKBACK, descending=descending, **bound)
        async for row in paced(rows):
            last, older = row.ord, older + (not add(row.body))
        is_full = len(rows) == LOOKBACK


class SnapshotServicer(pb_grpc.SnapshotServiceServicer):
    """`capture` takes the period in ms, `replay`, and the caller's project or an empty string."""

    def __init__(self, capture: Callable[[int, bool, str], Awaitable[TwinSnapshot]]) -> None:
        self._capture = capture
        self._active: set[str] = set()

    def add_to(self, server: Server) -> None:
        """Add the service to a server before it starts."""
        pb_grpc.add_SnapshotServiceServicer_to_server(self, server)

    async def ReadSnapshot(
        self, request: pb.ReadSnapshotRequest, context: Context
    ) -> AsyncIterator[pb.ReadSnapshotResponse]:
        project = caller().project or ""
        since_ms = request.since.ToMilliseconds() or DEFAULT_SINCE_MS
        if not 0 < since_ms <= 366 * DEFAULT_SINCE_MS:
            raise invalid("since", "must be positive and at most 366 days")
        if project in self._active or (project and len(self._active - {""}) >= MAX_PROJECTS):
            message = "The server is capturing other snapshots."
            raise error(Reason.RATE_LIMITED, message, remedy="Try again.", retry_after_ms=1_000)
        task = asyncio.current_task()
        assert task is not None, "a call has a task"
        timer = asyncio.get_running_loop().call_later(MAX_CALL_S, task.cancel)
        self._active.add(project)
        try:
            data = msgspec.json.encode(await self._capture(since_ms, request.replay, project))
            for start in range(0, len(data), _CHUNK):
                yield pb.ReadSnapshotResponse(data=data[start : start + _CHUNK])
        finally:
            timer.cancel()
            self._active.discard(project)
