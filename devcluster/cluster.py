"""Run a complete federation on one machine, with etcd, replicas, regions and agents as processes.

Used by `intertie dev`, the demo, tests and benchmarks. Operations are idempotent: they keep
existing state and leave running processes alone.
"""

import contextlib
import os
import random
import signal
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from tenacity import retry, retry_if_exception_type, stop_after_delay, wait_fixed

from devcluster import configs, database, identities, joining
from devcluster.admin import create_project, run_blocking, set_initial_policy
from devcluster.contexts import write_contexts
from devcluster.delays import change_rtt, send_delay_command, write_delays, write_latencies
from devcluster.layout import (
    Description,
    DevRegion,
    Layout,
    describe,
    describe_plan,
    with_free_telemetry,
)
from devcluster.plan import ClusterPlan
from devcluster.processes import POSTGRES, ClusterProcess, Processes, interpreter, wait_exited
from edge_agent.devices.monitor import discover_devices
from intertie.base.clock import SystemClock
from intertie.base.programs import find_program, program
from intertie.base.timeouts import SCALE_VARIABLE, requested_scale, scaled
from intertie.errors import InfrastructureError, Reason, error
from intertie.formats.policy_file import load_policy
from intertie.sdk.membership.config_file import CONFIG_FILE
from serverlib.store.ownership import claim_directory

AGENTS = 2
JOIN_TIMEOUT_S = scaled(60.0)

OnProgress = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class StoreChoice:
    """The number of replicas and their store type, `sqlite` or `postgres`."""

    replicas: int = 1
    kind: str = "sqlite"

    def __str__(self) -> str:
        many = f"{self.replicas} replicas" if self.replicas > 1 else "one replica"
        return f"{many} on {self.kind}"


class Cluster:
    """Creates, starts and stops a development cluster.

    Args:
        root: The state directory.
        on_progress: Called with a short message before each step.
    """

    def __init__(self, root: Path, on_progress: OnProgress = lambda _: None) -> None:
        self.layout = Layout.at(root)
        self.processes = Processes(self.layout)
        self._on_progress = on_progress

    @property
    def description(self) -> Description:
        """The cluster's topology and ports, read from the state directory."""
        return self.layout.load()

    @property
    def names(self) -> list[str]:
        """The names of all processes, in start order."""
        return [name for wave in self.waves for name in wave]

    @property
    def waves(self) -> list[list[str]]:
        """Process names grouped by dependency. The processes of one group start concurrently."""
        description = self.description
        second = ["renewal", *description.replicas, *(["delay"] if description.is_delayed else [])]
        first = [*description.etcds, *([database.NAME] if description.postgres else [])]
        present = description.present
        agents = [agent for region in present.values() for agent in region.agents]
        return [first, second, list(present), agents]

    def up(
        self,
        agents: int | None = None,
        plan: ClusterPlan | None = None,
        store: StoreChoice | None = None,
    ) -> None:
        """Create missing state and start all stopped processes.

        Args:
            agents: Number of agents. Defaults to the existing number, or `AGENTS` if new.
            plan: The regions of a new cluster. Replaces the single default region.
            store: Replicas and store. Defaults to the existing ones, or one replica on SQLite.

        Raises:
            IntertieError: ALREADY_EXISTS if the arguments conflict with the existing cluster;
                WRONG_STATE if processes are running with another INTERTIE_TIMEOUT_SCALE;
                UNREACHABLE if a process fails to start. Started processes keep running, and the
                next `up` continues from there.
        """
        if not find_program("etcd"):
            raise error(
                Reason.CONFIG_INVALID,
                "etcd is not installed.",
                remedy="Install it: apt-get install etcd-server",
            )
        self.describe(agents, plan, store)
        self._apply_timeout_scale()
        self._on_progress("issuing identities")
        identities.issue_all(self.layout, self.description)
        identities.renew(self.layout, self.description, SystemClock(), random.Random())
        configs.write_prices(self.layout, plan)
        configs.write_grid_feeds(self.layout, plan)
        write_contexts(self.layout, self.description)
        for wave in self.waves:
            self._start_wave(wave)
        run_blocking(create_project(self.layout))
        if plan is not None and plan.policy is not None:
            run_blocking(set_initial_policy(self.layout, load_policy(plan.policy)))

    def describe(
        self,
        agents: int | None = None,
        plan: ClusterPlan | None = None,
        store: StoreChoice | None = None,
    ) -> None:
        """Save the description of a new cluster, or check the arguments against the existing one.

        Arguments and errors are the same as for `up`.
        """
        requested = store or StoreChoice()
        if not self.layout.root.exists():
            self.layout.root.mkdir(mode=0o711, parents=True)
            # The default root is in the current directory, which `submit -- COMMAND` uploads.
            (self.layout.root / ".gitignore").write_text("*\n")
        if not self.layout.description_file.exists():
            kind: Any = {
                "replicas": requested.replicas,
                "postgres": requested.kind == database.NAME,
            }
            new = (
                describe_plan(plan, **kind)
                if plan is not None
                else describe(agents or AGENTS, **kind)
            )
            names = (*new.servers, "etcd", "ca", "identities", self.layout.context_file.name)
            claim_directory("--state", self.layout.root, "development federation", names)
            self.layout.save(new)
            return
        existing_store = StoreChoice(len(self.description.replicas), _kind(self.description))
        if store is not None and requested != existing_store:
            raise error(
                Reason.ALREADY_EXISTS,
                f"{self.layout.root} contains a federation with {existing_store}, not {requested}.",
                remedy="Omit --replicas and --store, or choose another --state directory.",
            )
        if plan is not None:
            self._check_same_regions(plan)
        existing = len(self.description.agents)
        if agents is not None and agents != existing:
            raise error(
                Reason.ALREADY_EXISTS,
                f"{self.layout.root} contains a federation with {existing} agents, not {agents}.",
                remedy="Omit --agents to start it, or choose another --state directory.",
            )

    def _apply_timeout_scale(self) -> None:
        """Store the factor that the environment sets. Without one, keep the stored factor."""
        scale = requested_scale()
        if scale is None or scale == self.description.timeout_scale:
            return
        # Fencing needs all processes to use the same factor, so none may keep the old one.
        if self.processes.alive():
            raise error(
                Reason.WRONG_STATE,
                f"The federation is running with {SCALE_VARIABLE}="
                f"{self.description.timeout_scale}, not {scale}.",
                remedy="Run `intertie dev down` first.",
            )
        self.layout.save(replace(self.description, timeout_scale=scale))

    def simulate_gpus(self, devices: str) -> None:
        """Give every agent of a described cluster simulated devices, such as `H100:8`.

        Raises:
            IntertieError: WRONG_STATE if agents are running with other devices.
        """
        description = self.description
        if devices != description.fake_gpus and description.agents.keys() & self.processes.alive():
            raise error(
                Reason.WRONG_STATE,
                f"The agents are running with {description.fake_gpus or 'no simulated devices'}.",
                remedy="Run `intertie dev down` first, or omit --fake-gpus.",
            )
        self.layout.save(replace(description, fake_gpus=devices))

    def count_real_devices(self) -> None:
        """Store the number of this machine's accelerators, which sizes the first agent."""
        found = [] if self.description.fake_gpus else run_blocking(discover_devices())
        count = sum(len(each.inventory.devices) for each in found)
        self.layout.update(lambda description: replace(description, real_devices=count))

    def open_sandbox(self, allow_egress: Sequence[str], host_paths: Sequence[str]) -> None:
        """Add to what tasks can reach. Stops the agents, but not their tasks, until `up`."""
        before = self.description
        after = replace(
            before,
            allow_egress=tuple(dict.fromkeys((*before.allow_egress, *allow_egress))),
            host_paths=tuple(dict.fromkeys((*before.host_paths, *host_paths))),
        )
        if after != before:
            self.layout.save(after)
            for name in after.agents:
                self.processes.stop(name)

    def _check_same_regions(self, plan: ClusterPlan) -> None:
        existing, requested = list(self.description.regions), [region.id for region in plan.region]
        if existing != requested:
            raise error(
                Reason.ALREADY_EXISTS,
                (
                    f"{self.layout.root} has the regions {', '.join(existing)}, but the plan has "
                    f"{', '.join(requested)}."
                ),
                remedy="Omit --regions to start it, or choose another --state directory.",
            )

    def identity(self, name: str) -> Path:
        """Return the identity directory of any process or person."""
        description = self.description
        if name in description.regions:
            return self.layout.scheduler_identity(description.regions[name].id, name)
        if name in description.agents:
            return self.layout.agent_identity(description.region_of(name).id, name)
        return self.layout.identity(name)

    def start(self, name: str) -> ClusterProcess:
        """Start one process and wait until it is healthy."""
        self._on_progress(f"starting {name}")
        process = self._spawn(name)
        self.processes.wait_healthy(process)
        return process

    def _start_wave(self, names: list[str]) -> None:
        """Start several processes concurrently and wait until all are healthy."""
        self._on_progress(f"starting {', '.join(names)}")
        for process in [self._spawn(name) for name in names]:
            self.processes.wait_healthy(process)

    def _spawn(self, name: str) -> ClusterProcess:
        if name == "delay":
            write_delays(self.layout, self.description)
        elif name == database.NAME:
            database.server(self.layout, self.description).prepare()
        elif name not in {*self.description.etcds, "renewal"}:
            if name in self.description.replicas:
                write_latencies(self.layout, self.description)
            elif not self.layout.generated(name).exists():
                self._join(name)
            if name not in self.processes.alive():
                self.layout.update(lambda description: with_free_telemetry(description, name))
            configs.write(self.layout, name, self._config(name))
        env = configs.environment(self.description, name)
        return self.processes.start(name, self._argv(name), self._health(name), env)

    def kill(self, name: str) -> None:
        """Kill a process with SIGKILL. For an agent, also kill its supervisor and its tasks."""
        self._stop_process(name, kill=True)

    def _stop_process(self, name: str, *, kill: bool = False) -> None:
        supervisors = self._supervisors(name)
        if not kill:
            self.processes.stop(name)
        for pid in supervisors:
            with contextlib.suppress(ProcessLookupError):  # It has already exited.
                os.kill(pid, signal.SIGKILL if kill else signal.SIGTERM)
        if kill:
            self.processes.stop(name, kill=True)

    def change_delay(self, first: str, second: str, rtt_ms: float) -> list[dict[str, Any]]:
        """Set the round-trip time between two regions and return all delay paths.

        The regions' measurements and the federation's routing follow within seconds.
        """
        paths = send_delay_command(self.layout, {"from": first, "to": second, "rtt_ms": rtt_ms})
        change_rtt(self.layout, first, second, rtt_ms)
        return paths

    # --- whole regions ---------------------------------------------------------------------------

    def join_region(self, region: str) -> bool:
        """Request to join a region that the plan defers. Return True once it is approved.

        Call this again after `approve_region` or `intertie region approve`. It does nothing if the
        region has already joined.
        """
        entry = self._region(region)
        if not entry.joins or not entry.is_pending:
            return True
        # `intertie join` may have written the region's directory already.
        if not joining.is_certified(self.layout, entry):
            run_blocking(joining.request_join(self.layout, self.description, entry))
        if not joining.is_certified(self.layout, entry):
            return False
        joined = {region: replace(entry, is_pending=False)}
        self.layout.update(lambda current: replace(current, regions={**current.regions, **joined}))
        write_contexts(self.layout, self.description)
        return True

    def approve_region(self, region: str, reason: str) -> None:
        """Approve a region's join request. Raise NOT_FOUND if there is none."""
        run_blocking(joining.approve(self.layout, self._region(region), reason))

    def start_region(self, region: str) -> None:
        """Start a region and its agents, skipping those that are running.

        Raises:
            IntertieError: WRONG_STATE if the region has not joined.
        """
        entry = self._region(region)
        if entry.is_pending:
            raise error(
                Reason.WRONG_STATE,
                f"{region} is not a member yet.",
                remedy=f"Join it first: intertie dev join {region}",
            )
        self._start_wave([region])
        self._start_wave(list(entry.agents))

    def stop_region(self, region: str, *, kill: bool = False) -> None:
        """Stop a region, its agents and their tasks. `kill` simulates a power failure."""
        names = [region, *self._region(region).agents]
        for name in names if kill else reversed(names):
            self._on_progress(f"stopping {name}")
            self._stop_process(name, kill=kill)

    def _region(self, region: str) -> DevRegion:
        entry = self.description.regions.get(region)
        if entry is None:
            raise error(
                Reason.NOT_FOUND,
                f"There is no region {region!r}.",
                remedy="Choose one of: " + ", ".join(self.description.regions),
            )
        return entry

    @retry(
        retry=retry_if_exception_type(InfrastructureError),
        stop=stop_after_delay(JOIN_TIMEOUT_S),
        wait=wait_fixed(0.2),
        reraise=True,
    )
    def _join(self, name: str) -> None:
        """Join a region or an agent before its first start. Retries until a leader is elected."""
        description = self.description
        if name in description.agents:
            region = description.region_of(name)
            if not (self.layout.joined(region.id) / name / CONFIG_FILE).exists():
                run_blocking(joining.enroll(self.layout, region, name))
        elif not joining.is_certified(self.layout, description.regions[name]):
            run_blocking(joining.request_join(self.layout, description, description.regions[name]))
            write_contexts(self.layout, description)

    def down(self) -> None:
        """Stop all processes gracefully, and wait until they and their tasks have exited."""
        for wave in reversed(self.waves):
            self._on_progress(f"stopping {', '.join(wave)}")
            supervisors = [pid for name in wave for pid in self._supervisors(name)]
            with ThreadPoolExecutor(len(wave) or 1) as pool:
                list(pool.map(self._stop_process, wave))
            wait_exited(supervisors)

    def _supervisors(self, name: str) -> list[int]:
        return supervisor_pids(self.layout.process(name)) if name in self.description.agents else []

    def _argv(self, name: str) -> list[str]:
        python = interpreter()
        if name in self.description.etcds:
            return etcd_argv(self.layout, self.description, name)
        if name == "renewal":
            return [python, "-m", "devcluster.renewal", str(self.layout.root)]
        if name == "delay":
            return [
                *(python, "-m", "devcluster.delay"),
                *("--routes", str(self.layout.delays_file)),
                *("--control", str(self.layout.delay_control)),
            ]
        if name == database.NAME:
            return database.server(self.layout, self.description).command()
        if name in self.description.replicas:
            module = "federation"
        else:
            module = "regional" if name in self.description.regions else "edge_agent"
        return [python, "-m", module, "--config", str(self.layout.config(name))]

    def _health(self, name: str) -> str:
        description = self.description
        if name in {"renewal", "delay"}:
            return ""
        if name in description.etcds:
            return f"127.0.0.1:{description.etcds[name][2]}/health"
        if name == database.NAME:
            return f"{POSTGRES}127.0.0.1:{description.postgres}"
        return f"127.0.0.1:{description.servers[name].telemetry}/healthz"

    def _config(self, name: str) -> dict[str, configs.Table]:
        if name in self.description.replicas:
            return configs.federation(self.layout, self.description, name)
        if name in self.description.regions:
            return configs.region(self.layout, self.description, name)
        return configs.agent(self.layout, self.description, name)


def _kind(description: Description) -> str:
    return database.NAME if description.postgres else "sqlite"


def supervisor_pids(state: Path) -> list[int]:
    """Return the PIDs of the supervisors that were started for an agent's state directory.

    They are found by command line, so this works even if the directory has moved. Each supervisor's
    parent is a watchdog with the same command line. The watchdog is excluded, because it must exit
    last and does so by itself.
    """
    mark = b"\0%b\0--cgroup\0" % os.fsencode(state / "supervisor")
    parents = {}
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if mark in (process / "cmdline").read_bytes():
                stat = (process / "stat").read_text(errors="replace")
                parents[int(process.name)] = int(stat.rpartition(")")[2].split()[1])
    return [pid for pid, parent in parents.items() if parent in parents]


def etcd_argv(layout: Layout, description: Description, name: str) -> list[str]:
    """Return the command line of an etcd member that listens on loopback with mutual TLS."""
    client, peer, metrics = description.etcds[name]
    identity = layout.identity("etcd")
    url, peer_url = f"https://127.0.0.1:{client}", f"https://127.0.0.1:{peer}"
    members = {member: ports[1] for member, ports in description.etcds.items()}
    flags = {
        "name": name,
        "data-dir": str(layout.process(name) / "data"),
        "listen-client-urls": url,
        "advertise-client-urls": url,
        "listen-peer-urls": peer_url,
        "initial-advertise-peer-urls": peer_url,
        "initial-cluster": ",".join(f"{m}=https://127.0.0.1:{p}" for m, p in members.items()),
        "listen-metrics-urls": f"http://127.0.0.1:{metrics}",
        "cert-file": str(identity / "cert.pem"),
        "key-file": str(identity / "key.pem"),
        "trusted-ca-file": str(identity / "trust.pem"),
        "client-cert-auth": "true",
        # The peer port serves the key-value API too, and tasks can reach loopback.
        "peer-cert-file": str(identity / "cert.pem"),
        "peer-key-file": str(identity / "key.pem"),
        "peer-trusted-ca-file": str(identity / "trust.pem"),
        "peer-client-cert-auth": "true",
        "log-level": "warn",
        "logger": "zap",
    }
    # A single member waits up to one election timeout before it elects itself.
    if len(members) == 1:
        heartbeat_ms, election_ms = 50, 250
    else:
        heartbeat_ms, election_ms = 100, 1_000  # etcd's defaults
    flags["heartbeat-interval"] = str(heartbeat_ms * description.timeout_scale)
    flags["election-timeout"] = str(election_ms * description.timeout_scale)
    return [program("etcd"), *(f"--{flag}={value}" for flag, value in flags.items())]
