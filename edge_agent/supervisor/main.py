"""Start the supervisor: take the locks, open the journal, set up cgroups, recover, and serve.

    python -I -S .../edge_agent/supervisor/__main__.py STATE_DIR [--cgroup auto|yielding|none|DIR]
        [--t-kill-ms N] [--pilot-grace-ms N] [--node NAME]

Exit status:

- 0: clean shutdown.
- 2: usage error.
- 3: another supervisor has locked the directory.
- 4: the directory has another schema version or is damaged.
- 5: this node already has a supervisor with another directory.
"""

import contextlib
import fcntl
import gc
import os
import resource
import signal
import socket
import sys
from typing import NamedTuple

from edge_agent.supervisor import launch, protocol
from edge_agent.supervisor.diagnostics import log
from edge_agent.supervisor.disk.journal import Journal, SchemaError
from edge_agent.supervisor.domain.table import RunTable
from edge_agent.supervisor.loop import EventLoop
from edge_agent.supervisor.machine import linux
from edge_agent.supervisor.machine.cgroup import Backend, CgroupFs
from edge_agent.supervisor.machine.containment import NO_GROUPS, YIELDING, set_up_cgroups
from edge_agent.supervisor.machine.recovery import fork_supervisor, recover

EXIT_USAGE = 2
EXIT_LOCKED = 3
EXIT_SCHEMA = 4
EXIT_ALREADY_RUNNING = 5
T_KILL_MS = 10_000
TASK_OPEN_FILES = 65_536
"""The usual 1,024 are too few for PyTorch, which passes each shared tensor as a descriptor."""
USAGE = "usage: supervisor STATE_DIR [--cgroup MODE|DIR] [--t-kill-ms N] [--node NAME]\n"


class SupervisorOptions(NamedTuple):
    """The parsed command line."""

    directory: str
    cgroup: str
    t_kill_ms: int
    node: str
    pilot_grace_ms: int | None = None


def main(arguments: list[str]) -> int:
    """Run a supervisor until it receives SIGTERM or SIGINT. Return the exit status."""
    options = _parse_options(arguments)
    if options is None:
        sys.stderr.write(USAGE)
        return EXIT_USAGE
    directory, cgroup, t_kill_ms, node, pilot_grace_ms = options
    if pilot_grace_ms is not None:
        linux.die_with_parent(signal.SIGINT)
    _close_inherited_files()
    with contextlib.suppress(PermissionError):  # A process group leader is already detached.
        os.setsid()  # Tasks must survive the end of the caller's session.
    os.makedirs(directory, mode=0o700, exist_ok=True)
    lock = _lock(os.path.join(directory, "supervisor.lock"))
    if lock is None:
        log("directory_locked", directory=directory)
        return EXIT_LOCKED
    name = _lock_node_name(node)
    if name is None:
        other = launch.find_running(node)
        if other is None or other.state_dir == directory:  # The previous watchdog is exiting.
            log("directory_locked", directory=directory)
            return EXIT_LOCKED
        log("already_running", pid=other.pid, directory=other.state_dir)
        return EXIT_ALREADY_RUNNING
    try:
        journal = Journal(directory, os.urandom(6).hex())
    except SchemaError as error:
        log("journal_unreadable", error=str(error))
        return EXIT_SCHEMA
    _detach_streams()
    backend = set_up_cgroups(CgroupFs(), cgroup, journal.supervisor_id)
    status = fork_supervisor(backend, t_kill_ms)
    if status is not None:
        return status
    table = _recover_table(journal, backend, t_kill_ms)
    _raise_locked_memory()
    socket_path = os.path.join(directory, protocol.SOCKET_NAME)
    loop = EventLoop(table, journal, backend, socket_path, _raise_open_files(), pilot_grace_ms)
    log("serving", backend=backend.name if backend else NO_GROUPS, runs=len(table.runs))
    gc.freeze()  # A collection would touch long-lived objects and force page copies after a fork.
    loop.run()
    if backend is not None:
        backend.close()
    journal.close()
    return 0


def _recover_table(journal: Journal, backend: Backend | None, t_kill_ms: int) -> RunTable:
    state = journal.load()
    runs, lost = recover(state.runs, backend, clock=linux.boot_ns, t_kill_ms=t_kill_ms)
    table = RunTable(linux.boot_id(), t_kill_ms=t_kill_ms, runs=tuple(runs), fences=state.fences)
    journal.rewrite(table.runs.values(), table.fences)
    if lost or journal.damaged:
        log("recovered", lost=[str(run.key.run) for run in lost], damaged=journal.damaged)
    return table


def _close_inherited_files() -> None:
    """Close inherited descriptors, which every task would otherwise inherit too."""
    os.closerange(3, max(map(int, os.listdir("/proc/self/fd"))) + 1)


def _detach_streams() -> None:
    """Redirect stdin and stdout to /dev/null. The caller may be waiting for its pipes to close."""
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for stream in (0, 1):
        os.dup2(null, stream)
    os.close(null)


def _raise_open_files() -> int:
    """Raise RLIMIT_NOFILE, since each run needs four descriptors. Return the tasks' soft limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return max(soft, TASK_OPEN_FILES)


def _raise_locked_memory() -> None:
    """Remove the limit on locked memory, which tasks inherit. That needs CAP_SYS_RESOURCE."""
    with contextlib.suppress(ValueError):
        resource.setrlimit(resource.RLIMIT_MEMLOCK, (resource.RLIM_INFINITY,) * 2)


def _parse_options(arguments: list[str]) -> SupervisorOptions | None:
    values = {"--cgroup": "auto", "--t-kill-ms": str(T_KILL_MS), "--node": "-"}
    values["--pilot-grace-ms"] = ""
    if len(arguments) % 2 != 1 or arguments[0].startswith("-"):
        return None
    for name, value in zip(arguments[1::2], arguments[2::2], strict=True):
        if name not in values:
            return None
        values[name] = value
    cgroup = values["--cgroup"]
    is_cgroup_valid = cgroup in ("auto", YIELDING, "none") or cgroup.startswith("/")
    if not is_cgroup_valid or not values["--t-kill-ms"].isdigit():
        return None
    return SupervisorOptions(
        os.path.abspath(arguments[0]),
        values["--cgroup"],
        int(values["--t-kill-ms"]),
        values["--node"],
        int(values["--pilot-grace-ms"]) if values["--pilot-grace-ms"].isdigit() else None,
    )


def _lock_node_name(node: str) -> socket.socket | None:
    """Lock the node's name until the supervisor and watchdog exit. Return None if it is taken.

    The lock is an abstract socket (unix(7)), so it does not depend on the state directory.
    """
    name = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        if node != "-":
            name.bind(f"\0intertie-supervisor/{node}")
    except OSError:
        name.close()
        return None
    return name


def _lock(path: str) -> int | None:
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(fd)
        return None
    return fd
