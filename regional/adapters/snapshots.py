"""Delete superseded checkpoint snapshots within hours, instead of after `blob.retention`.

The candidates are kept in memory. Those that a restart forgets expire like any other blob.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

from intertie.base.interfaces import Change, Clock, Delete, Put, ShardCommit
from intertie.errors import IntertieError, Reason
from intertie.model.agent_session import CheckpointOffer
from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.model.validate.limits import MAX_CHECKPOINT_COPIES
from regional.domain.rows import SHARD
from serverlib.blobs.service import TOUCH_AFTER_MS
from serverlib.blobs.store import BlobStore
from serverlib.runtime.commit_loop import CommitLoop

KEPT = "kept_snapshot"
"""Row kind: a requested manifest, with the UTC time until which its snapshot must be kept."""
MIN_AGE_MS = 2 * TOUCH_AFTER_MS
"""A blob of this age was not requested in the last hour, so no upload is about to refer to it."""
MAX_TRACKED = 100_000
COPY_KEEP_MS = 86_400_000
"""How long a snapshot is kept for a copy, unless the copies of newer ones begin."""
_UNREADABLE = {Reason.NOT_FOUND, Reason.TOO_LARGE, Reason.INVALID_FIELD}
"""Errors that mean a manifest is not stored here or is unusable, so it references no files."""

K = TypeVar("K")


class Snapshots:
    """Tracks which snapshots were superseded, and which ones a user has asked for.

    Args:
        commit_loop: Provides the store and its epoch.
        blobs: Holds the snapshots.
        clock: The time source.
        keep_ms: How long a snapshot is kept after a request.
    """

    def __init__(
        self, commit_loop: CommitLoop, blobs: BlobStore, clock: Clock, keep_ms: int
    ) -> None:
        self._commit_loop = commit_loop
        self._blobs = blobs
        self._clock = clock
        self._keep_ms = keep_ms
        self._newest: dict[tuple[str, str, str], str] = {}
        self._superseded: dict[str, str] = {}
        self._copying: dict[str, deque[tuple[int, tuple[str, ...]]]] = {}

    def on_offer(self, node: str, offer: CheckpointOffer) -> None:
        """Note a rank's new snapshot, which supersedes its previous one."""
        rank = (node, offer.task, str(offer.token))
        if previous := self._newest.pop(rank, ""):
            _remember(self._superseded, previous, "")
        self._superseded.pop(offer.manifest, None)
        _remember(self._newest, rank, offer.manifest)
        if offer.full_manifest:
            self.supersede(offer.full_manifest)  # It stays for as long as its run refers to it.

    def supersede(self, manifest: str) -> None:
        """Note a snapshot that a later run has replaced."""
        _remember(self._superseded, manifest, "")

    async def keep(self, manifests: Iterable[str]) -> None:
        """Durably protect snapshots from deletion, because a waiting task may resume from them."""
        until = b"%d" % (self._clock.now().utc_ms + self._keep_ms)
        await self._commit([Put(KEPT, manifest, until) for manifest in manifests])

    def keep_for_copy(self, task: str, manifests: Iterable[str]) -> None:
        """Protect snapshots from `sweep` while other regions copy them."""
        copies = self._copying.setdefault(task, deque(maxlen=MAX_CHECKPOINT_COPIES - 1))
        copies.append((self._clock.now().utc_ms + COPY_KEEP_MS, tuple(manifests)))

    async def sweep(self, collect: Callable[[str, int], Awaitable[bool]]) -> int:
        """Delete superseded snapshots, and return the number of deleted blobs.

        Args:
            collect: Deletes a blob unless it is needed or is newer than the given UTC time.
        """
        now_ms = self._clock.now().utc_ms
        kept: set[str] = set()
        async for row in self._commit_loop.store.scan(SHARD, KEPT):
            if int(row.body) < now_ms:
                await self._commit([Delete(KEPT, row.key)])
            else:
                kept.add(row.key)
        self._copying = {task: c for task, c in self._copying.items() if c[-1][0] >= now_ms}
        for manifest in {m for each in self._copying.values() for _, ms in each for m in ms}:
            kept.update([manifest], await files_of(self._blobs, manifest))
        count = 0
        for manifest in [each for each in self._superseded if each not in kept]:
            files = await files_of(self._blobs, manifest)
            if await collect(manifest, now_ms - MIN_AGE_MS):
                count += 1 + sum([await collect(f, now_ms - MIN_AGE_MS) for f in files - kept])
            elif files:
                continue  # It is still the fallback of its run, or too new.
            self._superseded.pop(manifest, None)
        return count

    async def _commit(self, changes: list[Change]) -> None:
        epoch = self._commit_loop.heads[SHARD].epoch
        await self._commit_loop.store.commit([ShardCommit(SHARD, epoch, 0, changes)])


async def files_of(blobs: BlobStore, manifest: str) -> set[str]:
    """Return the digests of a snapshot's blobs, or nothing if its manifest is not stored here."""
    try:
        decoded = await asyncio.to_thread(decode_manifest, await blobs.get(manifest, MAX_BYTES))
    except IntertieError as exc:
        if exc.reason not in _UNREADABLE:
            raise
        return set()
    return set(decoded.blobs)


def _remember(items: dict[K, str], key: K, value: str) -> None:
    items[key] = value
    if len(items) > MAX_TRACKED:
        del items[next(iter(items))]
