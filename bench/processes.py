"""Start a development federation for a benchmark and read its processes' resource use."""

import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from devcluster import configs
from devcluster.cluster import Cluster, StoreChoice, supervisor_pids
from devcluster.layout import REGION, TRUST_DOMAIN
from edge_agent.supervisor.machine import procfs
from intertie.base.clock import SystemClock
from intertie.identity.authority import create_regional
from intertie.identity.ca_files import load_authority
from regional.config import NODES_PER_STEP
from tests.support.pki import FederationPki

TICKS = os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True, slots=True)
class Usage:
    """CPU seconds since the start of a process, and its resident memory in MiB."""

    cpu_s: float
    resident_mib: float


class DefaultTiming(Cluster):
    """A development federation with the timeouts of production."""

    max_nodes = NODES_PER_STEP

    def _config(self, name: str) -> dict[str, configs.Table]:
        tables = super()._config(name)
        if name == "region":
            tables[""] = {**tables[""], "max_nodes": self.max_nodes}
        return {table: values for table, values in tables.items() if table not in ("timing", "log")}


@contextmanager
def federation(
    agents: int = 2, kind: type[Cluster] = Cluster, store: StoreChoice | None = None
) -> Iterator[Cluster]:
    """Run a new federation in a temporary directory."""
    directory = Path(tempfile.mkdtemp(prefix="it-bench-"))
    directory.chmod(0o711)
    cluster = kind(directory)
    try:
        cluster.up(agents, store=store)
        yield cluster
    finally:
        cluster.down()
        shutil.rmtree(directory)


def peer_pki(cluster: Cluster, new_regions: Sequence[str] = ()) -> FederationPki:
    """Return CAs for peers: those of `new_regions`, or else that of the cluster's own region."""
    layout = cluster.layout
    clock = SystemClock()
    root = load_authority(layout.ca, TRUST_DOMAIN)
    regions = {name: create_regional(root, name, clock.now()) for name in new_regions}
    if not regions:
        regions[REGION] = load_authority(layout.regional_ca(REGION), TRUST_DOMAIN, REGION)
    return FederationPki(layout.root / "peers", root, regions, clock)


def pids(cluster: Cluster) -> dict[str, int]:
    """Return all pids by process name. Supervisors are named like `agent-1/supervisor`."""
    found = {name: process.pid for name, process in cluster.processes.alive().items()}
    for name in cluster.description.agents:
        for pid in supervisor_pids(cluster.layout.process(name)):
            found[f"{name}/supervisor"] = pid
    return found


def usage(pid: int) -> Usage:
    """Read a process's resource use from /proc."""
    stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()
    cpu_s = (int(stat[11]) + int(stat[12])) / TICKS
    status = Path(f"/proc/{pid}/status").read_text(encoding="ascii")
    resident = next(line for line in status.splitlines() if line.startswith("VmRSS:"))
    return Usage(cpu_s, int(resident.split()[1]) / 1024)


def tree_cpu_s(roots: Iterable[int]) -> float:
    """Return the CPU seconds of processes and all their descendants, including exited ones."""
    found = filter(None, map(procfs.read_proc, roots))
    ticks = {proc.pid: proc.cpu_ticks for root in found for proc in procfs.tree(root)}
    return sum(ticks.values()) / TICKS


def machine_cpu_s() -> float:
    """Return the busy CPU seconds of the machine, with kernel threads and unrelated processes."""
    fields = Path("/proc/stat").read_text(encoding="ascii").split()[1:8]
    user, nice, system, _, _, interrupts, soft_interrupts = map(int, fields)
    return (user + nice + system + interrupts + soft_interrupts) / TICKS


def anonymous_bytes(pid: int) -> int:
    """Return a process's resident memory without mapped files, which the kernel may evict."""
    status = Path(f"/proc/{pid}/status").read_text(encoding="ascii")
    return int(status.partition("RssAnon:")[2].split()[0]) << 10


def descriptors(pid: int) -> int:
    """Return the number of a process's open file descriptors."""
    return sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir())


def peak_mib(pid: int) -> float:
    """Return the peak resident memory of a process."""
    lines = Path(f"/proc/{pid}/status").read_text(encoding="ascii").splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) / 1024
