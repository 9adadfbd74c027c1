"""Copy snapshots and outputs from another region, in parallel and only once for each project.

A digest in that region's manifest may name a blob of another project that this region already has.
The other region must therefore send every blob once for each project, which proves that it knows
more than the digest. These receipts are stored, so a transfer also resumes after a restart.
"""

import asyncio
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from weakref import WeakValueDictionary

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Change, Clock, Delete, Put, ShardCommit
from intertie.errors import Reason, error
from intertie.model.manifest import MAX_BYTES, decode_manifest
from regional.domain.rows import SHARD
from serverlib.blobs.progress import SharedProgress
from serverlib.blobs.service import TOUCH_AFTER_MS
from serverlib.blobs.store import BlobStore
from serverlib.runtime.commit_loop import CommitLoop

RECEIVED = "received_blob"
"""Row kind, with the key PROJECT/DIGEST: another region has sent this content for the project."""
MAX_TRANSFERS = 8
"""How many blobs of one snapshot are copied at once."""
MAX_BLOBS = 1 << 21
"""The chunks of 16 TiB. It bounds the memory that another region's manifests can take."""

CopyBlob = Callable[[str, int | None, Callable[[int], None]], Awaitable[None]]
"""Copies the blob with a digest and, if known, a size. It calls back with each new offset."""


@dataclass(slots=True)
class TransferProgress:
    """`done_bytes` includes the `skipped_bytes` that the region had before the transfer."""

    total_bytes: int = 0
    done_bytes: int = 0
    skipped_bytes: int = 0


@dataclass(slots=True)
class _Check:
    """Until `expires_ms` (UTC), the project is known to have a blob."""

    project: str
    expires_ms: int = 0


class SnapshotTransfer:
    """Fetches snapshots into `blobs`, and keeps its receipts in the store of `commit_loop`."""

    def __init__(self, commit_loop: CommitLoop, blobs: BlobStore, clock: Clock) -> None:
        self._commit_loop = commit_loop
        self._blobs = blobs
        self._clock = clock
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._progress = SharedProgress()
        self._checks: dict[str, _Check] = {}
        """By digest, for unfinished transfers. Looking up every chunk again after an outage could
        take longer than a flapping link stays up."""
        blobs.on_deleted.append(lambda sha256: self._checks.pop(sha256, None))

    async def list_blobs(
        self, project: str, manifests: Sequence[str], copy: CopyBlob, *, max_bytes: int
    ) -> dict[str, int]:
        """Fetch the manifests of a snapshot, and return the size of each blob that they list.

        Raises:
            IntertieError: TOO_LARGE if the blobs of one manifest exceed `max_bytes`, or all list
                more than `MAX_BLOBS`; INVALID_FIELD for an invalid manifest; the error of `copy`.
            StoreUnavailableError: The region's store or blob root has failed.
        """
        sizes: dict[str, int] = {}
        for manifest in dict.fromkeys(manifests):
            of_rank = await self._blobs_of(project, manifest, copy)
            if sum(of_rank.values()) > max_bytes:
                raise error(Reason.TOO_LARGE, f"The snapshot has more than {max_bytes} bytes.")
            sizes |= of_rank
            if len(sizes) > MAX_BLOBS:
                raise error(Reason.TOO_LARGE, f"The snapshot has more than {MAX_BLOBS} blobs.")
        return sizes

    async def fetch_blobs(
        self,
        project: str,
        sizes: Mapping[str, int],
        copy: CopyBlob,
        *,
        progress: TransferProgress,
        own: Container[str] = (),
    ) -> None:
        """Return when the region has all these blobs for the project.

        Args:
            project: The project that the snapshot belongs to.
            sizes: The result of `list_blobs`.
            copy: Copies one blob from the other region.
            progress: Is updated during the transfer.
            own: Digests of blobs that the project has written in this region.

        Raises:
            IntertieError: The first error of `copy`.
            StoreUnavailableError: The region's store or blob root has failed.
        """
        progress.total_bytes = sum(sizes.values())
        pending = await asyncio.to_thread(self._unchecked, project, sizes)
        progress.skipped_bytes = progress.total_bytes - sum(map(sizes.__getitem__, pending))
        progress.done_bytes = progress.skipped_bytes

        async def work(digests: Iterator[str]) -> None:
            counted = 0

            def count(offset: int) -> None:
                nonlocal counted
                progress.done_bytes += offset - counted
                counted = offset

            for sha256 in digests:
                counted = 0
                # It is added first, so that a deletion from now on removes it.
                check = self._checks[sha256] = _Check(project)
                fetch = partial(copy, sha256, sizes[sha256])
                if not await self.fetch_once(project, sha256, fetch, count, is_own=sha256 in own):
                    progress.skipped_bytes += sizes[sha256]
                check.expires_ms = self._clock.now().utc_ms + TOUCH_AFTER_MS
                count(sizes[sha256])

        shared = iter(pending)
        workers = [asyncio.create_task(work(shared)) for _ in range(MAX_TRANSFERS)]
        try:
            await asyncio.gather(*workers)
        finally:
            await cancel_and_wait(*workers)
        for sha256 in sizes:
            self._checks.pop(sha256, None)

    async def fetch_once(
        self,
        project: str,
        sha256: str,
        fetch: Callable[[Callable[[int], None]], Awaitable[None]],
        on_offset: Callable[[int], None],
        *,
        is_own: bool = False,
    ) -> bool:
        """Call `fetch` unless this region stores the blob for the project. Return True if called.

        Concurrent callers share one transfer and its offsets: for example the members of an array,
        or the reader of an output and its second copy.
        """
        key = f"{project}/{sha256}"
        lock = self._locks.setdefault(key, asyncio.Lock())
        async with self._progress.watching(key, on_offset), lock:
            if await self._has(project, sha256, is_own=is_own):
                return False
            await fetch(partial(self._progress.report, key))
            await self._commit(Put(RECEIVED, key, b"1"))
            return True

    def _unchecked(self, project: str, digests: Iterable[str]) -> list[str]:
        """Return the digests that no interrupted transfer has recently checked or fetched."""
        now_ms = self._clock.now().utc_ms
        checks = ((sha256, self._checks.get(sha256)) for sha256 in digests)
        return [
            sha256
            for sha256, check in checks
            if check is None or check.project != project or check.expires_ms <= now_ms
        ]

    async def _blobs_of(self, project: str, manifest: str, copy: CopyBlob) -> dict[str, int]:
        """Fetch a manifest, and return the size of each blob that it lists."""
        await self.fetch_once(project, manifest, partial(copy, manifest, None), lambda _: None)
        data = await self._blobs.get(manifest, MAX_BYTES)
        return dict((await asyncio.to_thread(decode_manifest, data)).blobs)

    async def _has(self, project: str, sha256: str, *, is_own: bool) -> bool:
        """Return whether the project may use a stored blob. If so, restart its retention."""
        store = self._commit_loop.store
        if not is_own and await store.get(SHARD, RECEIVED, f"{project}/{sha256}") is None:
            return False
        await self._blobs.touch(sha256, self._clock.now().utc_ms - TOUCH_AFTER_MS)
        return (await self._blobs.stat([sha256]))[0].exists

    async def sweep(self) -> int:
        """Delete the receipts of deleted blobs, and return their number."""
        count, now_ms = 0, self._clock.now().utc_ms
        self._checks = {key: each for key, each in self._checks.items() if each.expires_ms > now_ms}
        async for row in self._commit_loop.store.scan(SHARD, RECEIVED):
            if not (await self._blobs.stat([row.key.rpartition("/")[2]]))[0].exists:
                await self._commit(Delete(RECEIVED, row.key))
                count += 1
        return count

    async def _commit(self, change: Change) -> None:
        epoch = self._commit_loop.heads[SHARD].epoch
        await self._commit_loop.store.commit([ShardCommit(SHARD, epoch, 0, [change])])
