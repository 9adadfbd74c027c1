"""Fork a task's process, set up its environment, and execute the program.

The child first joins its cgroup, so that all of its usage is counted. It then changes its user and
requests SIGKILL on the supervisor's death. It reports a failure, with the stage and errno, through
a close-on-exec pipe. Forking is safe because the supervisor has no threads.

Page faults in the child dominate the cost of a start. Everything possible is therefore computed
before the fork (`ExecPlan`), and the child only makes system calls.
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
"""Makes the OOM killer choose a task before the supervisor."""


class Plan(NamedTuple):
    """A start spec with the host-specific settings: cgroups to join and fallback rlimits."""

    spec: StartSpec
    mark: str
    join: tuple[str, ...]
    """The `cgroup.procs` files of the cgroups that the child joins."""
    processes: int | None
    """RLIMIT_NPROC, set if there is no pids controller and the user is not root."""
    open_files: int
    """Default soft RLIMIT_NOFILE of a task. The supervisor's own limit is higher."""


class Child(NamedTuple):
    """A forked process and the supervisor's non-blocking ends of its pipes."""

    pid: int
    error_fd: int
    stdout_fd: int
    stderr_fd: int


class ExecPlan(NamedTuple):
    """The precomputed arguments of the child's system calls."""

    join: tuple[str, ...]
    mounts: mounts.Mounts | None
    limits: tuple[tuple[int, tuple[int, int]], ...]
    uid: int | None
    gid: int | None
    clear_groups: bool
    umask: int
    cwd: str
    programs: Iterable[bytes]
    """Candidate paths of the program, in PATH order."""
    argv: tuple[bytes, ...]
    env: dict[bytes, bytes]


def build_exec_plan(plan: Plan) -> ExecPlan:
    """Compute the child's system call arguments. Raises OSError."""
    spec = plan.spec
    gid = spec.gid if spec.gid is not None else spec.uid
    is_other = (gid, spec.uid) != (os.getegid(), os.geteuid())
    environment = {**spec.env, MARK_VARIABLE: plan.mark}
    if spec.control_dir is not None:
        environment[NOTICE_VARIABLE] = os.path.join(spec.control_dir, NOTICE_FILE)
    return ExecPlan(
        join=plan.join,
        mounts=mounts.plan_mounts(spec),
        limits=tuple(_limits(plan)),
        uid=spec.uid,
        gid=gid if is_other else None,
        clear_groups=gid is not None and is_other and os.geteuid() == 0,
        # Files in a shared /tmp must not be readable by the users of other runs.
        umask=0o077 if spec.uid is not None and spec.tmp_dir is None else 0o022,
        cwd=spec.cwd,
        programs=_programs(spec.argv[0], environment),
        argv=tuple(os.fsencode(argument) for argument in spec.argv),
        env={os.fsencode(name): os.fsencode(value) for name, value in environment.items()},
    )


def _limits(plan: Plan) -> Iterator[tuple[int, tuple[int, int]]]:
    """Yield the soft and hard rlimits, capped at the supervisor's hard limits."""
    limits = plan.spec.limits
    # The kernel applies the file size limit to shared memory segments too.
    file_bytes = limits.disk_bytes and max(limits.disk_bytes, limits.memory_bytes or 0)
    requested = (
        (resource.RLIMIT_CORE, 0),
        (resource.RLIMIT_FSIZE, file_bytes),
        (resource.RLIMIT_NPROC, plan.processes),
    )
    for which, value in requested:
        if value is None:
            continue
        hard = resource.getrlimit(which)[1]
        bound = value if hard == resource.RLIM_INFINITY else min(value, hard)
        yield which, (bound, bound)
    if resource.getrlimit(MARK_LIMIT)[1] == resource.RLIM_INFINITY:
        yield MARK_LIMIT, (int(plan.mark, 16), resource.RLIM_INFINITY)
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    maximum = hard if limits.nofile is None else min(limits.nofile, hard)
    yield (
        resource.RLIMIT_NOFILE,
        (maximum if limits.nofile else min(plan.open_files, maximum), maximum),
    )


def _programs(name: str, environment: Mapping[str, str]) -> Iterable[bytes]:
    """Return the paths that execvp(3) would try. Lazy, because a task's PATH may be long."""
    return (os.fsencode(name),) if os.path.dirname(name) else _search_path(name, environment)


def _search_path(name: str, environment: Mapping[str, str]) -> Iterator[bytes]:
    for directory in os.get_exec_path(environment):
        yield os.fsencode(os.path.join(directory, name))


def fork(exec_plan: ExecPlan) -> Child:
    """Fork the child. Raises OSError if that fails. Later errors arrive through the error pipe."""
    opened: list[int] = []
    try:
        pipes = []
        for _ in range(3):
            pipes.append(os.pipe2(os.O_CLOEXEC))
            opened += pipes[-1]
        supervisor = os.getpid()
        pid = os.fork()
        if pid == 0:
            _run_child(exec_plan, supervisor, pipes[0][1], pipes[1][1], pipes[2][1])
    except OSError:
        for fd in opened:
            os.close(fd)
        raise
    for reader, writer in pipes:
        os.close(writer)
        os.set_blocking(reader, False)
    return Child(pid, pipes[0][0], pipes[1][0], pipes[2][0])


def read_exec_result(error_fd: int) -> StartFailure | bool:
    """Read the error pipe. Return a failure, True after a successful exec, or False if pending."""
    try:
        data = os.read(error_fd, 4096)
    except BlockingIOError:
        return False
    if not data:
        return True
    stage, number, message = data.decode("utf-8", "replace").split(":", 2)
    return to_start_failure(stage, OSError(int(number), message))


def to_start_failure(stage: str, error: OSError) -> StartFailure:
    """Convert an OSError to a start failure."""
    name = errno.errorcode.get(error.errno or 0, "EIO")
    return StartFailure(stage, name, error.strerror or str(error))


# --- in the child ---------------------------------------------------------------------------------


def _run_child(
    exec_plan: ExecPlan, supervisor: int, error_fd: int, stdout: int, stderr: int
) -> NoReturn:
    stage = ["setup"]
    try:
        _set_up(exec_plan, supervisor, stdout, stderr, stage)
        stage[0] = "exec"
        _execute(exec_plan)
    except OSError as error:
        about = f": {exec_plan.cwd}" if stage[0] == "chdir" else ""
        text = f"{stage[0]}:{error.errno}:{error.strerror}{about}"
        os.write(error_fd, text.encode("utf-8", "backslashreplace")[:4096])
    except BaseException as error:  # noqa: BLE001 - a child must never return into the supervisor's loop
        os.write(error_fd, f"{stage[0]}:{errno.EIO}:{error!r}".encode()[:4096])
    finally:
        os._exit(127)


def _set_up(
    exec_plan: ExecPlan, supervisor: int, stdout: int, stderr: int, stage: list[str]
) -> None:
    linux.unblock_signals()  # The supervisor installs no signal handlers.
    os.setsid()
    stage[0] = "cgroup"
    for path in exec_plan.join:
        _write(path, b"0")
    stage[0] = "mounts"
    if exec_plan.mounts is not None:
        mounts.enter(exec_plan.mounts)
    stage[0] = "limits"
    _write("/proc/self/oom_score_adj", _OOM_SCORE)
    for which, bounds in exec_plan.limits:
        resource.setrlimit(which, bounds)
    stage[0] = "user"
    if exec_plan.uid is not None:
        for pipe in (stdout, stderr):
            os.fchown(pipe, exec_plan.uid, -1)  # opening /dev/stdout checks the pipe's owner
    if exec_plan.clear_groups:
        os.setgroups(())
    if exec_plan.gid is not None:
        os.setresgid(exec_plan.gid, exec_plan.gid, exec_plan.gid)
    if exec_plan.uid is not None:
        os.setresuid(exec_plan.uid, exec_plan.uid, exec_plan.uid)
    linux.die_with_parent(signal.SIGKILL)
    if os.getppid() != supervisor:
        os._exit(127)
    linux.set_no_new_privs()
    stage[0] = "chdir"
    os.umask(exec_plan.umask)
    os.chdir(exec_plan.cwd)
    stage[0] = "streams"
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, 0)
    os.dup2(stdout, 1)
    os.dup2(stderr, 2)
    # All other descriptors are close-on-exec, which is Python's default (PEP 446).


def _execute(exec_plan: ExecPlan) -> NoReturn:
    """Execute the first candidate that works, or raise an OSError that explains the failure."""
    first_error: OSError | None = None
    for program in exec_plan.programs:
        try:
            os.execve(program, exec_plan.argv, exec_plan.env)  # noqa: S606 - deliberately without a shell
        except OSError as error:
            # A directory on PATH that this user cannot enter also gives EACCES.
            named = program == exec_plan.argv[0] and error.errno != errno.ENOENT
            if first_error is None and (named or os.path.exists(program)):
                first_error = OSError(error.errno, _explain(os.fsdecode(program), error))
    if first_error is not None:
        raise first_error
    name = os.fsdecode(exec_plan.argv[0])
    message = f"executable {name!r} does not exist on the node"
    if "/" not in name:
        message += f" in PATH={os.fsdecode(exec_plan.env.get(b'PATH', os.defpath))}"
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
