"""Measure how long a program takes to write a save. Instants are UTC milliseconds."""

import math

from edge_agent.domain.saves import name_pattern
from edge_agent.domain.snapshot import DirectoryState, SnapshotMarks

_MAX_CONFIGURATION_BYTES = 1 << 20
"""Smaller files count as a save only when they are written again."""


class SaveTimer:
    """Follows the scans of one run. `longest_ms` is 0 until it has seen a complete save.

    A save counts from the last scan before its first write, because too short a time loses work.
    """

    def __init__(self, now_ms: float) -> None:
        self.longest_ms = 0
        self._quiet_ms = now_ms
        self._last_names: set[str] = set()

    def on_scan(self, directory: DirectoryState, marks: SnapshotMarks) -> None:
        """Take a scan of the files in which the program keeps its state."""
        files = [f for f in directory.files if f.entry.is_file and f.path not in marks.live]
        written = [file for file in files if file.changed_ms and file.seen_ms > self._quiet_ms]
        if written:
            if not marks.is_settled or any(file.is_open for file in written):
                return
            # While it was open, a file of text may have counted as a log.
            opened = (f.opened_ms for f in written if f.closed_ms > self._quiet_ms)
            started_ms = min([self._quiet_ms, *opened])
            ended_ms = max(max(file.changed_ms, file.closed_ms) for file in written)
            names = {name_pattern(file.path) for file in written}
            is_large = sum(file.entry.size for file in written) >= _MAX_CONFIGURATION_BYTES
            if is_large or not names.isdisjoint(self._last_names):
                self.longest_ms = max(self.longest_ms, math.ceil(ended_ms - started_ms), 1)
            self._last_names = names
        self._quiet_ms = directory.at_ms
