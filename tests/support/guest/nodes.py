"""Join a guest to a region as a node, with the commands of docs/operate/joining.md.

The federation and the region run on the host, at full speed.
"""

import enum
import secrets
import shlex
from collections.abc import Mapping
from dataclasses import dataclass

from devcluster.admin import run_blocking
from devcluster.layout import describe
from intertie.base.timeouts import SCALE_VARIABLE
from intertie.model.states import Reachability
from intertie.sdk.pool import PoolClient
from intertie.sdk.resources import Node
from tests.support.cluster import RealCluster, make_cluster
from tests.support.guest.machine import ROOT_USER, SLOWDOWN, TIMEOUT_S, USER, Guest
from tests.support.waiting import eventually_sync

AGENT_ENVIRONMENT = {
    SCALE_VARIABLE: str(SLOWDOWN),
    # An emulated guest always looks overloaded, and the probe would take minutes.
    "INTERTIE_AGENT_TELEMETRY__HOST": "false",
    "INTERTIE_AGENT_TELEMETRY__CPU_PROBE": "false",
}
AGENT_LOGS = f"~{ROOT_USER}/nodes/*/agent.log ~{USER}/nodes/*/agent.log"
"""Shell patterns for the output of the agents that do not run in a unit."""


class Launch(enum.Enum):
    """Who starts the agent, and in which kind of cgroup."""

    ROOT_UNIT = "root-unit"
    USER_UNIT = "user-unit"
    DESKTOP = "desktop"
    SSH_LOGIN = "ssh-login"
    ROOT_LOGIN = "root-login"

    @property
    def user(self) -> str:
        return ROOT_USER if self in (Launch.ROOT_UNIT, Launch.ROOT_LOGIN) else USER

    @property
    def is_unit(self) -> bool:
        return self in (Launch.ROOT_UNIT, Launch.USER_UNIT)


def make_empty_cluster() -> RealCluster:
    """Describe a federation with one region, no nodes and leases that suit a slow node."""
    cluster = make_cluster(agents=0)
    cluster.layout.save(describe(agents=0))
    cluster.processes.environment = {SCALE_VARIABLE: str(SLOWDOWN)}
    cluster.change("federation", "timing", lease="10m", unknown_after="12s")
    cluster.change(
        "region",
        "timing",
        agent_lease="90s",
        heartbeat="2s",
        kill="10s",
        notice="10s",
        unknown_after="20s",
        hello_timeout="60s",
    )
    return cluster


@dataclass(frozen=True, slots=True)
class GuestNode:
    """One agent in the guest."""

    guest: Guest
    cluster: RealCluster
    launch: Launch
    name: str
    home: str
    """The home directory of `launch.user`."""
    directory: str
    """The `--dir` of `intertie join`. It contains `config.toml` and `state/`."""

    @property
    def unit(self) -> str:
        return f"intertie-agent-{self.name}.service"

    @property
    def unit_file(self) -> str:
        if self.launch.user == ROOT_USER:
            return f"/etc/systemd/system/{self.unit}"
        return f"{self.home}/.config/systemd/user/{self.unit}"

    def run(self, script: str) -> str:
        """Run a script as the agent's user, and return its stripped output."""
        return self.guest.output(script, user=self.launch.user)

    def systemctl(self, arguments: str) -> str:
        """Run `systemctl` against the service manager of the agent's user."""
        manager = "--system" if self.launch.user == ROOT_USER else "--user"
        return self.run(f"systemctl {manager} {arguments}")

    def log(self) -> str:
        """Return what the agent has printed."""
        if not self.launch.is_unit:
            return self.run(f"cat {self.directory}/agent.log")
        option = "--unit" if self.launch.user == ROOT_USER else "--user-unit"
        return self.run(f"journalctl --no-pager --output=cat {option} {self.unit}")

    def show(self) -> Node | None:
        """Return the node as its region sees it, or None if it has never connected."""

        async def find() -> Node | None:
            config = self.cluster.layout.context_file
            async with PoolClient.from_context("dev", config=config) as pool:
                nodes = {node.id: node async for node in pool.list_nodes()}
            return nodes.get(self.name)

        return run_blocking(find())

    def wait_reachable(self) -> None:
        """Wait until the agent has connected to the region."""

        def is_reachable() -> bool:
            node = self.show()
            return node is not None and node.reachability is Reachability.REACHABLE

        eventually_sync(is_reachable, TIMEOUT_S, 1, what=f"a connection from {self.name}")

    def restart(self, arguments: str) -> None:
        """Run a `systemctl` command that ends the agent, and wait until a new one has connected."""

        def incarnation() -> str:
            shown = self.show()
            return shown.incarnation if shown is not None else ""

        before = incarnation()
        self.systemctl(arguments)
        eventually_sync(lambda: incarnation() != before, TIMEOUT_S, 1, what="a new agent")

    def remove(self) -> None:
        """Stop the agent, its supervisor and its tasks, and delete all traces of the node."""
        if self.launch.is_unit and self.run(f"ls {self.unit_file} 2>/dev/null || true"):
            # A reload takes many seconds, and the next join does one anyway.
            self.systemctl(f"disable --now --no-reload {self.unit}")
            self.systemctl(f"kill {self.unit} || true")
            self.run(f"rm -r {self.unit_file}*")
        # The agent writes to its log, and the supervisor to its own, both in the node's directory.
        logs = f"find /proc/[0-9]*/fd/2 -lname '{self.directory}/*' 2>/dev/null"
        find = f"{logs} | cut --delimiter=/ --fields=3"
        eventually_sync(
            lambda: not self.run(f"for pid in $({find}); do echo $pid; kill $pid || true; done"),
            TIMEOUT_S,
            2,
            what=f"the exit of {self.name}",
        )
        self.guest.run(f"rm -rf {self.directory}")
        self.cluster.cli(
            "pool", "node", "remove", self.name, "--reason", "the test is over", "--yes"
        )


class GuestNodes:
    """Joins nodes, and remembers them for `remove_all`."""

    def __init__(self, guest: Guest, cluster: RealCluster) -> None:
        self._guest = guest
        self._cluster = cluster
        self._region = cluster.description.regions["region"]
        self._nodes: list[GuestNode] = []
        guest.forward(self._region.ports.grpc, self._region.join)

    def join(
        self,
        launch: Launch,
        *,
        environment: Mapping[str, str] | None = None,
        unit_settings: str = "",
        prelude: str = "",
        parent: str = "",
        options: str = "",
        wait: bool = True,
    ) -> GuestNode:
        """Join a new node and start its agent.

        Args:
            launch: How the agent starts.
            environment: Variables for the agent, such as `INTERTIE_AGENT_TASK__PIDS`.
            unit_settings: Lines for the `[Service]` section of a drop-in file.
            prelude: Shell commands that run first in the same shell, such as `umask 077`.
            parent: Where to create the node's directory. The default is `~/nodes`.
            options: Further options of `intertie join`.
            wait: Whether to wait until the node is reachable.
        """
        name = f"{launch.value}-{secrets.token_hex(2)}"
        home = self._guest.output("pwd", user=launch.user)
        parent = parent or f"{home}/nodes"
        node = GuestNode(self._guest, self._cluster, launch, name, home, f"{parent}/{name}")
        self._nodes.append(node)
        variables = {**AGENT_ENVIRONMENT, **(environment or {})}
        assignments = [shlex.quote(f"{key}={value}") for key, value in variables.items()]
        endpoint = f"127.0.0.1:{self._region.join}"
        join = f"intertie join - --endpoint {endpoint} --node {name} --dir {node.directory}"
        join += f" {options}"
        if launch.is_unit:
            drop_in = f"[Service]\nEnvironment={' '.join(assignments)}\n{unit_settings}\n"
            self._guest.put(f"{node.unit_file}.d/tests.conf", drop_in, user=launch.user)
            commands = [f"{join} --systemd"]
        else:
            serve = f"intertie server agent serve --config {node.directory}/config.toml"
            redirect = f"</dev/null >{node.directory}/agent.log 2>&1"
            commands = [join, f"env {' '.join(assignments)} setsid --fork {serve} {redirect}"]
        if launch is Launch.USER_UNIT:
            self._guest.run(f"loginctl enable-linger {USER}")
        self._guest.run(
            "\n".join([f"export {SCALE_VARIABLE}={SLOWDOWN}", prelude, *commands]),
            user=launch.user,
            desktop=launch is Launch.DESKTOP,
            stdin=self._token().encode(),
        )
        if wait:
            node.wait_reachable()
        return node

    def remove_all(self) -> None:
        while self._nodes:
            self._nodes.pop().remove()

    def _token(self) -> str:
        done = self._cluster.cli("admin", "token", "create", "--role", "node", "-o", "name")
        assert done.returncode == 0, done.stderr
        return done.stdout
