"""Staging: the files of a run and the checkpoint to resume from, brought into its folders.

Everything is verified by digest; paths are checked although the region has checked them. Waits for
a region that is away, since a run is accepted for good.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from edge_agent.adapters.files.cache import BlobCache
from edge_agent.adapters.files.folders import Folders
from edge_agent.adapters.files.trees import Trees
from edge_agent.adapters.region.blobs import RegionBlobs
from edge_agent.domain.events import Stage, Staged, StagingFailed
from intertie.errors import IntertieError, Reason
from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.model.spec import FileRef
from intertie.model.task import CheckpointRef
from intertie.telemetry.logs import logger
from intertie.tree.writer import TreeWriter
from intertie.values import changed

_log = logger(__name__)


class Stager:
    """See the module's text."""

    def __init__(
        self, folders: Folders, trees: Trees, cache: BlobCache, blobs: RegionBlobs
    ) -> None:
        self._folders = folders
        self._trees = trees
        self._cache = cache
        self._blobs = blobs

    async def stage(self, order: Stage) -> Staged | StagingFailed:
        """Bring everything here; the event that says so, or why it cannot be."""
        try:
            return await self._stage(order)
        except IntertieError as fault:
            return StagingFailed(key=order.key, message=str(fault))
        except OSError as fault:
            return StagingFailed(key=order.key, message=f"the node's disk: {fault.strerror}")

    async def _stage(self, order: Stage) -> Staged:
        folders = self._trees.make(order.key, order.slot)
        uid = self._folders.uid(order.slot)
        start = order.order
        await self._fill(Path(folders.work), start.files, uid)
        resumed = await self._restore(start.checkpoint, Path(folders.checkpoint), uid)
        return Staged(key=order.key, resumed_step=resumed)

    async def _restore(self, ref: CheckpointRef | None, folder: Path, uid: int | None) -> int:
        """Bring the checkpoint here; its step.

        0 where there is none, or where neither this region nor whom it may ask has it: what ran in
        a region that is lost with all it kept begins anew, for it would never run else.
        """
        if ref is None:
            return 0
        try:
            manifest = decode_manifest(await self._blobs.get(ref.manifest, MAX_BYTES))
            files = [changed(f, path=f"{manifest.step}/{f.path}") for f in manifest.files]
            await self._fill(folder, files, uid)
        except IntertieError as fault:
            if fault.reason is not Reason.NOT_FOUND:
                raise
            _log.warning("checkpoint is not to be had", step=ref.step, why=fault.message)
            return 0
        return manifest.step

    async def _fill(self, root: Path, entries: Sequence[FileRef], uid: int | None) -> None:
        writer = TreeWriter(root, entries, uid)
        with self._cache.holding(ref.sha256 for ref in writer.files):
            for ref in writer.files:
                fetch = partial(self._blobs.download, ref.sha256, ref.size)
                await self._cache.need(ref.sha256, ref.size, fetch)
            await asyncio.to_thread(self._write, writer)

    def _write(self, writer: TreeWriter) -> None:
        for ref in writer.files:
            writer.copy(ref, self._cache.path(ref.sha256))
        writer.finish()
