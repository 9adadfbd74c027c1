"""The commands of `__main__.py`: run a staging helper, and enter a running container."""

import contextlib
import errno
import json
import os
import resource
import signal
import socket
import sys
from typing import Final, NoReturn

from edge_agent.supervisor.container import fuse, launcher, rootfs, sockets, veth
from edge_agent.supervisor.container.limited_helper import (
    NOT_STARTED,
    Join,
    lower_limit,
    run_limited,
)
from edge_agent.supervisor.container.spec import NAME, ContainerSpec, runtime_command
from edge_agent.supervisor.machine import linux, procfs
from edge_agent.supervisor.machine.cgroup import read_mounts
from edge_agent.supervisor.protocol import Body
from edge_agent.supervisor.spec import Limits

_LIMITS: Final = (
    resource.RLIMIT_CORE,
    resource.RLIMIT_FSIZE,
    resource.RLIMIT_MEMLOCK,
    resource.RLIMIT_NOFILE,
    resource.RLIMIT_NPROC,
    procfs.MARK_LIMIT,
)


def main(arguments: list[str]) -> int:
    """Run a command and return the exit status."""
    try:
        if arguments[0] == "run":
            return _run(int(arguments[1]))
        if arguments[0] == "probe":
            veth.probe(veth.VethSpec.parse(arguments[1]))
            return 0
        if arguments[0] == "fuse":
            rootfs.enter_namespace(None if os.geteuid() else 0)
            fuse.mount(arguments[1])
            return 0
        if arguments[0] == "restore":
            veth.restore_forwarding(arguments[1])
            return 0
        if arguments[0] == "firewall":
            sockets.enter_network(arguments[1])
            veth.nft(arguments[2])
            return 0
        if arguments[0] == "sockets":
            created = sockets.create(arguments[1])
            socket.send_fds(socket.socket(fileno=0), [b"\0"], [each.fileno() for each in created])
            return 0
        _enter(arguments[1], arguments[2], arguments[4:], tty=arguments[3] == "1")
    except OSError as error:
        sys.stderr.write(f"{error if error.filename else error.strerror}\n")
        return NOT_STARTED


def _run(request_fd: int) -> int:
    """Run a helper to its end. SIGTERM kills it. No process of it outlives this function."""
    with open(request_fd, "rb") as file:
        request = json.load(file)
    # The container dies when `own_end` closes, even if this process is killed.
    own_end, lifeline = socket.socketpair()
    with own_end, lifeline:
        return run_limited(
            lambda join: _start(request, lifeline.fileno(), join),
            Limits(*request["limits"]),
            agent=request["agent"],
            cgroup=request["cgroup"],
            name=request["name"],
            has_container=request["container"] is not None,
            control_fd=request["control"],
        )


def _start(request: Body, lifeline: int, join: Join) -> int:
    rootfs.write_file("/proc/self/oom_score_adj", "1000")
    lower_limit(resource.RLIMIT_CORE, 0)
    lower_limit(resource.RLIMIT_NOFILE, 65_536)
    command = launcher.ContainerCommand(*request["command"])
    if request["uid"] is not None:
        for pipe in (1, 2):
            os.fchown(pipe, request["uid"], -1)
    if request["container"] is None:
        join(0)
        return _start_on_host(command, request["uid"])
    started = launcher.launch(
        ContainerSpec(**request["container"]),
        command,
        uid=request["uid"],
        lifeline=lifeline,
        join=join,
    )
    return started.pid


def _start_on_host(command: launcher.ContainerCommand, uid: int | None) -> int:
    argv, env, cwd = command
    if uid is not None:
        os.setgroups(())
        os.setresgid(uid, uid, uid)
        os.setresuid(uid, uid, uid)
        linux.die_with_parent(signal.SIGKILL)
        linux.set_no_new_privs()
    try:
        os.chdir(cwd)
        return os.posix_spawn(argv[0], list(argv), env, setsigdef=(signal.SIGPIPE, signal.SIGXFSZ))
    except (OSError, ValueError) as error:
        raise launcher.StageError("exec", errno.ENOEXEC, str(error)) from None


def _enter(state_dir: str, runtime: str, argv: list[str], *, tty: bool) -> NoReturn:
    """Become `crun exec`, with the cgroups, limits and environment of the container's command."""
    try:
        init = sockets.init_pid(state_dir)
        saved = os.open(f"/proc/{init}/fd/1", os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)
        env, cwd = json.loads(os.read(saved, 4 << 20))
    except OSError, ValueError:
        raise OSError(errno.ESRCH, "the run's sandbox is not running") from None
    mountinfo = procfs.read("/proc/self/mountinfo").decode(errors="replace")
    own = read_mounts(mountinfo, procfs.cgroups_of(os.getpid()))
    for mount in read_mounts(mountinfo, procfs.cgroups_of(init)):
        if mount not in own and "/intertie-" in mount.own:
            rootfs.write_file(f"{mount.path}/{mount.own}/cgroup.procs", "0")
    for which in _LIMITS:
        with contextlib.suppress(PermissionError, ValueError):
            resource.setrlimit(which, _limit_of(init, which))
    rootfs.write_file("/proc/self/oom_score_adj", "500")
    with open(f"{state_dir}/runtime/{NAME}/config.json", "rb") as file:
        config = json.load(file)
    command = launcher.ContainerCommand(argv, {"TERM": "xterm", **env} if tty else env, cwd)
    if os.geteuid() == 0:
        with contextlib.suppress(launcher.StageError):  # crun reports a missing program.
            command = launcher.with_program(config, command, init, "", is_root=True)
    process = {**launcher.process_config(config, command), "terminal": tty}
    path = f"/proc/{os.getpid()}/fd/{linux.memory_file(json.dumps(process))}"
    os.set_inheritable(int(os.path.basename(path)), True)
    os.umask(0o022)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    arguments = [*runtime_command(runtime, state_dir), "exec", "--process", path, NAME]
    os.execve(runtime, arguments, {})  # noqa: S606 - the container runtime, without a shell


def _limit_of(pid: int, which: int) -> tuple[int, int]:
    """Read a limit from /proc, because prlimit(2) on another user's process needs a capability."""
    line = procfs.read(f"/proc/{pid}/limits").splitlines()[which + 1]
    soft, hard = (int(word) if word.isdigit() else -1 for word in line[26:].split()[:2])
    return soft, hard
