"""The scheduler's guarantees over seeded random workloads, and proof that each check can fail."""

import random

import pytest

from bench.one_region import JobResult, JobSpec, Observer, Simulation
from bench.one_region_checks import (
    NoDelayByBackfill,
    NoOversubscription,
    NoStarvation,
    ViolationError,
)
from intertie.base.values import changed
from intertie.model.pool import ResourceRequest
from intertie.model.spec import Priority
from intertie.rules.scheduling.order import OrderMode, OrderPolicy
from intertie.rules.scheduling.settings import QueuePolicy
from regional.domain.placement.placer import Placer
from regional.domain.scheduler.backfill import _Pass
from regional.domain.scheduler.reservations import Reservations
from tests.support.regional import CAPABILITY, gpus

MINUTE = 60_000
LONGEST_MS = 10 * MINUTE
POLICY = QueuePolicy(
    order=OrderPolicy(
        mode=OrderMode.ARRIVAL,
        level_limits_ms=(2 * MINUTE, 10 * MINUTE),
        ageing_factor=2,
        deadline_horizon_ms=LONGEST_MS,
        usage_half_life_ms=LONGEST_MS,
    ),
    quantum_ms=MINUTE,
    review_ms=2 * MINUTE,
    max_bypass_ms=LONGEST_MS,
)
SHORT_FIRST = changed(
    POLICY, order=changed(POLICY.order, mode=OrderMode.SHORT_FIRST, ageing_factor=0.1)
)
"""With this factor, the largest job ages within the limit of the starvation check."""
NODE = changed(CAPABILITY, cpu=32_000, memory=64 << 30, devices=gpus(8))
NODES = dict.fromkeys(("n1", "n2", "n3"), NODE)
SEEDS = (1, 2, 3, 0)
"""The seeds in which a broken scheduler is looked for, the slowest last."""


def _request(rng: random.Random) -> ResourceRequest:
    request = ResourceRequest(cpu=rng.choice((1_000, 3_000)), memory=1 << 30, disk=1, devices=1)
    return rng.choices(
        (
            request,
            changed(request, devices=0, cpu=8_000),
            changed(request, sharing="project", fraction=500),
            changed(request, devices=rng.choice((2, 4))),
            changed(request, devices=8),
            changed(request, devices=rng.choice((4, 8)), nodes=rng.choice((2, 3))),
        ),
        weights=(60, 8, 10, 15, 4, 3),
    )[0]


def _workload(seed: int, count: int = 300) -> list[JobSpec]:
    """Return jobs for a load of about 1.1. Each seed has its own mix of features."""
    rng = random.Random(seed)
    priorities = rng.choice(((1, 0, 0, 0), (30, 10, 3, 1)))
    interruptible, timed, projects = rng.choice((0, 0.5)), rng.choice((0.5, 1)), rng.choice((1, 3))
    jobs, at_ms = [], 0
    for number in range(count):
        at_ms += round(rng.expovariate(1 / 22_000))
        work_ms, project = rng.randint(10_000, LONGEST_MS), rng.randrange(projects)
        jobs.append(
            JobSpec(
                name=f"j{number}",
                submit_ms=at_ms,
                work_ms=work_ms,
                resources=_request(rng),
                project=f"p{project}",
                weight=1 + project,
                priority=rng.choices(
                    (Priority.NORMAL, Priority.OPPORTUNISTIC, Priority.GUARANTEED, None), priorities
                )[0],
                interruptible=rng.random() < interruptible,
                timeout_ms=round(work_ms * rng.uniform(0.8, 2)) if rng.random() < timed else 0,
                deadline_ms=at_ms + 2 * LONGEST_MS if rng.random() < 0.03 else 0,
                grace_ms=rng.choice((10_000, 10_000, 30_000)),
                exit_ms=rng.choice((0, 5_000, 60_000)),
                staging_ms=rng.choice((0, 0, 2_000, 60_000)),
                restart_ms=5_000,
            )
        )
    return jobs


def _checks() -> list[Observer]:
    return [NoOversubscription(), NoStarvation(limit_ms=6 * LONGEST_MS), NoDelayByBackfill()]


def _run(seed: int, checks: list[Observer], policy: QueuePolicy = POLICY) -> list[JobResult]:
    return Simulation(NODES, _workload(seed), policy).run(checks)


@pytest.mark.parametrize(
    ("seed", "policy"),
    [
        (1, POLICY),
        (1, SHORT_FIRST),
        *(pytest.param(seed, POLICY, marks=pytest.mark.heavy) for seed in range(0, 40, 2)),
        *(pytest.param(seed, SHORT_FIRST, marks=pytest.mark.heavy) for seed in range(3, 40, 2)),
    ],
)
def test_guarantees_hold_and_every_job_ends(seed: int, policy: QueuePolicy) -> None:
    results = _run(seed, _checks(), policy)
    assert all(result.ended_ms is not None for result in results)
    assert all(result.runs == 1 for result in results if result.spec.priority is None)
    assert sum(result.runs for result in results) < 2.5 * len(results), "the scheduler thrashes"


def test_oversubscription_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Placer, "allocate", lambda *_: None)
    jobs = [changed(job, submit_ms=0) for job in _workload(0, 50)]
    with pytest.raises(ViolationError, match="oversubscribes"):
        Simulation(NODES, jobs, POLICY).run([NoOversubscription()])


def test_starvation_is_detected_without_reservations() -> None:
    with pytest.raises(ViolationError, match="starves"):
        _ = [_run(seed, _checks(), changed(POLICY, reservations=0)) for seed in SEEDS]


@pytest.mark.parametrize(
    ("owner", "method"), [(Reservations, "_may_backfill"), (_Pass, "_stop_late_backfill")]
)
def test_delay_by_backfill_is_detected(
    monkeypatch: pytest.MonkeyPatch, owner: type, method: str
) -> None:
    monkeypatch.setattr(owner, method, lambda *_: True)
    with pytest.raises(ViolationError, match="delays the reservation"):
        _ = [_run(seed, [NoDelayByBackfill()]) for seed in SEEDS]
