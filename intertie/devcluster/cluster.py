"""A whole federation on this machine: etcd, replicas, regions, agents, each a real process.

Used by `intertie dev`, by `intertie demo` and by benchmarks. Every step may be repeated: what is
there stays, what runs goes on.
"""

import contextlib
import os
import shutil
import signal
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from intertie.clock import SystemClock
from intertie.devcluster import configs, database, identities, joining
from intertie.devcluster.contexts import write_contexts
from intertie.devcluster.delays import change_rtt, tell_delays, write_delays, write_latencies
from intertie.devcluster.enrollment import finished, set_first_policy
from intertie.devcluster.layout import (
    Description,
    Layout,
    Region,
    describe,
    describe_plan,
    with_free_telemetry,
)
from intertie.devcluster.plan import Plan
from intertie.devcluster.processes import POSTGRES, Process, Processes, interpreter
from intertie.errors import Reason, error
from intertie.sdk.policy.file import load_policy

AGENTS = 2

Tell = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class Store:
    """How many replicas there are, and the kind of their store: `sqlite` or `postgres`."""

    replicas: int = 1
    kind: str = "sqlite"

    def __str__(self) -> str:
        """For people."""
        many = f"{self.replicas} replicas" if self.replicas > 1 else "one replica"
        return f"{many} on {self.kind}"


class Cluster:
    """See the module's text. `tell` hears what is being done, for progress."""

    def __init__(self, root: Path, tell: Tell = lambda _: None) -> None:
        self.layout = Layout.at(root)
        self.processes = Processes(self.layout)
        self._tell = tell

    @property
    def description(self) -> Description:
        """What it consists of."""
        return self.layout.load()

    @property
    def names(self) -> list[str]:
        """Its processes in starting order."""
        return [name for wave in self.waves for name in wave]

    @property
    def waves(self) -> list[list[str]]:
        """Its processes by what needs what: those of a wave start at once."""
        description = self.description
        second = ["renewal", *description.replicas, *(["delay"] if description.is_delayed else [])]
        first = [*description.etcds, *([database.NAME] if description.postgres else [])]
        present = description.present
        agents = [agent for region in present.values() for agent in region.agents]
        return [first, second, list(present), agents]

    def up(
        self, agents: int | None = None, plan: Plan | None = None, store: Store | None = None
    ) -> None:
        """Make what is missing and start what does not run.

        Args:
            agents: of a new federation; None = as many as it has, or `AGENTS`.
            plan: the regions of a new federation, instead of one with `agents`.
            store: of a new federation; None = as it is, or SQLite and one replica.

        Raises:
            IntertieError: ALREADY_EXISTS, with other agents, regions, or another store;
                UNREACHABLE, naming the process that did not start. What had started goes on, and
                the next `up` continues.
        """
        if shutil.which("etcd") is None:
            raise error(
                Reason.CONFIG_INVALID,
                "etcd is not installed.",
                remedy="Install it: apt-get install etcd-server",
            )
        self.describe(agents, plan, store)
        self._tell("issuing identities")
        identities.issue_all(self.layout, self.description, SystemClock())
        configs.write_prices(self.layout, plan)
        write_contexts(self.layout, self.description)
        for wave in self.waves:
            self._start_wave(wave)
        if plan is not None and plan.policy is not None:
            finished(set_first_policy(self.layout, load_policy(plan.policy)))

    def describe(
        self, agents: int | None = None, plan: Plan | None = None, store: Store | None = None
    ) -> None:
        """Write down what a new federation consists of, or find that it is the one that is there.

        Args and errors are those of `up`.
        """
        want = store or Store()
        self.layout.root.mkdir(mode=0o711, parents=True, exist_ok=True)
        if not self.layout.description_file.exists():
            kind: Any = {"replicas": want.replicas, "postgres": want.kind == database.NAME}
            self.layout.save(
                describe_plan(plan, **kind)
                if plan is not None
                else describe(agents or AGENTS, **kind)
            )
            return
        has = Store(len(self.description.replicas), _kind(self.description))
        if store is not None and want != has:
            raise error(
                Reason.ALREADY_EXISTS,
                f"{self.layout.root} holds a federation of {has}, not of {want}.",
                remedy="Leave --replicas and --store out, or choose another --state directory.",
            )
        if plan is not None:
            self._same_regions(plan)
        have = len(self.description.agents)
        if agents is not None and agents != have:
            raise error(
                Reason.ALREADY_EXISTS,
                f"{self.layout.root} holds a federation with {have} agents, not {agents}.",
                remedy="Leave --agents out to start that one, or choose another --state directory.",
            )

    def _same_regions(self, plan: Plan) -> None:
        have, want = list(self.description.regions), [region.id for region in plan.region]
        if have != want:
            raise error(
                Reason.ALREADY_EXISTS,
                f"{self.layout.root} holds a federation of {', '.join(have)}, not of the plan's"
                f" {', '.join(want)}.",
                remedy="Leave --regions out to start it, or choose another --state directory.",
            )

    def start(self, name: str) -> Process:
        """Start one process and wait until it serves."""
        self._tell(f"starting {name}")
        process = self._spawn(name)
        self.processes.wait_healthy(process)
        return process

    def _start_wave(self, names: list[str]) -> None:
        """Start several at once and wait until all serve."""
        self._tell(f"starting {', '.join(names)}")
        for process in [self._spawn(name) for name in names]:
            self.processes.wait_healthy(process)

    def _spawn(self, name: str) -> Process:
        if name == "delay":
            write_delays(self.layout, self.description)
        elif name == database.NAME:
            database.server(self.layout, self.description).prepare()
        elif name not in {*self.description.etcds, "renewal"}:
            if name in self.description.replicas:
                write_latencies(self.layout, self.description)
            if name in self.description.agents:
                self._enroll(name)
            if name not in self.processes.alive():
                self._free_telemetry(name)
            configs.write(self.layout, name, self._config(name))
        return self.processes.start(name, self._argv(name), self._health(name))

    def _free_telemetry(self, name: str) -> None:
        before = self.description
        after = with_free_telemetry(before, name)
        if after is not before:
            self.layout.save(after)

    def kill(self, name: str) -> None:
        """End one process as a crash does; of an agent the supervisor too, and so its tasks."""
        self._end(name, kill=True)

    def _end(self, name: str, *, kill: bool = False) -> None:
        supervisors = self._supervisors(name)
        if not kill:
            self.processes.stop(name)
        for pid in supervisors:
            with contextlib.suppress(ProcessLookupError):  # it was ending already
                os.kill(pid, signal.SIGKILL if kill else signal.SIGTERM)
        if kill:
            self.processes.stop(name, kill=True)

    def change_delay(self, first: str, second: str, rtt_ms: float) -> list[dict[str, Any]]:
        """Let a round trip between two regions take so long from now on; returns all paths.

        What regions measure, and with it the plans of the federation, follow within seconds.
        """
        paths = tell_delays(self.layout, {"from": first, "to": second, "rtt_ms": rtt_ms})
        change_rtt(self.layout, first, second, rtt_ms)
        return paths

    # --- whole regions ---------------------------------------------------------------------------

    def join_region(self, region: str) -> bool:
        """Have a region that comes later ask to join; True once it is approved and may start.

        Repeat it after `approve_region`, or `intertie region approve`. Where it joined before,
        nothing is done.
        """
        own = self._region(region)
        if not own.joins or not own.is_away:
            return True
        self.layout.joined(region).mkdir(mode=0o700, parents=True, exist_ok=True)
        if not finished(joining.ask_to_join(self.layout, self.description, own)):
            return False
        regions = {**self.description.regions, region: replace(own, is_away=False)}
        self.layout.save(replace(self.description, regions=regions))
        write_contexts(self.layout, self.description)
        return True

    def approve_region(self, region: str, reason: str) -> None:
        """Let a region in that asks to join, as the administrator; NOT_FOUND if it does not."""
        finished(joining.approve(self.layout, self._region(region), reason))

    def start_region(self, region: str) -> None:
        """Start a region and its agents, as far as they do not run.

        Raises:
            IntertieError: WRONG_STATE if it has not joined.
        """
        own = self._region(region)
        if own.is_away:
            raise error(
                Reason.WRONG_STATE,
                f"{region} is not a member yet.",
                remedy=f"Let it join: intertie dev join {region}",
            )
        self._start_wave([region])
        self._start_wave(list(own.agents))

    def stop_region(self, region: str, *, kill: bool = False) -> None:
        """End a region, its agents and their tasks: in good order, or as a power cut does."""
        names = [region, *self._region(region).agents]
        for name in names if kill else reversed(names):
            self._tell(f"stopping {name}")
            self._end(name, kill=kill)

    def _region(self, region: str) -> Region:
        found = self.description.regions.get(region)
        if found is None:
            raise error(
                Reason.NOT_FOUND,
                f"There is no region {region!r}.",
                remedy="One of: " + ", ".join(self.description.regions),
            )
        return found

    def _enroll(self, agent: str) -> None:
        """Let an agent of a region that joined get its identity there, unless it has one."""
        own = self.description.region_of(agent)
        identity = configs.agent_identity(self.layout, own, agent)
        if own.joins and not (identity / "cert.pem").exists():
            finished(joining.enroll(self.layout, own, agent))

    def down(self) -> None:
        """Stop everything in good order."""
        for name in reversed(self.names):
            self._tell(f"stopping {name}")
            self._end(name)

    def _supervisors(self, name: str) -> list[int]:
        return supervisor_pids(self.layout.process(name)) if name in self.description.agents else []

    def _argv(self, name: str) -> list[str]:
        python = interpreter()
        if name in self.description.etcds:
            return etcd_argv(self.layout, self.description, name)
        if name == "renewal":
            return [python, "-m", "intertie.devcluster.renewal", str(self.layout.root)]
        if name == "delay":
            return [
                *(python, "-m", "intertie.devcluster.delay"),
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
    """The supervisors that an agent started, known by their command line, wherever their directory
    is now.

    Above each stands its guard, with the same command line. It ends by itself, and must end last.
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
    """One member of etcd, with TLS and client certificates, on loopback."""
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
    if len(members) == 1:  # it waits up to one election timeout before it elects itself
        flags |= {"heartbeat-interval": "50", "election-timeout": "250"}
    return ["etcd", *(f"--{flag}={value}" for flag, value in flags.items())]
