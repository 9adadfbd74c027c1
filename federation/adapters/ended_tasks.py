"""Read final tasks for the core: those with data in departing regions, and producers of inputs."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable

from federation.domain.effects import ReadProducers, ScanEndedTasks
from federation.domain.events import EndedTasksRead, ProducersRead
from federation.domain.rows import DONE, SPEC, scope_of
from intertie.base.background import cancel_and_wait
from intertie.base.codec import decoder
from intertie.base.interfaces import StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.names import shard_of_id
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from serverlib.runtime.commit_loop import CommitLoop

PAGE = 200
RETRY_S = 2.0

_decode = decoder(Task)
_log = logger(__name__)


class EndedTaskScanner:
    """Handles `ScanEndedTasks` and `ReadProducers` effects. A new scan replaces the running one."""

    def __init__(self, commit_loop: Callable[[], CommitLoop]) -> None:
        self._commit_loop = commit_loop
        self._wanted: ScanEndedTasks | None = None
        self._task: asyncio.Task[None] | None = None
        self._reads: deque[ReadProducers] = deque()
        self._reader: asyncio.Task[None] | None = None

    def start(self, scan: ScanEndedTasks | ReadProducers) -> None:
        """Start a scan or a read in the background."""
        if isinstance(scan, ReadProducers):
            self._reads.append(scan)
            if self._reader is None or self._reader.done():
                self._reader = asyncio.create_task(self._run_reads(), name="read of producers")
            return
        self._wanted = scan
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="scan of final tasks")

    async def stop(self) -> None:
        """Stop scanning. Idempotent."""
        await cancel_and_wait(self._task, self._reader)

    async def _run_reads(self) -> None:
        while self._reads:
            try:
                await self._read(self._reads[0])
                self._reads.popleft()
            except (StoreUnavailableError, IntertieError) as exc:
                _log.warning("could not read an upstream task; will retry", error=str(exc))
                await asyncio.sleep(RETRY_S)

    async def _read(self, read: ReadProducers) -> None:
        store = self._commit_loop().store
        if (body := await store.get(shard_of_id(read.upstream), DONE, read.upstream)) is not None:
            await self._send_producers(read, [body])
        scope = scope_of(read.project, read.upstream)
        after = ""
        while rows := await store.list_rows(DONE, scope, after=after, limit=PAGE):
            if not await self._send_producers(read, [row.body for row in rows]):
                break
            after = rows[-1].ord
        await self._send_producers(read, [])

    async def _send_producers(self, read: ReadProducers, bodies: list[bytes]) -> bool:
        tasks = tuple(filter(None, map(self._with_spec, bodies)))
        event = ProducersRead(id=read.id, upstream=read.upstream, tasks=tasks, is_last=not bodies)
        return bool(await self._commit_loop().call(lambda id_: changed(event, correlation_id=id_)))

    def _with_spec(self, body: bytes) -> Task | None:
        task = _decode(body)
        spec = task.spec or self._commit_loop().runtime.view.get(SPEC, task.spec_ref)
        return changed(task, spec=spec) if isinstance(spec, TaskSpec) else None

    async def _run(self) -> None:
        while (scan := self._wanted) is not None:
            try:
                await self._scan(scan)
            except (StoreUnavailableError, IntertieError) as exc:
                _log.warning("could not search the final tasks; will retry", error=str(exc))
                await asyncio.sleep(RETRY_S)
                continue
            if self._wanted is scan:
                self._wanted = None

    async def _scan(self, scan: ScanEndedTasks) -> None:
        page: list[Task] = []
        async for task in self._candidates(scan):
            page.append(task)
            if len(page) == PAGE:
                if not await self._send(scan, page, is_last=False):
                    return
                page = []
        await self._send(scan, page, is_last=True)

    async def _candidates(self, scan: ScanEndedTasks) -> AsyncIterator[Task]:
        commit_loop = self._commit_loop()
        names = [region.encode() for region in scan.regions]
        names.append(b"members")  # An array's spec, which locates its payload, is in another row.
        for shard in sorted(commit_loop.heads):
            async for row in commit_loop.store.scan(shard, DONE):
                if not any(name in row.body for name in names):  # much faster than decoding
                    continue
                if (task := self._with_spec(row.body)) is not None:
                    yield task

    async def _send(self, scan: ScanEndedTasks, tasks: list[Task], *, is_last: bool) -> bool:
        event = EndedTasksRead(scan=scan.id, tasks=tuple(tasks), is_last=is_last)
        return bool(await self._commit_loop().call(lambda id_: changed(event, correlation_id=id_)))
