"""Store the blobs of checkpoints in S3 instead of the region. `intertie.tree.s3` has the layout.

The region still commits the digest of each manifest, so fencing works as for any checkpoint: a run
that was replaced can add objects, but no run resumes from them.
"""

import asyncio
import hashlib
import tempfile
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path

from edge_agent.data.jobs import GetObjects, Object, PutObjects
from edge_agent.data.transfers import Transfers
from edge_agent.run_files.cache import BlobCache
from edge_agent.run_files.snapshot_cache import SnapshotCache
from edge_agent.run_files.snapshot_tree import SnapshotReader
from edge_agent.run_files.sources import Bytes, TaskFile
from edge_agent.run_files.steps import StagingContext
from edge_agent.run_files.trees import remove_tree
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.agent_session import StartRun
from intertie.model.manifest import MAX_BYTES, Manifest
from intertie.model.names import TaskName
from intertie.model.variables import expand_uri
from intertie.tree.bundle import Bundle
from intertie.tree.reader import RefusedError
from intertie.tree.s3 import decode_index, encode_index, index_uri

_INLINE_BYTES = 32 << 20
_PREFETCH_OBJECTS = 64
KEPT_SNAPSHOTS = 3
KEPT_MS = 3_600_000
"""How long a snapshot stays after a newer one. The federation may not know the newer one yet."""


@dataclass(frozen=True, slots=True)
class _Saved:
    at_ms: int
    uris: frozenset[str]
    is_progress: bool
    is_complete: bool


class S3Snapshots:
    """Uploads the snapshots of one run, and deletes those of them that nothing can resume from."""

    def __init__(self, transfers: Transfers) -> None:
        self._transfers = transfers
        self._saved: list[_Saved] = []

    async def upload(
        self,
        command: StartRun,
        tree: SnapshotReader,
        manifest: Bytes,
        blobs: Sequence[TaskFile | Bundle],
        now_ms: int,
        *,
        logs_only: bool,
        is_complete: bool,
    ) -> None:
        """Upload a snapshot. Raises as `Transfers.run`."""
        root = _root(command)
        location = f"{TaskName.parse(command.task).id}/{command.rank}"
        objects = {f"{root}/{location}/{blob.sha256}": blob for blob in blobs}
        index = Object(
            uri=index_uri(root, manifest.sha256), data=encode_index(location, manifest.data)
        )
        uris = frozenset([*objects, index.uri])
        expired = self._count_expired(now_ms)
        saved = self._saved
        kept = saved[expired:]
        if expired and not kept[0].is_complete:  # The region keeps the last complete one too.
            kept[:0] = [each for each in saved[:expired] if each.is_complete][-1:]
        needed = uris.union(*(each.uris for each in kept))
        delete = tuple({uri for each in saved[:expired] for uri in each.uris} - needed)
        jobs = _put_jobs(tree, objects, index, delete)
        while job := await asyncio.to_thread(next, jobs, None):
            await self._transfers.run(command, "checkpoint.uri", job)
        self._saved = [*kept, _Saved(now_ms, uris, not logs_only, is_complete)]

    def _count_expired(self, now_ms: int) -> int:
        """Count the snapshots that have enough successors which are old enough to be known."""
        known = [
            number
            for number, each in enumerate(self._saved)
            if each.is_progress and now_ms - each.at_ms >= KEPT_MS
        ]
        return known[-KEPT_SNAPSHOTS] if len(known) >= KEPT_SNAPSHOTS else 0


def _put_jobs(
    tree: SnapshotReader,
    blobs: Mapping[str, TaskFile | Bundle],
    index: Object,
    delete: tuple[str, ...],
) -> Iterator[PutObjects]:
    """Yield the jobs that upload blobs to their URIs. Only the last one deletes. Blocks.

    A helper sees one of the task's directories. So it gets bundles and private copies as data.
    """
    job = PutObjects(objects=(), uid=tree.uid, skip_existing=True)
    by_root = defaultdict[str, list[Object]](list)
    inline: list[Object] = []
    for uri, blob in blobs.items():
        each = Object(uri=uri, sha256=blob.sha256, size=blob.size)
        if isinstance(blob, TaskFile) and not tree.has_copy(blob.entry):
            root, file = tree.locate(blob.entry)
            by_root[str(root)].append(changed(each, file=file, offset=blob.start))
            continue
        data = blob.read(0, blob.size)
        if hashlib.sha256(data).hexdigest() != blob.sha256:
            raise RefusedError("a file changed while it was read")
        if inline and sum(other.size for other in inline) + blob.size > _INLINE_BYTES:
            yield changed(job, objects=tuple(inline))
            inline = []
        inline.append(changed(each, data=data))
    last_root, last = by_root.popitem() if by_root else ("", [])
    for directory, objects in by_root.items():
        yield changed(job, root=directory, objects=tuple(objects))
    yield changed(job, root=last_root, objects=(*last, *inline, index), delete=delete)


@dataclass(frozen=True, slots=True)
class StoredSnapshot:
    """A snapshot in S3: each rank's manifest, its objects by digest, and where `get` puts them."""

    ranks: list[Manifest]
    objects: Mapping[str, Object]
    blobs: BlobCache
    get: Callable[[Sequence[Object]], Awaitable[None]]

    async def fetch(self, task: str, cache: SnapshotCache) -> None:
        """Put all objects into `blobs`, downloading those that are not cached."""
        missing = [
            blob
            for sha256, blob in self.objects.items()
            if not await cache.copy(task, sha256, blob.size, self.blobs.partial_path(sha256))
        ]
        if missing:
            await self.get(missing)

    async def prefetch(
        self, command: StartRun, sizes: Mapping[str, int], cache: SnapshotCache
    ) -> None:
        """Download some objects into `cache`, in batches so that a cancellation loses little."""
        pending = iter(sizes.items())
        while batch := dict(islice(pending, _PREFETCH_OBJECTS)):
            await self.get([self.objects[sha256] for sha256 in batch])
            await cache.prefetch(command, batch, partial(read_fetched, self.blobs))
            for sha256 in batch:
                await asyncio.to_thread(self.blobs.partial_path(sha256).unlink)


@asynccontextmanager
async def open_snapshot(
    transfers: Transfers, run: StagingContext, digests: Sequence[str], parent: Path
) -> AsyncIterator[StoredSnapshot | None]:
    """Read the manifests of a snapshot, and give it a temporary directory below `parent`.

    Yields:
        None if the manifests are not in S3, as when the task resumes from one that had no
        `checkpoint.uri`.

    Raises:
        IntertieError: NOT_FOUND or DIGEST_MISMATCH for a damaged snapshot; see `Transfers.run`.
    """
    command, directory = run.command, Path(tempfile.mkdtemp(prefix=".restore-", dir=parent))
    root, parts = _root(command), directory / "parts"

    async def get(objects: Sequence[Object]) -> None:
        job = GetObjects(objects=tuple(objects), target=str(parts))
        await transfers.run(command, "checkpoint", job, progress=run.progress)

    try:
        directory.chmod(0o711)
        parts.mkdir(mode=0o700)
        try:
            await get(
                [Object(uri=index_uri(root, each), size=2 * MAX_BYTES) for each in set(digests)]
            )
        except IntertieError as exc:
            if exc.reason is not Reason.NOT_FOUND:
                raise
            yield None
            return
        ranks = [decode_index(each, (parts / each).read_bytes()) for each in digests]
        for each in set(digests):
            (parts / each).unlink()
        blobs = {
            sha256: Object(uri=f"{root}/{location}/{sha256}", sha256=sha256, size=size)
            for location, manifest in ranks
            for sha256, size in manifest.blobs.items()
        }
        manifests = [manifest for _, manifest in ranks]
        yield StoredSnapshot(manifests, blobs, BlobCache(directory, 1 << 62), get)
    finally:
        await asyncio.to_thread(remove_tree, str(directory))


async def already_fetched(_sha256: str, _size: int, _path: Path) -> None:
    """Do nothing, because `StoredSnapshot` has already downloaded every blob of its cache."""


async def read_fetched(cache: BlobCache, sha256: str, _size: int) -> Sequence[bytes]:
    """Return a chunk that `StoredSnapshot` has downloaded and verified."""
    return [await asyncio.to_thread(cache.partial_path(sha256).read_bytes)]


def _root(command: StartRun) -> str:
    return expand_uri("checkpoint", command.checkpoint_uri, command.execution.env).removesuffix("/")
