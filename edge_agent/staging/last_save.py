"""Keep a copy of the last complete save on the node, for programs that overwrite or delete it.

It is uploaded only if the run ends within the next save. Without it, that would cost the work
since the last snapshot.
"""

from typing import BinaryIO

from edge_agent.domain.file_history import ObservedFile
from edge_agent.domain.snapshot import RunEnding, SnapshotPolicy
from edge_agent.staging.snapshot_cut import SnapshotCut
from intertie.base.values import changed
from intertie.model.task import SaveState

MAX_BYTES = 256 << 20


class LastSave:
    """The local copy of one run's last save. Times are UTC milliseconds. The methods block."""

    def __init__(self, disk_bytes: int) -> None:
        self.max_bytes = min(MAX_BYTES, disk_bytes)
        """A sparse file takes none of the run's disk, but its copy takes its full size."""
        self._copy: tuple[SnapshotCut, BinaryIO] | None = None
        self._files: set[ObservedFile] = set()
        self.not_before_ms = 0.0

    def is_due(self, poll: SnapshotCut) -> bool:
        """Return whether a poll shows a new complete save that the next one will destroy."""
        if not poll.marks.is_settled or poll.saves.at_ms < self.not_before_ms:
            return False
        is_replaced = any(file.versions > 1 for file in poll.state_files())
        if not (is_replaced or poll.primary.deleted) or _finished_files(poll) <= self._files:
            return False
        return sum(file.entry.size for file in poll.changing(poll.files())) <= self.max_bytes

    def replace(self, cut: SnapshotCut, spool: BinaryIO) -> None:
        """Store a newer copy. `spool` holds the contents of its files, and is closed with it."""
        self.close()
        self._copy = cut, spool
        self._files = _finished_files(cut)

    def instead_of(
        self, final: SnapshotCut, end: RunEnding, policy: SnapshotPolicy, stored_ms: float
    ) -> SnapshotCut | None:
        """Return the copy if the final save is unfinished and the last snapshot is older."""
        if self._copy is None or self._copy[0].saves.at_ms <= stored_ms:
            return None
        cut, _ = self._copy
        # The copy can have a deleted save of which the last snapshot knows nothing.
        since_copy = changed(policy, stored=cut.state_files()).after_exit(final.primary, end)
        if SaveState.INCOMPLETE not in (final.marks.state, since_copy.state):
            return None
        # A scan just after a kill finds the torn file closed, and takes it for a save.
        saved = {file.entry for file in cut.state_files()}
        is_replaced = not saved <= {file.entry for file in final.primary.files}
        return cut if is_replaced or _precedes_unfinished_save(cut, final) else None

    def close(self) -> None:
        """Delete the copy."""
        if self._copy is not None:
            self._copy[1].close()
            self._copy = None


def _precedes_unfinished_save(copy: SnapshotCut, final: SnapshotCut) -> bool:
    """Whether the final files are passed over for a save that began after the copy was read."""
    saved = copy.state_files()
    if final.marks.state is not SaveState.INCOMPLETE or not saved:
        return False
    if any(file.path in final.marks.unfinished for file in saved):
        return False
    read_ms = max(max(file.seen_ms, file.closed_ms) for file in saved)
    return any(
        f.changed_ms > read_ms for f in final.primary.files if f.path not in final.marks.live
    )


def _finished_files(cut: SnapshotCut) -> set[ObservedFile]:
    """Outputs count too, because programs write their best model just after a save."""
    files = (f for f in cut.files() if f.changed_ms and f.path not in cut.marks.live)
    return {file for file in files if not (file.is_open or file.is_log)}
