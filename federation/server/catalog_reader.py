"""Read final tasks with their catalog entries, for the core and for requests."""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence

from federation.domain.effects import ReadCatalog
from federation.domain.events import CatalogRead
from federation.domain.rows import CATALOG, DONE, SPEC
from federation.domain.task_state.catalog_entries import CatalogEntry, with_entry
from intertie.base.background import cancel_and_wait
from intertie.base.codec import decoder
from intertie.base.interfaces import StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.model.names import shard_of_id
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from serverlib.model.store import Store
from serverlib.runtime.commit_loop import CommitLoop

RETRY_S = 2.0
_MAX_KEYS = 512

decode_task = decoder(Task)
"""Decodes the row of a task. A final one also needs `with_entries`."""
_decode_entry = decoder(CatalogEntry)
_log = logger(__name__)


async def with_entries(store: Store, tasks: Sequence[Task]) -> list[Task]:
    """Return tasks with the current locations of their data. Raises StoreUnavailableError."""
    bodies = await _read_rows(store, CATALOG, (task.id for task in tasks if task.is_final))
    return [
        with_entry(task, _decode_entry(bodies[task.id])) if task.id in bodies else task
        for task in tasks
    ]


async def _read_rows(store: Store, kind: str, task_ids: Iterable[str]) -> dict[str, bytes]:
    by_shard = defaultdict[int, list[str]](list)
    for task_id in task_ids:
        by_shard[shard_of_id(task_id)].append(task_id)
    bodies: dict[str, bytes] = {}
    for shard, keys in by_shard.items():
        for start in range(0, len(keys), _MAX_KEYS):
            bodies.update(await store.get_many(shard, kind, keys[start : start + _MAX_KEYS]))
    return bodies


class CatalogReader:
    """Answers each `ReadCatalog` effect with one `CatalogRead` event, in order."""

    def __init__(self, commit_loop: Callable[[], CommitLoop]) -> None:
        self._commit_loop = commit_loop
        self._reads: deque[ReadCatalog] = deque()
        self._task: asyncio.Task[None] | None = None

    def start(self, read: ReadCatalog) -> None:
        """Start a read in the background."""
        self._reads.append(read)
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="read of the catalog")

    async def stop(self) -> None:
        """Stop reading. Idempotent."""
        await cancel_and_wait(self._task)

    async def _run(self) -> None:
        while self._reads:
            read = self._reads.popleft()
            try:
                self._commit_loop().post(await self._read(read))
            except Exception as exc:  # noqa: BLE001 - one bad row must not stop the other reads
                is_outage = isinstance(exc, StoreUnavailableError)
                log = _log.warning if is_outage else _log.exception
                log("could not read the catalog; will retry", error=str(exc))
                self._reads.append(read)
                await asyncio.sleep(RETRY_S)

    async def _read(self, read: ReadCatalog) -> CatalogRead:
        store, view = self._commit_loop().store, self._commit_loop().runtime.view
        ids, page = await self._listed(store, read)
        bodies = await _read_rows(store, DONE, ids)
        tasks = []
        for task in (decode_task(bodies[id_]) for id_ in ids if id_ in bodies):
            spec = task.spec or view.get(SPEC, task.spec_ref)
            if isinstance(spec, TaskSpec):  # Otherwise its array is being deleted.
                tasks.append(changed(task, spec=spec))
        return changed(page, tasks=tuple(await with_entries(store, tasks)))

    async def _listed(self, store: Store, read: ReadCatalog) -> tuple[list[str], CatalogRead]:
        rows = await store.list_rows(read.kind, read.scope, after=read.after, limit=read.limit)
        due = [row for row in rows if not read.before or row.ord < read.before]
        page = CatalogRead(
            id=read.id,
            next_after=due[-1].ord if len(due) == read.limit else "",
            later=rows[len(due)].ord if len(due) < len(rows) else "",
        )
        if read.with_total:
            page = changed(page, total=await store.count_rows((read.kind, CATALOG), read.scope))
        ids = (read.task, *(row.key.partition("/")[0] for row in due))
        return list(dict.fromkeys(filter(None, ids))), page
