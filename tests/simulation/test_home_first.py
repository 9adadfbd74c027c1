"""Labs that lend to each other, with the production router and schedulers in the twin."""

from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.lending import UNLIMITED, Hours, Lending, ProjectCap
from intertie.model.project import Project
from intertie.model.spec import (
    CheckpointSpec,
    DataItem,
    Estimate,
    Placement,
    Priority,
    RunSpec,
    Tolerance,
)
from intertie.rules.scheduling.snapshot import RegionSnapshot
from regional.domain.scheduler.offers import Offers
from servercli.lab import policies
from tests.simulation.test_federation_twin import (
    MINUTE,
    Task,
    region,
    runs,
    simulate,
    snapshot,
    spec,
    task,
)
from twin.workload.results import TaskResult

DAY = 24 * 60
PROJECTS = (Project(id="ours", home="us"), Project(id="theirs", home="de"))
ONLY_US = Placement(only=("us",))
LARGE_SAVE = CheckpointSpec(interval=10 * MINUTE, size=100 * 10**9)


def lab(name: str, project: str, nodes: int = 1, **policy: Any) -> RegionSnapshot:
    admitted = tuple(dict.fromkeys((project, "ours", "theirs", "lab")))
    lending = changed(policies.initial_lending(project), projects=admitted)
    return region(name, nodes, lending=changed(lending, revision=1, **policy))


def two_labs(*tasks: Task, nodes: int = 1, **policy: Any) -> list[TaskResult]:
    """Our home `us` has the `policy`. It loses every tie to `de`, by the alphabet."""
    regions = [lab("de", "theirs"), lab("us", "ours", nodes, **policy)]
    return simulate(snapshot(regions, list(tasks), projects=PROJECTS))


def ours(minutes: int, gpus: int = 4, *, at: int = 0, **fields: Any) -> Task:
    return task(minutes, spec(gpus, **fields), at=at, project="ours")


def guest(minutes: int, gpus: int = 1, *, at: int = 0, **fields: Any) -> Task:
    return task(minutes, spec(gpus, placement=ONLY_US, **fields), at=at, project="theirs")


def native(minutes: int, where: str, at: int, **fields: Any) -> Task:
    return task(minutes, spec(**fields), at=at, project="owner", region=where, is_native=True)


def starts(results: list[TaskResult]) -> list[tuple[str, int]]:
    return [runs(result)[0][:2] for result in results]


def test_work_fills_its_home_and_then_borrows() -> None:
    assert starts(two_labs(*[ours(60, 1)] * 6)) == [("us", 0)] * 4 + [("de", 0)] * 2


def test_work_waits_for_its_home_only_briefly() -> None:
    estimate = Estimate(duration=10 * MINUTE)
    assert starts(two_labs(ours(10, estimate=estimate), ours(5, at=9)))[1] == ("us", 10)
    where, minute = starts(two_labs(ours(DAY, estimate=estimate), ours(5, at=9)))[1]
    assert where == "de"
    assert minute <= 11


def test_work_waits_for_a_long_run_that_has_just_exceeded_its_estimate() -> None:
    blocker = ours(DAY + 30, estimate=Estimate(duration=DAY * MINUTE))
    data = (DataItem(name="set", uri="s3://us/set", size=2 * 10**12, at=("us",)),)
    assert starts(two_labs(blocker, ours(60, at=DAY + 10, data=data)))[1] == ("us", DAY + 30)


@pytest.mark.parametrize("placement", [Placement(prefer=("de",)), Placement(never=("us",))])
def test_the_placement_of_a_task_wins(placement: Placement) -> None:
    assert starts(two_labs(ours(5, placement=placement))) == [("de", 0)]


def test_a_home_needs_both_sides() -> None:
    uninvited = task(5, spec(placement=ONLY_US), at=10)
    tasks = [task(5, spec(1)), guest(60, at=6), uninvited]
    regions = [lab("de", "theirs"), lab("us", "lab")]
    assert starts(simulate(snapshot(regions, tasks))) == [("de", 0), ("us", 6), ("us", 66)]
    regions = [lab("de", "theirs"), lab("us", "ours")]
    claim = snapshot(regions, tasks, projects=(Project(id="lab", home="us"),))
    assert starts(simulate(claim)) == [("de", 0), ("us", 6), ("us", 66)]


def test_a_colleague_takes_the_machine_back_unless_the_lender_has_waived_that() -> None:
    tasks = (guest(DAY), ours(30, at=20))
    assert starts(two_labs(*tasks))[1] == ("us", 20)
    waived = two_labs(*tasks, protect_guests=True)
    assert starts(waived)[1] == ("de", 20)
    assert runs(waived[0]) == [("us", 0, DAY, "SUCCEEDED")]


def test_a_sweep_takes_its_home_back_within_one_notice() -> None:
    slow = guest(DAY, checkpoint=CheckpointSpec(interval=10 * MINUTE, write_time=4 * MINUTE))
    results = two_labs(*[slow] * 36, *[ours(30, 1, at=5)] * 36, nodes=9, notice=5 * MINUTE)
    assert set(starts(results)[36:]) == {("us", 9)}


def test_a_reclaimed_task_keeps_its_place_at_home() -> None:
    owner = task(3 * DAY, at=420, project="theirs")
    later = [ours(120, at=430 + 115 * n) for n in range(5)]
    result = two_labs(ours(480), ours(DAY, at=1), owner, *later)[1]
    assert [run[:2] for run in runs(result)] == [("de", 1), ("us", 480)]


def test_the_guest_that_loses_least_is_stopped() -> None:
    # Its priority protects it from the other guests.
    guaranteed = spec(placement=ONLY_US, priority=Priority.GUARANTEED)
    old = task(DAY, changed(guaranteed, tolerance=Tolerance(interruptible=True)))
    saves = guest(DAY, 4, checkpoint=CheckpointSpec(interval=10 * MINUTE))
    young = guest(DAY, 4, at=240)
    results = two_labs(
        old, saves, young, *[ours(90, at=at, placement=ONLY_US) for at in (305, 310)], nodes=3
    )
    assert [runs(result)[0][2] for result in results[:3]] == [DAY, 305, 310]


@pytest.mark.parametrize("priority", [Priority.NORMAL, Priority.GUARANTEED])
def test_no_guest_preempts_or_passes_work_at_home(priority: Priority) -> None:
    own = [ours(300, 1, tolerance=Tolerance(interruptible=True))] * 4
    later = ours(10, at=299, placement=ONLY_US, priority=Priority.OPPORTUNISTIC)
    results = two_labs(*own, guest(10, at=60, priority=priority), later)
    assert all(len(result.runs) == 1 for result in results)
    assert starts(results)[4:] == [("us", 310), ("us", 300)]


def test_a_native_task_stops_a_guest_first_and_then_work_at_home() -> None:
    own = ours(DAY, at=5, tolerance=Tolerance(interruptible=True))
    results = two_labs(guest(DAY, 4), own, native(60, "us", 10), native(60, "us", 20), nodes=2)
    assert [runs(result)[0][2] for result in results] == [10, 20, 70, 80]


@pytest.mark.parametrize(
    "limit",
    [
        {"lends": False},
        {"share": 250},
        {"hours": (Hours(start_minute=0, end_minute=30),)},
        {"models": ("T4",)},
        {"longest_run": MINUTE},
        {"projects": ("theirs",)},
    ],
)
def test_lending_limits_do_not_apply_at_home(limit: dict[str, Any]) -> None:
    assert runs(two_labs(ours(60), **limit)[0]) == [("us", 0, 60, "SUCCEEDED")]


def test_a_task_that_refuses_the_term_waits_for_a_safe_place() -> None:
    careful = Tolerance(reclaimable=False)
    assert starts(two_labs(ours(60), ours(5, at=1, tolerance=careful)))[1] == ("us", 60)
    assert "does not accept" in two_labs(guest(5, tolerance=careful))[0].stranded
    assert starts(two_labs(guest(5, tolerance=careful), protect_guests=True)) == [("us", 0)]


@pytest.mark.parametrize(("every", "losses"), [(120, 4), (13 * 60, 2)])
def test_a_task_without_saves_stops_borrowing_after_large_losses(every: int, losses: int) -> None:
    owners = [task(5, at=every * n, project="theirs") for n in range(1, 7)]
    full = ours(5 * DAY, estimate=Estimate(duration=5 * DAY * MINUTE))
    bounded = two_labs(full, ours(DAY, at=1), *owners)[1]
    assert [run.region for run in bounded.runs] == ["de"] * losses + ["us"]
    willing = ours(DAY, at=1, tolerance=Tolerance(reclaimable=True))
    assert [run.region for run in two_labs(full, willing, *owners)[1].runs] == ["de"] * 7


def test_the_router_learns_which_owner_takes_machines_back() -> None:
    guests = [task(90, at=300 * n) for n in range(10)]
    owners = [native(5, "de", 300 * n + 60) for n in range(10)]
    results = simulate(snapshot([region("de"), region("us")], guests + owners))
    firsts = [result.runs[0].region for result in results if not result.is_native]
    assert firsts[0] == "de"
    assert set(firsts[2:]) == {"us"}


@pytest.mark.parametrize(
    ("minutes", "stated", "expected"),
    [
        (2, {"run": RunSpec(timeout=3 * MINUTE)}, ("de", 62)),
        (2, {"estimate": Estimate(duration=2 * MINUTE)}, ("de", 62)),
        (2, {}, ("de", 62)),  # It starts to move, and turns back.
        (30, {"run": RunSpec(timeout=30 * MINUTE)}, ("us", 73)),
        (30, {}, ("us", 73)),
    ],
)
def test_a_large_checkpoint_moves_only_if_that_is_faster(
    minutes: int, stated: dict[str, Any], expected: tuple[str, int]
) -> None:
    tasks = [task(DAY, spec(checkpoint=LARGE_SAVE)), native(minutes, "de", 60, **stated)]
    result = simulate(snapshot([region("de"), region("us")], tasks))[0]
    assert [run[:2] for run in runs(result)] == [("de", 0), expected]


def test_regions_that_refuse_a_task_are_not_polled(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []
    make_offer = Offers.make_offer

    def counted(*args: Any, **kwargs: Any) -> object:
        asked.append(args)
        assert len(asked) < 1_000
        return make_offer(*args, **kwargs)

    monkeypatch.setattr(Offers, "make_offer", counted)
    cap = ProjectCap(project="lab", limit=changed(UNLIMITED, devices=2))
    regions = [region(name, lending=Lending(caps=(cap,))) for name in ("de", "fr", "us")]
    results = simulate(snapshot(regions, [task(DAY, spec(2))] * 4))
    assert starts(results)[3][1] == DAY
