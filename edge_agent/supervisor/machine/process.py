"""Starting a process of a task: fork, put it in its place, execute.

The child enters its cgroup first, so that nothing it does is unaccounted, drops to its user, asks
to be killed with the supervisor (after the change of user, which would clear that), and reports the
step and errno of a failure through a pipe that closes by itself when the program is executed.
Fork without threads is safe; nothing here waits.

A child shares all memory with the supervisor, and each page that it reads or writes first costs a
page fault: code that it runs for the first time too, and so many that they are most of a start. So
all that can be worked out is worked out before the fork (`ExecPlan`), and the child makes system
calls.
"""

import errno
import os
import resource
import signal
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple, NoReturn

from edge_agent.supervisor import mounts
from edge_agent.supervisor.machine import linux
from edge_agent.supervisor.machine.procfs import MARK_LIMIT, MARK_VARIABLE
from edge_agent.supervisor.report import StartFailure
from edge_agent.supervisor.spec import StartSpec

NOTICE_VARIABLE: Final = "INTERTIE_NOTICE_FILE"
NOTICE_FILE: Final = "notice.json"
_OOM_SCORE: Final = b"500"
"""The kernel, out of memory, takes a task before it takes the supervisor."""


class Plan(NamedTuple):
    """A spec with what the machine adds: where to enter, and limits that no cgroup holds."""

    spec: StartSpec
    mark: str
    join: tuple[str, ...]
    """cgroup.procs files that the child writes itself into."""
    processes: int | None
    """RLIMIT_NPROC where there is no pids controller and the user is not root."""
    open_files: int
    """Soft RLIMIT_NOFILE of a task that names none; the supervisor's own is raised."""


class Child(NamedTuple):
    """A forked process and our ends of its pipes, all non-blocking."""

    pid: int
    fault_fd: int
    stdout_fd: int
    stderr_fd: int


class ExecPlan(NamedTuple):
    """What a child does, in the form in which the kernel takes it."""

    join: tuple[str, ...]
    mounts: mounts.Mounts | None
    limits: tuple[tuple[int, tuple[int, int]], ...]
    uid: int | None
    gid: int | None
    leaves_groups: bool
    umask: int
    cwd: str
    programs: Iterable[bytes]
    """Where the program may be, in the order of PATH."""
    argv: tuple[bytes, ...]
    env: dict[bytes, bytes]


def ordered(plan: Plan) -> ExecPlan:
    """Work out all that can be worked out before the fork. Raises OSError."""
    spec = plan.spec
    gid = spec.gid if spec.gid is not None else spec.uid
    is_other = (gid, spec.uid) != (os.getegid(), os.geteuid())
    environment = {**spec.env, MARK_VARIABLE: plan.mark}
    if spec.control_dir is not None:
        environment[NOTICE_VARIABLE] = os.path.join(spec.control_dir, NOTICE_FILE)
    return ExecPlan(
        join=plan.join,
        mounts=mounts.planned(spec),
        limits=tuple(_limits(plan)),
        uid=spec.uid,
        gid=gid if is_other else None,
        leaves_groups=gid is not None and is_other and os.geteuid() == 0,
        # Files in a shared /tmp must not be readable by the users of other runs.
        umask=0o077 if spec.uid is not None and spec.tmp_dir is None else 0o022,
        cwd=spec.cwd,
        programs=_programs(spec.argv[0], environment),
        argv=tuple(os.fsencode(argument) for argument in spec.argv),
        env={os.fsencode(name): os.fsencode(value) for name, value in environment.items()},
    )


def _limits(plan: Plan) -> Iterator[tuple[int, tuple[int, int]]]:
    """Soft and hard limits, no higher than the supervisor's own hard ones."""
    limits = plan.spec.limits
    # The kernel applies the file size limit to shared memory segments too.
    file_bytes = limits.disk_bytes and max(limits.disk_bytes, limits.memory_bytes or 0)
    wanted = (
        (resource.RLIMIT_CORE, 0),
        (resource.RLIMIT_FSIZE, file_bytes),
        (resource.RLIMIT_NPROC, plan.processes),
    )
    for which, value in wanted:
        if value is None:
            continue
        hard = resource.getrlimit(which)[1]
        bound = value if hard == resource.RLIM_INFINITY else min(value, hard)
        yield which, (bound, bound)
    if resource.getrlimit(MARK_LIMIT)[1] == resource.RLIM_INFINITY:
        yield MARK_LIMIT, (int(plan.mark, 16), resource.RLIM_INFINITY)
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    most = hard if limits.nofile is None else min(limits.nofile, hard)
    yield resource.RLIMIT_NOFILE, (most if limits.nofile else min(plan.open_files, most), most)


def _programs(name: str, environment: Mapping[str, str]) -> Iterable[bytes]:
    """Where execvp(3) looks. PATH is the task's and may be long: the child goes along it itself."""
    return (os.fsencode(name),) if os.path.dirname(name) else _along_path(name, environment)


def _along_path(name: str, environment: Mapping[str, str]) -> Iterator[bytes]:
    for directory in os.get_exec_path(environment):
        yield os.fsencode(os.path.join(directory, name))


def fork(orders: ExecPlan) -> Child:
    """Start. Raises OSError when there cannot be a process; later faults come through the pipe."""
    opened: list[int] = []
    try:
        pipes = []
        for _ in range(3):
            pipes.append(os.pipe2(os.O_CLOEXEC))
            opened += pipes[-1]
        supervisor = os.getpid()
        pid = os.fork()
        if pid == 0:
            _become(orders, supervisor, pipes[0][1], pipes[1][1], pipes[2][1])
    except OSError:
        for fd in opened:
            os.close(fd)
        raise
    for reader, writer in pipes:
        os.close(writer)
        os.set_blocking(reader, False)
    return Child(pid, pipes[0][0], pipes[1][0], pipes[2][0])


def read_fault(fault_fd: int) -> StartFailure | bool:
    """What the fault pipe says: a fault, True when the program runs, False when not yet known."""
    try:
        data = os.read(fault_fd, 4096)
    except BlockingIOError:
        return False
    if not data:
        return True
    stage, number, message = data.decode("utf-8", "replace").split(":", 2)
    return fault_of(stage, OSError(int(number), message))


def fault_of(stage: str, error: OSError) -> StartFailure:
    """A start fault with the errno's name."""
    name = errno.errorcode.get(error.errno or 0, "EIO")
    return StartFailure(stage, name, error.strerror or str(error))


# --- in the child --------------------------------------------------------------------------------


def _become(orders: ExecPlan, supervisor: int, fault: int, stdout: int, stderr: int) -> NoReturn:
    stage = ["setup"]
    try:
        _enter(orders, supervisor, stdout, stderr, stage)
        stage[0] = "exec"
        _execute(orders)
    except OSError as error:
        about = f": {orders.cwd}" if stage[0] == "chdir" else ""
        text = f"{stage[0]}:{error.errno}:{error.strerror}{about}"
        os.write(fault, text.encode("utf-8", "backslashreplace")[:4096])
    except BaseException as error:  # noqa: BLE001 - a child must never return into the supervisor's loop
        os.write(fault, f"{stage[0]}:{errno.EIO}:{error!r}".encode()[:4096])
    finally:
        os._exit(127)


def _enter(orders: ExecPlan, supervisor: int, stdout: int, stderr: int, stage: list[str]) -> None:
    linux.unblock_signals()  # no signal of the supervisor has a handler
    os.setsid()
    stage[0] = "cgroup"
    for path in orders.join:
        _write(path, b"0")
    stage[0] = "mounts"
    if orders.mounts is not None:
        mounts.enter(orders.mounts)
    stage[0] = "limits"
    _write("/proc/self/oom_score_adj", _OOM_SCORE)
    for which, bounds in orders.limits:
        resource.setrlimit(which, bounds)
    stage[0] = "user"
    if orders.uid is not None:
        for pipe in (stdout, stderr):
            os.fchown(pipe, orders.uid, -1)  # opening /dev/stdout checks the pipe's owner
    if orders.leaves_groups:
        os.setgroups(())
    if orders.gid is not None:
        os.setresgid(orders.gid, orders.gid, orders.gid)
    if orders.uid is not None:
        os.setresuid(orders.uid, orders.uid, orders.uid)
    linux.die_with_parent(signal.SIGKILL)
    if os.getppid() != supervisor:
        os._exit(127)
    linux.set_no_new_privs()
    stage[0] = "chdir"
    os.umask(orders.umask)
    os.chdir(orders.cwd)
    stage[0] = "streams"
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, 0)
    os.dup2(stdout, 1)
    os.dup2(stderr, 2)
    # Everything else of the supervisor is close-on-exec: Python opens all descriptors so (PEP 446).


def _execute(orders: ExecPlan) -> NoReturn:
    """Execute the first candidate that works, or raise an OSError that explains the failure."""
    refused: OSError | None = None
    for program in orders.programs:
        try:
            os.execve(program, orders.argv, orders.env)  # noqa: S606 - no shell is the point
        except OSError as error:
            # A directory on PATH that this user cannot enter also gives EACCES.
            named = program == orders.argv[0] and error.errno != errno.ENOENT
            if refused is None and (named or os.path.exists(program)):
                refused = OSError(error.errno, _explain(os.fsdecode(program), error))
    if refused is not None:
        raise refused
    name = os.fsdecode(orders.argv[0])
    message = f"executable {name!r} does not exist on the node"
    if "/" not in name:
        message += f" in PATH={os.fsdecode(orders.env.get(b'PATH', os.defpath))}"
        if os.path.isfile(name):
            message += f"; write ./{name} to run the file in the work directory"
    raise FileNotFoundError(errno.ENOENT, message)


def _explain(path: str, error: OSError) -> str:
    reason = error.strerror
    if error.errno == errno.ENOENT:
        with open(path, "rb") as file:
            line = os.fsdecode(file.readline(256)).rstrip("\n")
        needed = f"interpreter {line[2:]!r}" if line.startswith("#!") else "dynamic loader"
        reason = f"its {needed} does not exist on the node"
    elif error.errno == errno.ENOEXEC:
        reason = "unknown format; a script needs a #! line, a binary the node's architecture"
    elif error.errno == errno.EACCES:
        reason = "permission denied; it must be executable (chmod +x) for the task's user"
    return f"cannot run {path!r}: {reason}"


def _write(path: str, data: bytes) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    os.write(fd, data)
    os.close(fd)
