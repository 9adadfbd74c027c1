"""The processes that get no stop signal, because that would abort a program that saves.

PyTorch raises when a DataLoader worker is killed, and `| tee` breaks the pipe. Python's fork
server is the parent of such workers since Python 3.14. When it dies, they exit, and `join` reports
all of its children as dead. torchrun forwards a signal to whole process groups, workers included.
"""

from collections.abc import Collection
from typing import Final

from edge_agent.supervisor.machine import procfs

_TORCHRUN: Final = "pt_elastic"
_TORCH_HELPERS: Final = ("pt_data_worker", "torch_shm_manag")
"""Linux cuts the name of a process to 15 characters."""
_FILTERS: Final = ("tee", "cat", "grep", "sed", "awk", "gawk", "mawk", "cut", "tr", "ts", "gzip")
"""Programs that exit when their input pipe closes. `tail -f` does not, so it is not listed."""
_MULTIPROCESSING_SERVERS: Final = (
    b"from multiprocessing.forkserver import main;",
    b"from multiprocessing.resource_tracker import main;",
)
"""Text in the command lines of these servers."""


def spared_processes(procs: Collection[procfs.Proc], main_pid: int) -> set[procfs.Proc]:
    """Return those of a run's processes that get no stop signal."""
    passive = {
        proc
        for proc in procs
        if proc.pid != main_pid and (proc.name in _FILTERS or is_library_helper(proc))
    }
    # torchrun exits after its ranks. Until it has started one, only a signal ends it.
    parents = {proc.ppid for proc in procs if proc not in passive}
    return passive | {proc for proc in procs if proc.name == _TORCHRUN and proc.pid in parents}


def is_library_helper(proc: procfs.Proc) -> bool:
    """Return whether a process only serves a library, so that a stop need not wait for it."""
    if proc.name in _TORCH_HELPERS:
        return True
    # The children of the fork server have its command line too, but they have not called exec.
    command = procfs.read(f"/proc/{proc.pid}/cmdline") if proc.executed else b""
    return any(text in command for text in _MULTIPROCESSING_SERVERS)
