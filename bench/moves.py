"""Measure how long a job pauses when it moves, and how long a device waits for a queued task.

One job (`moves_job.py`) moves between two regions. The destination's caches are emptied before each
move. Needs root, and the software that `make test-all` installs.

moves: the medians of three moves with `copies: 1`. CPU time counts from SIGTERM until the job runs,
which is after its snapshot is verified. It includes all processes except the job's own.
reclaims, queue, kill: follow the job with its default settings. `queue` compares a second task with
its cold start.
large: one move of a save that is six times as large. link, rclone: see `moves_baselines.py`.
links: see `moves_links.py`.
trainer: see `moves_trainer.py`.
"""

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
from bisect import bisect
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from bench.checkpoint import BareCopy, measure_bare
from bench.harness import CLUSTER, DISTANT_BUCKET, TEST_BED, Figure, Report, require
from bench.moves_baselines import measure_link, measure_rclone
from bench.moves_job import MIB, STEP_S
from bench.moves_links import measure_links
from bench.moves_regions import TwoRegions, other, two_regions
from bench.moves_trainer import measure_trainer
from bench.processes import peak_mib, pids, usage
from edge_agent.supervisor.machine import procfs
from intertie.base.background import cancel_and_wait
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.lending import Quantity
from intertie.model.spec import CheckpointSpec, Placement
from intertie.model.states import TaskState
from intertie.model.task import Run, Task
from tests.support.cluster import RealCluster, User, connect, is_running, last_run
from tests.support.waiting import eventually

CHECKPOINT_MIB = 1024
SAVE_EVERY_S = 60
RECLAIM_EVERY_S = 300
RECLAIMS = 2
DEADLINE_MS = 120_000
"""The default `--deadline` of `intertie pool reclaim`."""
MOVES = 3
LARGE_FACTOR = 6
SAMPLE_S = 0.25
TIMEOUT_S = 1800
POLL_S = 1.0
"""Rare, so that watching costs little CPU. All times come from the job's log and its runs."""


def _now_s() -> float:
    return SystemClock().now().utc_ms / 1000


@dataclass(frozen=True, slots=True)
class _Event:
    """A line of the job's output."""

    step: int
    at_s: float


def _processes(cluster: RealCluster) -> list[tuple[str, int]]:
    """Return the role and pid of each of our processes."""
    found = []
    for name, pid in pids(cluster).items():
        if name in cluster.description.regions and (scheduler := procfs.read_proc(pid)):
            found.append(("schedulers", pid))
            found += [("data servers", each.pid) for each in procfs.tree(scheduler)[1:]]
        else:
            found.append(("agents" if name in cluster.description.agents else "others", pid))
    return found


class _CpuLog:
    """Samples of the CPU time of each role, because SIGTERM's time is known only afterwards."""

    def __init__(self) -> None:
        self._times_s: list[float] = []
        self._samples: list[dict[str, float]] = []

    async def record(self, cluster: RealCluster) -> None:
        latest: dict[tuple[str, int], float] = {}
        while True:
            for role, pid in _processes(cluster):
                with suppress(OSError, StopIteration):  # It has just ended.
                    latest[role, pid] = usage(pid).cpu_s
            sample = defaultdict[str, float](float)
            for (role, _), cpu_s in latest.items():
                sample[role] += cpu_s
            self._times_s.append(_now_s())
            self._samples.append(sample)
            await asyncio.sleep(SAMPLE_S)

    def between(self, start_s: float, end_s: float) -> dict[str, float]:
        first = self._samples[max(0, bisect(self._times_s, start_s) - 1)]
        last = self._samples[min(bisect(self._times_s, end_s), len(self._samples) - 1)]
        return {role: cpu_s - first[role] for role, cpu_s in last.items()}


@dataclass(slots=True)
class _Job:
    """The running job. `cold_s` is the time that its start took."""

    regions: TwoRegions
    user: User
    task: Task
    scale: float
    out: Report
    cold_s: float = 0
    reclaims_s: list[float] = field(default_factory=list)
    cpu_s: list[dict[str, float]] = field(default_factory=list)

    async def running(self, number: int = 0) -> Run:
        """Wait until the run with this number, or a later one, has a process."""

        async def check() -> bool:
            self.task = await self.user.client.get_task(str(self.task.name))
            if self.task.is_final or self.task.state is TaskState.HELD:
                raise SystemExit(f"The job is {self.task.state}: {self.task.message}")
            return is_running(self.task) and last_run(self.task).n >= number

        await eventually(check, TIMEOUT_S, POLL_S, what=f"run {number}")
        return last_run(self.task)

    async def events(self, run: Run, kind: str, count: int = 1) -> list[_Event]:
        """Return a run's events of one kind, as soon as there are `count`."""
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                log = (await self.user.logs(self.task, run=run.n)).decode()
                lines = map(str.split, log.split("\n")[:-1])
                found = [_Event(int(line[1]), float(line[2])) for line in lines if line[0] == kind]
                if len(found) >= count:
                    return found
                await asyncio.sleep(POLL_S)

    async def empty_destination(self) -> Run:
        """Empty the caches of the other region, and return the current run."""
        run = await self.running()
        # Until a run has stored a save, a reclaim signals it at once, and nothing is prepared.
        if self.regions.spec.model_weights:
            await self.events(run, "saved", 2)
        await asyncio.to_thread(self.regions.empty_caches, other(run.region))
        there = changed(self.regions.spec, placement=Placement(only=(other(run.region),)))

        async def has_device() -> bool:
            return any(v.units_now for v in (await self.user.client.plan_task(there)).verdicts)

        await eventually(has_device, TIMEOUT_S, POLL_S, what="the restarted node's device")
        return run

    async def reclaim(self, metric: str) -> float:
        """Take the job's device back. Report and return the seconds between its steps."""
        source = await self.running()
        cpu = _CpuLog()
        recording = asyncio.create_task(cpu.record(self.regions.cluster))
        async with self.regions.pool(source.region) as pool:
            made = await pool.create_reclaim(Quantity(devices=1), "bench", deadline_ms=DEADLINE_MS)
            target = await self.running(source.n + 1)
            (ready,) = await self.events(target, "ready")
            reclaim = await pool.cancel_reclaim(made.name)
        assert reclaim.reclaimed_ms, "the owner has not got the device back"
        self.reclaims_s.append((reclaim.reclaimed_ms - reclaim.created_ms) / 1000)
        last = (await self.events(source, "step"))[-1]
        await cancel_and_wait(recording)
        self.cpu_s.append(cpu.between(last.at_s, ready.at_s))
        checkpoint = self.task.runs[source.n - 1].checkpoint
        assert checkpoint is not None, "the job has saved nothing"
        ends_s = {
            "save": (await self.events(source, "saved"))[-1].at_s,
            "upload": checkpoint.committed_ms / 1000,
        }
        computed_s = last.at_s - reclaim.created_ms / 1000
        note = f"computed for {computed_s:.0f} s, and left after {self.reclaims_s[-1]:.0f} s"
        note += "; CPU-s: " + ", ".join(f"{k} {v:.1f}" for k, v in self.cpu_s[-1].items())
        return self.report_gap(metric, last, ends_s, ready, note)

    def report_gap(
        self, metric: str, last: _Event, ends_s: dict[str, float], ready: _Event, note: str
    ) -> float:
        """Report and return a gap. `ends_s` has the end of each phase at the source."""
        target = last_run(self.task)
        ends_s = ends_s | {
            "routing": target.assigned_ms / 1000,
            "transfer": (target.started_ms - target.staging_ms) / 1000,
            "restore": target.started_ms / 1000,
            "start": ready.at_s,
        }
        spans = zip(ends_s, pairwise([last.at_s, *ends_s.values()]), strict=True)
        phases = ", ".join(f"{name} {end - start:.2f}" for name, (start, end) in spans)
        gap_s = ready.at_s - last.at_s
        text = f"{phases}; {last.step - ready.step} steps lost; {note}"
        self.out.add(Figure(metric, gap_s, "s", text))
        return gap_s


async def _moves(job: _Job) -> None:
    """Compare each move with a copy just before it, because the machine's speed drifts."""
    gap_ratios = []
    cpu_ratios = []
    for _ in range(MOVES):
        await job.empty_destination()
        copy = await asyncio.to_thread(_copy, round(CHECKPOINT_MIB * job.scale))
        job.out.add(Figure("copy", copy.save_s, "s", "hashed, TLS, fsync"))
        job.out.add(Figure("copy_cpu", copy.save_cpu_s, "s"))
        gap_ratios.append(await job.reclaim("move_gap") / copy.save_s)
        cpu_ratios.append(sum(job.cpu_s[-1].values()) / copy.save_cpu_s)
    gib = CHECKPOINT_MIB * job.scale / 1024
    schedulers_s = statistics.median(each["schedulers"] for each in job.cpu_s) / gib
    gap = statistics.median(gap_ratios)
    cpu = statistics.median(cpu_ratios)
    job.out.add(Figure("move_gap_vs_copy", gap, "x", "all hosts share this machine's cores"))
    job.out.add(Figure("move_cpu_vs_copy", cpu, "x", "target: at most 3.1"))
    job.out.add(Figure("scheduler_cpu_per_gib", schedulers_s, "s", "both; target: at most 3.3"))


async def _large(job: _Job) -> None:
    copy = await asyncio.to_thread(_copy, round(CHECKPOINT_MIB * job.scale))
    gap_s = await job.reclaim("large_move_gap") / LARGE_FACTOR
    job.out.add(Figure("large_move_gap_vs_copy", gap_s / copy.save_s, "x", "for equal sizes"))
    peaks = dict(sorted((role, peak_mib(pid)) for role, pid in _processes(job.regions.cluster)))
    text = ", ".join(f"{role} {mib:.0f}" for role, mib in peaks.items())
    job.out.add(Figure("peak_memory", max(peaks.values()), "MiB", f"{text}; target: under 300"))


async def _reclaims(job: _Job) -> None:
    """Count the steps of a window with one reclaim in each period, near its middle.

    The undisturbed rate comes from two whole save periods before the first reclaim. The job counts
    its steps in the checkpoint, so the count includes only those that survived.
    """
    period_s = RECLAIM_EVERY_S * job.scale
    run = await job.running()
    (first,) = await job.events(run, "ready")
    saved = (await job.events(run, "saved", 2))[1]
    undisturbed = (saved.step - first.step) / (saved.at_s - first.at_s)
    for number in range(RECLAIMS):
        await asyncio.sleep(first.at_s + (number + 0.45) * period_s - _now_s())
        await job.empty_destination()
        await job.reclaim("move_gap_with_copies")
    await asyncio.sleep(first.at_s + RECLAIMS * period_s - _now_s())
    last = (await job.events(await job.running(), "step"))[-1]
    window_s = last.at_s - first.at_s
    goodput = (last.step - first.step) / window_s / undisturbed
    text = f"{RECLAIMS} reclaims in {window_s:.0f} s; target: at least 0.93"
    job.out.add(Figure("goodput_under_reclaims", goodput, "x", text))


async def _kill(job: _Job) -> None:
    """Kill the node. Its operator fences the run as soon as the region accepts that."""
    source = await job.empty_destination()
    last = (await job.events(source, "step"))[-1]
    await asyncio.to_thread(job.regions.cluster.kill, source.node)
    async with job.regions.pool(source.region) as pool:

        async def fence() -> float:
            try:
                await pool.fence_run(str(job.task.name), "the node is off")
            except IntertieError as exc:
                raise AssertionError(exc.message) from exc
            return _now_s()

        fenced_s = await eventually(fence, TIMEOUT_S, POLL_S, what="the fence")
    (ready,) = await job.events(await job.running(source.n + 1), "ready")
    note = "without a fence, the run waits for its lease"
    job.report_gap("move_gap_killed_node", last, {"fence": fenced_s}, ready, note)


async def _queue(job: _Job) -> None:
    """Queue the task on the other node, behind one that holds the device and stages nothing."""
    user = job.user
    region = other((await job.running()).region)
    await asyncio.to_thread(job.regions.empty_caches, region)
    spec = changed(job.regions.spec, placement=Placement(only=(region,)))
    wait_s = 1.25 * job.cold_s + 10
    holder = user.spec(f"sleep {wait_s}; date +%s.%N", placement=spec.placement)
    holding = await user.create(changed(holder, resources=spec.resources))
    await user.wait_running(holding)
    queued = await user.wait(await user.create(spec), TIMEOUT_S)
    assert queued.state is TaskState.SUCCEEDED, queued.message
    idle_s = float(await user.logs(queued)) - float(await user.logs(holding))
    text = f"{idle_s:.1f} s after a wait of {wait_s:.0f} s; target: at most 0.1"
    job.out.add(Figure("queued_idle_vs_cold", idle_s / job.cold_s, "x", text))


PARTS = {"moves": _moves, "large": _large, "reclaims": _reclaims, "queue": _queue, "kill": _kill}
FEDERATIONS = (("moves",), ("large",), ("reclaims", "queue", "kill"))
"""The parts that share a job. `kill` is last, as a task never returns to a node that it lost."""


def _copy(mib: int) -> BareCopy:
    with tempfile.TemporaryDirectory() as directory:
        os.sync()
        return measure_bare(Path(directory), mib * MIB)


async def _measure(regions: TwoRegions, out: Report, parts: list[str], scale: float) -> None:
    mib = round(CHECKPOINT_MIB * scale)
    period_s = SAVE_EVERY_S * scale
    spec = regions.spec
    if parts in (["moves"], ["large"]):
        spec = changed(spec, checkpoint=CheckpointSpec(copies=1))
        if not spec.model_weights:
            period_s = TIMEOUT_S  # With nothing to prepare, it needs to save only at SIGTERM.
    if parts == ["large"]:
        mib *= LARGE_FACTOR
        spec = changed(
            spec, resources=changed(spec.resources, disk=spec.resources.disk + mib * MIB)
        )
    program = Path(__file__).with_name("moves_job.py").read_text(encoding="utf-8")
    command = ("python3", "-c", program, str(mib), str(round(period_s / STEP_S)))
    spec = changed(spec, run=changed(spec.run, command=command))
    async with connect(regions.cluster) as user:
        job = _Job(regions, user, await user.create(spec), scale, out)
        run = await job.running()
        (ready,) = await job.events(run, "ready")
        job.cold_s = ready.at_s - run.assigned_ms / 1000
        out.add(Figure("cold_start", job.cold_s, "s"))
        for name, measure in PARTS.items():
            if name in parts:
                await measure(job)
        if job.reclaims_s:
            late = sum(seconds * 1000 > DEADLINE_MS for seconds in job.reclaims_s)
            text = f"of {len(job.reclaims_s)}; the slowest took {max(job.reclaims_s):.0f} s"
            out.add(Figure("late_reclaims", late, "reclaims", text))
        user.names.clear()  # It ends with the federation. A cancel would upload another save.


def _needs(part: str, *, is_bare: bool) -> tuple[str, ...]:
    if part in ("links", "link"):
        return TEST_BED
    if part == "rclone":
        return ("openssl", "rclone")
    regions = (*CLUSTER, *DISTANT_BUCKET, "openssl")
    if part == "trainer":
        return regions if "INTERTIE_TEST_ML_PYTHON" in os.environ else (*regions, "transformers")
    return regions if is_bare or part == "large" else (*regions, "torch", "torch wheel")


def _measure_group(out: Report, parts: list[str], scale: float, *, is_bare: bool) -> None:
    match parts:
        case ["trainer"]:
            measure_trainer(out)
        case ["rclone"]:
            measure_rclone(out, round(CHECKPOINT_MIB * scale))
        case ["links"]:
            measure_links(out, scale)
        case ["link"]:
            measure_link(out)
        case _:
            with two_regions(scale, is_bare=is_bare or parts == ["large"]) as regions:
                asyncio.run(_measure(regions, out, parts, scale))


def main() -> None:
    """Measure the chosen parts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    names = [*PARTS, "links", "link", "rclone", "trainer"]
    parser.add_argument(
        "--only", choices=names, default=names, nargs="+", help="measure only these parts"
    )
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies sizes and periods")
    parser.add_argument(
        "--bare",
        action="store_true",
        help="leave out PyTorch and the weights, which a slow machine cannot prepare in time",
    )
    options = parser.parse_args()
    require(*(need for part in options.only for need in _needs(part, is_bare=options.bare)))
    groups = [*FEDERATIONS, ("trainer",), ("rclone",), ("links",), ("link",)]
    chosen = [parts for group in groups if (parts := [p for p in group if p in options.only])]
    if len(chosen) == 1:
        out = Report("moves", options.output == "json")
        _measure_group(out, chosen[0], options.scale, is_bare=options.bare)
        return
    # Each needs a process, because gRPC's threads stay in the network namespace of their first use.
    for parts in chosen:
        subprocess.run([sys.executable, *sys.orig_argv[1:], "--only", *parts], check=True)


if __name__ == "__main__":
    main()
