"""Cost of device telemetry, and time to quarantine: `python -m bench.telemetry [-o json]`.

Real agents with production timing use the NVIDIA plug-in and a stand-in for NVML. One has 8 GPUs
with NVLink and changing readings. The baseline agent has none. A real driver's calls cost more.
"""

import asyncio
import random
import time
from dataclasses import replace
from statistics import median
from urllib.request import urlopen

from bench.harness import Figure, Report, report
from bench.processes import TICKS, federation, pids
from devcluster import configs
from devcluster.cluster import Cluster
from edge_agent.supervisor.machine import procfs
from intertie.sdk.pool import PoolClient
from regional.config import TimingSection
from tests.support import fake_nvml
from tests.support.fake_nvml import FakeGpu, FakeLink
from tests.support.waiting import eventually

PERIODS, SCRAPE_EVERY_S = 5, 15
LINKS = [FakeLink("00000000:C0:00.0", peer=2)] * 18
GPUS = [FakeGpu(f"GPU-{i}", f"00000000:1{i}:00.0", links=LINKS) for i in range(8)]


class NvmlCluster(Cluster):
    """A federation with production timing, in which only agent-1 has GPUs."""

    def _config(self, name: str) -> dict[str, configs.Table]:
        return super()._config(name) | {"timing": {}}

    def start_with_gpus(self) -> None:
        """Restart agent-1 with the stand-in for NVML."""
        root = self.layout.root
        self.write(GPUS)
        self.processes.environment = fake_nvml.environment(fake_nvml.build(root), root / "nvml")
        self.kill("agent-1")
        self.start("agent-1")

    def write(self, gpus: list[FakeGpu]) -> None:
        """Change what the stand-in reports."""
        fake_nvml.write_state(self.layout.root / "nvml", gpus)


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process and all its descendants."""
    family = (each for each in procfs.snapshot().values() if procfs.descends_from(each.pid, pid))
    return sum(each.cpu_ticks for each in family) / TICKS


def measure_period(cluster: NvmlCluster, rng: random.Random) -> list[float]:
    """Return the CPU of both agents, in percent of a core, from one scrape to the next."""
    agents = {name: pids(cluster)[name] for name in ("agent-1", "agent-2")}
    before, started = [cpu_s(pid) for pid in agents.values()], time.perf_counter()
    for name in agents:
        port = cluster.description.agents[name].telemetry
        urlopen(f"http://127.0.0.1:{port}/metrics").close()
    for _ in range(SCRAPE_EVERY_S):
        cluster.write(
            [replace(g, utilization=(rng.randrange(99), rng.randrange(80))) for g in GPUS]
        )
        time.sleep(1)
    elapsed_s = time.perf_counter() - started
    used = zip(map(cpu_s, agents.values()), before, strict=True)
    return [100 * (after - start) / elapsed_s for after, start in used]


def measure_cost(cluster: NvmlCluster, out: Report) -> None:
    """Compare the two agents, with their monitor processes, while both are scraped.

    The median leaves out the self-test, which an agent with a problem repeats after 30 s and then
    less and less often.
    """
    rng = random.Random(0)
    periods = [measure_period(cluster, rng) for _ in range(PERIODS)]
    busy, idle = map(median, zip(*periods, strict=True))
    baseline = f"target: under 2; beyond {idle:.2f} for an agent without devices"
    out.add(Figure("sampling_cpu_percent", busy - idle, "% of a core", baseline))


async def measure(cluster: NvmlCluster, out: Report) -> None:
    """Measure the cost, and then the slowest quarantine after an XID, an ECC error and a loss."""
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:

        async def has_readings() -> bool:
            telemetry = (await pool.get_node("agent-1")).telemetry
            return telemetry is not None and any(d.temperature for d in telemetry.devices)

        async def is_quarantined(index: int) -> bool:
            devices = (await pool.get_node("agent-1")).device_health
            return any(each.device == index and each.quarantine for each in devices)

        await eventually(has_readings)
        await asyncio.to_thread(measure_cost, cluster, out)
        gpus, times = list(GPUS), {}
        faults = {
            "XID 79": replace(GPUS[0], xids=[79]),
            "ECC": replace(GPUS[1], ecc=(1, 0, 2, 2)),
            "lost": replace(GPUS[2], lost_after=0),
        }
        for index, (name, gpu) in enumerate(faults.items()):
            gpus[index] = gpu
            cluster.write(gpus)
            started = time.perf_counter()
            async with asyncio.timeout(20):
                while not await is_quarantined(index):  # noqa: ASYNC110 - another process does it
                    await asyncio.sleep(0.02)
            times[name] = (time.perf_counter() - started) * 1000 / TimingSection().heartbeat
    each = ", ".join(f"{name} {took:.2f}" for name, took in times.items())
    out.add(
        Figure("quarantine_heartbeats", max(times.values()), "heartbeats", f"target: 2; {each}")
    )


def main() -> None:
    """Start a federation, measure, stop it."""
    out = report("telemetry", __doc__ or "")
    with federation(2, NvmlCluster) as cluster:
        assert isinstance(cluster, NvmlCluster)
        cluster.start_with_gpus()
        asyncio.run(measure(cluster, out))


if __name__ == "__main__":
    main()
