"""The memory that finished tasks leave behind: the part `growth` of `bench.scale`.

The federation and the short tasks are those of `bench.soak`, but the tasks run as fast as they can,
and finished work is deleted after `KEEP_S`. The first half of the tasks is warm-up, in which
retention sets in. `growth_bytes_per_task` is the least-squares slope of a process's anonymous
memory over the second half. It counts the tasks of the whole federation for the federation's
processes, and the tasks of one region for the others.
"""

import asyncio
import statistics
import tempfile
from collections.abc import Sequence
from pathlib import Path

from bench.harness import Figure, Report
from bench.processes import pids
from bench.soak import REGIONS, Sample, ShortRetention, Workload, sample_processes
from bench.soak_trainings import Trainings
from intertie.sdk.client import Client
from tests.support.fakes.peer import cancel

KEEP_S = 30.0
BATCH_SIZE = 100
"""Empty tasks in each batch. The other kinds of task cost several times as much CPU."""
SAMPLE_EVERY_S = 1.0
MIN_TASKS = 3_000
"""With fewer, the second half can begin before any task is deleted."""
TARGET_BYTES_PER_TASK = 100


def growth(out: Report, runner: asyncio.Runner, tasks: int) -> bool:
    """Run some tasks, and report the growth of each process. Return whether all work succeeded."""
    directory = Path(tempfile.mkdtemp(prefix="it-growth-"))
    directory.chmod(0o711)
    cluster = ShortRetention(directory)
    cluster.keep_s = KEEP_S
    try:
        cluster.start_all()
        return runner.run(_measure(out, cluster, tasks))
    finally:
        cluster.end()


async def _measure(out: Report, cluster: ShortRetention, tasks: int) -> bool:
    processes = pids(cluster)
    config = cluster.layout.context_file
    counts: list[int] = []
    samples: list[Sample] = []
    async with Client.from_context("dev", config=config) as client:
        load = Workload(cluster, client, Trainings(client, config), BATCH_SIZE)
        working = asyncio.create_task(load.run_short_tasks(KEEP_S, pause_s=0))
        while load.tasks < tasks:
            await asyncio.wait([working], timeout=SAMPLE_EVERY_S)
            if working.done():
                working.result()  # It ends only with an error.
            if load.tasks >= tasks // 2:
                counts.append(load.tasks)
                samples.append(sample_processes(processes))
        await cancel(working)
    for kind, name in sorted(samples[0]):
        if kind == "memory":
            out.add(_figure(name, counts, [each[kind, name] for each in samples]))
    out.add(Figure("growth_errors", load.errors, "operations", f"must be 0; {load.tasks} tasks"))
    return not load.errors


def _figure(process: str, counts: Sequence[int], memory: Sequence[float]) -> Figure:
    slope = statistics.linear_regression(counts, memory).slope
    if process.startswith(REGIONS):
        slope *= len(REGIONS)  # The regions are equal, so the router gives each its share.
    note = f"<= {TARGET_BYTES_PER_TASK}; at {statistics.median(memory) / 2**20:.0f} MiB"
    return Figure(f"growth_bytes_per_task.{process}", slope, "bytes", note)
