"""Find the blobs of a task's checkpoint, so that a digest alone gives no access to a blob."""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Mapping

from intertie.errors import IntertieError, Reason, error
from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.model.task import CheckpointRef
from serverlib.blobs.store import BlobStore

MAX_CACHED_BLOBS = 600_000
"""Both snapshots of a checkpoint of 2 TiB."""


class CheckpointIndex:
    """Caches manifests. A download can therefore finish while the task commits newer snapshots.

    `keep` protects the loaded snapshots from deletion (`regional.adapters.snapshots`), and
    `keep_for_copy` does so only while another region copies them.
    """

    def __init__(
        self,
        blobs: BlobStore,
        keep: Callable[[Iterable[str]], Awaitable[None]],
        keep_for_copy: Callable[[str, Iterable[str]], None] = lambda _task, _manifests: None,
    ) -> None:
        self._keep = keep
        self._keep_for_copy = keep_for_copy
        self._blobs = blobs
        self._sizes: OrderedDict[tuple[str, str], int] = OrderedDict()

    def cached_size(self, task: str, sha256: str) -> int | None:
        """Return the size of a blob in a loaded checkpoint of the task, or None for other blobs."""
        return self._sizes.get((task, sha256))

    async def load(
        self, task: str, *refs: CheckpointRef | None, for_copy: bool = False
    ) -> Mapping[str, int]:
        """Return the size of each blob of all snapshots, and restart their retention period.

        It reads only the manifests, because a request waits for it, and 1 TiB has 131,072 chunks.

        Raises:
            IntertieError: NOT_FOUND if no manifest is stored here.
        """
        sizes: dict[str, int] = {}
        manifests = {m for ref in refs if ref for s in ref.snapshots for m in s.manifests}
        for digest in manifests:
            try:
                data = await self._blobs.get(digest, MAX_BYTES)
                sizes |= await asyncio.to_thread(_blobs_of, data)
                sizes[digest] = len(data)
            except IntertieError as exc:
                if exc.reason not in (Reason.NOT_FOUND, Reason.INVALID_FIELD):
                    raise
        if not sizes:
            raise error(Reason.NOT_FOUND, f"The region no longer has the checkpoint of {task}.")
        if for_copy:  # Every snapshot is copied, so retaining them would fill the disk.
            self._keep_for_copy(task, manifests)
        else:
            await self._keep(manifests)
        for digest, size in sizes.items():
            self._sizes[task, digest] = size
        while len(self._sizes) > MAX_CACHED_BLOBS:
            self._sizes.popitem(last=False)
        return sizes


def _blobs_of(manifest: bytes) -> dict[str, int]:
    return decode_manifest(manifest).blobs
