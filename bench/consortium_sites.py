"""The hosts of `bench.consortium`, and a view of its processes from outside."""

import ctypes
import logging
import os
import re
import select
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from intertie.base.clock import SystemClock
from serverlib.model.shutdown import SERVING_STATUS
from serverlib.setup.federation_setup import REPLICA
from serverlib.setup.region_setup import operator_context
from tests.support.sites.host import HOME, Host
from tests.support.sites.internet import close_site, start_internet
from tests.support.sites.network import Bed
from tests.support.waiting import eventually_sync

LABS = {"campus": 2, "clinic": 4, "metro": 2}
"""The GPUs on each of a lab's two nodes. `campus` is behind a proxy, and `clinic` behind NAT."""
GPU_MODEL = "A100"
"""The jobs sleep, so all GPUs are equally fast. With several models, they would wait for one."""
HOMES = {"campus-team": "campus", "metro-team": "metro"}
"""Each project needs more devices than its lab has. Both borrow from each other and `clinic`."""
PROJECTS = {"ann": "campus-team", "bob": "campus-team", "chen": "metro-team", "dana": "metro-team"}
LEASE_S = 180
"""The regions' lease (default: 600). A lost site's guests restart elsewhere when it expires."""
OUTAGE_S = LEASE_S + 30
LAB_TO_LOSE = "clinic"
"""A lab takes its federation with it, so this must be the one whose results nobody needs."""
HEIR = "metro"
"""The lab with a gateway. It has the service and the volume, and gets the restricted data."""
ANNEX = "annex"
"""A second region of the heir's federation, with one node. It refuses all jobs, and then leaves."""
AREA = "DE/DE-HE"
STATE = "/var/lib/intertie"
REGION = f"{STATE}/region"
NODE = f"{STATE}/node"
DISK = f"{HOME}/disk"
"""Has a region's database and blobs."""
DISK_BYTES = 320 << 20
VOLUME = f"{HOME}/models"
FEDERATION_UNIT = f"intertie-federation-{REPLICA}"
FEDERATION_PORTS = (7443, 7444)
_SYS_PIDFD_OPEN = 434
TINY = "--cpu 0.2 --memory 64MiB --disk 64MiB --workdir '' --wait --timeout 2m"
START_TIMEOUT_S = 300

log = logging.getLogger("consortium")


def operator(region: str) -> str:
    """Return the start of a command of a region's operator."""
    return f"intertie --context {operator_context(region)}"


def unit_property(host: Host, unit: str, name: str) -> str:
    """Return a property of a systemd unit."""
    return host.run(f"systemctl show --property={name} --value {unit}").strip()


@dataclass(frozen=True)
class SeenProgram:
    """A running job. `checkpoints` is its checkpoint directory, as the trial sees it."""

    pid: str
    parent: str
    task: str
    rank: str
    node: Host
    checkpoints: Path
    started_boot_s: float
    is_guest: bool


class Consortium:
    """The hosts, and what has happened on them.

    Attributes:
        findings: A description of each counted event, by metric.
        heads: The host of each region. That of a lab also has its federation.
        billing: The host of each lab's billing system.
        lost: The name of the lost site, once it is lost.
        processes: The seconds that each PID of the program has lived, by task ID and region.
        last_seen_s: When each of them last ran, by task ID and PID.
        servers: The PID that each server should still have, by host and systemd unit.
    """

    def __init__(self, bed: Bed, duration_s: float) -> None:
        self.bed = bed
        self.duration_s = duration_s
        self.findings = defaultdict[str, list[str]](list)
        self.lost = ""
        self.lost_at_s = 0.0
        self.processes = defaultdict[tuple[str, str], dict[str, float]](dict)
        self.last_seen_s: dict[tuple[str, str], float] = {}
        self.servers: dict[tuple[Host, str], str] = {}
        self.running: list[SeenProgram] = []
        self.ended = threading.Event()
        self.internet = start_internet(bed)
        home = bed.add_site("home", nat=True)
        self.users = {name: home.add_host(name, client_only=True) for name in PROJECTS}
        self.billing = {lab: home.add_host(f"{lab}-billing", client_only=True) for lab in LABS}
        labs = [bed.add_site(name, nat=name == "clinic") for name in LABS]
        annex = bed.add_site(ANNEX)
        self.heads = {site.name: site.add_host(site.name, bare=True) for site in (*labs, annex)}
        self.nodes = [
            site.add_host(f"{site.name}-n{n}", bare=True) for site in labs for n in (1, 2)
        ]
        self.annex_node = annex.add_host(f"{ANNEX}-n1", bare=True)
        close_site(bed.sites["campus"])
        # To borrow, a lab must let others reach its federation.
        for port in FEDERATION_PORTS:
            answers = f"ct direction reply tcp sport {port} accept"
            bed.sites["campus"].router.shell(f"nft insert rule ip closed out {answers}")
            bed.sites["clinic"].forward(port, self.heads["clinic"])

    def count(self, metric: str, description: str) -> None:
        """Count an event once."""
        if description not in self.findings[metric]:
            log.warning("%s: %s", metric, description)
            self.findings[metric].append(description)

    @contextmanager
    def step(self, what: str, metric: str = "failed_steps") -> Iterator[None]:
        """Count an exception and continue, so that one trial finds many errors."""
        try:
            yield
        except Exception as error:
            log.info("%s failed", what, exc_info=True)
            self.count(metric, f"{what}: {type(error).__name__}: {error}")

    def attempt(self, action: Callable[..., object], *arguments: object) -> None:
        """Announce a function, and call it as a `step`."""
        log.warning("step: %s", action.__name__)
        with self.step(action.__name__):
            action(*arguments)

    def survives(self, host: Host) -> bool:
        """Return whether a host's site has not been lost."""
        return host.site.name != self.lost

    def names_lost_site(self, report: object) -> bool:
        """Return whether some output of the CLI mentions the lost site."""
        return self.lost in re.findall(r"\w+", str(report))

    def nodes_of(self, region: str) -> list[Host]:
        """Return the nodes of a region."""
        return [node for node in (self.annex_node, *self.nodes) if node.site.name == region]

    def model(self) -> Path:
        """Return the hub's file that the jobs read."""
        (path,) = self.internet.path("www/team/model").rglob("weights")
        return path

    def admin(self, lab: str, command: str) -> str:
        """Run a command of `intertie` as the administrator of a lab's federation."""
        return self.heads[lab].run(f"intertie --context {lab}-admin {command}")

    def run_as_owner(self, host: Host, script: str) -> None:
        """Run a script that must succeed, unless the host's site gets lost."""
        try:
            host.run(script)
        except AssertionError, OSError, ValueError:
            if self.survives(host):
                raise

    def start_server(self, host: Host, unit: str) -> None:
        """Start a unit unless it runs, and wait until it serves. From then on, it must not exit."""
        host.run(f"systemctl start {unit}")
        eventually_sync(
            lambda: unit_property(host, unit, "StatusText") == SERVING_STATUS,
            START_TIMEOUT_S,
            every_s=1,
            what=f"the start of {unit}",
        )
        self.servers[host, unit] = unit_property(host, unit, "MainPID")

    def release_server(self, host: Host, unit: str) -> str:
        """Stop watching a server, and return its PID. Report it if systemd has restarted it."""
        pid = unit_property(host, unit, "MainPID")
        if pid != self.servers.pop((host, unit), pid):
            self.count("admin_interventions", f"{unit} on {host.name} has exited")
        return pid

    def stop_server(self, host: Host, unit: str) -> None:
        """Stop a unit on purpose."""
        self.release_server(host, unit)
        host.run(f"systemctl stop {unit}")

    def restart_region(self, region: str) -> None:
        """Apply a change of a region's configuration."""
        self.stop_server(self.heads[region], f"intertie-regional-{region}")
        self.start_server(self.heads[region], f"intertie-regional-{region}")

    def wait_for_nodes(self, region: str) -> None:
        """Wait until all nodes of a region are reachable."""

        def are_reachable() -> bool:
            table = self.heads[region].run(f"{operator(region)} pool node list")
            assert table.split().count("REACHABLE") == len(self.nodes_of(region)), table
            return True

        eventually_sync(are_reachable, START_TIMEOUT_S, 3, what=f"the nodes of {region}")

    def watch_processes(self) -> None:
        """Time the programs in /proc, so that no figure depends on Intertie's own reports."""
        while not self.ended.wait(0.5):
            found = {program.pid: program for program in self._programs()}
            # A library's child process has the same command line until it calls exec.
            self.running = [each for each in found.values() if each.parent not in found]
            for program in self.running:
                if (program.task, program.pid) not in self.last_seen_s:
                    threading.Thread(target=self._record_exit, args=[program], daemon=True).start()
                self._record_life(program)
            ranks = Counter((program.task, program.rank) for program in self.running)
            for (task, rank), copies in ranks.items():
                if copies > 1:
                    self.count("wrong_results", f"rank {rank} of {task} runs twice at once")

    def _record_life(self, program: SeenProgram) -> None:
        lived = self.processes[program.task, program.node.site.name]
        lived[program.pid] = SystemClock().now().boot_ns / 1e9 - program.started_boot_s
        self.last_seen_s[program.task, program.pid] = time.perf_counter()

    def _record_exit(self, program: SeenProgram) -> None:
        """Wait for a process to exit, and record how long it ran. Polling is too imprecise."""
        with suppress(ProcessLookupError), os.fdopen(_open_process(int(program.pid))) as process:
            poller = select.poll()
            poller.register(process, select.POLLIN)
            poller.poll()
            self._record_life(program)

    def _programs(self) -> Iterator[SeenProgram]:
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if (process / "cmdline").read_bytes().split(b"\0")[1:2] != [b"job.py"]:
                    continue
                entries = os.fsdecode((process / "environ").read_bytes()).split("\0")
                env = dict(entry.partition("=")[::2] for entry in entries)
                task = env.get("INTERTIE_TASK", "").rpartition("/")[2]
                cgroups = (process / "cgroup").read_text()
                fields = (process / "stat").read_text().rpartition(")")[2].split()
                parent = fields[1]
                started_s = int(fields[19]) / os.sysconf("SC_CLK_TCK")
                checkpoints = Path(f"{process}/root{env.get('INTERTIE_CHECKPOINT_DIR', '')}")
                for node in self.nodes:
                    if task and f"{self.bed.directory.name}-{node.name}" in cgroups:
                        rank = env["INTERTIE_NODE_RANK"]
                        project = env["INTERTIE_TASK"].split("/")[1]
                        is_guest = HOMES[project] != node.site.name
                        yield SeenProgram(
                            process.name, parent, task, rank, node, checkpoints, started_s, is_guest
                        )


def _open_process(pid: int) -> int:
    """Call pidfd_open(2), which the portable builds of Python lack."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(_SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
