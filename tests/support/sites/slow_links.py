"""Two regions whose links have a limited rate, and a job that reports how long it has paused."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.sites.deployment import deploy, join_node, join_region, wait_for_nodes
from tests.support.sites.host import Host
from tests.support.sites.network import Bed
from tests.support.waiting import eventually_sync

TIMEOUT_S = 240
_FRAME_PER_PAYLOAD = 1514 / 1448
"""Rates are those of TCP's payload, but a link also carries the headers."""
_JOB = """
import os, signal, sys, time
from pathlib import Path

mib, keeps = map(int, sys.argv[1:])
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
os.chdir(os.environ["INTERTIE_CHECKPOINT_DIR"])


def save(step):
    noise = os.urandom((1 << 20) - 8)
    with open(f"{step}.bin", "wb") as file:
        for block in range(mib):
            file.write((step + block).to_bytes(8, "big") + noise)
    Path(f"{step - keeps}.bin").unlink(missing_ok=True)


step = max((int(path.stem) for path in Path().glob("*.bin")), default=0)
pause_s = 0
if step:
    with open(f"{step}.bin", "rb") as file:
        for block in range(mib):
            assert int.from_bytes(file.read(1 << 20)[:8], "big") == step + block
    pause_s = time.time() - float(Path("signalled").read_text())
elif keeps > 1:
    save(0)
print(f"ready at step {step} after {pause_s:.2f}", flush=True)
signal.sigwait([signal.SIGTERM])
if not Path("signalled").exists() or not os.environ.get("SAVES_ONCE"):
    Path("signalled").write_text(str(time.time()))
    save(step + 1)
sys.exit(128 + signal.SIGTERM)
"""


@dataclass(frozen=True, slots=True)
class SlowSites:
    """The region `eu` has the node `n1`, and `us` has `n2` and `n3`. `hosts` is by name."""

    bed: Bed
    hosts: dict[str, Host]

    def limit(self, lan_bytes_per_s: float, wan_bytes_per_s: float) -> None:
        """Set the rate of each node's link and of the link between the regions, both ways."""
        self.bed.set_wan(mbit_per_s=8e-6 * wan_bytes_per_s * _FRAME_PER_PAYLOAD)
        bits = int(8 * lan_bytes_per_s * _FRAME_PER_PAYLOAD)
        bucket = f"root tbf rate {bits} burst 512k latency 30ms"
        for node in (self.hosts[name] for name in ("n1", "n2", "n3")):
            node.run(f"tc qdisc replace dev eth0 {bucket}")
            port = f"port{1 + node.site.hosts.index(node)}"
            node.site.router.shell(f"tc qdisc replace dev {port} {bucket}")

    def received_bytes(self) -> dict[str, int]:
        """Return what the regions and nodes have received so far, by host."""
        tables = {
            n: Path(f"/proc/{self.hosts[n].pid}/net/dev") for n in ("eu", "us", "n1", "n2", "n3")
        }
        return {n: int(path.read_text().split("eth0:")[1].split()[0]) for n, path in tables.items()}

    def submit(
        self, placement: dict[str, list[str]], mib: int, keeps: int = 1, *, saves_once: bool = True
    ) -> "PausingJob":
        """Start a job that saves `mib` at SIGTERM. If it `keeps` two, also at its start."""
        spec = {
            "run": {
                "command": ["python3", "-c", _JOB, str(mib), str(keeps)],
                "env": {"SAVES_ONCE": "1" if saves_once else ""},
            },
            "resources": {"cpu": 1.5, "memory": "1GiB", "disk": f"{4 * mib}MiB"},
            "tolerance": {"interruptible": True},
            "placement": placement,
            "checkpoint": {},
        }
        laptop = self.hosts["laptop"]
        laptop.write("job.yaml", json.dumps(spec))
        job = PausingJob(laptop, laptop.run("intertie submit job.yaml -o name").strip())
        job.pause_before(0)
        return job

    def preempt(self, region: str) -> None:
        """Let the owner of a region run `true` on a whole node."""
        head = self.hosts[region]
        head.write("true.yaml", 'run: {command: ["true"]}\nresources: {cpu: 1.5, disk: 64MiB}')
        head.run("intertie pool submit-native true.yaml")

    @contextmanager
    def paused(self, node: str) -> Iterator[None]:
        """Let the owner of a node take it back."""
        self.hosts[node].run("intertie server agent pause --config node/config.toml")
        yield
        self.hosts[node].run("intertie server agent resume --config node/config.toml")


@dataclass(frozen=True, slots=True)
class PausingJob:
    """A submitted job. Each save is a step."""

    laptop: Host
    name: str

    def ask(self, command: str) -> str:
        """Return the output of `intertie task COMMAND` for this job."""
        return self.laptop.run(f"intertie task {command} {self.name}", TIMEOUT_S)

    def node(self) -> str:
        """Return the node of its last run."""
        return str(json.loads(self.ask("show -o json"))["runs"][-1]["node"])

    def pause_before(self, step: int) -> float:
        """Wait until it has read a save, and return the seconds since that save's SIGTERM."""

        def find() -> list[str]:
            return re.findall(rf"ready at step {step} after (\S+)", self.ask("logs"))

        return float(eventually_sync(find, TIMEOUT_S, 3, what=f"step {step}")[0])

    def wait_for_event(self, text: str, count: int = 1) -> None:
        """Wait until its events have a text."""
        eventually_sync(
            lambda: self.ask("events -o json").count(text) >= count, TIMEOUT_S, 1, what=text
        )

    def cancel(self) -> None:
        """Cancel it, and wait for its end."""
        self.ask("cancel")
        self.wait_for_event("CANCELLED")


def deploy_slow_sites(bed: Bed) -> SlowSites:
    """Set up the hosts. Each node has space for one job."""
    sites = deploy(bed, region_options="--gateway")
    settings = {"capacity.cpu": "2"}
    sites.node.configure("node/config.toml", settings)
    sites.node.service.restart()
    far = bed.add_site("far")
    head = far.add_host("us")
    join_region(sites.federation, head, "us", "--gateway")
    nodes = [far.add_host("n2"), far.add_host("n3")]
    for node in nodes:
        join_node(head, node, settings=settings, wait=False)
    wait_for_nodes(head, *nodes)
    wait_for_nodes(sites.region, sites.node)
    return SlowSites(bed, {host.name: host for host in bed.hosts})
