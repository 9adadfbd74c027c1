"""Find out whether a file is open for writing, and how. All calls block."""

import fcntl
import os
import re
import signal
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from edge_agent.supervisor.machine import procfs
from intertie.tree.reader import TreeReader

_FLAGS = re.compile(rb"flags:\s+(\d+)")
_SHARED_MAPPING = re.compile(rb"^\S+ ...s \S+ \S+ (\d+) ", re.MULTILINE)


class FileWriters:
    """What the processes of a tree's users have open. /proc is read once, and only if needed."""

    def __init__(self, tree: TreeReader) -> None:
        self._uid = os.geteuid() if tree.uid is None else tree.uid
        self._other_uids = tree.other_uids

    def is_open(self, fd: int, name: str) -> bool:
        """Return whether a process has a file open or mapped for writing: fcntl(2), "Leases"."""
        try:
            # A writer that opens the file during the lease triggers a signal, and SIGIO is fatal.
            fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
        except BlockingIOError:
            return True
        except OSError:  # The file system has no leases, or the agent lacks CAP_LEASE.
            return bool(self._flags(fd, name))
        return False

    def only_appends(self, fd: int, name: str) -> bool:
        """Return whether all writers of an open file use O_APPEND."""
        flags = self._flags(fd, name)
        return bool(flags) and all(each & os.O_APPEND for each in flags)

    def _flags(self, fd: int, name: str) -> list[int]:
        """Descriptors are matched by name, because stat(2) on all of them could hang on a mount."""
        by_name, mapped = self._open_files
        return [os.O_RDWR] if os.fstat(fd).st_ino in mapped else by_name.get(name, [])

    @cached_property
    def _open_files(self) -> tuple[dict[str, list[int]], set[int]]:
        by_name, mapped = dict[str, list[int]](), set[int]()
        for process in filter(lambda path: path.name.isdigit(), Path("/proc").iterdir()):
            with suppress(OSError):  # It has ended.
                if (uid := process.stat().st_uid) != self._uid and uid not in self._other_uids:
                    continue
                with procfs.inspecting(int(process.name)):
                    maps = (process / "maps").read_bytes()
                    mapped.update(map(int, _SHARED_MAPPING.findall(maps)))
                    for name, flags in _writable_files(process):
                        by_name.setdefault(name, []).append(flags)
        return by_name, mapped


def _writable_files(process: Path) -> Iterator[tuple[str, int]]:
    """Yield the name and the flags of each file that a process has open for writing."""
    for link in (process / "fd").iterdir():
        with suppress(OSError):
            found = _FLAGS.search((process / "fdinfo" / link.name).read_bytes())
            if found and (flags := int(found[1], 8)) & os.O_ACCMODE != os.O_RDONLY:
                yield link.readlink().name, flags
