"""The hosts of `bench.consortium`, its faults, and a view of its processes from outside."""

import logging
import os
import random
import re
import signal
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.sites.deployment import PRICES, join_node, serve, wait_for_nodes
from tests.support.sites.host import Host
from tests.support.sites.internet import close_site, start_internet
from tests.support.sites.network import Bed
from tests.support.squid import LOGIN

DEVICES = {"campus": "A100:2", "lab": "L40S:4", "metro": "H100:2"}
"""On each of a site's two nodes. `campus` is behind a proxy, and `lab` behind NAT."""
PROJECTS = {"ann": "vision", "bob": "vision", "chen": "speech", "dana": "speech"}
MIN_DEADLINE_S = 30
"""Also in a shortened trial, a reclaim must leave time for the notice and the kill."""

log = logging.getLogger("consortium")


class Consortium:
    """The hosts, and what has happened on them.

    Attributes:
        findings: A description of each counted event, by metric.
        lost: The name of the lost site, once it is lost.
        processes: The seconds that each PID of the program has lived, by task ID and region.
    """

    def __init__(self, bed: Bed, duration_s: float) -> None:
        self.bed = bed
        self.duration_s = duration_s
        self.findings = defaultdict[str, list[str]](list)
        self.lost = ""
        self.lost_at_s = 0.0
        self.processes = defaultdict[tuple[str, str], dict[str, float]](dict)
        self.busy: set[Host] = set()
        self.ended = threading.Event()
        self.internet = start_internet(bed)
        self.federation = bed.add_site("core").add_host("fed")
        home = bed.add_site("home", nat=True)
        self.users = {name: home.add_host(name, client_only=True) for name in PROJECTS}
        sites = [bed.add_site(name, nat=name == "lab") for name in DEVICES]
        self.heads = {site.name: site.add_host(site.name) for site in sites}
        self.nodes = [site.add_host(f"{site.name}-n{n}") for site in sites for n in (1, 2)]
        close_site(bed.sites["campus"])
        for port in (7174, 7175):
            bed.sites["lab"].forward(port, self.heads["lab"])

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
        except Exception as error:  # noqa: BLE001 - it fails the trial at the end
            self.count(metric, f"{what}: {type(error).__name__}: {error}")

    def survives(self, host: Host) -> bool:
        """Return whether a host's site has not been lost."""
        return host.site.name != self.lost

    def names_lost_site(self, report: object) -> bool:
        """Return whether some output of the CLI mentions the lost site."""
        return self.lost in re.findall(r"\w+", str(report))

    def deploy(self) -> None:
        """Follow docs/operate/joining.md and closed-sites.md."""
        host = self.federation
        second = f"{host.address.rpartition('.')[0]}.60"
        self.bed.set_name("join.example.net", second)
        host.run(f"""
            ip address add {second} dev eth0
            echo 127.0.0.1 localhost > /etc/hosts
            intertie server federation init --dir fed --jurisdiction DE/DE-HE --currency EUR \
                --host fed.example.net --listen {host.address}:443 \
                --join-host join.example.net --join-listen {second}:443""")
        serve(host, "federation", "fed", {"allow_simulated_devices": True})
        host.service.wait_for_ports(443)
        self.internet.service.wait_for_ports(443)
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._join_site, self.heads.values()))
        for name, laptop in self.users.items():
            laptop.run(self._join_command(f"client --project {PROJECTS[name]} --name {name}"))
        self.bed.set_wan(rtt_ms=50)

    def _join_command(self, role: str) -> str:
        token = self.federation.run(f"intertie admin token create --role {role} -o name").strip()
        return f"intertie join {token} --endpoint join.example.net:443"

    def _join_site(self, head: Host) -> None:
        is_closed = head.name == "campus"
        proxy = f"https_proxy=http://{LOGIN}@proxy.example.net:3128" if is_closed else ""
        services = "" if is_closed else "--services"
        nodes = [node for node in self.nodes if node.site is head.site]
        for node in nodes:
            node.run("mkdir node; mount -t tmpfs -o size=2g,mode=755 none node")
        self.internet.copy_to(head, "ca.pem")
        head.write("prices.yaml", PRICES.replace("eu-", f"{head.name}-"))
        head.run(f"""
            export {proxy} SSL_CERT_FILE=$PWD/ca.pem HF_ENDPOINT=https://hub.example.net
            export PIP_INDEX_URL=https://index.example.net/simple
            {self._join_command(f"region --region {head.name} --pre-approved")} --dir region \
                --jurisdiction DE/DE-HE/{head.name} --host {head.dns_name} {services} \
                --lend 100% --tariff prices.yaml""")
        serve(head, "region", "region").service.wait_for_ports(7171, 7172)
        for node in nodes:
            devices = {"fake_gpus": DEVICES[head.name]}
            join_node(head, node, f"--gangs {services}", settings=devices, wait=False)
        wait_for_nodes(head, *nodes)

    def watch_processes(self) -> None:
        """Time the programs in /proc, so that no figure depends on Intertie's own reports."""
        before_s = time.perf_counter()
        while not self.ended.wait(0.5):
            now_s = time.perf_counter()
            running = list(self._running())
            self.busy = {node for _, _, _, node in running}
            for pid, task, _, node in running:
                lived = self.processes[task, node.site.name]
                lived[pid] = lived.get(pid, 0) + now_s - before_s
            ranks = Counter((task, rank) for _, task, rank, _ in running)
            for (task, rank), copies in ranks.items():
                if copies > 1:
                    self.count("wrong_results", f"rank {rank} of {task} runs twice at once")
            before_s = now_s

    def _running(self) -> Iterator[tuple[str, str, str, Host]]:
        """Yield the PID, task ID, rank and node of each program."""
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if (process / "cmdline").read_bytes().split(b"\0")[1:2] != [b"job.py"]:
                    continue
                entries = os.fsdecode((process / "environ").read_bytes()).split("\0")
                env = dict(entry.partition("=")[::2] for entry in entries)
                task = env.get("INTERTIE_TASK", "").rpartition("/")[2]
                cgroups = (process / "cgroup").read_text()
                for node in self.nodes:
                    if task and f"{self.bed.directory.name}-{node.name}" in cgroups:
                        yield process.name, task, env["INTERTIE_NODE_RANK"], node


def _run_as_owner(sites: Consortium, host: Host, script: str) -> None:
    try:
        host.run(script)
    except (AssertionError, OSError, ValueError):
        if sites.survives(host):
            raise


def _occupy(sites: Consortium, host: Host, start: str, end: str) -> None:
    _run_as_owner(sites, host, start)
    sites.ended.wait(sites.duration_s / 10)
    _run_as_owner(sites, host, end)


def reclaim_site(sites: Consortium, node: Host) -> None:
    """Take back all devices of a site for a while."""
    devices = 2 * int(DEVICES[node.site.name].partition(":")[2])
    deadline_s = max(MIN_DEADLINE_S, round(sites.duration_s / 20))
    times = f"--deadline {deadline_s}s --for {deadline_s + sites.duration_s / 10:.0f}s"
    reclaim = f"intertie pool reclaim --devices {devices} {times} --reason 'our own work'"
    _run_as_owner(sites, sites.heads[node.site.name], reclaim)


def pause_node(sites: Consortium, node: Host) -> None:
    """Take back one machine, without the region."""
    command = "intertie server agent {} --config node/config.toml"
    _occupy(sites, node, command.format("pause"), command.format("resume"))


def fill_disk(sites: Consortium, node: Host) -> None:
    """Fill a node's disk with a file of its owner, who later deletes it."""
    _occupy(sites, node, "(cat /dev/zero 2>&1 > node/big || true) | grep 'No space'", "rm node/big")


def restart_federation(sites: Consortium, _: Host) -> None:
    """Kill the federation, and start it after the time of a reboot."""
    assert sites.federation.service.is_running(), "it had already exited"
    sites.federation.service.stop(signal.SIGKILL)
    sites.ended.wait(sites.duration_s / 20)
    sites.federation.service.start()


def lose_site(sites: Consortium, node: Host) -> None:
    """Switch a site off for good. The link goes first, so that no peer sees a connection close."""
    sites.lost_at_s = time.perf_counter()
    sites.lost = node.site.name
    node.site.link.cut()
    for host in node.site.hosts:
        host.power_off()


def inject_faults(sites: Consortium, seed: int) -> None:
    """Run the faults, which may overlap. Each hits the first busy node of a random order."""

    def inject(fault: Callable[[Consortium, Host], None], at: float, nodes: list[Host]) -> None:
        if sites.ended.wait(at * sites.duration_s):
            return
        with sites.step(fault.__name__):
            node = max(filter(sites.survives, nodes), key=lambda each: each in sites.busy)
            log.warning("fault: %s (%s)", fault.__name__, node.name)
            fault(sites, node)

    rng = random.Random(seed)
    faults = [*[reclaim_site, pause_node] * 3, fill_disk, restart_federation]
    rng.shuffle(faults)
    plan = [(fault, 0.9 * (i + rng.random()) / len(faults)) for i, fault in enumerate(faults)]
    lost = list(DEVICES)[seed % len(DEVICES)]  # Three seeds in a row lose each site once.
    with ThreadPoolExecutor(len(plan) + 1) as pool:
        pool.submit(inject, lose_site, rng.uniform(0.4, 0.75), [sites.heads[lost]])
        for fault, at in plan:
            pool.submit(inject, fault, at, rng.sample(sites.nodes, len(sites.nodes)))
        sites.ended.wait(sites.duration_s)
