"""Read the signs of use that people and jobs leave in a workspace's terminals and files."""

import os
import termios
from collections import Counter
from collections.abc import Container, Iterator
from contextlib import suppress
from pathlib import Path

from edge_agent.node_disk.directories import RunDirectories
from edge_agent.supervisor.container import sockets
from edge_agent.supervisor.container.spec import WRITABLE_LAYER
from edge_agent.supervisor.machine import procfs
from intertie.model.debug import UseKind

_MAX_DEPTH = 32


def read_signs(directories: RunDirectories) -> dict[UseKind, int]:
    """Return numbers that change with each kind of use. Blocks. Raises OSError.

    The output of a server is no sign, because a forgotten tab fills its access log.
    The number for CPU is the CPU time of jobs in ms.
    """
    init = sockets.init_pid(directories.sandbox)
    root = Path(f"/proc/{init}/root")
    listeners = sockets.listening_ports(init)
    of_jobs: set[str] = set()
    of_servers: set[str] = set()
    cpu_ms_by_output = Counter[str]()
    for process, files in _open_files(root):
        is_job = listeners.keys().isdisjoint(files.values())
        # tmux and screen hold ptmx, and work for each redraw.
        if is_job and "1" in files and not any(name.endswith("/ptmx") for name in files.values()):
            cpu_ms_by_output[files["1"]] += _cpu_ms(process)
        outputs = of_jobs if is_job else of_servers
        outputs.update(files[fd] for fd in ("1", "2") if fd in files)
    of_jobs -= of_servers

    # The helper processes of editors write to pipes and sockets.
    job_outputs = {name for name in of_jobs if name[0] == "/" and not name.startswith("/dev/")}
    job_outputs.add(os.devnull)
    typed_ns = written_ns = 0
    for terminal in (root / "dev/pts").glob("[0-9]*"):
        with suppress(OSError, termios.error):
            status = terminal.lstat()
            typed_ns += status.st_atime_ns  # As in w(1).
            if f"/dev/pts/{terminal.name}" in of_jobs and _is_in_line_mode(terminal):
                written_ns += status.st_mtime_ns
                job_outputs.add(f"/dev/pts/{terminal.name}")
    if not any(name.startswith("pipe:") for name in of_servers):  # One may lead to the run's log.
        written_ns += _fingerprint(Path(directories.log("stdout")).parent, ())

    logs = {Path(name).name for name in of_servers}
    trees = (*directories.task_owned(), f"{directories.sandbox}/{WRITABLE_LAYER}")
    return {
        UseKind.CPU: sum(cpu_ms_by_output[name] for name in job_outputs),
        UseKind.OUTPUT: written_ns,
        UseKind.FILES: sum(_fingerprint(Path(tree), logs) for tree in trees),
        UseKind.TERMINAL: typed_ns,
    }


def _open_files(root: Path) -> Iterator[tuple[Path, dict[str, str]]]:
    """Yield each process's directory, and the names of its open files by descriptor."""
    for process in (root / "proc").iterdir():
        files = {}
        with suppress(OSError):
            for link in (process / "fd").iterdir():
                with suppress(OSError):
                    files[link.name] = str(link.readlink())
        yield process, files


def _cpu_ms(process: Path) -> int:
    """Return the CPU time of a process and of its ended children, or 0 if it is gone."""
    fields = procfs.read(f"{process}/stat").rpartition(b")")[2].split()
    ticks = fields[11:15]  # utime, stime, cutime and cstime in proc_pid_stat(5)
    return sum(map(int, ticks)) * 1000 // os.sysconf("SC_CLK_TCK")


def _is_in_line_mode(terminal: Path) -> bool:
    """Programs that redraw the screen, such as top, watch and tmux, leave that mode."""
    fd = os.open(terminal, os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK | os.O_NOFOLLOW)
    try:
        _, _, _, local_modes, *_ = termios.tcgetattr(fd)
        return bool(local_modes & termios.ICANON)
    finally:
        os.close(fd)


def _fingerprint(tree: Path, ignored_names: Container[str]) -> int:
    """Summarize the files outside hidden directories, where idle editors keep their state."""
    total = 0
    with suppress(OSError):
        for path, directories, names, fd in os.fwalk(tree):
            may_descend = path.count("/") < _MAX_DEPTH
            directories[:] = [name for name in directories if may_descend and name[0] != "."]
            for name in (name for name in names if name not in ignored_names):
                with suppress(OSError):
                    total += os.lstat(name, dir_fd=fd).st_mtime_ns
    return total
