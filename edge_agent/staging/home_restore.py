"""Restore the home of a workspace, one bundle at a time, so that it need not fit into the cache."""

import asyncio
import os
import stat
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.chunks import write_chunked
from edge_agent.run_files.files import space_needed
from edge_agent.run_files.progress import TransferMeter
from edge_agent.run_files.snapshot_cache import SnapshotCache
from edge_agent.run_files.steps import StagingContext
from edge_agent.run_files.trees import remove_tree
from intertie.errors import Reason, error
from intertie.model.manifest import MAX_BYTES, Manifest, decode_manifest
from intertie.model.spec import FileRef
from intertie.model.task import Snapshot
from intertie.model.workspaces import MAX_HOME_ENTRIES
from intertie.tree.bundle import decode_header, is_bundle
from intertie.tree.paths import open_parent
from intertie.tree.writer import TreeWriter


class HomeRestorer:
    """Restores one snapshot. With `resume_from`, that may be the checkpoint of any task."""

    def __init__(self, run: StagingContext, blobs: RegionBlobs, cache: SnapshotCache) -> None:
        self._run = run
        self._blobs = blobs
        self._fetch = partial(cache.download, run.command.task)
        self._read_chunk = partial(cache.read_chunk, run.command.task)
        self._root = Path(run.directories.checkpoint)
        self._download = Path(run.directories.restored).with_name("home.part")
        # Bundles share directories, which then count repeatedly. The supervisor is exact.
        self._bytes_left = 4 * run.command.disk
        self._entries_left = MAX_HOME_ENTRIES
        self._originals: dict[tuple[str, str], str] = {}
        self._links: dict[str, str] = {}
        self._directories: list[FileRef] = []

    async def restore(self, snapshot: Snapshot) -> None:
        """Replace the content of the home. Raises as `FileStager.write` does."""
        for path in await asyncio.to_thread(list, self._root.iterdir()):
            await asyncio.to_thread(remove_tree, str(path))  # Another snapshot was damaged.
        for digest in reversed(snapshot.manifests):
            data = await self._blobs.get(digest, MAX_BYTES, self._run.command.task)
            await self._write(await asyncio.to_thread(decode_manifest, data))
        await asyncio.to_thread(self._finish)

    async def _write(self, manifest: Manifest) -> None:
        meter = TransferMeter("checkpoint")
        total = manifest.size
        done = 0

        def on_written(size: int) -> None:
            nonlocal done
            done += size
            self._run.progress(meter(done, total))

        separate = [ref for ref in manifest.files if not is_bundle(ref)]
        writer = await asyncio.to_thread(self._writer, separate)
        whole = [ref for ref in writer.files if ref.sha256 not in manifest.chunks]
        for ref in (*filter(is_bundle, manifest.files), *whole):
            try:
                await self._fetch(ref.sha256, ref.size, self._download)
                if is_bundle(ref):
                    await asyncio.to_thread(self._extract)
                else:
                    await asyncio.to_thread(writer.copy, ref, self._download)
            finally:
                self._download.unlink(missing_ok=True)
            on_written(ref.size)
        large = [ref for ref in writer.files if ref.sha256 in manifest.chunks]
        await write_chunked(writer, large, manifest.chunks, self._read_chunk, on_written)
        await asyncio.to_thread(writer.finish)

    def _extract(self) -> None:
        with self._download.open("rb") as file:
            entries, offsets = decode_header(file.readline(MAX_BYTES).removesuffix(b"\n"))
        writer = self._writer(entries)
        writer.extract(self._download, ((ref, offsets.get(ref.sha256, 0)) for ref in writer.files))
        writer.finish()

    def _writer(self, entries: Sequence[FileRef]) -> TreeWriter:
        """Return a writer for validated entries, without the further names of hard-linked files."""
        new = []
        for ref in entries:
            original = ref.path
            if ref.hardlink:
                original = self._originals.setdefault((ref.hardlink, ref.sha256), ref.path)
            if original == ref.path:
                new.append(ref)
            else:
                self._links[ref.path] = original
        self._directories += [ref for ref in entries if ref.directory and ref.mtime_ns]
        writer = TreeWriter(self._root, new, self._run.uid)
        self._bytes_left -= space_needed("home", writer)
        self._entries_left -= len(entries)
        if min(self._bytes_left, self._entries_left) < 0:
            raise error(Reason.TOO_LARGE, "The home does not fit.", remedy="Raise resources.disk.")
        return writer

    def _finish(self) -> None:
        for path, original in self._links.items():
            with (
                open_parent(self._root, original) as (source, old),
                open_parent(self._root, path, create=True, uid=self._run.uid) as (target, new),
            ):
                os.link(old, new, src_dir_fd=source, dst_dir_fd=target, follow_symlinks=False)
        for ref in self._directories:
            with open_parent(self._root, f"{ref.path}/") as (fd, _):
                os.fchmod(fd, ref.mode | stat.S_IRUSR | stat.S_IXUSR)
                os.utime(fd, ns=(ref.mtime_ns, ref.mtime_ns))
