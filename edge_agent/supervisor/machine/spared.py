"""The processes that get no stop signal, because their death would abort a program that saves.

PyTorch raises when a DataLoader worker is killed, and `| tee` breaks the pipe. Python's fork
server is the parent of such workers since Python 3.14. When it dies, they exit, and `join` takes
all of its children for dead.
"""

from typing import Final

from edge_agent.supervisor.machine import procfs

_DATA_LOADER: Final = "pt_data_worker"
_FILTERS: Final = ("tee", "cat", "grep", "sed", "awk", "gawk", "mawk", "cut", "tr", "ts", "gzip")
"""Programs that exit when their input pipe closes. `tail -f` does not, so it is not listed."""
_MULTIPROCESSING_SERVERS: Final = (
    b"from multiprocessing.forkserver import main;",
    b"from multiprocessing.resource_tracker import main;",
)
"""Text in the command lines of these servers. `Proc.executed` tells a server from its forks."""


def is_spared(proc: procfs.Proc) -> bool:
    """Return whether a process gets no stop signal."""
    return proc.name in _FILTERS or only_serves(proc)


def only_serves(proc: procfs.Proc) -> bool:
    """Return whether a process has nothing to write, so that a stop need not wait for it."""
    if proc.name == _DATA_LOADER:
        return True
    command = procfs.read(f"/proc/{proc.pid}/cmdline") if proc.executed else b""
    return any(text in command for text in _MULTIPROCESSING_SERVERS)
