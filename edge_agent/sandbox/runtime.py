"""Describe the containers of runs, and run staging helpers in containers."""

import asyncio
import errno
import functools
import glob
import hashlib
import json
import os
import re
import secrets
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from ipaddress import ip_network
from pathlib import Path

import edge_agent
import intertie
import serverlib
from edge_agent.domain.settings import SandboxSettings
from edge_agent.node_disk.directories import Directories, RunDirectories
from edge_agent.node_disk.preparation import Preparation
from edge_agent.node_disk.steps import Mount
from edge_agent.node_disk.trees import remove_tree
from edge_agent.sandbox import host, image, oci, site
from edge_agent.sandbox.connections import ConnectionLog
from edge_agent.sandbox.egress import SUBNET, EgressPolicy, IpNetwork
from edge_agent.sandbox.image import SandboxUser
from edge_agent.sandbox.kept_layer import finish_layer
from edge_agent.sandbox.limits import MIN_PIDS, HelperLimits
from edge_agent.sandbox.nat import (
    MixedGang,
    describe_veth,
    with_bandwidth_limit,
    with_connection_log,
    with_overlay,
)
from edge_agent.sandbox.overlay import Overlay
from edge_agent.supervisor import container, launch
from edge_agent.supervisor.container import id_ranges, sockets, veth
from edge_agent.supervisor.container.launcher import ContainerCommand
from edge_agent.supervisor.container.layers import Layers
from edge_agent.supervisor.container.limited_helper import NOT_STARTED
from edge_agent.supervisor.container.spec import EXTERNAL, ContainerSpec
from edge_agent.supervisor.machine.cgroup import PREFIX, CgroupFs
from edge_agent.supervisor.machine.containment import remove_helper_groups
from edge_agent.supervisor.machine.linux import memory_file
from edge_agent.supervisor.spec import Limits
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.base.programs import SYSTEM_PATH, find_program, program, python_variables
from intertie.base.system_trust import write_trusted_cas
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.names import project_of
from intertie.model.site_network import CA_VARIABLES, SiteNetwork, proxy_variables
from serverlib.model.egress import EgressRule, parse_egress_rule

NO_NETWORK, FILTERED, HOST_NETWORK = "none", "filtered", "host"
TMP = "/tmp"  # noqa: S108 - a private mount point
HOSTNAME = "intertie"
MAX_OUTPUT_BYTES = 4 << 20
REFRESH_S = 30
SUBNET_POLL_S = 2
_LAUNCHER = (launch.PYTHON, "-I", "-S", str(Path(container.__file__).with_name("__main__.py")))
_SLIRP = ("--configure", "--mtu=65520", f"--cidr={SUBNET}", "--enable-sandbox", "--enable-seccomp")
_SYSCTL = {
    "net.ipv4.conf.all.route_localnet": "1",  # for allowed ports of the host's loopback
    "net.ipv4.ip_unprivileged_port_start": "0",
    "net.ipv6.conf.default.disable_ipv6": "1",  # slirp4netns forwards only IPv4
}
_INIT_DIRECTORY, _INIT = "/dev/.init", "trap '' TERM; read"
_HELPER_VARIABLES = {"PATH": SYSTEM_PATH, "HOME": TMP, "LANG": "C.UTF-8"}
_MIN_LIMITS = HelperLimits()

_log = logger(__name__)

GangNetwork = Overlay | MixedGang


@dataclass(frozen=True, slots=True)
class HelperResult:
    """A helper's exit code (128 plus the signal if it was killed), and the end of each stream."""

    code: int
    stdout: bytes
    stderr: bytes


class Sandbox:
    """The sandbox of one agent. `edge_agent.selftest` finds out which parts work.

    Args:
        settings: The operator's settings.
        directory: A directory of the agent for the files of helpers.
        helper_uid: The user of helpers on the host, or None if the agent is not root.
        task_path: The operator's directories for the PATH of tasks.
        private: The agent's own directories. If tasks have its user, no mount may show them.
    """

    def __init__(
        self,
        settings: SandboxSettings,
        directory: Path,
        helper_uid: int | None,
        task_path: Sequence[str] = (),
        private: Sequence[str] = (),
    ) -> None:
        self.settings = settings
        self.helper_uid = helper_uid
        self.unavailable = ""
        """Why the node has no sandbox, or empty if it has one."""
        self.network = FILTERED
        """The network of helpers, and of tasks that may use the internet."""
        self.has_network_namespaces = True
        """Without them, even helpers that need no network have that of the host."""
        self.has_veth = False
        """Whether the filtered network uses veth and NAT."""
        self.has_image_users = False
        """Whether an image gets a range of user IDs."""
        self.has_bucket_mounts = False
        self.has_shared_directories = False
        self.group_of: Callable[[int], int] = lambda uid: uid
        """Returns the host's group ID for a container that has this user ID there."""
        self.has_rdma = True
        """Whether gangs get the node's RDMA devices. NCCL would choose them even if they fail."""
        self.preparations: Mapping[str, Preparation] = {}
        """The active preparations by task. They set the priority of their helpers."""
        self.site = SiteNetwork()
        """The node's `[network]` table. See `use_site`."""
        self.relay = site.RelayAddress()
        self.policy: EgressPolicy = self._load_policy()
        """The current egress policy. Code that connects from the agent itself must obey it."""
        self._directory = directory
        self.connections: ConnectionLog | None = None
        self._helper_states: set[str] = set()
        self._closed_subnets: dict[str, frozenset[IpNetwork]] = {}
        """What each container is known to deny, by its state directory."""
        self._entering = asyncio.Lock()
        self._cgroup = "none"
        self._pids = MIN_PIDS
        self._max_cpu_millis = sys.maxsize
        self._cgroup_prefix = helper_cgroup_prefix(directory)
        self._site_files: list[oci.Config] = []
        self._init_files: list[str] = []
        self._program = functools.cache(program)
        self._sysctl = {name: value for name, value in _SYSCTL.items() if _has_sysctl(name)}
        system, self._links = host.system_files()
        system += host.program_directories([*task_path, *host.linked_own_python(SYSTEM_PATH)])
        if str(Path(sys.executable).parent) in task_path:
            # Tasks may import Intertie, and an editable installation is outside the environment.
            system.append(str(Path(intertie.__file__).parent))
        self._system = read_only(system)
        self._private = [Path(path).resolve() for path in private] if helper_uid is None else []
        self._agent_files = read_only(_agent_directories())
        for leftover in directory.glob("helper-*"):
            remove_tree(str(leftover))
        # The user of a container must be able to reach its root, wherever the state directory is.
        is_shared = helper_uid is not None and os.access("/run", os.W_OK)
        self._mount_dir = Path("/run/intertie-sandbox") if is_shared else directory / "mount"
        for path in (directory, self._mount_dir):
            path.mkdir(exist_ok=True)
            path.chmod(0o711)

    def limit_helpers(self, cgroup: str, pids: int, max_cpu_millis: int) -> None:
        """Give helpers cgroups, and remove those that an earlier agent has left. Blocks.

        Args:
            cgroup: The supervisor's `cgroup` argument.
            pids: The maximum number of processes and threads of a run.
            max_cpu_millis: The node's CPU. cgroup v1 refuses a quota above that of the parent.
        """
        self._cgroup, self._pids = cgroup, max(pids, MIN_PIDS)
        self._max_cpu_millis = max_cpu_millis
        remove_helper_groups(CgroupFs(), cgroup, self._cgroup_prefix)

    def survive_sigterm(self) -> None:
        """Use an init that ignores SIGTERM, which Slurm sends to all processes of a job. Blocks.

        catatonit would exit, and the kernel would then kill the task before it could save its work.
        The host's bash also reaps orphans, and exits when the lifeline, its input, is closed.
        """
        self._init_files = host.program_files(program("bash"))

    async def refresh_policy(self) -> None:
        """Follow changes of the host's addresses and of DNS until cancelled.

        An idle host also gets its forwarding settings back.
        """
        while True:
            await asyncio.sleep(REFRESH_S)
            self._program.cache_clear()  # The operator may have installed another version.
            self.policy = await asyncio.to_thread(self._load_policy)
            await self.restore_host()

    def _load_policy(self) -> EgressPolicy:
        settings = self.settings
        projects = () if settings.is_restricted else self.site.project_egress
        # A registry is its own mirror only to allow HTTP. That must not open a lab's to guests.
        urls = (
            url
            for name, url in self.site.mirrors.items()
            if not (projects and url.rstrip("/").endswith(f"://{name}"))
        )
        mirrors = filter(None, map(site.server_of, urls))
        rules = (*settings.allow_egress, *mirrors, *self._relay_rules)
        policy = host.load_policy(rules, is_restricted=settings.is_restricted)
        denied = list(map(ip_network, settings.deny_egress))
        if proxy := site.server_of(self.site.proxy):  # Tasks must not get around the relay.
            denied += host.load_policy((proxy,)).networks(proxy)
        by_project = {
            each.project: host.load_policy((*rules, *map(parse_egress_rule, each.allow)))
            for each in projects
        }
        return replace(policy, denied=tuple(denied), by_project=by_project)

    @property
    def _relay_rules(self) -> list[EgressRule]:
        return [parse_egress_rule(f"127.0.0.1:{self.relay.port}")] if self.site.proxy else []

    def use_site(self, network: SiteNetwork) -> None:
        """Apply a `[network]` table to later containers. A proxy needs `relay`. Blocks."""
        directory = self._directory / "site"
        registries = directory / site.REGISTRIES_FILE
        registries.parent.mkdir(parents=True, exist_ok=True)
        if host.read_text(registries) != (text := site.registries_conf(network)):
            registries.write_text(text)
        write_trusted_cas(directory / site.CA_FILE, network.ca_pem)
        for path in (directory, *directory.rglob("*")):
            path.chmod(0o755 if path.is_dir() else 0o644)
        self._site_files = [oci.bind(str(directory), site.SITE_DIRECTORY)]
        self.site = network
        self.policy = self._load_policy()

    def variables(self, proxy_user: str = "", direct: Iterable[str] = ()) -> dict[str, str]:
        """Return the operator's variables for a task or a helper.

        Args:
            proxy_user: From `site.proxy_user`. Without it, the process cannot use the proxy.
            direct: Further hosts that it reaches without the proxy.
        """
        env = site.with_mirrors(self.settings.env, self.site)
        if changed(self.site, project_egress=()) != SiteNetwork():
            directory = self._directory / "site" if self.unavailable else site.SITE_DIRECTORY
            trust = dict.fromkeys(CA_VARIABLES, f"{directory}/{site.CA_FILE}")
            env = env | trust if self.site.ca_pem else trust | env
        if self.site.proxy and proxy_user:
            direct = (HOSTNAME, *direct, *self.site.no_proxy)
            env |= proxy_variables(self.relay.url(proxy_user), direct)
        return env

    def protect_site(self, directories: Directories, clock: Clock) -> list[asyncio.Task[None]]:
        """Start to follow the host's subnets and to log connections. Return the tasks to cancel."""
        tasks = [asyncio.create_task(self._follow_subnets(directories.runs))]
        if not self.unavailable and self.network != HOST_NETWORK and self.has_veth:
            try:
                self.connections = ConnectionLog(directories.connections, clock)
                tasks.append(asyncio.create_task(self.connections.run()))
            except OSError as exc:
                _log.warning("the connections of tasks are not logged", error=str(exc))
        return tasks

    async def _follow_subnets(self, runs: Path) -> None:
        """Close new subnets to all containers, also to those that an earlier agent has started."""
        while True:
            await asyncio.sleep(SUBNET_POLL_S)
            subnets = await asyncio.to_thread(host.connected_subnets)
            policy = self.policy = replace(self.policy, subnets=subnets)
            states = await asyncio.to_thread(_container_states, runs) | self._helper_states
            closed = {each: self._closed_subnets.get(each, frozenset()) for each in states}
            self._closed_subnets = closed
            for state in states:
                if subnets <= closed[state] or not sockets.is_filtered(state):
                    continue
                try:
                    await _call_launcher("firewall", state, policy.nftables_update())
                    closed[state] |= subnets
                except OSError as exc:
                    _log.warning("cannot close a subnet yet", sandbox=state, error=str(exc))

    async def policy_for(self, servers: Iterable[EgressRule], project: str) -> EgressPolicy:
        """Return a policy that allows only some servers, as far as the project's policy does."""
        rules = (*servers, *self._relay_rules)
        wanted = await asyncio.to_thread(host.load_policy, rules)
        return self.policy.of_project(project).restricted_to(wanted)

    async def probe_veth(self) -> str:
        """Return why the filtered network cannot use veth and NAT, or "" if it can."""
        if not self.settings.veth:
            return "sandbox.veth is off"
        if self.helper_uid is None:
            return "veth needs a root agent"
        try:
            await _call_launcher("probe", json.dumps(describe_veth(program("ip"), EgressPolicy())))
        except OSError as exc:
            return exc.strerror or str(exc)
        return ""

    async def probe_fuse(self) -> str:
        """Return why the launcher cannot mount FUSE, or "" if it can."""
        try:
            await _call_launcher("fuse", str(self._mount_dir))
        except OSError as exc:
            return exc.strerror or str(exc)
        return ""

    async def restore_host(self) -> None:
        """Switch off the forwarding that veth needed, unless a sandbox of any agent still runs."""
        if self.settings.veth and self.helper_uid is not None:
            try:
                await restore_forwarding()
            except OSError as exc:
                if self.has_veth:
                    _log.warning("cannot restore the host's forwarding", error=str(exc))

    def describe(
        self,
        *,
        state_dir: str,
        uid: int | None,
        user: SandboxUser,
        rootfs: Layers | None,
        network: str,
        shm_bytes: int,
        mounts: Sequence[oci.Config],
        policy: EgressPolicy | None = None,
        gang: GangNetwork | None = None,
        has_range: bool = False,
        run: str = "",
    ) -> ContainerSpec:
        """Return the description of a container. The caller may still edit its `config`.

        Args:
            state_dir: A private directory for the container. It is created when it starts.
            uid: The container's user on the host, or None if the agent is not root.
            user: Its user inside.
            rootfs: An unpacked image, or None for the minimal host.
            network: `NO_NETWORK`, `FILTERED` or `HOST_NETWORK`.
            shm_bytes: The size of /dev/shm.
            mounts: Mounts in addition to those of the system.
            policy: Replaces the operator's egress policy.
            gang: The ranks that it may also reach. Needs `has_veth`.
            has_range: Whether it has other users than `user`. Needs `has_image_users`.
            run: The name of the run, which selects the policy and appears in the connection log.
        """
        policy = policy or self.policy.of_project(project_of(run))
        self._closed_subnets[state_dir] = policy.subnets
        config = oci.base_config(
            root=f"{self._mount_dir}/rootfs",
            user=(user.uid, user.gid),
            host_user=(uid, self.group_of(uid)) if uid else (0, 0),
            shm_bytes=shm_bytes,
            host_network=network == HOST_NETWORK,
            has_range=has_range,
        )
        if has_range:
            groups = {gid for gid in user.groups if gid < id_ranges.BLOCK_SIZE - 1}
            config["process"]["user"]["additionalGids"] = sorted({user.gid, *groups})
        system = () if rootfs else self._system
        init = oci.bind(self._program("catatonit"), oci.INIT)
        binds = [init, *system, *self._site_files, *mounts]
        if self._init_files:
            binds += self._use_shell_as_init(config)
        binds += self._hide_private(binds)
        # A parent must be mounted before the mounts below it.
        config["mounts"] += sorted(binds, key=lambda each: each["destination"].count("/"))
        config["root"]["readonly"] = rootfs is None
        if network != HOST_NETWORK:
            config["hostname"] = f"rank-{gang.rank}" if gang else HOSTNAME
        is_filtered = network == FILTERED
        slirp, firewall = self._connect(config, policy, gang, run) if is_filtered else ([], [])
        names = host.name_files(policy, config.get("hostname"), gang.hosts if gang else ())
        return ContainerSpec(
            runtime=self._program("crun"),
            config=config,
            state_dir=state_dir,
            mount_dir=str(self._mount_dir),
            image=rootfs,
            files=names | _etc_files(user, rootfs, has_range=has_range),
            links={} if rootfs else self._links,
            network=slirp,
            firewall=firewall,
        )

    def _use_shell_as_init(self, config: oci.Config) -> list[oci.Config]:
        """Change the init process of `config`, and return the mounts that it needs."""
        inside = {path: f"{_INIT_DIRECTORY}/{Path(path).name}" for path in self._init_files}
        shell, *_, loader = inside.values()
        arguments = [loader, "--library-path", _INIT_DIRECTORY, shell, "--norc", "-c", _INIT]
        config["process"]["args"] = arguments
        return [oci.bind(path, target) for path, target in inside.items()]

    def describe_sidecar(self, state_dir: str, uid: int | None, run: str) -> ContainerSpec:
        """Describe a helper that runs beside a task. It can write only to a small /dev/shm."""
        return self.describe(
            state_dir=state_dir,
            uid=uid,
            user=SandboxUser("intertie", uid or os.geteuid(), uid or os.getegid(), "/"),
            rootfs=None,
            network=self.network,
            shm_bytes=1 << 20,
            run=run,
            mounts=[*self._agent_files, *self.host_mounts(writable=False)],
        )

    def describe_file_helper(
        self, state_dir: str, uid: int | None, mounts: Sequence[oci.Config], *, as_root: bool
    ) -> ContainerSpec:
        """Like `describe_sidecar`, with `mounts`, but with no network and no `host_paths`.

        `as_root` gives it the users of the run's image, as their root.
        """
        user = SandboxUser("intertie", uid or os.geteuid(), uid or os.getegid(), "/")
        helper = self.describe(
            state_dir=state_dir,
            uid=uid,
            user=SandboxUser("root", 0, 0, "/") if as_root else user,
            has_range=as_root,
            rootfs=None,
            network=NO_NETWORK if self.has_network_namespaces else HOST_NETWORK,
            shm_bytes=1 << 20,
            mounts=[*self._agent_files, *mounts],
        )
        # A run has other user IDs on each node, and `cp -p` must not fail for that.
        oci.pretend_ownership_changes(helper.config)
        return helper

    def _connect(
        self, config: oci.Config, policy: EgressPolicy, gang: GangNetwork | None, run: str
    ) -> tuple[list[str], list[str]]:
        """Add the filtered network to `config`. Return the commands of slirp4netns and nft."""
        config["linux"]["sysctl"] = self._sysctl | (gang.sysctl if gang else {})
        if self.has_veth:
            ip = self._program("ip")
            if isinstance(gang, Overlay):
                spec = with_overlay(describe_veth(ip, policy), gang, self._program("bridge"))
            else:
                spec = describe_veth(ip, policy, gang)
            annotations = config["annotations"] = {}
            if self.settings.max_bandwidth:
                spec = with_bandwidth_limit(spec, self.settings.max_bandwidth)
            if self.connections is not None:
                spec = with_connection_log(spec, self.connections.group)
                owner = (str(self.connections.owners), run or "agent")
                annotations[veth.OWNER_ANNOTATION] = json.dumps(owner)
            annotations[veth.ANNOTATION] = json.dumps(spec)
        rules = policy.nftables(gang.egress if gang else ())
        return [self._program("slirp4netns"), *_SLIRP], [self._program("nft"), rules]

    def _hide_private(self, mounts: Sequence[oci.Config]) -> list[oci.Config]:
        hidden = []
        for mount in mounts if self._private else ():
            source = mount["source"] if EXTERNAL in mount else os.path.realpath(mount["source"])
            hidden += [
                oci.empty(str(mount["destination"] / path.relative_to(source)))
                for path in self._private
                if mount["type"] == "bind" and path.is_relative_to(source)
            ]
        return hidden

    def host_mounts(self, *, writable: bool) -> list[oci.Config]:
        """Return the operator's `host_paths`. Unless `writable`, all of them are read-only."""
        shared = self.settings.host_paths
        resolved = self.settings.resolved_paths
        if resolved is None:
            resolved = {path: os.path.realpath(path) for path in shared if Path(path).exists()}
        mounts = (
            Mount(source=resolved[path], target=path, writable=writable and rw, is_external=True)
            for path, rw in shared.items()
            if path in resolved
        )
        return [bind(mount) for mount in mounts]

    def enter_command(self, state_dir: str, argv: Sequence[str], *, tty: bool = False) -> list[str]:
        """Return a host command that runs `argv` in the running container of `state_dir`.

        The process has the user, environment, directory, seccomp filter, limits and cgroup of the
        run's command, and dies with the run. Give the host command pipes as its streams, or the
        slave side of a pseudo-terminal with `tty`. It forwards signals and window sizes. It exits
        with the status of `argv`, or with 125 if the container is not running.
        """
        return [*_LAUNCHER, "enter", state_dir, program("crun"), str(int(tty)), *argv]

    async def open_sockets(self, state_dir: str) -> list[socket.socket]:
        """Return new TCP sockets, for IPv4 and IPv6, in a container's network. Raises OSError."""
        if os.geteuid() == 0:
            with ThreadPoolExecutor(1) as thread:
                return await asyncio.wrap_future(thread.submit(sockets.create, state_dir))
        async with self._entering:  # A flood of connections must not start a flood of processes.
            ours, theirs = socket.socketpair()
            with ours, theirs:
                await _call_launcher("sockets", state_dir, stdin=theirs.fileno())
                _, fds, _, _ = socket.recv_fds(ours, 1, 2)
        for fd in fds:
            os.set_inheritable(fd, False)
        return [socket.socket(fileno=fd) for fd in fds]

    async def run_helper(
        self,
        argv: Sequence[str],
        *,
        limits: HelperLimits = _MIN_LIMITS,
        mounts: Sequence[Mount] = (),
        env: Mapping[str, str] | None = None,
        cwd: str = TMP,
        stdin: bytes | socket.socket = b"",
        rootfs: Layers | None = None,
        network: bool = True,
        policy: EgressPolicy | None = None,
        on_line: Callable[[str], None] | None = None,
        uid: int | None = None,
        parent: Path | None = None,
        as_root: bool = False,
    ) -> HelperResult:
        """Run a program in a container under the egress policy, and wait for it.

        The helper sees the minimal host with the agent's Python and packages, or else an image. It
        also gets the operator's `host_paths` and `variables`, and a private /tmp as its home.
        Cancelling the call kills the helper. Use `asyncio.timeout` to limit its time.

        Args:
            argv: The program and its arguments.
            limits: Its memory, CPU and disk.
            mounts: Further paths. The top directory of a writable one is given to `helper_uid`,
                which also owns all files that the helper creates. Its umask is 022.
            env: Further variables. They are never written to disk, so they may hold secrets.
            cwd: The directory inside the container.
            stdin: The helper's standard input.
            rootfs: An unpacked image to run in. Changes to it are discarded.
            network: Whether the helper needs the network.
            policy: Replaces the operator's egress policy. See `policy_for`.
            on_line: Receives each line of both streams as it is written.
            uid: Run as this user instead of `helper_uid`, to read the files of a run.
            parent: Keep its /tmp and its changes to the image below this directory, so that they
                count against that directory's limit. The helper must not be able to write to it.
            as_root: Be the container's root, to read the files of all users of an image. This
                needs `has_image_users`, and is then implied by `rootfs`.

        Raises:
            IntertieError: WRONG_STATE if the node has no sandbox; see `HelperLimits.check`.
            OSError: The container could not be started. A missing program exits with 127.
        """
        if self.unavailable:
            raise error(Reason.WRONG_STATE, f"This node has no sandbox: {self.unavailable}.")
        uid = uid or self.helper_uid
        has_range = self.has_image_users and (as_root or rootfs is not None)
        user = SandboxUser("intertie", uid or os.geteuid(), uid or os.getegid(), TMP)
        directory = tempfile.mkdtemp(prefix="helper-", dir=parent or self._directory)
        try:
            mounts = _prepare_helper_mounts(directory, mounts, uid)
            spec = self.describe(
                state_dir=f"{directory}/state",
                uid=uid,
                user=SandboxUser("root", 0, 0, TMP) if has_range else user,
                has_range=has_range,
                rootfs=rootfs,
                network=self.network if network or not self.has_network_namespaces else NO_NETWORK,
                policy=policy,
                shm_bytes=64 << 20,
                run=limits.run,
                mounts=self._helper_binds(mounts, has_image=bool(rootfs)),
            )
            defaults = _HELPER_VARIABLES | ({} if rootfs else python_variables())
            command = ContainerCommand(argv, {**defaults, **self.variables(), **(env or {})}, cwd)
            return await self._run(command, spec, uid, limits, stdin, on_line)
        finally:
            await asyncio.to_thread(remove_tree, directory)

    async def run_in_layer(
        self,
        command: ContainerCommand,
        layer: Path,
        *,
        rootfs: Layers,
        limits: HelperLimits,
        mounts: Sequence[Mount],
        policy: EgressPolicy | None,
        on_output: Callable[[bytes], None],
    ) -> HelperResult:
        """Run a helper as the root of an image, and keep its changes. See `run_helper`.

        `layer` is a directory of `helper_uid` in a private parent. If the helper succeeds, it
        becomes a layer for the top of `rootfs`. `on_output` receives the bytes of both streams.
        """
        state_dir = tempfile.mkdtemp(prefix="helper-", dir=layer.parent)
        try:
            spec = self.describe(
                state_dir=state_dir,
                uid=self.helper_uid,
                user=SandboxUser("root", 0, 0, "/root"),
                has_range=self.has_image_users,
                rootfs=rootfs,
                network=self.network,
                policy=policy,
                shm_bytes=64 << 20,
                run=limits.run,
                mounts=self._helper_binds(mounts, has_image=True),
            )
            Path(spec.writable_layer).symlink_to(layer)
            command = command._replace(env={**_HELPER_VARIABLES, **command.env})
            result = await self._run(command, spec, self.helper_uid, limits, b"", None, on_output)
            if not result.code:
                await asyncio.to_thread(finish_layer, layer, spec, self.helper_uid)
            return result
        finally:
            await asyncio.to_thread(remove_tree, state_dir)

    def _helper_binds(self, mounts: Sequence[Mount], *, has_image: bool) -> list[oci.Config]:
        own = [] if has_image else self._agent_files
        return [*own, *self.host_mounts(writable=False), *map(bind, mounts)]

    async def run_process(
        self,
        argv: Sequence[str],
        *,
        limits: HelperLimits,
        env: Mapping[str, str] | None = None,
        cwd: str = "/",
        stdin: bytes | socket.socket = b"",
        on_line: Callable[[str], None] | None = None,
        uid: int | None = None,
    ) -> HelperResult:
        """Run a helper on the host with only `env`, as `uid` or the agent. See `run_helper`."""
        command = ContainerCommand(argv, {**python_variables(), **(env or {})}, cwd)
        return await self._run(command, None, uid, limits, stdin, on_line)

    async def _run(
        self,
        command: ContainerCommand,
        spec: ContainerSpec | None,
        uid: int | None,
        limits: HelperLimits,
        stdin: bytes | socket.socket,
        on_line: Callable[[str], None] | None,
        on_output: Callable[[bytes], None] = lambda _: None,
    ) -> HelperResult:
        name = self._cgroup_prefix + secrets.token_hex(6)
        cpu_millis = min(limits.cpu_millis, self._max_cpu_millis)
        request = {
            "container": spec._asdict() if spec else None,
            "command": command,
            "uid": uid,
            "limits": Limits(limits.memory_bytes, cpu_millis, self._pids, limits.disk_bytes),
            "agent": os.getpid(),
            "cgroup": self._cgroup,
            "name": name,
        }
        preparation = self.preparations.get(limits.prepared_task)
        with ExitStack() as stack:
            control_fd = None
            if preparation is not None:
                control_fd = stack.enter_context(preparation.helper(limits.field))
            if spec is not None:
                self._helper_states.add(spec.state_dir)
                stack.callback(self._helper_states.discard, spec.state_dir)
            request["control"] = control_fd
            with os.fdopen(memory_file(json.dumps(request)), "rb") as file:
                result = await _run_monitor(file.fileno(), control_fd, stdin, on_line, on_output)
        if result.code < 0:  # The monitor was killed before it could clean up.
            await asyncio.to_thread(remove_helper_groups, CgroupFs(), self._cgroup, name)
        limits.check(result.code)
        return result


def _has_sysctl(name: str) -> bool:
    return Path("/proc/sys", *name.split(".")).exists()


def _container_states(runs: Path) -> set[str]:
    """Return the state directories of the containers of all runs and their mounts. Blocks."""
    pattern = RunDirectories(f"{glob.escape(str(runs))}/*").sandbox
    return {*glob.glob(pattern), *glob.glob(f"{pattern}/bucket-*")}  # noqa: PTH207 - runs vanish


async def _call_launcher(*arguments: str, stdin: int = subprocess.DEVNULL) -> None:
    """Run a short command of the launcher, which needs a process of its own. Raises OSError."""
    done = await asyncio.to_thread(
        subprocess.run,
        (*_LAUNCHER, *arguments),
        stdin=stdin,
        capture_output=True,
        env=python_variables(),
    )
    if done.returncode:
        raise OSError(errno.EIO, done.stderr.decode(errors="replace").strip()[-1000:])


async def restore_forwarding() -> None:
    """Run `veth.restore_forwarding` in the launcher. Raises OSError."""
    await _call_launcher("restore", program("ip"))


def helper_cgroup_prefix(directory: Path) -> str:
    """Return how the cgroups of one agent's helpers are named. Agents can share their parent."""
    owner = hashlib.sha256(os.fsencode(directory)).hexdigest()[:12]
    return f"{PREFIX}helper-{owner}-"


def bind(mount: Mount) -> oci.Config:
    """Describe a bind mount. Mounts below a read-only directory become read-only too."""
    config = oci.bind(mount.source, os.path.normpath(mount.target), writable=mount.writable)
    if mount.is_external:
        config[EXTERNAL] = True
    return config


def read_only(paths: Iterable[str]) -> list[oci.Config]:
    """Describe read-only mounts of host paths at the same paths, omitting nested ones."""
    kept: list[str] = []
    for path in sorted(set(paths)):
        if not path.startswith(tuple(f"{parent}/" for parent in kept)) and Path(path).exists():
            kept.append(path)
    return [bind(Mount(source=path, target=path)) for path in kept]


def _agent_directories() -> list[str]:
    """Return what helpers need of the agent: its Python, its packages, and their programs."""
    packages = [Path(each.__path__[0]) for each in (edge_agent, serverlib, intertie)]
    # An editable installation puts the checkout on `sys.path`. Helpers need only its packages.
    checkout = {package.parent for package in packages}
    paths = [*host.program_directories([str(Path(sys.executable).parent)])]
    paths += [path for path in sys.path[1:] if path.startswith("/") and Path(path) not in checkout]
    paths += map(str, packages)
    programs = map(find_program, ("skopeo", "rclone", "sshfs", "sftp-server"))
    for path in map(os.path.realpath, filter(None, programs)):
        if not path.startswith("/usr/"):
            paths += [path, *map(os.path.normpath, host.program_files(path))]
    system = ("/usr/", "/lib/", "/lib64/")
    return [path for path in paths if not path.startswith(system)]


def _etc_files(user: SandboxUser, rootfs: Layers | None, *, has_range: bool) -> dict[str, str]:
    """Return the files that give the user a name, which whoami, git and getpass need."""
    account = f"{user.uid}:{user.gid}:{user.name}:{user.home}"  # git needs the full-name field.
    entries = {
        "/etc/passwd": (user.uid, f"{user.name}:x:{account}:/bin/sh\n"),
        "/etc/group": (user.gid, f"{user.name}:x:{user.gid}:\n"),
    }
    files = {}
    for path, (number, entry) in entries.items():
        text = image.read_file(rootfs, path) if rootfs else ""
        if str(number) not in re.findall(r"^[^:\n]*:[^:\n]*:(\d+):", text, re.MULTILINE):
            files[path] = entry + text
    if rootfs and not has_range and image.resolve(rootfs, "/etc/apt/apt.conf.d").is_dir():
        # apt checks that it has changed to its own user, which does not exist here.
        files["/etc/apt/apt.conf.d/99intertie"] = 'APT::Sandbox::User "root";\n'
    return files


async def _run_monitor(
    request_fd: int,
    control_fd: int | None,
    stdin: bytes | socket.socket,
    on_line: Callable[[str], None] | None,
    on_output: Callable[[bytes], None],
) -> HelperResult:
    """Run the monitor of a helper (`container/limited_helper.py`), which kills it on SIGTERM."""
    with os.fdopen(memory_file(), "wb") as file:
        if isinstance(stdin, bytes):
            os.pwrite(file.fileno(), stdin, 0)
        process = await asyncio.create_subprocess_exec(
            *(*_LAUNCHER, "run", str(request_fd)),
            stdin=file if isinstance(stdin, bytes) else stdin.fileno(),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            pass_fds=[request_fd] if control_fd is None else [request_fd, control_fd],
            env=python_variables(),
            start_new_session=True,
        )
    try:
        stdout, stderr = await asyncio.gather(
            _read(process.stdout, on_line, on_output), _read(process.stderr, on_line, on_output)
        )
        code = await process.wait()
    except BaseException:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.communicate()  # `wait` would not return while a pipe has unread data.
        raise
    if code == NOT_STARTED:
        raise OSError(errno.EIO, stderr.decode(errors="replace").strip()[-1000:])
    return HelperResult(code, stdout, stderr)


async def _read(
    stream: asyncio.StreamReader | None,
    on_line: Callable[[str], None] | None,
    on_output: Callable[[bytes], None],
) -> bytes:
    assert stream is not None, "the stream is a pipe"
    kept, partial = bytearray(), b""
    while data := await stream.read(1 << 16):
        on_output(data)
        kept += data
        if len(kept) > MAX_OUTPUT_BYTES:
            del kept[:-MAX_OUTPUT_BYTES]
            await asyncio.sleep(0.01)  # Endless output must not keep the agent busy.
        if on_line is not None:
            *lines, partial = (partial[-(1 << 16) :] + data).split(b"\n")
            for line in lines:
                on_line(line.decode(errors="replace"))
    return bytes(kept)


def _prepare_helper_mounts(directory: str, mounts: Sequence[Mount], uid: int | None) -> list[Mount]:
    """Add a home in `directory` to the mounts, and give the writable ones to `uid`."""
    Path(directory, "home").mkdir()
    with_home = [Mount(source=f"{directory}/home", target=TMP, writable=True), *mounts]
    for path in (directory, *(each.source for each in with_home if each.writable)):
        os.chown(path, uid or -1, uid or -1)
    return with_home
