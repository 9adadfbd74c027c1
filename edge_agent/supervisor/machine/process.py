"""Fork a task's process, set up its environment, and execute the program.

The child first joins its cgroup, so that all of its usage is counted. It then changes its user and
requests SIGKILL on the supervisor's death. It reports a failure, with the stage and errno, through
a close-on-exec pipe. Forking is safe because the supervisor has no threads.

For a run in a sandbox, the child is only the launcher of the container (`container/launcher.py`).

Page faults in the child dominate the cost of a start. Everything possible is therefore computed
before the fork (`ExecPlan`), and the child only makes system calls.
"""

import errno
import os
import resource
import signal
import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, NoReturn

from edge_agent.supervisor.container import launcher
from edge_agent.supervisor.container.array_network import NetworkHandles
from edge_agent.supervisor.container.spec import ContainerSpec, SharingSpec
from edge_agent.supervisor.machine import linux, programs
from edge_agent.supervisor.machine.procfs import MARK_LIMIT, MARK_VARIABLE
from edge_agent.supervisor.protocol import Body
from edge_agent.supervisor.report import StartFailure
from edge_agent.supervisor.spec import StartSpec

NOTICE_VARIABLE: Final = "INTERTIE_NOTICE_FILE"
NOTICE_FILE: Final = "notice.json"
_OOM_SCORE: Final = b"500"
"""Makes the OOM killer choose a task before the supervisor."""
_RUNTIME_BYTES: Final = 8 << 20
"""crun copies its own program to a memory file, to which the file size limit applies."""


class LaunchPlan(NamedTuple):
    """A start spec with the host-specific settings: cgroups to join and fallback rlimits."""

    spec: StartSpec
    mark: str
    join: tuple[str, ...]
    """The `cgroup.procs` files of the cgroups that the child joins."""
    processes: int | None
    """RLIMIT_NPROC, set if there is no pids controller and the user is not root."""
    open_files: int
    """Default soft RLIMIT_NOFILE of a task. The supervisor's own limit is higher."""
    freezer: tuple[str, ...] = ()
    """From `RunCgroup.split_freezer`. The task joins these after `join`."""
    network: NetworkHandles | None = None
    network_helper: int | None = None
    """The PID of the slirp4netns of a used network. It joins the cgroups too."""


class Child(NamedTuple):
    """A forked process and the supervisor's non-blocking ends of its pipes."""

    pid: int
    error_fd: int
    stdout_fd: int
    stderr_fd: int
    lifeline: int | None
    """Closing it kills the run's container."""


class ExecPlan(NamedTuple):
    """The precomputed arguments of the child's system calls."""

    join: tuple[str, ...]
    container: ContainerSpec | None
    limits: tuple[tuple[int, tuple[int, int]], ...]
    uid: int | None
    gid: int | None
    groups: tuple[int, ...] | None
    """The supplementary groups, or None to keep those of the supervisor."""
    umask: int
    command: launcher.ContainerCommand
    cpus: tuple[int, ...] = ()
    sharing: SharingSpec | None = None
    freezer: tuple[str, ...] = ()
    cgroup_mounts: Sequence[Body] = ()
    network: NetworkHandles | None = None
    network_helper: int | None = None


def build_exec_plan(plan: LaunchPlan) -> ExecPlan:
    """Compute the child's system call arguments. Raises OSError."""
    spec = plan.spec
    gid = spec.gid if spec.gid is not None else spec.uid
    is_other = (gid, spec.uid) != (os.getegid(), os.geteuid())
    environment = {**spec.env, MARK_VARIABLE: plan.mark}
    if spec.control_dir is not None:
        environment.setdefault(NOTICE_VARIABLE, os.path.join(spec.control_dir, NOTICE_FILE))
    cgroups = map(os.path.dirname, plan.join) if spec.container else ()
    return ExecPlan(
        join=plan.join,
        container=spec.container,
        limits=tuple(_limits(plan)),
        uid=spec.uid,
        gid=gid if is_other else None,
        groups=spec.groups if gid is not None and is_other and os.geteuid() == 0 else None,
        # Files in a shared /tmp must not be readable by the users of other runs.
        umask=0o077 if spec.uid is not None else 0o022,
        command=launcher.ContainerCommand(spec.argv, environment, spec.cwd),
        cpus=spec.cpus,
        sharing=spec.sharing,
        freezer=plan.freezer,
        cgroup_mounts=launcher.cgroup_mounts(cgroups),
        network=plan.network,
        network_helper=plan.network_helper,
    )


def _limits(plan: LaunchPlan) -> Iterator[tuple[int, tuple[int, int]]]:
    """Yield the soft and hard rlimits, capped at the supervisor's hard limits."""
    limits = plan.spec.limits
    # The kernel applies the file size limit to shared memory segments too.
    file_bytes = limits.disk_bytes and max(limits.disk_bytes, limits.memory_bytes or 0)
    if file_bytes and plan.spec.container is not None:
        file_bytes = max(file_bytes, _RUNTIME_BYTES)
    requested = (
        (resource.RLIMIT_CORE, 0),
        (resource.RLIMIT_FSIZE, None if limits.writes_to_volume else file_bytes),
        (resource.RLIMIT_NPROC, plan.processes),
    )
    for which, value in requested:
        if value is None:
            continue
        hard = resource.getrlimit(which)[1]
        bound = value if hard == resource.RLIM_INFINITY else min(value, hard)
        yield which, (bound, bound)
    # RDMA registers locked memory, which counts against the run's memory limit like any other.
    lockable = resource.getrlimit(resource.RLIMIT_MEMLOCK)[1]
    yield resource.RLIMIT_MEMLOCK, (lockable, lockable)
    if resource.getrlimit(MARK_LIMIT)[1] == resource.RLIM_INFINITY:
        yield MARK_LIMIT, (int(plan.mark, 16), resource.RLIM_INFINITY)
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    maximum = hard if limits.nofile is None else min(limits.nofile, hard)
    yield (
        resource.RLIMIT_NOFILE,
        (maximum if limits.nofile else min(plan.open_files, maximum), maximum),
    )


def fork(exec_plan: ExecPlan) -> Child:
    """Fork the child. Raises OSError if that fails. Later errors arrive through the error pipe."""
    opened: list[int] = []
    try:
        pipes = []
        for _ in range(3):
            pipes.append(os.pipe2(os.O_CLOEXEC))
            opened += pipes[-1]
        lifeline = [end.detach() for end in socket.socketpair()] if exec_plan.container else []
        opened += lifeline
        supervisor = os.getpid()
        pid = os.fork()
        if pid == 0:
            _run_child(exec_plan, supervisor, [writer for _, writer in pipes], lifeline)
    except OSError:
        for fd in opened:
            os.close(fd)
        raise
    for reader, writer in pipes:
        os.close(writer)
        os.set_blocking(reader, False)
    if lifeline:
        os.close(lifeline.pop())
    error_fd, stdout_fd, stderr_fd = (reader for reader, _ in pipes)
    return Child(pid, error_fd, stdout_fd, stderr_fd, lifeline[0] if lifeline else None)


def read_exec_result(error_fd: int) -> StartFailure | launcher.Started | bool:
    """Read the error pipe. Return True after a plain exec, or False if the result is pending."""
    try:
        data = os.read(error_fd, 4096)
    except BlockingIOError:
        return False
    if not data:
        return True
    stage, number, message = data.decode("utf-8", "replace").split(":", 2)
    if stage == "started":
        return launcher.Started(int(number), tuple(map(int, message.split())))
    return to_start_failure(stage, OSError(int(number), message))


def to_start_failure(stage: str, error: OSError) -> StartFailure:
    """Convert an OSError to a start failure."""
    name = errno.errorcode.get(error.errno or 0, "EIO")
    return StartFailure(stage, name, error.strerror or str(error))


# --- in the child ---------------------------------------------------------------------------------


def _run_child(
    exec_plan: ExecPlan, supervisor: int, writers: list[int], lifeline: list[int]
) -> NoReturn:
    error_fd, stdout, stderr = writers
    stage = ["setup"]
    try:
        _set_up(exec_plan, stdout, stderr, stage)
        if exec_plan.container is None:
            _execute(exec_plan, supervisor, stage)
        stage[0] = "image" if exec_plan.container.image else "sandbox"
        _die_with(supervisor)
        if exec_plan.sharing is not None:
            # This launcher may wait for rank 0, and must not keep other runs' lifelines open.
            _close_all_except(error_fd, lifeline[1])
        started = _launch(exec_plan, exec_plan.container, lifeline[1])
        os.write(error_fd, f"started:{started.pid}:{' '.join(map(str, started.helpers))}".encode())
    except OSError as error:
        about = f": {error.filename}" if error.filename else ""
        failed = error.stage if isinstance(error, launcher.StageError) else stage[0]
        text = f"{failed}:{error.errno or errno.EIO}:{error.strerror}{about}"
        os.write(error_fd, text.encode("utf-8", "backslashreplace")[:4096])
    except BaseException as error:  # noqa: BLE001 - a child must never return into the supervisor's loop
        os.write(error_fd, f"{stage[0]}:{errno.EIO}:{error!r}".encode()[:4096])
    finally:
        os._exit(127)


def _set_up(exec_plan: ExecPlan, stdout: int, stderr: int, stage: list[str]) -> None:
    linux.unblock_signals()  # The supervisor installs no signal handlers.
    os.setsid()
    stage[0] = "cgroup"
    for path in exec_plan.join if exec_plan.container is None else ():
        _write(path, b"0")
    stage[0] = "limits"
    _write("/proc/self/oom_score_adj", _OOM_SCORE)
    for which, bounds in exec_plan.limits:
        resource.setrlimit(which, bounds)
    if exec_plan.cpus and os.sched_getaffinity(0).issuperset(exec_plan.cpus):
        os.sched_setaffinity(0, exec_plan.cpus)
    stage[0] = "user"
    if exec_plan.uid is not None:
        for pipe in (stdout, stderr):
            os.fchown(pipe, exec_plan.uid, -1)  # opening /dev/stdout checks the pipe's owner
            if exec_plan.container is not None:
                os.fchmod(pipe, 0o622)  # An image may change its user.
    if exec_plan.groups is not None:
        os.setgroups(exec_plan.groups)
    stage[0] = "streams"
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, 0)
    os.dup2(stdout, 1)
    os.dup2(stderr, 2)
    # All other descriptors are close-on-exec, which is Python's default (PEP 446).


def _die_with(supervisor: int) -> None:
    linux.die_with_parent(signal.SIGKILL)
    if os.getppid() != supervisor:
        os._exit(127)


def _launch(exec_plan: ExecPlan, container: ContainerSpec, lifeline: int) -> launcher.Started:
    # The launcher's namespaces hide some cgroup hierarchies, so open their files first.
    cgroups = [os.open(path, os.O_WRONLY) for path in exec_plan.join]
    freezer = [os.open(path, os.O_WRONLY) for path in exec_plan.freezer]
    join = partial(_join, [*cgroups, *freezer])
    container.config["mounts"] += exec_plan.cgroup_mounts
    command, uid = exec_plan.command, exec_plan.uid
    if exec_plan.network_helper is not None:
        join(exec_plan.network_helper)
    if exec_plan.sharing is None:
        network = exec_plan.network
        return launcher.launch(
            container, command, uid=uid, lifeline=lifeline, join=join, network=network
        )
    return launcher.launch_rank(
        container,
        command,
        exec_plan.sharing,
        uid=uid,
        lifeline=lifeline,
        join=join,
        join_helper=partial(_join, cgroups),
    )


def _join(cgroups: list[int], pid: int) -> None:
    try:
        for fd in cgroups:
            os.write(fd, b"%d" % pid)
    except OSError as error:
        raise launcher.StageError("cgroup", error.errno, error.strerror) from None


def _close_all_except(*kept: int) -> None:
    for fd in map(int, os.listdir("/proc/self/fd")):
        if fd not in (0, 1, 2, *kept):
            with suppress(OSError):  # The listing had a descriptor of its own.
                os.close(fd)


def _execute(exec_plan: ExecPlan, supervisor: int, stage: list[str]) -> NoReturn:
    """Execute the first candidate that works, or raise an OSError that explains the failure."""
    argv, env, cwd = exec_plan.command
    stage[0] = "user"
    if exec_plan.gid is not None:
        os.setresgid(exec_plan.gid, exec_plan.gid, exec_plan.gid)
    if exec_plan.uid is not None:
        os.setresuid(exec_plan.uid, exec_plan.uid, exec_plan.uid)
    _die_with(supervisor)
    linux.set_no_new_privs()
    stage[0] = "chdir"
    os.umask(exec_plan.umask)
    os.chdir(cwd)
    stage[0] = "exec"
    first_error: OSError | None = None
    for program in programs.candidates(argv[0], env):
        try:
            os.execve(program, tuple(argv), env)  # noqa: S606 - deliberately without a shell
        except OSError as error:
            # A directory on PATH that this user cannot enter also gives EACCES.
            named = program == argv[0] and error.errno != errno.ENOENT
            if first_error is None and (named or os.path.exists(program)):
                first_error = programs.cannot_run(program, error.errno or errno.EIO, "on the node")
    raise first_error or programs.not_found(argv[0], env, "on the node")


def _write(path: str, data: bytes) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    os.write(fd, data)
    os.close(fd)
