"""Describe the sandbox of a run: its user, command, network and mounts (docs/tasks/sandbox.md)."""

import errno
import json
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from edge_agent.domain.events import RunKey
from edge_agent.drivers.environment import entrypoint_of
from edge_agent.drivers.peers import gang_of
from edge_agent.drivers.translate import run_name
from edge_agent.node_disk.directories import (
    INSIDE,
    LOGS,
    TASK_DIRECTORIES,
    RunDirectories,
    has_entries,
)
from edge_agent.node_disk.host_accounts import HostAccount
from edge_agent.node_disk.image_users import run_tree, share_directories
from edge_agent.node_disk.steps import Image, Mount, Prepared
from edge_agent.run_files.contents.results import WorkDirectory
from edge_agent.sandbox import image, oci, toolbox
from edge_agent.sandbox.account_user import use_account
from edge_agent.sandbox.image import SandboxUser
from edge_agent.sandbox.overlay import Overlay
from edge_agent.sandbox.runtime import (
    FILTERED,
    HOST_NETWORK,
    NO_NETWORK,
    Sandbox,
    bind,
)
from edge_agent.supervisor.container import array_network, links
from edge_agent.supervisor.container.spec import (
    STOP_SIGNAL,
    WRITABLE_LAYER,
    ContainerSpec,
    OverlayMount,
)
from edge_agent.supervisor.protocol import SHARED_TMP
from intertie.base.values import changed
from intertie.errors import invalid
from intertie.model import inputs
from intertie.model.arrays import array_id_of, member_id
from intertie.model.manifest import WORK_PREFIX
from intertie.model.run_record import CONSTRAINTS_FILE
from intertie.tree.paths import local_name, portable_name
from serverlib.model.agent_session import StartRun

SHM_BYTES = 1 << 30
"""Size of /dev/shm for a run without a memory limit."""
_HIDDEN = "/dev/.intertie"
_ACCOUNT_ON_HOST_NETWORK = (
    "it would use the host's network, where a task with a Unix account could reach the sockets of "
    "its user's other processes; remove gang.rdma, or ask the operator to enable sandbox.veth"
)
_NO_GANG_PORTS = (
    "other gangs use all its ports, another rank uses this host's network, or a node of the gang "
    "has no IPv4 address that the others reach; set the agents' `address`, or "
    "sandbox.gang_host_network"
)


def container_user(
    prepared: Prepared, uid: int | None, name: str, account: HostAccount | None = None
) -> SandboxUser:
    """Return the account, the image's user, or else the run's user on the host, called `name`.

    Raises:
        ImageError: The image names a user that it does not have.
    """
    if account is not None:
        volumes = (mount.target for mount in prepared.mounts if mount.is_external)
        has_home = any(map(Path(account.home).is_relative_to, volumes))
        home = account.home if has_home else INSIDE.work
        return SandboxUser(account.name, account.uid, account.gid, home)
    if prepared.image is None:
        return SandboxUser(name, uid or os.geteuid(), uid or os.getegid(), INSIDE.work)
    user = image.find_user(prepared.image.rootfs, prepared.image.user)
    return replace(user, home=user.home or INSIDE.work)


def working_directory(command: StartRun, source: Image | None, work: str = INSIDE.work) -> str:
    """Return where the command starts (docs/tasks/environments.md, "Directory")."""
    execution = command.execution
    if command.workspace is not None:
        return INSIDE.checkpoint
    if execution.cwd or source is None:
        return os.path.normpath(Path(work, execution.cwd))
    own = os.path.normpath(f"/{source.working_dir.lstrip('/')}")
    if not any(execution.entrypoint):
        program = next(iter(entrypoint_of(execution, source)), "")
        if not execution.command or ("/" in program and not program.startswith("/")):
            return own
    items = (*command.data, *command.model_weights)
    # The region adds each input that is a single uploaded file to `files`.
    uploads = sum(ref.path != CONSTRAINTS_FILE for ref in execution.files)
    has_code = uploads > sum(map(inputs.is_file_blob, items))
    return work if has_code or (items and own == "/") else own


def check_relative_cwd(cwd: str, directories: RunDirectories) -> None:
    """Raise CallerError for an unusable `run.cwd`, because a failed chdir blames the node."""
    if not cwd or cwd.startswith("/"):
        return
    work = Path(directories.work).resolve()
    with suppress(OSError):
        path = Path(os.path.realpath(work / cwd, strict=True))
        if path.is_relative_to(work) and path.is_dir():
            return
    raise invalid(
        "run.cwd",
        f"{cwd[:200]!r} is not a directory in run.workdir; upload it, or use cd in the command",
    )


def work_directory(
    command: StartRun, directories: RunDirectories, uid: int | None
) -> WorkDirectory:
    """Return where the host has what a staged run writes to its working directory. Blocks."""
    prepared = Prepared.read(directories)
    cwd = working_directory(command, prepared.image)
    work = WorkDirectory(directories=directories, tree=run_tree(directories.work, uid, INSIDE.work))
    overlays: dict[str, tuple[str, ...]] = {}
    if prepared.image is not None and not Path(cwd).is_relative_to(INSIDE.root):
        names, overlays[WORK_PREFIX] = image.locate(prepared.image.rootfs, cwd)
        layer = Path(directories.sandbox, WRITABLE_LAYER).resolve()
        in_image = "".join(f"{portable_name(name)}/" for name in names)
        work = replace(work, tree=run_tree(layer.joinpath(*names), uid, cwd), in_image=in_image)
    mounts = set()
    for mount in prepared.mounts:
        path = mount.target.removeprefix(f"{INSIDE.work}/")
        if mount.upper:
            overlays[f"{work.upload_prefix}{path}/"] = (mount.source,)
        else:
            mounts.add(path)
    return replace(work, mounts=mounts, overlays=overlays)


def with_private_master(command: StartRun) -> StartRun:
    """Move the rendezvous into the gang's private network, if it has one."""
    gang = gang_of(command)
    return changed(command, master=gang.master) if isinstance(gang, Overlay) else command


def network_of(command: StartRun, sandbox: Sandbox) -> str:
    """Return the network that a run gets. The scheduler has checked what the task requires.

    Raises:
        OSError: The run is a rank that could not reach its peers.
    """
    if command.execution.network == NO_NETWORK:
        return NO_NETWORK
    if gang_of(command):
        if not sandbox.has_veth:
            raise OSError(
                errno.ENOTSUP, "it can no longer use veth; run intertie server agent doctor"
            )
        return FILTERED
    if command.nodes > 1:
        if not sandbox.settings.gang_host_network and sandbox.network != HOST_NETWORK:
            raise OSError(errno.EADDRNOTAVAIL, _NO_GANG_PORTS)
        return HOST_NETWORK
    return NO_NETWORK if sandbox.settings.network == NO_NETWORK else sandbox.network


def describe_run(
    sandbox: Sandbox,
    command: StartRun,
    directories: RunDirectories,
    prepared: Prepared,
    *,
    uid: int | None,
    user: SandboxUser,
    device_mounts: Sequence[oci.Config],
    account: HostAccount | None = None,
) -> ContainerSpec:
    """Return the container of a run, and create the mount points in its directory.

    The run's directories are one mount, so that rename(2) works between them.
    """
    network = network_of(command, sandbox)
    if account is not None and network == HOST_NETWORK:
        raise invalid("gang", _ACCOUNT_ON_HOST_NETWORK)
    for mount in prepared.mounts:
        _create_mount_point(directories, mount)
    source = prepared.image
    has_range = source is not None and source.has_owners and account is None
    if has_range or account is not None:  # An account does not have the group of its directory.
        share_directories(directories, writable=user.uid == 0)  # Only root can change its user.
    missing_tmp = [
        path for path in SHARED_TMP if not (source and image.resolve(source.rootfs, path).is_dir())
    ]
    container = sandbox.describe(
        state_dir=directories.sandbox,
        uid=uid,
        user=user,
        rootfs=source.rootfs if source else None,
        has_range=has_range,
        network=network,
        gang=gang_of(command),
        run=run_name(command.task, command.run),
        shm_bytes=command.shm or command.memory or SHM_BYTES,
        mounts=[
            oci.bind(directories.root, INSIDE.root, writable=True),
            oci.empty(f"{INSIDE.root}/{LOGS}"),
            *(oci.bind(directories.scratch, path, writable=True) for path in missing_tmp),
            *device_mounts,
            *sandbox.host_mounts(writable=True),
            *map(bind, prepared.mounts),
        ],
    )
    if account is not None:
        use_account(container, account, user.home)
    container.files.update(toolbox.login_files(user, source.rootfs if source else None))
    if source is not None and source.stop_signal:
        container.config.setdefault("annotations", {})[STOP_SIGNAL] = str(source.stop_signal)
    if array := _array_sharing_networks(command):
        container.config.setdefault("annotations", {})[array_network.ANNOTATION] = array
    if uid is None:
        # The task's user owns the run's directory, and could replace `out` with a link that the
        # agent would follow. A mount point cannot be replaced, even if the mount is hidden.
        container.config["mounts"] += [
            oci.bind(directories.root, _HIDDEN),
            *(oci.empty(f"{_HIDDEN}/{name}") for name in TASK_DIRECTORIES),
            oci.empty(_HIDDEN),
        ]
    layers = [_input_layer(directories, mount) for mount in prepared.mounts if mount.upper]
    in_image = work_directory(command, directories, uid).in_image if command.checkpoint else None
    return container._replace(directories=[local_name(in_image or "")], layers=layers)


def _array_sharing_networks(command: StartRun) -> str:
    """Return the full name of a member's array, or "" if the run needs a network of its own.

    The agent keeps sockets in the network of a service, a workspace or a run with links.
    """
    if command.nodes > 1 or command.links or command.service or command.workspace:
        return ""
    array = array_id_of(command.task)
    return array if member_id(array, command.index) == command.task else ""


def _input_layer(directories: RunDirectories, mount: Mount) -> OverlayMount:
    """Return the overlay that makes an input writable. Refuse a path through a symbolic link."""
    # Later steps have written the task's files around `upper`, and root is about to mount it.
    path = Path(mount.upper).relative_to(directories.root)
    if Path(mount.upper).resolve() != Path(directories.root).resolve() / path:
        raise invalid("data", f"{mount.target[:200]!r} leads through a symbolic link")
    return OverlayMount(os.path.normpath(mount.target), (mount.source,), mount.upper)


def add_listeners(container: ContainerSpec, command: StartRun, inbox: Path) -> None:
    """Make the launcher listen for the run's links, and send the sockets to a directory.

    Raises:
        OSError: The run has no loopback interface of its own.
    """
    if {"type": "network"} not in container.config["linux"]["namespaces"]:
        raise OSError(errno.ENOTSUP, "other tenants could use its links on the host's network")
    request = {
        "directory": str(inbox),
        "run": str(RunKey(command.task, command.token)),
        "ports": [link.listen_port for link in command.links],
    }
    container.config.setdefault("annotations", {})[links.ANNOTATION] = json.dumps(request)


def link_mounts(directories: RunDirectories, prepared: Prepared) -> None:
    """On a node without a sandbox, replace each mount in the run's directory with a link."""
    for mount in prepared.mounts:
        path = _host_path(directories, mount.target)
        if path is not None and not path.is_symlink():
            if path.is_dir() and has_entries(str(path)):
                raise invalid(
                    "data", f"the task has files at {mount.target!r}; set its `mode: copy`"
                )
            if path.is_dir():
                path.rmdir()
            path.parent.mkdir(parents=True, exist_ok=True)
            path.unlink(missing_ok=True)
            path.symlink_to(mount.source)


def _create_mount_point(directories: RunDirectories, mount: Mount) -> None:
    """Create a mount point that the runtime cannot create, because the agent owns its parent."""
    path = _host_path(directories, mount.target)
    if path is None or path.relative_to(directories.root).parts[0] in TASK_DIRECTORIES:
        return
    is_directory = mount.is_external or Path(mount.source).is_dir()
    for directory in (*reversed(path.parents), *([path] if is_directory else [])):
        if not directory.exists():
            directory.mkdir()
            directory.chmod(0o755)
    if not is_directory:
        path.touch()


def _host_path(directories: RunDirectories, target: str) -> Path | None:
    path = Path(os.path.normpath(target))
    is_below = Path(INSIDE.root) in path.parents
    return Path(directories.root, path.relative_to(INSIDE.root)) if is_below else None
