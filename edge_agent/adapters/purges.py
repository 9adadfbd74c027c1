"""Remove the data of tasks from the node when the region asks for it."""

import asyncio
from contextlib import suppress

from edge_agent.node_disk.chunk_cache import ChunkCache, ChunkOwner
from edge_agent.node_disk.directory_cache import DirectoryCache
from edge_agent.run_files.inputs.preparer import Preparer
from intertie.base.interfaces import StoreUnavailableError
from serverlib.model.agent_session import PurgeCache
from serverlib.store.journal import JournalStore


class CachePurger:
    """Discards what the caches have of some tasks, and compacts the journal."""

    def __init__(
        self, store: JournalStore, chunks: ChunkCache, trees: DirectoryCache, preparer: Preparer
    ) -> None:
        self._store = store
        self._chunks = chunks
        self._trees = trees
        self._preparer = preparer
        self._compaction: asyncio.Future[None] = asyncio.Future()
        self._compaction.set_result(None)

    def purge(self, message: PurgeCache) -> None:
        """Discard the cached data now, and compact the journal in the background."""
        tasks = message.tasks
        for preparation in self._preparer.cancel(tasks):  # It has pins until it has ended.
            preparation.add_done_callback(lambda _: self.purge(message))
        self._chunks.discard({ChunkOwner(task, each) for task in tasks for each in (False, True)})
        self._trees.discard(tasks)
        if self._compaction.done():
            self._compaction = asyncio.create_task(self._compact())

    async def stop(self) -> None:
        """Finish the compaction."""
        await self._compaction

    async def _compact(self) -> None:
        with suppress(StoreUnavailableError):  # The next commit reports a failing disk.
            await self._store.compact()
