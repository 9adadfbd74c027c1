"""The disks of interrupted runs whose last snapshot is still uploading (ADR 61).

Their processes are dead, so the directories hold the snapshot until the runs are purged. A restore
on this node copies from there. After a restart of the agent, it reads from the region instead.
"""

import asyncio
import hashlib
import shutil
from collections.abc import Callable
from contextlib import suppress

from edge_agent.domain.events import RunKey
from intertie.tree.packer import PackedTree
from intertie.tree.reader import RefusedError
from intertie.tree.sources import BlobContent, FileChunk
from serverlib.model.agent_session import StartRun

_POLL_S = 0.2


class PinnedDisks:
    """The pinned disks of one node. `has_run` says whether the agent has yet to purge a run."""

    def __init__(self, has_run: Callable[[RunKey], bool]) -> None:
        self._has_run = has_run
        self._blobs: dict[RunKey, dict[str, BlobContent]] = {}

    async def pin(self, key: RunKey, tree: PackedTree, size: int) -> bool:
        """Keep a disk of `size` bytes readable, if there is space for a copy and its next save."""
        if shutil.disk_usage(tree.reader.root.parent).free < 2 * size:
            return False
        self._blobs[key] = {blob.sha256: blob for blob in await asyncio.to_thread(tree.sources)}
        return True

    def release(self, key: RunKey) -> None:
        """Drop the disk of a run that is purged."""
        self._blobs.pop(key, None)

    async def read(self, command: StartRun, sha256: str) -> bytes | None:
        """Return a blob of the disk from which a run resumes, if it is still here."""
        if command.pinned_token is None:
            return None
        blob = self._blobs.get(RunKey(command.task, command.pinned_token), {}).get(sha256)
        return None if blob is None else await asyncio.to_thread(_read_unchanged, blob)

    async def wait_for_upload(self, command: StartRun) -> None:
        """Wait until the region has the disk from which a run resumes, so that it commits first."""
        if command.pinned_token is not None:
            key = RunKey(command.task, command.pinned_token)
            while self._has_run(key):  # noqa: ASYNC110 - the core has no notifications
                await asyncio.sleep(_POLL_S)


def _read_unchanged(blob: BlobContent) -> bytes | None:
    with suppress(RefusedError, OSError):
        data = blob.read(0, blob.size)
        # The file was hashed a moment ago, and a second pass would lengthen the pause.
        if isinstance(blob, FileChunk):
            return data if blob.tree.is_unchanged(blob.entry) else None
        if hashlib.sha256(data).hexdigest() == blob.sha256:
            return data
    return None
