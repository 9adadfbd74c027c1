"""Judges which blobs of a region's root its runs need.

Of a live run: its files and data, and its checkpoint. Of an ended one, as long as it is kept: its
logs and outputs, and both snapshots of its checkpoint, which this or another task may resume
from. Whoever asks for a blob meanwhile renews it (`intertie.blobs.service`), and what a node
lacks is fetched from the federation again. Must not delete anything itself.
"""

from collections.abc import Iterator

from intertie.blobs.store import BlobStore
from intertie.errors import IntertieError, Reason
from intertie.model.inputs import staged_files
from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.ports import Store
from intertie.store.codec import decoder
from regional.domain.core import DONE, RUN, SHARD
from regional.domain.nodes.fencing import UNFENCED
from regional.domain.runs.run import RegionRun

_UNREADABLE = {Reason.NOT_FOUND, Reason.TOO_LARGE, Reason.INVALID_FIELD}
"""A manifest that is elsewhere yet, or that nobody could go on from: it says nothing of files."""

_decode = decoder(RegionRun)


class BlobNeeds:
    """See the module's text; `let_go` is the collector's judge.

    All runs are read once for a sweep, which is known by the age of what it looks for.

    Args:
        store: where runs are.
        blobs: the region's blob root.
    """

    def __init__(self, store: Store, blobs: BlobStore) -> None:
        self._store = store
        self._blobs = blobs
        self._read_for_ms = -1
        self._needed: frozenset[bytes] = frozenset()

    async def let_go(self, sha256: str, before_utc_ms: int) -> bool:
        """Whether no run needs a blob and nobody has asked for it since; the caller holds it."""
        if before_utc_ms != self._read_for_ms:
            self._needed = await self._all_needed()
            self._read_for_ms = before_utc_ms
        if bytes.fromhex(sha256) in self._needed:
            return False
        return await self._blobs.is_aged(sha256, before_utc_ms)

    async def _all_needed(self) -> frozenset[bytes]:
        needed: set[str] = set()
        manifests: set[str] = set()
        for kind in (RUN, DONE, UNFENCED):
            async for row in self._store.scan(SHARD, kind):
                run = _decode(row.body)
                needed.update(_own(run))
                if run.checkpoint is not None:
                    manifests.update(*(s.manifests for s in run.checkpoint.snapshots))
        for manifest in manifests:
            needed.update(await self._files_of(manifest))
        return frozenset(bytes.fromhex(sha256) for sha256 in needed | manifests)

    async def _files_of(self, manifest: str) -> list[str]:
        try:
            files = decode_manifest(await self._blobs.get(manifest, MAX_BYTES)).files
        except IntertieError as fault:
            if fault.reason not in _UNREADABLE:
                raise
            return []
        return [ref.sha256 for ref in files]


def _own(run: RegionRun) -> Iterator[str]:
    """The digests that a run names itself."""
    for file in (*run.logs, *run.outputs):
        yield file.sha256
    if run.is_live:
        yield from (ref.sha256 for ref in staged_files(run.spec))
        if run.spec.run.function:
            yield run.spec.run.function
