"""Present the directories that a snapshot covers as one tree. All calls block.

The checkpoint directory is at the top. The output directory is below `OUTPUTS_PREFIX`, and the
selected files of the work directory are below `WORK_PREFIX`.
"""

import os
import posixpath
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import BinaryIO

from edge_agent.run_files.directories import INSIDE, has_entries
from edge_agent.run_files.image_users import run_tree
from edge_agent.run_files.results import WorkDirectory
from intertie.base.values import changed
from intertie.model.agent_session import StartRun
from intertie.model.manifest import OUTPUTS_PREFIX, WORK_PREFIX
from intertie.model.outputs import MAX_MATCH_STEPS, OutputPatterns
from intertie.model.spec import FileRef
from intertie.model.texts import relative_path_error
from intertie.tree.paths import ParentCache
from intertie.tree.reader import Listing, Pace, RefusedError, Select, TreeReader

_COPY_BYTES = 1 << 20


def prefix_of(path: str) -> str:
    """Return the prefix of a snapshot's path. It is empty for the checkpoint directory."""
    return next(filter(path.startswith, (OUTPUTS_PREFIX, WORK_PREFIX)), "")


def moved(entry: FileRef, old: str, new: str) -> FileRef:
    """Return an entry with another prefix."""
    if old == new:
        return entry
    hardlink = entry.hardlink and new + entry.hardlink.removeprefix(old)
    return changed(entry, path=new + entry.path.removeprefix(old), hardlink=hardlink)


def without_outputs(files: Sequence[FileRef], start: StartRun) -> list[FileRef]:
    """Return the files of the checkpoint directory and of `checkpoint.paths`."""
    paths = [posixpath.normpath(WORK_PREFIX + path) for path in start.checkpoint_paths]
    saved = OutputPatterns(paths, MAX_MATCH_STEPS)
    return [f for f in files if not prefix_of(f.path) or saved.matching(f.path)]


def snapshot_places(work: tuple[str, str]) -> dict[str, tuple[str, str]]:
    """Return `SnapshotReader.places`, given that of the work directory."""
    return {"": ("checkpoint/", ""), OUTPUTS_PREFIX: ("out/", ""), WORK_PREFIX: work}


@dataclass(frozen=True)
class SnapshotReader(TreeReader):
    """Reads files by their paths in a snapshot. `root` is the run's directory.

    Attributes:
        places: For each prefix, a directory below `root` that the task cannot replace, and the
            path from there. Both are empty or end with a slash.
        copies: The file and offset of a private copy, for files that have one.
    """

    places: Mapping[str, tuple[str, str]] = field(default_factory=lambda: {"": ("", "")})
    copies: dict[str, tuple[BinaryIO, int]] = field(default_factory=dict)

    def locate(self, entry: FileRef) -> tuple[Path, FileRef]:
        """Return a directory that is safe to mount, and the entry as it is named in there."""
        prefix = prefix_of(entry.path)
        directory, below = self.places[prefix]
        return self.root / directory, moved(entry, prefix, below)

    def on_disk(self, entry: FileRef) -> FileRef:
        """Return the entry as it is named below `root`."""
        prefix = prefix_of(entry.path)
        return moved(entry, prefix, "".join(self.places[prefix]))

    def has_copy(self, entry: FileRef) -> bool:
        """Return whether the file is read from a private copy."""
        return (entry.hardlink or entry.path) in self.copies

    def copy(self, entry: FileRef, spool: BinaryIO) -> None:
        """Append a file to `spool`, and read it from there from now on. Raises as `read`."""
        start = spool.tell()
        ranges = ((entry, offset, _COPY_BYTES) for offset in range(0, entry.size, _COPY_BYTES))
        spool.writelines(self.read_ranges(ranges))
        spool.flush()
        if spool.tell() != start + entry.size:
            raise RefusedError(f"{entry.path!r} changed while it was read")
        self.copies[entry.hardlink or entry.path] = spool, start

    def without_copies(self) -> "SnapshotReader":
        """Return a new reader of the task's own files."""
        return replace(self, copies={})

    def is_hole(self, entry: FileRef, offset: int, size: int) -> bool:
        """Return whether a range of a file is known to have no data. Copies have no holes."""
        return not self.has_copy(entry) and super().is_hole(self.on_disk(entry), offset, size)

    def _is_unchanged(self, parents: ParentCache, entry: FileRef) -> bool:
        try:
            return self.has_copy(entry) or super()._is_unchanged(parents, self.on_disk(entry))
        except FileNotFoundError:
            return False

    def _read(self, parents: ParentCache, entry: FileRef, offset: int, limit: int) -> bytes:
        if not self.has_copy(entry):
            return super()._read(parents, self.on_disk(entry), offset, limit)
        spool, start = self.copies[entry.hardlink or entry.path]
        return os.pread(spool.fileno(), min(limit, entry.size - offset), start + offset)


class SnapshotTree:
    """Lists what the snapshots of a run contain. The methods raise as `TreeReader.scan` does."""

    def __init__(self, command: StartRun, work: WorkDirectory, max_entries: int) -> None:
        self._command = command
        self._work = work
        self._max_entries = max_entries
        self._directories = directories = work.directories
        self._checkpoint = run_tree(directories.checkpoint, work.tree.uid, INSIDE.checkpoint)
        self._out = run_tree(directories.out, work.tree.uid, INSIDE.out)
        places = snapshot_places(work.place)
        self.reader = SnapshotReader(
            Path(directories.root), work.tree.uid, other_uids=work.tree.other_uids, places=places
        )

    def saves(self, pace: Pace) -> Listing:
        """List the checkpoint directory and `checkpoint.paths`."""
        listing = self._checkpoint.scan(self._not_ignored(), self._max_entries, pace)
        work = self._work.saved(self._command.checkpoint_paths, self._not_ignored())
        return _joined({"": listing.entries, WORK_PREFIX: work}, listing.skipped)

    def outputs(self, pace: Pace) -> Listing:
        """List the output directory and the declared outputs in the work directory."""
        listing = self._out.scan(self._not_ignored(), self._max_entries, pace)
        is_alone = not has_entries(self._directories.out)
        work = self._work.declared(self._command.outputs, self._not_ignored(), is_alone=is_alone)
        return _joined({OUTPUTS_PREFIX: listing.entries, WORK_PREFIX: work}, listing.skipped)

    def _not_ignored(self) -> Select:
        patterns = [p if "/" in p else f"**/{p}" for p in self._command.checkpoint_ignore]
        ignored = OutputPatterns(patterns, MAX_MATCH_STEPS)
        return lambda path, _is_directory: not (patterns and ignored.selects(path))


def _joined(trees: Mapping[str, Sequence[FileRef]], skipped: Iterable[str]) -> Listing:
    entries, problems = [], list(skipped)
    for prefix, tree in trees.items():
        for entry in tree:
            if not prefix and prefix_of(f"{entry.path}/"):
                problems.append(f"{entry.path!r} has a reserved name")
            elif prefix and (problem := relative_path_error(prefix + entry.path)):
                problems.append(problem)
            else:
                entries.append(moved(entry, "", prefix))
    return Listing(tuple(entries), tuple(problems))
