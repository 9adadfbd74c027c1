"""Translate a run into a start request for the supervisor."""

import errno
import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial

from edge_agent.devices.cdi import apply_edits, library_directories
from edge_agent.devices.inventory import NodeDevices
from edge_agent.domain.events import (
    StartProcess,
)
from edge_agent.drivers import device_access, nccl, translate
from edge_agent.drivers.accounts import register_account, user_name
from edge_agent.drivers.buckets import mount_servers
from edge_agent.drivers.cache_mounts import with_caches
from edge_agent.drivers.container import (
    add_listeners,
    check_relative_cwd,
    container_user,
    describe_run,
    link_mounts,
    network_of,
    with_private_master,
    working_directory,
)
from edge_agent.drivers.devices import nearby_cpus
from edge_agent.drivers.environment import (
    expanded_environment,
    handover_script,
    rendezvous_port,
    search_path,
    shell_of,
    task_argv,
    task_environment,
    with_activation,
    with_expanded_arguments,
    with_host_port,
)
from edge_agent.drivers.peers import rank_addresses, rank_aliases, with_launcher
from edge_agent.drivers.rank_address import host_rank_address, with_rank_variables
from edge_agent.drivers.sharing import with_sharing
from edge_agent.node_disk.directories import INSIDE, Directories, RunDirectories
from edge_agent.node_disk.image_users import allow_host_access
from edge_agent.node_disk.steps import Mount, Prepared
from edge_agent.run_files.checkpoints.restore import Restored
from edge_agent.sandbox import toolbox
from edge_agent.sandbox.addresses import with_own_address
from edge_agent.sandbox.host import read_text
from edge_agent.sandbox.image import SandboxUser, read_file
from edge_agent.sandbox.runtime import HOST_NETWORK, NO_NETWORK, Sandbox
from edge_agent.sandbox.site import proxy_user
from edge_agent.software.python import setup_venv_of
from edge_agent.supervisor.container.spec import ContainerSpec
from edge_agent.supervisor.spec import WARNINGS_VARIABLE, Limits, StartSpec
from intertie.base.programs import python_variables
from intertie.base.values import changed
from intertie.model.inputs import written_volumes
from intertie.model.pool import Device
from serverlib.model.agent_session import StartRun
from serverlib.rules.capability.sizing import max_threads

_MIN_LOG_BYTES = 16 << 20
"""Logs do not count as a run's disk, so only a run with a large disk gets a larger buffer."""
FALLBACK_BIN = "/dev/bin"
"""Where a sandbox without an image has `Directories.bin`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSettings:
    """Settings that apply to every task on this node. `edge_agent.config` describes them."""

    task_path: tuple[str, ...]
    uid_base: int
    log_bytes: int
    pids: int
    grace_ms: int
    devices: Mapping[int, Device]
    """The node's accelerators by index."""
    exposure: NodeDevices = field(default_factory=NodeDevices)
    numa_cpus: Mapping[int, frozenset[int]] = field(default_factory=dict)
    address: str = ""
    """The IP address of this host at which other nodes reach it, if it is known."""
    imex_for_all: bool = False


class StartSpecBuilder:
    """Builds the requests of real runs, and those of the node's self-test."""

    def __init__(self, directories: Directories, settings: TaskSettings, sandbox: Sandbox) -> None:
        self._directories = directories
        self._settings = settings
        self._sandbox = sandbox

    def build(self, request: StartProcess, directories: RunDirectories) -> StartSpec:
        """Build the supervisor's start request from the run's execution spec.

        Raises:
            OSError: The node lacks something that the run needs, such as a device file.
            ImageError: The image's configuration is invalid.
            CallerError: The task's variables cannot be expanded.
        """
        prepared = Prepared.read(directories)
        spec = self._build(request, directories, prepared)
        spec = self._with_caches_and_buckets(spec, request, directories, prepared)
        return with_sharing(spec, self._sandbox, request.command, directories)

    def _with_caches_and_buckets(
        self,
        spec: StartSpec,
        request: StartProcess,
        directories: RunDirectories,
        prepared: Prepared,
    ) -> StartSpec:
        if spec.container is None or not (prepared.caches or prepared.buckets):
            return spec
        command = request.command
        paths = command.execution.caches
        container, warnings = with_caches(
            spec.container, paths, prepared, directories, home=spec.env["HOME"], uid=spec.uid
        )
        if warnings:
            spec.env[WARNINGS_VARIABLE] = spec.env.get(WARNINGS_VARIABLE, "") + warnings
        servers = mount_servers(
            self._sandbox, command, directories, prepared, spec.uid, request.secrets
        )
        return spec._replace(
            container=container._replace(servers=servers),
            disk_dirs=(*spec.disk_dirs, directories.cache_changes),
        )

    def _build(
        self, request: StartProcess, directories: RunDirectories, prepared: Prepared
    ) -> StartSpec:
        command, settings = request.command, self._settings
        uid = self._directories.uid(request.slot, request.command)
        device_files = self._device_files(command)
        check_relative_cwd(command.execution.cwd, directories)
        groups: tuple[int, ...] = ()
        if self._sandbox.unavailable:
            self._check_runs_without_sandbox(command, prepared, directories)
            groups = device_access.groups_of(device_files.values())
            if uid is not None:
                allow_host_access(directories)
            link_mounts(directories, prepared)
            command = with_host_port(command)
            paths = directories
            cwd = working_directory(command, None, paths.work)
            container = None
            user = SandboxUser(register_account(uid, paths.work), 0, 0, paths.work)
        else:
            paths = INSIDE
            cwd = working_directory(command, prepared.image)
            user = container_user(prepared, uid, user_name(uid), directories.read_account())
            user = replace(user, home=paths.checkpoint) if command.workspace else user
            container = self._container(command, directories, prepared, uid, user, device_files)
            command = with_private_master(command)
        exposure = settings.exposure
        environment_of = partial(
            task_environment,
            directories=paths,
            prepared=prepared,
            defaults=self._default_variables(command, prepared, user, cwd, container),
            operator=self._operator_variables(command, container),
            devices=settings.devices,
            device_variables=exposure.variables(command.devices, sandboxed=bool(container)),
            port=rendezvous_port(settings.uid_base, request.slot),
        )
        secrets = {name: request.secrets[name] for name in command.execution.secrets}
        env = expanded_environment(command, environment_of, secrets)
        if command.allow_submit:
            env["PYTHONPATH"] = f"{env.get('PYTHONPATH', '')}:{paths.client}".removeprefix(":")
        env = self._with_device_software(env, command, prepared)
        command = with_expanded_arguments(command, prepared.image, env)
        execution = with_launcher(command, self._bin_directory(container))
        handover = handover_script(command, paths)
        argv = task_argv(execution, prepared.image, setup_venv_of(command), handover)
        return StartSpec(
            run=translate.run_name(command.task, command.run),
            token=translate.supervisor_token(command.token),
            argv=with_activation(argv, prepared),
            env=env,
            masked=tuple(request.secrets.values()),
            cwd=cwd,
            stdout=directories.log("stdout"),
            stderr=directories.log("stderr"),
            log_bytes=min(settings.log_bytes, max(_MIN_LOG_BYTES, command.disk // 10)),
            uid=uid,
            gid=uid,
            groups=groups,
            limits=self._limits(command, directories),
            timeout_ms=command.execution.timeout or None,
            deadline_boot_ns=request.deadline_ns,
            save_ms=request.command.save_ms,
            grace_ms=settings.grace_ms,
            control_dir=directories.control,
            disk_dirs=(directories.root, *([container.writable_layer] if container else [])),
            cpus=nearby_cpus(command, settings.devices, settings.numa_cpus),
            container=container,
            tmp_link=None if container else directories.scratch,
        )

    def _with_device_software(
        self, env: dict[str, str], command: StartRun, prepared: Prepared
    ) -> dict[str, str]:
        exposure = self._settings.exposure
        if prepared.image is None:
            env = device_access.with_defaults(env, exposure.toolkit_variables(command.devices))
        if exposure.fabric_files(command.devices) and not self._may_use_fabric(command):
            env = {"NCCL_MNNVL_ENABLE": "0"} | env  # NCCL would fail without the channel.
        libraries = exposure.library_directories(command.devices)
        libraries += library_directories(prepared.device_edits)
        if libraries:
            env = device_access.with_defaults(env, {"LD_LIBRARY_PATH": ":".join(libraries)})
        # Ascend's chips have network cards of their own, which their driver serves.
        is_ascend = any(self._settings.devices[i].vendor == "huawei" for i in command.devices)
        if (
            command.needs_rdma
            and not is_ascend
            and device_access.rdma_files(exposure.host_path("/"))
        ):
            root = prepared.image.rootfs if prepared.image else ("/",)
            env |= nccl.require_rdma(command.execution, root, env)
        return env

    def _bin_directory(self, container: ContainerSpec | None) -> str:
        return FALLBACK_BIN if container else str(self._directories.bin)

    def _default_variables(
        self,
        command: StartRun,
        prepared: Prepared,
        user: SandboxUser,
        cwd: str,
        container: ContainerSpec | None,
    ) -> dict[str, str]:
        fallback = self._bin_directory(container)
        return {
            "PATH": search_path(prepared, self._settings.task_path, fallback),
            **({} if prepared.image else python_variables()),
            **_login_variables(user, cwd, container),
            **({"SHELL": shell_of(prepared.image)} if command.workspace else {}),
            **({"TMPDIR": INSIDE.scratch} if container else {}),
        }

    def _check_runs_without_sandbox(
        self, command: StartRun, prepared: Prepared, directories: RunDirectories
    ) -> None:
        """Raise OSError for a run that the region placed before the node lost its sandbox."""
        has_mounts = prepared.image or prepared.buckets or directories.read_account()
        if has_mounts or command.workspace or command.execution.network == NO_NETWORK:
            raise OSError(errno.ENOTSUP, f"it has no sandbox: {self._sandbox.unavailable}")

    def _operator_variables(
        self, command: StartRun, container: ContainerSpec | None
    ) -> dict[str, str]:
        address = host_rank_address(command, self._settings.address)
        is_offline = network_of(command, self._sandbox) == NO_NETWORK if container else False
        peers = [*rank_addresses(command), *(f"rank-{rank}" for rank in range(command.nodes))]
        has_proxy = self._sandbox.site.proxy and not is_offline
        operator = self._sandbox.variables(proxy_user(command) if has_proxy else "", peers)
        return with_rank_variables(operator, command, address, has_sandbox=container is not None)

    def _limits(self, command: StartRun, directories: RunDirectories) -> Limits:
        pids = max_threads(command.cpu, len(command.devices), self._settings.pids)
        for name in ("pid_max", "threads-max"):  # A fork bomb must leave the host some.
            if total := read_text(f"/proc/sys/kernel/{name}"):
                pids = min(pids, int(total) // 2)
        return Limits(
            memory_bytes=command.memory or None,
            cpu_millis=command.cpu or None,
            pids=max(pids, self._settings.pids),
            disk_bytes=disk_limit_bytes(command, directories) or None,
            writes_to_volume=bool(written_volumes(*command.data, *command.model_weights)),
            survives_oom=command.workspace is not None,
        )

    def _may_use_fabric(self, command: StartRun) -> bool:
        return command.asks_for_nvlink or self._settings.imex_for_all

    def _device_files(self, command: StartRun) -> dict[str, str]:
        """Return the host's file for each device file of a run. Raises OSError if one is gone."""
        exposure = self._settings.exposure
        paths = exposure.files(command.devices)
        if self._may_use_fabric(command):
            paths += exposure.fabric_files(command.devices)
        is_on_host_network = network_of(command, self._sandbox) == HOST_NETWORK
        if command.nodes > 1 and is_on_host_network and self._sandbox.has_rdma:
            paths += device_access.rdma_files(exposure.host_path("/"))
        files = {path: str(exposure.host_path(path)) for path in paths}
        device_access.require_files(files)
        return files

    def _container(
        self,
        command: StartRun,
        directories: RunDirectories,
        prepared: Prepared,
        uid: int | None,
        user: SandboxUser,
        device_files: Mapping[str, str],
    ) -> ContainerSpec:
        """Describe the run's sandbox. Edits of its OCI configuration (`config`) belong here."""
        mounts = device_access.mounts(
            self._settings.exposure, command.devices, device_files, has_image=bool(prepared.image)
        )
        fallback = Mount(source=str(self._directories.bin), target=FALLBACK_BIN)
        settings = nccl.settings(on_host_network=network_of(command, self._sandbox) == HOST_NETWORK)
        named = nccl.mounts(settings, self._sandbox.settings.env, has_image=bool(prepared.image))
        prepared = changed(prepared, mounts=(*prepared.mounts, fallback, *named))
        container = describe_run(
            self._sandbox,
            command,
            directories,
            prepared,
            uid=uid,
            user=user,
            device_mounts=mounts,
            account=directories.read_account(),
        )
        container.files.update(settings)
        if command.workspace is not None:
            container.files.update(
                toolbox.profile_files(prepared.image.rootfs if prepared.image else None)
            )
        if command.workspace is not None and prepared.image is not None:
            # ssh looks for its keys in the account's home, whatever HOME says.
            accounts = read_file(prepared.image.rootfs, "/etc/passwd")
            own = rf"(?m)^([^:\n]*:[^:\n]*:{user.uid}:[^:\n]*:[^:\n]*:)[^:\n]*"
            container.files.setdefault("/etc/passwd", re.sub(own, rf"\g<1>{user.home}", accounts))
        if command.links:
            add_listeners(container, command, self._directories.supervisor)
        apply_edits(container.config, prepared.device_edits)
        if address := host_rank_address(command, self._settings.address):
            hosts = container.files["/etc/hosts"]
            container.files["/etc/hosts"] = with_own_address(hosts, socket.gethostname(), address)
            _name_ranks_apart(container, command)
        return container


def disk_limit_bytes(command: StartRun, directories: RunDirectories) -> int:
    """Return the disk space that a run may use, or 0 if it has no limit."""
    disk = command.disk
    if disk and command.checkpoint is not None:
        restored = Restored.read(directories)
        # A full home gets some more space, so that its user can log in and delete files.
        for_home = min(restored.home_bytes, 4 * disk) + disk // 4
        disk = max(disk, for_home)
    return disk


def _name_ranks_apart(container: ContainerSpec, command: StartRun) -> None:
    """Give ranks on one host's network different host names, which all ranks can resolve.

    Open MPI 5 finds the processes of a node by its host name, and deadlocks if two nodes share one.
    """
    for rank, alias in rank_aliases(command).items():
        # The alias itself must not resolve, or a launcher could take it for its own host.
        name = f"intertie-{alias}"
        container.files["/etc/hosts"] += f"\n{command.addresses[rank]} {name}\n"
        if rank == command.rank and "hostname" not in container.config:
            container.config["linux"]["namespaces"].append({"type": "uts"})
            container.config["hostname"] = name


def _login_variables(
    user: SandboxUser, cwd: str, container: ContainerSpec | None
) -> dict[str, str]:
    if container is not None and container.image:
        # As in podman. USER would be wrong after an entrypoint has changed the user.
        hostname = container.config.get("hostname") or socket.gethostname()
        return {"HOME": user.home, "PWD": cwd, "HOSTNAME": hostname}
    return {"HOME": user.home, "PWD": cwd, "USER": user.name, "LOGNAME": user.name}
