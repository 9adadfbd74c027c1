"""Store the blobs of checkpoints in S3 instead of the region. `intertie.tree.s3` has the layout.

The region still commits the digest of each manifest, so fencing works as for any checkpoint: a run
that was replaced can add objects, but no run resumes from them.
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing
from itertools import accumulate, chain, starmap
from pathlib import Path

from edge_agent.node_disk.chunk_cache import ChunkCache
from edge_agent.node_disk.progress import report_uploading
from edge_agent.node_disk.steps import StagingContext
from edge_agent.node_disk.trees import remove_tree
from edge_agent.run_files.checkpoints.pinned_disks import PinnedDisks
from edge_agent.run_files.transfer.blobs import RegionBlobs
from edge_agent.run_files.transfer.files import FileStager
from edge_agent.run_files.transfer.jobs import GetObjects, Object, PruneSnapshots, PutObjects
from edge_agent.run_files.transfer.transfers import Transfers
from intertie.base.background import in_order
from intertie.errors import IntertieError, Reason
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.manifest import MAX_BYTES, MAX_FILES, Manifest, decode_manifest
from intertie.model.names import TaskName
from intertie.model.run_conditions import CHECKPOINT_FIELD, ProgressStep, StagingProgress
from intertie.model.spec import FileRef
from intertie.model.task import KeepSnapshots
from intertie.model.variables import expand_uri
from intertie.tree.contents import READ_AHEAD
from intertie.tree.packer import PackedTree
from intertie.tree.s3 import (
    MANIFEST_MARKER,
    blob_uris,
    manifest_uri,
    verified_manifest,
)
from serverlib.blobs.window import MAX_CHUNKS
from serverlib.model.agent_session import StartRun

_BATCH_BYTES = 1 << 30
"""What one start of the transfer helper downloads."""


async def upload_snapshot(transfers: Transfers, command: StartRun, snapshot: PackedTree) -> None:
    """Upload a snapshot. Raises as `Transfers.run`, or RefusedError if a file has changed.

    Only the agent can read pinned files, so it streams the blobs that the bucket lacks.
    """
    sources = await asyncio.to_thread(snapshot.sources)
    *blobs, manifest = sources
    prefix = _prefix(command)
    directory = f"{prefix}/{snapshot_location(command)}"
    objects = [
        Object(uri=f"{directory}/{blob.sha256}", sha256=blob.sha256, size=blob.size, blob=index)
        for index, blob in enumerate(blobs)
    ]
    if blobs:  # All runs share the empty manifest, so none may delete it.
        objects.append(Object(uri=f"{directory}/{manifest.sha256}{MANIFEST_MARKER}"))
    objects.append(
        Object(uri=manifest_uri(prefix, manifest.sha256), size=manifest.size, blob=len(blobs))
    )
    job = PutObjects(objects=tuple(objects), skip_existing=True)
    await transfers.run(command, "checkpoint.uri", job, progress=report_uploading, blobs=sources)


class SnapshotStager(FileStager):
    """Reads a snapshot from the run's bucket or region. `scratch` is where downloads wait."""

    def __init__(
        self,
        cache: ChunkCache,
        region: RegionBlobs,
        transfers: Transfers,
        run: StagingContext,
        scratch: Path,
        pinned: PinnedDisks,
    ) -> None:
        super().__init__(cache, region, run, CHECKPOINT_FIELD, is_snapshot=True)
        self._pinned = pinned
        self._repeated: set[str] = set()
        self._transfers = transfers
        self._command = run.command
        self._directory = scratch / f".restore-{secrets.token_hex(16)}"
        self._uris: dict[str, str] = {}
        self._expected: dict[str, int] = {}
        self._downloaded: set[str] = set()
        self._lock = asyncio.Lock()
        # A chunk keeps its slot until it is written, so a slow disk does not fill the memory.
        self._prefetch_slots = asyncio.Semaphore(MAX_CHUNKS)
        self._unconfirmed: set[str] = set()

    async def aclose(self) -> None:
        """Remove the downloads that were not read."""
        await asyncio.to_thread(remove_tree, str(self._directory))

    async def manifests(self, digests: Sequence[str]) -> list[Manifest]:
        """Return the manifests of some ranks. Raises NOT_FOUND or DIGEST_MISMATCH for damage."""
        if (data := await self._pinned.read(self._command, digests[0])) is not None:
            manifest = await asyncio.to_thread(decode_manifest, data)
            if self._command.checkpoint_uri:
                self._directory.mkdir(mode=0o700)
                self._uris = blob_uris(_prefix(self._command), manifest)
            return [manifest]
        if self._command.checkpoint_uri and self._command.workspace is None:
            await self._pinned.wait_for_upload(self._command)
            try:
                return await self._manifests_in_s3(digests)
            except IntertieError as exc:
                # The task may resume from one that had no `checkpoint.uri`.
                if exc.reason is not Reason.NOT_FOUND:
                    raise
        self._progress(StagingProgress(ProgressStep.WAITING_FOR_REGION, CHECKPOINT_FIELD))
        ranks = []
        for digest in digests:
            data = await self._region.get(digest, MAX_BYTES, self._command.task)
            ranks.append(await asyncio.to_thread(decode_manifest, data))
            self._unconfirmed.add(digest)
        return ranks

    async def confirm(self) -> None:
        """Raise NOT_FOUND unless the task may have what was read.

        Another region can name any digest, and this node's cache has the chunks of other tasks.
        """
        for digest in self._unconfirmed:  # A forged snapshot can share some with a verified one.
            await self._region.confirm_restore(digest, self._command.task)

    async def _manifests_in_s3(self, digests: Sequence[str]) -> list[Manifest]:
        prefix = _prefix(self._command)
        self._directory.mkdir(mode=0o700)
        await self._get(Object(uri=manifest_uri(prefix, d), size=MAX_BYTES) for d in set(digests))
        ranks = []
        for digest in digests:
            data = await asyncio.to_thread((self._directory / digest).read_bytes)
            ranks.append(await asyncio.to_thread(verified_manifest, digest, data))
            self._uris |= blob_uris(prefix, ranks[-1])
        return ranks

    def expect(self, blobs: Mapping[str, int]) -> None:
        """Remember which blobs to download together."""
        self._expected = {
            d: size for d, size in blobs.items() if not self._cache.has(self._owner, d)
        }

    async def read(self, sha256: str, size: int) -> bytes:
        """Return a blob. It is cached only if it is needed again; the next snapshot caches all."""
        data = await self._pinned.read(self._command, sha256)
        if data is None:
            async with self._cache.lock(self._owner, sha256):  # A preparation may be fetching it.
                data = await self._cache.read(self._owner, sha256)
        if data is not None:
            self._expected.pop(sha256, None)
            return data
        if size == CHUNK_BYTES:
            self.fetched_bytes += size
        if sha256 in self._repeated:
            return await super().read(sha256, size)
        return await self.fetch(sha256, size)

    async def add(self, manifest: Manifest, max_entries: int = MAX_FILES) -> list[FileRef]:
        """Return the entries of a tree, and note which chunks it has more than once."""
        self._repeated |= await asyncio.to_thread(_repeated_chunks, manifest)
        return await super().add(manifest, max_entries)

    async def prefetch(self, blobs: Mapping[str, int]) -> None:
        """Cache as many of these blobs as fit."""
        missing = {}
        for (sha256, size), total in zip(blobs.items(), accumulate(blobs.values()), strict=True):
            fits = size <= CHUNK_BYTES and total <= self._cache.max_bytes
            if fits and not self._cache.has(self._owner, sha256):
                missing[sha256] = size
        self.expect(missing)
        fetches = starmap(self._prefetch_blob, missing.items())
        # A restore can begin meanwhile. If it overtook these fetches, both would get a blob.
        async with aclosing(in_order(fetches, 2 * READ_AHEAD)) as results:
            async for _ in results:
                pass
        await self._cache.trim()

    async def _prefetch_blob(self, sha256: str, size: int) -> None:
        async with self._cache.lock(self._owner, sha256), self._prefetch_slots:
            if sha256 in self._uris:
                data = await self.fetch(sha256, size)
            else:  # The restore verifies what it reads from the cache.
                pieces = await self._region.read_unverified(sha256, size, of_snapshot=True)
                data = await asyncio.to_thread(b"".join, pieces)
                pieces.clear()
            await self._cache.wait_for_disk()
            self._cache.put(self._owner, sha256, data)
            await self._cache.flush()

    async def fetch(self, sha256: str, size: int) -> bytes:
        """Download and verify a blob."""
        if sha256 not in self._uris:
            return await super().fetch(sha256, size)
        await self._pinned.wait_for_upload(self._command)
        path = self._directory / sha256
        async with self._lock:
            if sha256 not in self._downloaded:
                batch = list(self._next_batch(sha256, size))
                await self._get(batch)
                self._downloaded.update(each.sha256 for each in batch)
            self._downloaded.remove(sha256)
            data = await asyncio.to_thread(path.read_bytes)
            await asyncio.to_thread(path.unlink)
        return data

    def _next_batch(self, sha256: str, size: int) -> Iterator[Object]:
        left_bytes = _BATCH_BYTES if sha256 in self._expected else 0
        for digest, length in ({sha256: size} | self._expected).items():
            self._expected.pop(digest, None)
            yield Object(uri=self._uris[digest], sha256=digest, size=length)
            if (left_bytes := left_bytes - length) <= 0:
                return

    async def _get(self, objects: Iterable[Object]) -> None:
        job = GetObjects(objects=tuple(objects), target=str(self._directory))
        await self._transfers.run(self._command, "checkpoint", job)


def _repeated_chunks(manifest: Manifest) -> set[str]:
    """Programs often save `last.pt` and `best.pt` with the same content."""
    chunks = (manifest.chunks.get(file.sha256, ()) for file in manifest.files)
    return {chunk for chunk, count in Counter(chain.from_iterable(chunks)).items() if count > 1}


def prune_job(command: StartRun, kept: KeepSnapshots) -> PruneSnapshots:
    """Each rank deletes its own snapshots, and rank 0 also those of earlier runs."""
    return PruneSnapshots(
        prefix=_prefix(command),
        location=snapshot_location(command),
        older_than=None if command.rank else min(kept.written_by, command.token),
        keep=frozenset(kept.manifests),
    )


def snapshot_location(command: StartRun) -> str:
    """Return the `Manifest.location` of a run's snapshots."""
    return f"{TaskName.parse(command.task).id}/{command.token}/{command.rank}"


def _prefix(command: StartRun) -> str:
    return expand_uri("checkpoint", command.checkpoint_uri, command.execution.env).removesuffix("/")
