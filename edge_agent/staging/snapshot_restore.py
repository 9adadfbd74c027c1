"""Write the files of a snapshot back into the directories that they came from."""

import asyncio
import os
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from edge_agent.domain.snapshot import quoted
from edge_agent.run_files.directories import RunDirectories
from edge_agent.run_files.files import FileStager
from edge_agent.run_files.results import WorkDirectory
from edge_agent.run_files.snapshot_tree import SnapshotReader, prefix_of, snapshot_places
from edge_agent.run_files.trees import remove_tree
from edge_agent.supervisor.machine.project_quota import ENTRY_BYTES
from intertie.base.values import Value
from intertie.errors import IntertieError
from intertie.model.manifest import WORK_PREFIX, count_directories, tree_size
from intertie.model.spec import FileRef
from intertie.tree.paths import local_name, open_parent
from intertie.tree.writer import restore_order


class Restored(Value, frozen=True, kw_only=True):
    """The snapshot that a run restored or last stored. It survives a restart of the agent.

    `borrowed` are files of other ranks. They stay out of this rank's snapshots unless it changes
    them, or its stale copies would hide the owner's newer versions. An added `last.ckpt` is
    borrowed for the same reason.
    """

    step: int = 0
    own: tuple[FileRef, ...] = ()
    borrowed: tuple[FileRef, ...] = ()
    warnings: tuple[str, ...] = ()
    home_bytes: int = 0
    """The disk usage of a workspace's home, as the supervisor counts it."""

    @property
    def borrowed_bytes(self) -> int:
        """The most space that `borrowed` take. It does not count towards `resources.disk`."""
        entries = len(self.borrowed) + count_directories(self.borrowed)
        return tree_size(self.borrowed) + entries * ENTRY_BYTES

    def write(self, directories: RunDirectories) -> None:
        """Store it where the task cannot change it. Blocks."""
        partial = Path(f"{directories.restored}.part")
        partial.write_bytes(msgspec.json.encode(self))
        partial.replace(directories.restored)

    @staticmethod
    def read(directories: RunDirectories) -> "Restored":
        """Load it; empty if nothing was restored. Blocks."""
        try:
            return msgspec.json.decode(Path(directories.restored).read_bytes(), type=Restored)
        except (OSError, msgspec.DecodeError):
            return Restored()


class SnapshotWriter:
    """Writes up to `max_bytes` for a run that has not started. `reader` reads them back."""

    def __init__(self, work: WorkDirectory, stager: FileStager, max_bytes: int) -> None:
        self._work = work
        self._stager = stager
        self._max_bytes = max_bytes
        root = Path(work.directories.root)
        place = work.place
        if work.in_image is not None:  # The start of the container moves them to its own layer.
            place = f"{Path(work.directories.restored_layer).relative_to(root)}/", work.in_image
        self.reader = SnapshotReader(root, places=snapshot_places(place))

    async def write(self, files: Sequence[FileRef]) -> None:
        """Write entries of a snapshot. Raises as `FileStager.write`."""
        left_bytes = self._max_bytes
        work = [self.reader.on_disk(f) for f in files if prefix_of(f.path) == WORK_PREFIX]
        created = await asyncio.to_thread(_missing_paths, self.reader.root, work)
        try:
            for root, entries in await asyncio.to_thread(self._by_directory, files):
                await self._stager.write(root, entries, self._work.tree.uid, left_bytes)
                left_bytes -= tree_size(entries)
        except IntertieError:
            # The caller may try another snapshot, which must not be mixed with this one.
            await asyncio.to_thread(self._clear, created)
            raise

    def replaced_uploads(self, files: Sequence[FileRef]) -> tuple[str, ...]:
        """Return a warning if the snapshot has its own version of uploaded files. Blocks."""
        replaced = []
        for entry in files:
            if entry.is_file and prefix_of(entry.path) == WORK_PREFIX:
                path = self.reader.on_disk(entry).path
                with suppress(OSError), open_parent(self.reader.root, path) as (parent, name):
                    os.lstat(name, dir_fd=parent)
                    replaced.append(entry.path)
        return (f"the snapshot replaced the uploaded {quoted(replaced)}",) if replaced else ()

    def _by_directory(self, files: Sequence[FileRef]) -> list[tuple[Path, list[FileRef]]]:
        """The work directory comes last, because `_clear` cannot bring back replaced uploads."""
        trees = defaultdict[Path, list[FileRef]](list)
        for entry in sorted(files, key=lambda entry: prefix_of(entry.path) == WORK_PREFIX):
            root, located = self.reader.locate(entry)
            trees[root].append(located)
        for root in trees:
            root.mkdir(exist_ok=True)
        return list(trees.items())

    def restore_order(self, order: Sequence[str]) -> None:
        """Apply `Manifest.order` to the written files. Blocks."""
        paths = [self.reader.on_disk(FileRef(path=path)).path for path in order]
        restore_order(self.reader.root, paths)

    def _clear(self, created: Iterable[Path]) -> None:
        for path in created:
            remove_tree(str(path))
        directories = self._work.directories
        for directory in (directories.checkpoint, directories.out, directories.restored_layer):
            for path in Path(directory).glob("*"):
                remove_tree(str(path))


def _missing_paths(root: Path, files: Iterable[FileRef]) -> set[Path]:
    """Return the outermost paths that writing the files would create. Blocks."""
    missing = set()
    for file in files:
        path = root
        for name in local_name(file.path).split("/"):
            path /= name
            if path.is_symlink():
                break
            if not path.exists():
                missing.add(path)
                break
    return missing
