"""Capture the files of a running task at one instant.

Most files do not change again, and are read later. The others are copied to a private file while
the task is frozen, so that a database fits its journal, and the outputs fit the checkpoint.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import BinaryIO

from edge_agent.domain.file_history import Content, ObservedFile
from edge_agent.domain.saves import name_pattern
from edge_agent.domain.snapshot import SnapshotMarks, SnapshotPolicy, quoted
from edge_agent.run_files.observer import DirectoryScan
from edge_agent.run_files.snapshot_tree import SnapshotReader
from intertie.base.values import changed
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.manifest import WORK_PREFIX
from intertie.model.outputs import unmatched_patterns
from intertie.model.task import SaveState
from intertie.model.texts import abbreviated

MAX_COPIED_BYTES, MAX_COPIED_FILES = 512 << 20, 1_000
"""They bound the pause to about a second."""
_TICK_MS = 10
_RECENT_MS = 10_000


@dataclass(slots=True)
class SnapshotCut:
    """The scans of one snapshot, and the copies of its changing files. All calls block.

    Attributes:
        inexact: Files that changed in place while they were copied.
        vanished: Files that were deleted between their scan and their copy.
    """

    tree: SnapshotReader
    saves: DirectoryScan
    outputs: DirectoryScan
    marks: SnapshotMarks
    inexact: set[str] = field(default_factory=set)
    vanished: set[str] = field(default_factory=set)

    @property
    def primary(self) -> DirectoryScan:
        """Where the program keeps its state. Without a checkpoint, that is its outputs."""
        return self.saves if self.saves.files or self.saves.deleted else self.outputs

    def files(self) -> list[ObservedFile]:
        """Return all entries, sorted by path."""
        files = {file.path: file for file in (*self.outputs.files, *self.saves.files)}
        return [files[path] for path in sorted(files.keys() - self.vanished)]

    def state_files(self) -> list[ObservedFile]:
        """Return the files of complete saves."""
        others = self.marks.live | self.marks.unfinished
        return [f for f in self.primary.files if f.path not in others and not f.entry.directory]

    def has_save(self) -> bool:
        """Return whether the checkpoint has more than logs."""
        return bool(self.saves.files and self.state_files())

    def has_new_save(self, policy: SnapshotPolicy) -> bool:
        """Return whether there is a complete save of which the stored snapshot has no version."""
        stored = {name_pattern(file.path) for file in policy.stored}
        new = (name_pattern(f.path) for f in self.state_files() if f.changed_ms)
        return self.marks.is_settled and not stored.issuperset(new)

    def is_writing_output(self, since_ms: float) -> bool:
        """Return whether an output that is no log has been opened since an instant (UTC)."""
        opened = (f for f in self.outputs.files if f.is_open and f.opened_ms > since_ms)
        return any(file.content is Content.OTHER or file.versions > 1 for file in opened)

    def saved_ms(self) -> float:
        """Return when the program last recorded its progress (UTC), or 0 if not in this run."""
        return max((f.changed_ms for f in self.state_files() or self.primary.files), default=0)

    def changing(self, files: Iterable[ObservedFile]) -> list[ObservedFile]:
        """Return the files that may change before they are uploaded, the likeliest first."""
        in_use, recent = [], []
        for file in files:
            if not (file.changed_ms and file.entry.is_file) or file.path in self.marks.unfinished:
                continue
            is_small = file.entry.size <= CHUNK_BYTES
            if file.is_open or file.content is Content.DATABASE or file.path in self.marks.live:
                if is_small or not (file.only_grows and file.content is Content.LINES):
                    in_use.append(file)
            elif file.changed_ms > self.saves.at_ms - _RECENT_MS:
                is_replaced = file.versions > 1 or bool(self.saves.deleted)
                if is_small or is_replaced:
                    recent.append(file)
        in_use.sort(key=lambda file: file.entry.size)
        recent.sort(key=lambda file: (-file.versions, -file.changed_ms))
        return in_use + recent

    def copy(
        self, files: Iterable[ObservedFile], spool: BinaryIO, is_frozen: Callable[[], bool]
    ) -> None:
        """Copy the changing ones among `files` to `spool`. Raises as `TreeReader.read`."""
        copied = []
        for file in self.changing(files)[:MAX_COPIED_FILES]:
            if self.tree.has_copy(file.entry) or spool.tell() + file.entry.size > MAX_COPIED_BYTES:
                continue
            try:
                self.tree.copy(file.entry, spool)
            except FileNotFoundError:
                self.vanished.add(file.path)
            else:
                copied.append(file)
        if not is_frozen():
            # Timestamps advance in ticks, so a further write in the same tick would not show.
            busy = (file for file in copied if file.changed_ms > self.saves.at_ms - _TICK_MS)
            self.inexact.update(file.path for file in busy if not file.only_grows)
            self.find_inexact(copied, self.tree.without_copies())

    def find_inexact(self, files: Iterable[ObservedFile], tree: SnapshotReader) -> None:
        """Mark the snapshot as doubtful if any of the files has changed in place since its scan."""
        for file in files:
            if file.entry.is_file and not (file.only_grows or tree.is_unchanged(file.entry)):
                self.inexact.add(file.path)
        if self.inexact and self.marks.state is SaveState.COMPLETE:
            reason = f"{quoted(self.inexact)} changed while it was copied"
            self.marks = changed(self.marks, state=SaveState.DOUBTFUL, reason=reason)

    def warnings(self, paths: Sequence[str]) -> list[str]:
        """Return the warnings about a run's last snapshot, given `checkpoint.paths`."""
        warnings = [self.marks.reason] if self.marks.reason else []
        if self.saves.skipped:
            warnings.append(f"not saved: {abbreviated(self.saves.skipped)}")
        work = [
            f.path for f in self.saves.files if f.path.startswith(WORK_PREFIX) and f.entry.is_file
        ]
        patterns = [path for path in paths if path != "."]
        unmatched = unmatched_patterns([WORK_PREFIX + path for path in patterns], work)
        if unmatched:
            names = quoted(patterns[index] for index in unmatched)
            warnings.append(f"the task wrote no file to {names} of checkpoint.paths")
        return warnings
