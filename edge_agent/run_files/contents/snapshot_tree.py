"""Present the directories that a snapshot covers as one tree. All calls block.

The checkpoint directory is at the top. The output directory is below `OUTPUTS_PREFIX`, and the
work directory is below `WORK_PREFIX`.
"""

import fcntl
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from edge_agent.domain.snapshot_paths import moved, prefix_of
from intertie.model.manifest import OUTPUTS_PREFIX, WORK_PREFIX
from intertie.model.spec import FileRef
from intertie.tree.paths import ParentCache
from intertie.tree.reader import TreeReader


def snapshot_places(work: tuple[str, str]) -> dict[str, tuple[str, str]]:
    """Return `SnapshotReader.places`, given that of the work directory."""
    return {"": ("checkpoint/", ""), OUTPUTS_PREFIX: ("out/", ""), WORK_PREFIX: work}


def keep_access_time(fd: int) -> None:
    """Keep reads through a descriptor from looking like the task's (`restore_use`)."""
    with suppress(OSError):  # It needs the file's owner, or CAP_FOWNER.
        fcntl.fcntl(fd, fcntl.F_SETFL, os.O_NOATIME | os.O_NONBLOCK)


@dataclass(frozen=True)
class SnapshotReader(TreeReader):
    """Reads files by their paths in a snapshot. `root` is the run's directory.

    Attributes:
        places: For each prefix, a directory below `root` that the task cannot replace, and the
            path from there. Both are empty or end with a slash.
    """

    places: Mapping[str, tuple[str, str]] = field(default_factory=lambda: {"": ("", "")})

    def on_disk(self, entry: FileRef) -> FileRef:
        """Return the entry as it is named below `root`."""
        prefix = prefix_of(entry.path)
        return moved(entry, prefix, "".join(self.places[prefix]))

    def is_hole(self, entry: FileRef, offset: int, size: int) -> bool:
        """See `TreeReader.is_hole`."""
        return super().is_hole(self.on_disk(entry), offset, size)

    @contextmanager
    def _open(self, parents: ParentCache, entry: FileRef) -> Iterator[int]:
        with super()._open(parents, entry) as fd:
            keep_access_time(fd)
            yield fd

    def _is_unchanged(self, parents: ParentCache, entry: FileRef) -> bool:
        return super()._is_unchanged(parents, self.on_disk(entry))

    def _read(self, parents: ParentCache, entry: FileRef, offset: int, limit: int) -> bytes:
        return super()._read(parents, self.on_disk(entry), offset, limit)
