"""Hand-made learned policies, and a small workload in which a policy can win."""

from intertie.base.values import changed
from intertie.model.pool import NodeCapability
from intertie.model.spec import Resources, RunSpec, TaskSpec, Tolerance
from intertie.rules.scheduling.learned import LearnedPolicy, QueueScore
from intertie.rules.scheduling.rehearsal import RehearsalMetric, RehearsalReport
from intertie.rules.scheduling.snapshot import Arrival, NodeGroup, RegionSnapshot, TwinSnapshot

MINUTE_MS = 60_000


def policy_with(**weights: float) -> LearnedPolicy:
    """Return a policy whose score has these weights."""
    score = QueueScore(**weights)
    return LearnedPolicy(version=2, trained_ms=(0, 1), fingerprint="ab" * 32, score=score)


def short_behind_long(hours: int = 3) -> TwinSnapshot:
    """Each hour, a long task with a distant deadline goes before four short ones on one node."""
    node = NodeCapability(cpu=8_000, memory=1 << 36, disk=1 << 40, architecture="x86_64")
    resources = Resources(cpu=6_000, memory=1 << 30, disk=1 << 30)
    short = TaskSpec(run=RunSpec(command=("true",)), resources=resources)
    tolerance = Tolerance(deadline=23 * 60 * MINUTE_MS)
    long = changed(short, resources=changed(resources, cpu=8_000), tolerance=tolerance)
    hourly = [(0, 0, 2), (1, 1, 30), *[(0, 2, 2)] * 4]
    nodes = (NodeGroup(count=1, capability=node),)
    return TwinSnapshot(
        source="test",
        start_ms=1_780_000_000_000,
        duration_ms=60 * hours * MINUTE_MS,
        regions=(RegionSnapshot(name="r0", jurisdiction="DE", nodes=nodes),),
        specs=(short, long),
        arrivals=tuple(
            Arrival(
                name=f"t{hour}-{n}",
                project="p",
                spec=spec,
                submit_ms=(60 * hour + 10) * MINUTE_MS + 1_000 * second,
                work_ms=minutes * MINUTE_MS,
            )
            for hour in range(hours)
            for n, (spec, second, minutes) in enumerate(hourly)
        ),
    )


def report_with(
    wait_s: float, margin: float = 1, misses: float = 0, tasks: int = 100
) -> RehearsalReport:
    """Return a report whose baseline has a mean wait of 100 s and no deadline misses."""
    metrics = (
        RehearsalMetric("wait_mean", "s", 100, wait_s, margin),
        RehearsalMetric("deadline_misses", "", 0, misses, 0),
    )
    return RehearsalReport(
        source="",
        duration_ms=1,
        tasks=tasks,
        seeds=5,
        changes=(),
        harms=(),
        metrics=metrics,
        stranded=(),
        series=(),
        notes=(),
    )
