"""Hash the files of a snapshot, and upload what its store does not have."""

import asyncio
import time
from collections.abc import Container, Sequence
from dataclasses import dataclass

from edge_agent.data.checkpoints import S3Snapshots
from edge_agent.domain.file_history import ObservedFile
from edge_agent.domain.snapshot import quoted
from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.chunks import ChunkReader
from edge_agent.run_files.snapshot_cache import SnapshotCache
from edge_agent.run_files.snapshot_tree import SnapshotReader
from edge_agent.run_files.sources import Bytes, TaskFile, task_files
from intertie.base.values import changed
from intertie.model.agent_session import StartRun
from intertie.model.chunks import CHUNK_BYTES, digest_of_chunks
from intertie.model.manifest import (
    MAX_BYTES,
    MAX_FILES,
    MAX_SNAPSHOT_FILES,
    Manifest,
    encode_manifest,
    tree_size,
)
from intertie.model.spec import FileRef
from intertie.tree.bundle import MAX_UNBUNDLED, Bundle, bundle_small_files
from intertie.tree.reader import RefusedError

_BUNDLE_BYTES = 4 << 20
"""A new small file costs one bundle of about this size in the next snapshot."""


@dataclass(frozen=True, slots=True)
class PackedSnapshot:
    """A manifest and the blobs that it refers to. `size` is that of the files in bytes."""

    manifest: Bytes
    blobs: Sequence[TaskFile | Bundle]
    size: int


class SnapshotUploader:
    """Uploads the snapshots of one run. The methods raise RefusedError, IntertieError or OSError.

    `cpu_s` is the CPU time that hashing has taken.
    """

    def __init__(
        self, command: StartRun, blobs: RegionBlobs, s3: S3Snapshots, cache: SnapshotCache
    ) -> None:
        self._cache = cache
        self._command = command
        self._blobs = blobs
        self._s3 = s3
        self._digests: dict[ObservedFile, FileRef] = {}
        self._chunks: dict[str, tuple[str, ...]] = {}
        self.cpu_s = 0.0

    async def hash(
        self, tree: SnapshotReader, files: Sequence[ObservedFile], may_change: Container[str]
    ) -> tuple[FileRef, ...]:
        """Return the entries with digests, reading only files that changed.

        The chunks of large files go to the region while they are read. It is an error if a file
        changes meanwhile, unless its path is in `may_change`.
        """
        new = await asyncio.to_thread(self._find_new, files)
        digests = await asyncio.to_thread(self._hash_small, tree, new)
        send = None if self._command.checkpoint_uri else self._blobs.send_chunk
        reader = ChunkReader(tree, send)
        inodes: dict[str, str] = {}
        try:
            for file in (file for file in new if file.entry.size > CHUNK_BYTES):
                if (inode := file.entry.hardlink or file.path) not in inodes:
                    chunks = await reader.digests(file.entry, may_grow=file.path in may_change)
                    inodes[inode] = digest_of_chunks(chunks)
                    self._chunks[inodes[inode]] = chunks
                digests[file] = changed(file.entry, sha256=inodes[inode])
        finally:
            self.cpu_s += reader.cpu_s
        await asyncio.to_thread(self._keep_unchanged, tree, digests, may_change)
        return await asyncio.to_thread(tuple, map(self._digests.__getitem__, files))

    def _find_new(self, files: Sequence[ObservedFile]) -> list[ObservedFile]:
        if len(files) > MAX_SNAPSHOT_FILES:
            raise RefusedError(f"there are more than {MAX_SNAPSHOT_FILES} files")
        disk = self._command.disk
        if (size := tree_size(file.entry for file in files)) > disk:
            raise RefusedError(f"the files have {size} bytes; resources.disk allows {disk}")
        # Writes through a memory map need not change a timestamp, so open files are read again.
        known = self._digests
        self._digests = {file: known[file] for file in files if file in known and not file.is_open}
        self._chunks = self._chunks_of(list(self._digests.values()))
        return [file for file in files if file not in self._digests]

    def _hash_small(
        self, tree: SnapshotReader, files: Sequence[ObservedFile]
    ) -> dict[ObservedFile, FileRef]:
        small = [file for file in files if file.entry.size <= CHUNK_BYTES]
        started_s = time.thread_time()
        try:
            return dict(zip(small, tree.with_digests(file.entry for file in small), strict=True))
        finally:
            self.cpu_s += time.thread_time() - started_s

    def _keep_unchanged(
        self, tree: SnapshotReader, digests: dict[ObservedFile, FileRef], may_change: Container[str]
    ) -> None:
        stale = []
        for file, entry in digests.items():
            if not entry.is_file or file.path in may_change or tree.is_unchanged(entry):
                self._digests[file] = entry
            else:
                stale.append(file.path)
        if stale:
            raise RefusedError(f"{quoted(stale)} changed while it was read")

    def _chunks_of(self, entries: Sequence[FileRef]) -> dict[str, tuple[str, ...]]:
        return {e.sha256: self._chunks[e.sha256] for e in entries if e.sha256 in self._chunks}

    def pack(
        self, tree: SnapshotReader, entries: Sequence[FileRef], live: frozenset[str]
    ) -> PackedSnapshot:
        """Make the manifest of hashed entries. Blocks."""
        # A log in a bundle would make the whole bundle new each time.
        logs = live if len(live) <= MAX_UNBUNDLED else ()
        listed, bundles = bundle_small_files(tree, entries, logs, _BUNDLE_BYTES)
        chunks = self._chunks_of(entries)
        manifest = Manifest(files=tuple(listed), live=tuple(sorted(live)), chunks=chunks)
        encoded = Bytes(encode_manifest(manifest))
        if encoded.size > MAX_BYTES or len(listed) > MAX_FILES:
            raise RefusedError(f"the list of {len(entries)} files is too long")
        separate = task_files(tree, listed[len(bundles) :], chunks)
        return PackedSnapshot(encoded, [*bundles, *separate], tree_size(entries))

    async def upload(
        self,
        tree: SnapshotReader,
        snapshot: PackedSnapshot,
        now_ms: int,
        *,
        logs_only: bool,
        is_complete: bool,
    ) -> None:
        """Upload a snapshot. Digests are verified, so a file that has changed fails the upload.

        The chunks that `hash` has sent are read again only if the region has lost them.
        """
        if self._command.checkpoint_uri:
            await self._s3.upload(
                self._command,
                tree,
                snapshot.manifest,
                snapshot.blobs,
                now_ms,
                logs_only=logs_only,
                is_complete=is_complete,
            )
        else:
            await self._blobs.upload([*snapshot.blobs, snapshot.manifest])
        self.cache(snapshot.blobs)

    def cache(self, blobs: Sequence[TaskFile | Bundle]) -> None:
        """Keep only these blobs on the node, for the task's next run."""
        self._cache.replace(self._command, {blob.sha256 for blob in blobs}, blobs)
