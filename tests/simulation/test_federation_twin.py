"""The federation simulation, with each kind of change, against values computed by hand."""

import json
import random
from statistics import fmean
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList, PriceRule
from intertie.billing.pricing.schedule import Schedule
from intertie.errors import IntertieError
from intertie.model.features import declared_features
from intertie.model.lending import Hours, Lending
from intertie.model.meters import DEVICE_METER
from intertie.model.money import NANOS, Money
from intertie.model.pool import Device, NodeCapability
from intertie.model.project import Project, Quotas
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    Gang,
    Priority,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import OnDisconnect
from intertie.rules.residency import OnDeny, Policy, Zone
from intertie.rules.scheduling.rehearsal import Change
from intertie.rules.scheduling.settings import QueuePolicy, SchedulerSettings
from intertie.rules.scheduling.snapshot import Arrival, NodeGroup, RegionSnapshot, TwinSnapshot
from twin.workload.federation import _TIMING, FederationSimulation
from twin.workload.results import TaskResult

MINUTE, HOUR = 60_000, 3_600_000
MONDAY_MS = 1_780_272_000_000
GPUS = tuple(
    Device(index=n, uuid=f"g{n}", vendor="nvidia", model="A100", memory=1 << 36) for n in range(4)
)
NODE = NodeCapability(
    cpu=64_000,
    memory=1 << 38,
    disk=1 << 40,
    architecture="x86_64",
    devices=GPUS,
    features=declared_features(),
)
Task = tuple[TaskSpec, Arrival]


def region(name: str = "de", nodes: int = 1, **fields: Any) -> RegionSnapshot:
    group = NodeGroup(count=nodes, capability=NODE)
    return RegionSnapshot(name=name, jurisdiction=name.upper(), nodes=(group,), **fields)


def spec(gpus: int = 4, **fields: Any) -> TaskSpec:
    resources = Resources(accelerators=Accelerators(count=gpus))
    return changed(TaskSpec(run=RunSpec(), resources=resources), **fields)


def task(minutes: int, what: TaskSpec | None = None, *, at: int = 0, **fields: Any) -> Task:
    arrival = Arrival(
        name="", project="lab", spec=0, submit_ms=at * MINUTE, work_ms=minutes * MINUTE
    )
    return what or spec(), changed(arrival, **fields)


def running(minutes: int, what: TaskSpec | None = None) -> Task:
    """Return a task that has been running in `de` for 30 minutes."""
    return task(minutes, what, at=-30, region="de", is_running=True, ran_ms=30 * MINUTE)


def snapshot(regions: list[RegionSnapshot], tasks: list[Task], **fields: Any) -> TwinSnapshot:
    return TwinSnapshot(
        source="test",
        start_ms=MONDAY_MS,
        duration_ms=HOUR,
        regions=tuple(regions),
        specs=tuple(what for what, _ in tasks),
        arrivals=tuple(changed(each, name=str(n), spec=n) for n, (_, each) in enumerate(tasks)),
        **fields,
    )


def simulate(given: TwinSnapshot, seed: int = 1, **change: Any) -> list[TaskResult]:
    simulation = FederationSimulation(given, Change(**change), seed=seed)
    simulation.run_until()
    return simulation.results()


def runs(result: TaskResult) -> list[tuple[str, int, int, str]]:
    """Return the runs in minutes, which hides the seconds that routing takes."""
    return [(r.region, r.start_ms // MINUTE, r.end_ms // MINUTE, r.outcome) for r in result.runs]


def ends(results: list[TaskResult]) -> list[int | None]:
    return [result.ended_ms and result.ended_ms // MINUTE for result in results]


def test_tasks_queue_behind_those_that_were_there_at_the_start() -> None:
    tasks = [running(10), task(20, at=-5), task(5, at=1)]
    results = simulate(snapshot([region(start_delay_ms=MINUTE)], tasks))
    assert ends(results) == [10, 31, 37]
    assert [result.waited_ms for result in results] == [0, 15 * MINUTE, 30 * MINUTE]


def test_more_nodes_shorten_the_queue_and_let_a_gang_run() -> None:
    given = snapshot(
        [region()], [task(10), task(10), task(10, spec(gang=Gang(nodes=2, shared=())), at=30)]
    )
    before, after = simulate(given), simulate(given, added_nodes={"de": 1})
    assert (ends(before), ends(after)) == ([10, 20, None], [10, 10, 40])
    assert before[2].stranded
    assert (after[2].stranded, after[2].runs[0].devices) == ("", 8)


def test_fractions_share_a_device() -> None:
    half = spec(resources=Resources(accelerators=Accelerators(fraction=500)))
    assert ends(simulate(snapshot([region()], [task(10, half)] * 9))) == [10] * 8 + [20]


def test_a_queued_run_moves_to_the_region_that_becomes_free() -> None:
    native: dict[str, Any] = {"is_native": True, "is_running": True}
    for de, us in ((20, 90), (90, 20)):
        tasks = [task(de, region="de", **native), task(us, region="us", **native), task(5, at=1)]
        guest = simulate(snapshot([region(), region("us")], tasks))[2]
        assert runs(guest) == [("de" if de < us else "us", 20, 25, "SUCCEEDED")]


@pytest.mark.parametrize(("checkpoint", "end"), [(None, 90), (CheckpointSpec(), 70)])
def test_the_owner_preempts_a_guest(checkpoint: CheckpointSpec | None, end: int) -> None:
    tasks = [task(60, spec(checkpoint=checkpoint)), task(10, at=20, region="de", is_native=True)]
    guest, native = simulate(snapshot([region()], tasks))
    assert runs(guest) == [("de", 0, 20, "PREEMPTED"), ("de", 30, end, "SUCCEEDED")]
    assert native.waited_ms == 0


def test_scheduler_settings_decide_whether_a_higher_priority_preempts() -> None:
    given = snapshot([region()], [task(60, spec(priority=Priority.OPPORTUNISTIC)), task(10, at=20)])
    settings = SchedulerSettings(queue=QueuePolicy(preemption=frozenset()))
    assert ends(simulate(given)) == [90, 30]
    assert ends(simulate(given, scheduler={"de": settings})) == [60, 70]


def test_project_weights_and_quotas_apply() -> None:
    tasks = [task(10, spec(1), project=name) for name in ("big", "small") for _ in range(40)]
    given = snapshot([region()], [running(5), *tasks], projects=(Project(id="big", weight=3),))
    assert 11 <= sum(r.project == "big" and (r.ended_ms or 0) < HOUR for r in simulate(given)) <= 16
    limited = (Project(id="lab", quotas=Quotas(device_millis=1000)),)
    assert ends(simulate(snapshot([region()], [task(10, spec(1))] * 2, projects=limited))) == [
        10,
        20,
    ]


def test_timeouts_and_deadlines_end_tasks() -> None:
    timeout, deadline = RunSpec(timeout=10 * MINUTE), Tolerance(deadline=15 * MINUTE)
    tasks = [task(60, spec(run=timeout)), task(10, spec(tolerance=deadline), at=1)]
    first, second = simulate(snapshot([region()], tasks))
    assert runs(first) + runs(second) == [("de", 0, 10, "TIMED_OUT"), ("de", 10, 16, "TIMED_OUT")]
    assert (second.ended_ms, second.deadline_ms, second.stranded) == (None, 16 * MINUTE, "")


def test_a_lower_share_reclaims_guests_and_strands_large_tasks() -> None:
    given = snapshot([region()], [running(10, spec(2)), running(10, spec(2)), task(5, at=1)])
    results = simulate(given, lending={"de": Lending(share=500)})
    assert sorted(map(runs, results[:2])) == [
        [("de", 0, 0, "RECLAIMED"), ("de", 10, 50, "SUCCEEDED")],
        [("de", 0, 10, "SUCCEEDED")],
    ]
    assert results[2].stranded.endswith("an owner that lends at most 2 devices to guests")


def test_lending_hours_interrupt_work_and_the_simulation_still_ends() -> None:
    lending = {"de": Lending(hours=(Hours(start_minute=60, end_minute=120),))}
    tasks = [task(90, spec(2, checkpoint=CheckpointSpec())), task(90, spec(2))]
    resumes, restarts = simulate(snapshot([region()], tasks), lending=lending)
    assert runs(resumes) == [("de", 60, 120, "RECLAIMED"), ("de", 1500, 1530, "SUCCEEDED")]
    assert (restarts.ended_ms, restarts.stranded) == (None, "")


@pytest.mark.parametrize(
    ("on_deny", "expected"),
    [
        (OnDeny.KEEP, [("de", 0, 10, "SUCCEEDED")]),
        (OnDeny.MOVE, [("de", 0, 0, "EVICTED"), ("fr", 0, 10, "SUCCEEDED")]),
        (OnDeny.STOP, [("de", 0, 0, "EVICTED"), ("fr", 0, 40, "SUCCEEDED")]),
    ],
)
def test_a_residency_policy_moves_runs(on_deny: OnDeny, expected: list[object]) -> None:
    def policy(*paths: str) -> str:
        return Policy(zones=(Zone("SAFE", paths),), on_deny=on_deny).canonical.decode()

    safe = spec(residency=Residency(within=("SAFE",)), checkpoint=CheckpointSpec())
    tasks = [running(10, safe), task(5, safe, at=50)]
    given = snapshot([region(), region("fr")], tasks, policy=policy("DE"))
    moved, later = simulate(given, policy=policy("FR"))
    assert (runs(moved), runs(later)) == (expected, [("fr", 50, 55, "SUCCEEDED")])
    assert "residency" in simulate(given, policy=policy("US"))[1].stranded


def test_a_drain_waits_for_runs_until_its_deadline() -> None:
    movable = spec(1, tolerance=Tolerance(interruptible=True))
    tasks = [running(10, spec(1)), running(60, spec(1)), running(60, movable)]
    given = snapshot([region(), region("us")], tasks)
    assert ends(simulate(given, drains={"de": 0})) == [10, 60, 90]
    assert ends(simulate(given, drains={"de": 20 * MINUTE})) == [10, 110, 90]
    assert simulate(snapshot([region()], [task(1, at=1)]), drains={"de": 0})[0].stranded


def test_the_runs_of_a_lost_region_restart_after_its_lease() -> None:
    tasks = [running(20), task(5, at=1, region="de", is_native=True)]
    guest, native = simulate(snapshot([region(), region("us")], tasks), lost=("de",))
    assert runs(guest) == [("de", 0, 0, "LOST"), ("us", 10, 60, "SUCCEEDED")]
    assert native.stranded == "de is lost"


def test_tasks_are_stranded_if_all_regions_are_lost_or_inactive() -> None:
    moving = spec(2, tolerance=Tolerance(on_disconnect=OnDisconnect.MOVE))
    regions = [region(), region("fr"), region("it"), region("us", is_active=False)]
    given = snapshot(regions, [running(20, moving), running(20, spec(2)), task(5, at=1)])
    assert all(result.stranded for result in simulate(given, lost=("de", "fr", "it")))


def test_cost_follows_the_periods_and_priorities_of_the_tariff() -> None:
    rules = (
        PriceRule(DEVICE_METER, (NANOS, 3 * NANOS)),
        PriceRule(DEVICE_METER, (NANOS // 2,), priority="opportunistic"),
    )
    schedule = Schedule(names=("night", "day"), starts=(0, 60), periods=(0, 1))
    tariff = json.dumps(PriceList("v1", "EUR", 2, {}, rules, schedule).to_fields())
    tasks = [task(120, spec(2)), task(120, spec(2, priority=Priority.OPPORTUNISTIC))]
    results = simulate(snapshot([region()], tasks), tariffs={"de": tariff})
    assert [result.runs[0].cost for result in results] == [Money("EUR", 8), Money("EUR", 2)]


def test_failures_and_surges_depend_only_on_the_seed_and_the_task() -> None:
    tasks = [task(30, spec(1), at=n) for n in range(30)]
    given = snapshot([region(nodes=3, failures_per_hour=1.0)], tasks)

    def first_runs(results: list[TaskResult]) -> dict[str, int]:
        return {r.name: r.runs[0].end_ms - r.runs[0].start_ms for r in results}

    before, after = simulate(given), simulate(given, surge=2.0)
    assert before == simulate(given) != simulate(given, seed=2)
    assert len(after) == 60
    assert first_runs(before).items() <= first_runs(after).items()
    assert 5 < sum(result.runs[0].outcome == "LOST" for result in before) < 20  # 39% of 30


@pytest.mark.heavy
@pytest.mark.timeout(600)
def test_skipping_offer_rounds_keeps_the_mean_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    def workload(rng: random.Random) -> TwinSnapshot:
        tasks = [
            task(rng.randint(2, 8), spec(rng.choice((1, 1, 2, 4))), at=rng.randrange(15), project=p)
            for p in ("one", "two") * 20
        ]
        return snapshot([region(), region("fr"), region("us")], tasks)

    def mean_wait_ms() -> float:
        """Average 8 simulations, because the seed alone changes one of them by about 10%."""
        results = (simulate(workload(random.Random(n)), seed=n) for n in range(1, 9))
        return fmean(each.waited_ms for tasks in results for each in tasks)

    skipping = mean_wait_ms()
    monkeypatch.setattr(
        "twin.workload.federation._TIMING", changed(_TIMING, sweep_interval_ms=5_000)
    )
    assert skipping == pytest.approx(mean_wait_ms(), rel=0.15)


def test_an_unknown_region_is_rejected() -> None:
    with pytest.raises(IntertieError, match="'fr' is unknown"):
        simulate(snapshot([region()], []), lost=("fr",))
