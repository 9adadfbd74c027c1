"""Start a container and its command. This code runs in a short-lived child, the launcher.

1. `crun run` starts the container. Its only process is an init that reaps orphans.
2. slirp4netns and possibly a veth pair connect the network namespace, and nft restricts it.
3. `crun exec` starts the command.

A member of an array gets its network before step 1, and may get a used one (`array_network.py`).

The launcher then exits, and its parent, a subreaper, adopts all three. The parent thus gets the
command's true exit status, and background processes outlive the command until the init is killed.

The parent also holds one end of a socket pair, the *lifeline*. When that end closes, even because
the parent was killed, the kernel signals the init, and the whole PID namespace dies with it.
"""

import contextlib
import errno
import fcntl
import functools
import json
import os
import signal
import socket
import stat
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from edge_agent.supervisor.container import (
    array_network,
    bind_mounts,
    devices,
    fuse,
    hooks,
    links,
    overlay_mounts,
    rootfs,
    sharing,
    veth,
)
from edge_agent.supervisor.container.spec import (
    NAME,
    ContainerSpec,
    MountServer,
    SharingSpec,
    runtime_command,
)
from edge_agent.supervisor.machine import linux, procfs, programs
from edge_agent.supervisor.protocol import Body

_READY_FD: Final = 3
_EXEC_POLL_S: Final = 0.001
_EXEC_TIMEOUT_S: Final = 60
_CGROUPS: Final = "/sys/fs/cgroup"
_SERVER_ENDED: Final = (
    "`mode: mount`: rclone ended at its start; see the task's stderr, or raise resources.memory"
)
_SHARING_ENDED: Final = (
    "gang.shared: its helper ended at its start; see the task's stderr, or raise resources.memory"
)


class ContainerCommand(NamedTuple):
    """A program to run. `cwd` is a path inside the container."""

    argv: Sequence[str]
    env: Mapping[str, str]
    cwd: str


class Started(NamedTuple):
    """The PIDs of a container's command, and of its init, network helper and mount servers.

    The helper for shared directories, if there is one, comes last.
    """

    pid: int
    helpers: tuple[int, ...]


class _StartedServer(NamedTuple):
    target: str
    started: Started
    channel: socket.socket


class StageError(OSError):
    """A part of the start has failed, such as `cgroup`. `exec` means that only the command did."""

    def __init__(self, stage: str, number: int | None, message: str | None) -> None:
        super().__init__(number, message)
        self.stage = stage


def launch(
    spec: ContainerSpec,
    command: ContainerCommand,
    *,
    uid: int | None,
    lifeline: int,
    join: Callable[[int], None],
    before_command: Callable[[int], None] = lambda _init: None,
    network: array_network.NetworkHandles | None = None,
) -> Started:
    """Start a container. The command inherits this process's output streams and limits.

    Args:
        spec: The container.
        command: What to run in it.
        uid: The container's user on the host, or None for this process's own user.
        lifeline: The container's end of the lifeline.
        join: Moves a process into the run's cgroups. The setup itself is not throttled by them.
        before_command: Gets the PID of the init process, when the container has its network.
        network: For a member of an array. The result omits the helper of a used network.

    Raises:
        StageError: The command's program cannot run, namespaces are denied, or a hook or `join`
            failed.
        OSError: The container could not be started.
    """
    linux.become_subreaper()
    os.umask(0o022)
    os.makedirs(spec.state_dir, 0o700, exist_ok=True)
    servers = [_start_server(MountServer(*each), uid, lifeline, join) for each in spec.servers]
    try:
        rootfs.enter_namespace(uid)
    except PermissionError as error:
        raise StageError("namespace", error.errno, f"cannot create namespaces: {error}") from None
    # Against CVE-2019-5736, crun executes itself again from such a mount, unless it finds one.
    with contextlib.suppress(OSError):
        linux.make_read_only(spec.runtime)
    rootfs.build(spec, uid or 0)
    if problem := overlay_mounts.mount_all(spec, uid or 0):
        raise StageError("exec", errno.ENOTSUP, problem)
    server_pids = _attach_servers(spec, servers)
    if uid is not None and stat.S_ISCHR(os.fstat(0).st_mode):
        # Some versions of crun change the owner of their streams, so keep /dev/null from them.
        os.mknod("null", stat.S_IFCHR | 0o666, os.stat(os.devnull).st_rdev)
        os.dup2(os.open("null", os.O_RDONLY), 0)
    if uid is not None:
        devices.make_private(spec)
    bind_mounts.mount_all(spec, uid or 0)
    network_helpers = _enter_array_network(spec, network) if network else []
    with hooks.prepared(spec, uid):
        init = _start_init(spec, command, lifeline)
    if spec.network and not network:
        network_helpers = [_connect(spec, f"/proc/{init}/ns/net", lifeline)]
    helpers = (init, *network_helpers)
    if owner := spec.config.get("annotations", {}).get(veth.OWNER_ANNOTATION):
        veth.record_owner(*json.loads(owner))
    if annotation := spec.config.get("annotations", {}).get(links.ANNOTATION):
        links.hand_over(annotation, init)
    _check_size(command)
    where = "in the image" if spec.image else "on the node"
    command = with_program(spec.config, command, init, where, is_root=uid is not None)
    _wait_for_exec(init)
    before_command(init)
    for pid in (*helpers, 0):
        join(pid)
    process = linux.memory_file(json.dumps(process_config(spec.config, command)))
    arguments = ("exec", "--detach", "--process", f"/proc/{os.getpid()}/fd/{process}")
    return Started(_crun(spec, arguments, {}), (*helpers, *server_pids))


def launch_rank(
    spec: ContainerSpec,
    command: ContainerCommand,
    shared: SharingSpec,
    *,
    uid: int | None,
    lifeline: int,
    join: Callable[[int], None],
    join_helper: Callable[[int], None],
) -> Started:
    """Like `launch`, with shared directories. `join_helper` is `join` without the freezer."""
    linux.become_subreaper()
    os.makedirs(spec.state_dir, 0o700, exist_ok=True)
    try:
        helper = _start_server(MountServer(*shared.helper), uid, lifeline, join_helper)
    except StageError as error:
        raise StageError(error.stage, error.errno, _SHARING_ENDED) from None

    def attach(init: int) -> None:
        try:
            sharing.attach(spec, shared, init, helper.channel)
        except ChildProcessError, ConnectionError:
            raise StageError("exec", errno.EIO, _SHARING_ENDED) from None

    started = launch(spec, command, uid=uid, lifeline=lifeline, join=join, before_command=attach)
    return Started(started.pid, (*started.helpers, *helper.started.helpers, helper.started.pid))


def _start_server(
    server: MountServer, uid: int | None, lifeline: int, join: Callable[[int], None]
) -> _StartedServer:
    """Start a FUSE server in its own container, where the task cannot control it.

    It has the run's cgroups, user and standard error, and dies with the run's lifeline.
    """
    channel, stdin = socket.socketpair()
    held, own_lifeline = (end.detach() for end in socket.socketpair())
    _send_to_parent(lifeline, held)
    result = linux.memory_file()
    if (pid := os.fork()) == 0:
        try:
            linux.die_with_parent(signal.SIGKILL)
            os.dup2(stdin.fileno(), 0)
            spec = ContainerSpec(**server.container)
            command = ContainerCommand(server.argv, server.env, "/")
            started = launch(spec, command, uid=uid, lifeline=own_lifeline, join=join)
            os.write(result, json.dumps(started).encode())
            os._exit(0)
        except OSError as error:
            os.write(result, str(error).encode(errors="replace"))
        finally:
            os._exit(1)
    stdin.close()
    status = os.waitpid(pid, 0)[1]
    text = os.pread(result, 1000, 0).decode(errors="replace")
    if os.WIFSIGNALED(status):
        raise StageError("exec", errno.ENOMEM, _SERVER_ENDED)
    if status:
        raise OSError(errno.EIO, f"cannot start the server of a mount: {text}")
    return _StartedServer(server.target, Started(*json.loads(text)), channel)


def _attach_servers(spec: ContainerSpec, servers: Sequence[_StartedServer]) -> list[int]:
    """Mount the servers in the bundle, make `spec.config` use them, and return their PIDs."""
    mounts = {mount["destination"]: mount for mount in spec.config["mounts"]}
    pids = []
    for number, (target, started, channel) in enumerate(servers):
        source = mounts[target]["source"] = f"{spec.mount_dir}/fuse-{number}"
        try:
            with channel:
                fuse.attach(source, started.pid, channel)
        except ChildProcessError, ConnectionError:
            raise StageError("exec", errno.EIO, _SERVER_ENDED) from None
        pids += [started.pid, *started.helpers]
    return pids


def cgroup_mounts(cgroups: Iterable[str]) -> list[dict[str, object]]:
    """Return read-only mounts of a run's cgroups, where programs look for their limits."""
    mounts: list[dict[str, object]] = []
    for cgroup in cgroups:
        hierarchy = _mount_point_of(os.path.dirname(cgroup))
        if hierarchy.startswith(_CGROUPS) and hierarchy != rootfs.HYBRID_CGROUPS:
            options = ["bind", "ro", "nosuid", "nodev", "noexec"]
            mounts.append(
                {"type": "bind", "source": cgroup, "destination": hierarchy, "options": options}
            )
    parent: dict[str, object] = {
        "type": "tmpfs",
        "source": "tmpfs",
        "destination": _CGROUPS,
        "options": ["size=4k"],
    }
    return [parent, *mounts] if mounts else []


@functools.cache
def _mount_point_of(directory: str) -> str:
    while not os.path.ismount(directory):
        directory = os.path.dirname(directory)
    return directory


def process_config(
    config: Mapping[str, dict[str, object]], command: ContainerCommand
) -> dict[str, object]:
    """Return the OCI process of a command. It has the user and privileges of the init process."""
    env = [f"{name}={value}" for name, value in command.env.items()]
    return {**config["process"], "args": list(command.argv), "env": env, "cwd": command.cwd}


def _start_init(spec: ContainerSpec, command: ContainerCommand, lifeline: int) -> int:
    """Start the container. The init keeps the command's environment for `task exec`."""
    rootfs.write_file(f"{spec.mount_dir}/config.json", json.dumps(spec.config))
    environment = linux.memory_file(json.dumps([command.env, command.cwd]), sealed=True)
    streams = {0: lifeline, 1: environment, 2: environment}
    init = _crun(spec, ("run", "--detach", "--bundle", spec.mount_dir), streams)
    fcntl.fcntl(lifeline, fcntl.F_SETOWN, init)
    fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGTERM)
    fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
    return init


def _wait_for_exec(init: int) -> None:
    """`crun run` can return before the init's exec. Until then, `crun exec` may not join it."""
    deadline = time.monotonic() + _EXEC_TIMEOUT_S
    while (process := procfs.read_proc(init)) and not (process.executed or process.dead):
        if time.monotonic() > deadline:
            raise OSError(errno.ETIMEDOUT, "the container's init process did not start")
        time.sleep(_EXEC_POLL_S)


def _crun(spec: ContainerSpec, arguments: Sequence[str], streams: Mapping[int, int]) -> int:
    """Run a crun command that starts a process, and return that process's PID."""
    pid_file, log = f"{spec.mount_dir}/pid", f"{spec.mount_dir}/log"
    argv = [*runtime_command(spec.runtime, spec.state_dir), "--log-format=json", "--log", log]
    if os.waitpid(_spawn([*argv, *arguments, "--pid-file", pid_file, NAME], streams), 0)[1]:
        with open(log, "rb") as file:
            lines = file.read().splitlines() or [b'{"msg": "no message"}']
        messages = [_message(line) for line in lines]
        if about_hook := next(filter(hooks.is_about_hook, messages), None):
            raise StageError("hook", errno.EIO, hooks.explain(spec, about_hook))
        if arguments[0] == "exec" and messages[-1].startswith(("chdir", "open executable")):
            message = f"the task's user cannot use its program or directory: {messages[-1]}"
            raise StageError("exec", errno.EACCES, message)
        if "mount `proc`" in messages[-1] and (covered := rootfs.covered_proc_paths()):
            message = (
                f"cannot mount /proc, because the agent's container hides {covered[0]}: "
                "run the agent as root in a privileged container"
            )
            raise OSError(errno.EPERM, message)
        raise OSError(errno.EIO, f"crun {arguments[0]}: {messages[-1]}")
    with open(pid_file, "rb") as file:
        return int(file.read())


def _message(log_line: bytes) -> str:
    """Return the text of a line of crun's log. crun 1.8 wraps a line of its child in another."""
    message: str = json.loads(log_line, strict=False)["msg"]
    with contextlib.suppress(ValueError, KeyError, TypeError):
        return _message(message.encode())
    return message


def _send_to_parent(lifeline: int, fd: int) -> None:
    """Move a descriptor into a lifeline. It stays open there until the parent closes its end."""
    with socket.socket(fileno=os.dup(lifeline)) as sender:
        socket.send_fds(sender, [b"\0"], [fd])
    os.close(fd)


def _enter_array_network(spec: ContainerSpec, handles: array_network.NetworkHandles) -> list[int]:
    """Enter a used network, or else create one. Return the PIDs of the helpers that it started."""
    if handles.namespace is not None:
        array_network.use(spec, handles.namespace)
        return []
    assert handles.lifeline is not None, "a new network has a lifeline"
    namespace = array_network.create(spec)
    slirp = _connect(spec, array_network.path_of(namespace), handles.lifeline)
    array_network.use(spec, namespace)
    return [slirp]


def _connect(spec: ContainerSpec, namespace: str, lifeline: int) -> int:
    """Connect the network at a path, enter it and restrict it. Return the PID of slirp4netns."""
    annotation = spec.config.get("annotations", {}).get(veth.ANNOTATION)
    veth_spec = veth.VethSpec.parse(annotation) if annotation else None
    link = veth.create(veth_spec, namespace) if veth_spec else None
    ready, ready_writer = os.pipe()
    output = linux.memory_file()
    options = ("--exit-fd=0", f"--ready-fd={_READY_FD}", "--netns-type=path", namespace, "tap0")
    streams = {0: lifeline, 1: output, 2: output, _READY_FD: ready_writer}
    # Slurm sends SIGTERM to all processes of a job, and the task still needs its network then.
    slirp = _spawn([*spec.network, *options], streams, blocked=[signal.SIGTERM])
    os.close(ready_writer)
    linux.enter_namespace(namespace)
    if os.waitpid(_spawn(spec.firewall, {1: output, 2: output}), 0)[1] or not os.read(ready, 1):
        text = os.pread(output, 1000, 0).decode(errors="replace")
        raise OSError(errno.EIO, f"cannot set up the network: {' '.join(text.split())}")
    if veth_spec and link:
        veth.configure(veth_spec, link)
        _send_to_parent(lifeline, link.owner.detach())
    return slirp


def _spawn(argv: Sequence[str], streams: Mapping[int, int], blocked: Sequence[int] = ()) -> int:
    actions = [(os.POSIX_SPAWN_DUP2, source, target) for target, source in streams.items()]
    defaults = (signal.SIGPIPE, signal.SIGXFSZ)  # Python ignores them, and that is inherited.
    return os.posix_spawn(
        argv[0], list(argv), {}, file_actions=actions, setsigdef=defaults, setsigmask=blocked
    )


def _check_size(command: ContainerCommand) -> None:
    texts = (*command.argv, *(f"{name}={value}" for name, value in command.env.items()))
    sizes = [len(os.fsencode(text)) + 1 for text in texts]
    if max(sizes) > 32 * os.sysconf("SC_PAGE_SIZE") or sum(sizes) > os.sysconf("SC_ARG_MAX"):
        message = "the arguments and environment exceed the limits of execve(2)"
        raise StageError("exec", errno.E2BIG, message)


def with_program(
    config: Body,
    command: ContainerCommand,
    init: int,
    where: str,
    *,
    is_root: bool,
) -> ContainerCommand:
    """Find the program as the task's user. If its name is ambiguous, put in its path.

    crun cannot report most exec errors. It also searches PATH before it becomes that user, and so
    would pass over a private directory to another program of the same name.
    """
    result = linux.memory_file()
    if (pid := os.fork()) == 0:
        try:
            _enter_as_user(config, init, is_root=is_root)
            os.write(result, json.dumps(_find_program(command, where)).encode())
            os._exit(0)
        except OSError as error:
            os.write(result, str(error).encode(errors="replace"))
        finally:
            os._exit(1)
    status = os.waitpid(pid, 0)[1]
    text = os.pread(result, os.fstat(result).st_size, 0).decode(errors="replace")
    os.close(result)
    if status:
        raise OSError(errno.EIO, f"cannot look into the container: {text}")
    found = json.loads(text)
    if not isinstance(found, str):
        raise StageError("exec", *found)
    return command._replace(argv=(found, *command.argv[1:]))


def _enter_as_user(config: Body, init: int, *, is_root: bool) -> None:
    """Take the container's root directory and its user, for good.

    The errors of the host's root would tell a task what is in another user's home. A file server
    may also refuse root.
    """
    namespace = os.open(f"/proc/{init}/ns/user", os.O_RDONLY)
    os.chroot(f"/proc/{init}/root")
    if is_root:
        user = config["process"]["user"]
        os.setgroups(())
        linux.set_namespace(namespace)
        if groups := user.get("additionalGids"):
            os.setgroups(groups)
        os.setresgid(user["gid"], user["gid"], user["gid"])
        os.setresuid(user["uid"], user["uid"], user["uid"])
    linux.die_with_parent(signal.SIGKILL)


def _find_program(command: ContainerCommand, where: str) -> str | tuple[int | None, str | None]:
    """Return the program, or the errno and the message with which it would fail to start."""
    try:
        os.chdir(command.cwd)
    except PermissionError:
        return errno.EACCES, f"run.cwd: the task's user may not enter {command.cwd!r}"
    except OSError, ValueError:
        return errno.ENOENT, f"run.cwd: {command.cwd!r} is not a directory {where}"
    try:
        return programs.find(command.argv[0], command.env, where)
    except OSError as error:
        return error.errno, error.strerror
