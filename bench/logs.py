"""Measure reads at the end of a long log, and what many logs cost a region.

For the reads, real tasks print 1 MiB and 1 GiB, and 100 more lines a minute later. For the cost,
the region and the nodes' shippers are real, but the runs have no processes: this program writes
their log files.
"""

import asyncio
import os
import resource
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

from bench.harness import CLUSTER, Figure, Report, report, require
from edge_agent.run_files.outputs.log_shipper import INTERVAL_S
from intertie.base.background import cancel_and_wait
from intertie.base.values import changed
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.model.task import Task
from serverlib.model.federation_session import ReadBytes
from tests.support.cluster import User, connect, make_cluster
from tests.support.node_logs import LogFiles, NodeLogs
from tests.support.process_log import create_process_log
from tests.support.regional_harness import RegionHarness, open_harness
from tests.support.waiting import eventually

RUNS = 1_000
NODES = 25
REPEATS = 15
LINE = b"epoch 3 step 120000 loss 0.123456 accuracy 0.987654 lr 1.0e-04 tokens/s 123456\n"
PRINT = """
import os, sys, time
for block in range(int(sys.argv[1]) * 128):
    os.write(1, b"%063d\\n" % block * 128)
time.sleep(62)
while not os.path.getsize(sys.argv[2]):
    time.sleep(0.2)
print("recent\\n" * 100, end="")
"""


async def read_ms(user: User, task: Task, options: dict[str, Any]) -> float:
    """Return how long the SDK takes to read the last 100 lines."""
    started = time.perf_counter()
    chunks = [chunk.data async for chunk in user.client.task_log(str(task.name), **options)]
    assert b"".join(chunks) == b"recent\n" * 100
    return (time.perf_counter() - started) * 1000


async def measure_reads(out: Report, user: User, signal: Path) -> None:
    """Report the medians, which alternate between the two logs, and the first reads."""
    tasks = []
    for mib, disk in ((1, 64 << 20), (1024, 10 << 30)):
        spec = user.spec("", command=("python3", "-c", PRINT, str(mib), str(signal)))
        tasks.append(await user.create(changed(spec, resources=changed(spec.resources, disk=disk))))
    await user.wait_running(tasks[1])
    await eventually(lambda: user.logs(tasks[1], offset=(1 << 30) - 1), 600, 2, what="the upload")
    await asyncio.to_thread(signal.write_text, "print the last lines")
    await user.wait_all(tasks, 600)
    ratios = []
    queries: dict[str, dict[str, Any]] = {"tail": {"tail": 100}, "since": {"since": "1m"}}
    for name, options in queries.items():
        rounds = [[await read_ms(user, task, options) for task in tasks] for _ in range(REPEATS)]
        small, large = (statistics.median(each) for each in zip(*rounds, strict=True))
        out.add(Figure(f"{name}_small", small, "ms", f"first read: {rounds[0][0]:.0f} ms"))
        out.add(Figure(f"{name}_large", large, "ms", f"first read: {rounds[0][1]:.0f} ms"))
        ratios.append(large / small)
    out.add(Figure("tail_large_vs_small", max(ratios), "x", "the worse of both; at most 2"))
    started = time.perf_counter()
    size = sum([len(data) async for data in user.client.logs(str(tasks[1].name))])
    assert size == (1 << 30) + 700, f"the large log has {size} bytes"
    out.add(Figure("read_all", 1024 / (time.perf_counter() - started), "MiB/s"))


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def cores_used(region: int, files: list[LogFiles], seconds: int) -> float:
    """Write a line to each log in each second, and return the region's use of a CPU."""
    started = time.perf_counter()
    before = cpu_seconds(region)
    for second in range(1, seconds + 1):
        for each in files:
            each.stdout.write(LINE)
        await asyncio.sleep(started + second - time.perf_counter())
    return (cpu_seconds(region) - before) / (time.perf_counter() - started)


async def measure_region(out: Report, harness: RegionHarness) -> None:
    """Report the CPU time of the region's process, without and with output."""
    harness.overrides["timing.heartbeat"] = "5s"
    region = (await harness.spawn()).process.pid
    agents = [await harness.agent(f"n{number}") for number in range(NODES)]
    await harness.wait_connected()
    resources = Resources(cpu=10, memory=16 << 20, disk=16 << 20)
    for _ in range(RUNS):
        harness.federation.assign("eu", TaskSpec(run=RunSpec(command=("x",)), resources=resources))
    await eventually(lambda: sum(len(a.runs) for a in agents) == RUNS, 200, what="all runs")
    await asyncio.sleep(2)
    out.add(Figure("region_cpu_silent", await cores_used(region, [], 5), "cores"))
    files, shippers = [], []
    for agent in agents:
        node = NodeLogs(harness, agent.node)
        commands = [run.command for run in agent.runs.values()]
        files += [node.files(command) for command in commands]
        shippers.append(asyncio.create_task(node.shipper().run(commands.copy)))
    cores = await cores_used(region, files, 2 * INTERVAL_S)
    out.add(Figure("region_cpu_1000_runs", cores, "cores", "under 0.2"))
    await cancel_and_wait(*shippers)
    for task in list(harness.federation.updates):
        read = ReadBytes(
            id=0, task=task, run=1, rank=0, stream="stdout", offset=0, limit=1, wait_ms=0
        )
        stored = (await harness.federation.read("eu", read)).end_offset // len(LINE)
        assert stored >= 2 * INTERVAL_S - 30, "the region is at most 30 s behind"


async def measure(out: Report) -> None:
    """Run both measurements."""
    with tempfile.TemporaryDirectory() as directory:
        async with open_harness(Path(directory)) as harness:
            await measure_region(out, harness)
    cluster = make_cluster(agents=1)
    cluster.change("agent-1", "capacity", disk="11GiB")
    cluster.change("agent-1", "task", log_bytes="1GiB")
    try:
        await asyncio.to_thread(cluster.up, 1)
        async with connect(cluster) as user:
            await measure_reads(out, user, create_process_log(cluster.layout.root))
    finally:
        cluster.end()


def main() -> None:
    """Report all figures."""
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    out = report("logs", __doc__ or "")
    require(*CLUSTER)
    asyncio.run(measure(out))


if __name__ == "__main__":
    main()
