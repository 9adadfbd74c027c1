"""A real directory with the agent's observer and snapshot policy, in virtual time."""

import os
from pathlib import Path
from types import SimpleNamespace
from typing import BinaryIO, cast
from unittest.mock import patch

from edge_agent.domain.save_timer import SaveTimer
from edge_agent.domain.snapshot import DirectoryState, RunEnding, SnapshotMarks, SnapshotPolicy
from edge_agent.run_files import observer
from edge_agent.run_files.snapshot_tree import SnapshotReader
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.values import changed
from intertie.model.task import SaveState


def _with_virtual_ctime(status: os.stat_result) -> SimpleNamespace:
    at_ns = status.st_mtime_ns
    return SimpleNamespace(st_size=status.st_size, st_mtime_ns=at_ns, st_ctime_ns=at_ns)


_OS = SimpleNamespace(**vars(os))
_OS.fstat = lambda fd: _with_virtual_ctime(os.fstat(fd))
_OS.lstat = lambda name, dir_fd: _with_virtual_ctime(os.lstat(name, dir_fd=dir_fd))


class ObservedDirectory:
    """The test writes as a program would. Each write takes a millisecond."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._now_ms = 1_000_000
        self._open: dict[str, BinaryIO] = {}
        self._policy = SnapshotPolicy(settle_ms=2_000)
        self.timer = SaveTimer(self._now_ms)
        tree = SnapshotReader(root)
        clock = SimpleNamespace(now=lambda: SimpleNamespace(utc_ms=self._now_ms, boot_ns=0))
        self._observer = observer.Observer(lambda _: tree.scan(), tree, (), (), cast(Clock, clock))

    def write(self, path: str, data: bytes, *, append: bool = False, close: bool = True) -> None:
        """Write a file, or continue one that is still open."""
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        if path not in self._open:
            self._open[path] = (self.root / path).open("ab" if append else "wb", buffering=0)
        self._open[path].write(data)
        os.utime(self.root / path, ns=(0, self._now_ms * NS_PER_MS))
        self._now_ms += 1
        if close:
            self._open.pop(path).close()

    def wait(self, seconds: float) -> SnapshotMarks:
        """Let time pass, and return the marks at its end."""
        self._scan()
        self._now_ms += int(seconds * 1000)
        return self._policy.while_running(self._scan())

    def store(self) -> None:
        """Take a snapshot."""
        state = self._scan()
        marks = self._policy.while_running(state)
        assert marks.state is not SaveState.INCOMPLETE, marks.reason
        others = marks.live | marks.unfinished
        self._policy = changed(
            self._policy, stored=[f for f in state.files if f.path not in others]
        )

    def kill(self) -> SnapshotMarks:
        """Return the marks after SIGKILL."""
        end = RunEnding(at_ms=self._now_ms, code=None, signal=9)
        while self._open:
            self._open.popitem()[1].close()
        self._now_ms += 20
        return self._policy.after_exit(self._scan(), end)

    def _scan(self) -> DirectoryState:
        with patch.object(observer, "os", _OS):
            state = self._observer.scan()
        self.timer.on_scan(state, self._policy.while_running(state))
        return state
