"""What competing projects get from the scheduler with its default settings."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest

from bench.one_region import JobResult, JobSpec, Simulation
from bench.queueing import NODE
from bench.queueing_baselines import BASELINES
from intertie.base.values import changed
from intertie.model.pool import NodeCapability, ResourceRequest
from intertie.model.spec import Priority
from intertie.rules.scheduling.order import OrderMode, OrderPolicy
from intertie.rules.scheduling.settings import QueuePolicy
from regional.domain.scheduler.interface import ClusterState, SchedulingPlan
from regional.domain.scheduler.search import FoundPlacement, Search
from tests.support.regional import gpus

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
ONE_NODE = {"n1": changed(NODE, devices=gpus(8))}
GPU = ResourceRequest(cpu=100, memory=1 << 30, disk=1, devices=1)
WHOLE_NODE = changed(GPU, devices=8)


def jobs(
    project: str, count: int, work_ms: int, *, every_ms: int = 0, **more: Any
) -> list[JobSpec]:
    first = changed(JobSpec(name="", submit_ms=0, work_ms=work_ms, resources=GPU), **more)
    times = (first.submit_ms + number * every_ms for number in range(count))
    return [changed(first, project=project, submit_ms=at_ms) for at_ms in times]


@dataclass
class Devices:
    """The mean number of devices that each project holds between two times."""

    since_ms: int
    until_ms: int
    mean: dict[str, float] = field(default_factory=dict)

    def observe(self, state: ClusterState, _plan: SchedulingPlan, until_ms: int, /) -> None:
        span_ms = max(0, min(until_ms, self.until_ms) - max(state.now_ms, self.since_ms))
        part, shares = span_ms / (self.until_ms - self.since_ms), state.running.shares
        for project in shares.projects:
            self.mean[project] = self.mean.get(project, 0.0) + part * shares.rate(project)


def run(
    workload: Sequence[JobSpec],
    *observers: Devices,
    nodes: Mapping[str, NodeCapability] = ONE_NODE,
    mode: OrderMode = OrderMode.SHORT_FIRST,
) -> list[JobResult]:
    named = [changed(job, name=f"{number:05}") for number, job in enumerate(workload)]
    return Simulation(nodes, named, QueuePolicy(order=OrderPolicy(mode=mode))).run(observers)


def preemptions(results: Sequence[JobResult]) -> Counter[str]:
    return Counter(each.spec.project for each in results for _ in range(each.runs - 1))


@pytest.mark.parametrize("mode", OrderMode)
@pytest.mark.parametrize(
    ("request_", "count", "more"),
    [
        (GPU, 8, {"interruptible": True}),
        (GPU, 8, {"priority": Priority.OPPORTUNISTIC}),
        (changed(GPU, sharing="project", fraction=500), 16, {"interruptible": True}),
        (changed(GPU, devices=0, cpu=8_000), 8, {"interruptible": True}),
    ],
    ids=["devices", "opportunistic", "fractions", "cores"],
)
def test_project_gets_its_share_back_after_the_minimum_run_time(
    mode: OrderMode, request_: ResourceRequest, count: int, more: dict[str, Any]
) -> None:
    light = jobs("light", count, DAY, resources=request_, **more)
    heavy = jobs("heavy", count, DAY, resources=request_, weight=7, submit_ms=MINUTE, **more)
    early, late = Devices(0, 10 * MINUTE), Devices(11 * MINUTE, 12 * HOUR)
    # A node would keep most of its cores for its free devices.
    nodes = ONE_NODE if request_.devices else {"n1": changed(ONE_NODE["n1"], devices=())}
    run(light + heavy, early, late, mode=mode, nodes=nodes)
    assert early.mean == pytest.approx({"light": 8, "heavy": 0})
    assert late.mean == pytest.approx({"light": 1, "heavy": 7}, abs=0.05)


def test_other_hardware_does_not_hide_an_unfair_share() -> None:
    nodes = ONE_NODE | {"cpu": changed(NODE, cpu=800_000, devices=())}
    workload = jobs("cpu", 8, DAY, resources=changed(GPU, devices=0, cpu=100_000))
    workload += jobs("a", 8, DAY, interruptible=True) + jobs("b", 8, DAY, submit_ms=MINUTE)
    run(workload, held := Devices(HOUR, 12 * HOUR), nodes=nodes)
    assert held.mean["b"] == pytest.approx(4)


def pool(nodes: int) -> dict[str, NodeCapability]:
    return {f"n{number}": ONE_NODE["n1"] for number in range(nodes)}


@pytest.mark.parametrize("victim", [GPU, WHOLE_NODE], ids=["small runs", "large runs"])
@pytest.mark.parametrize("interruptible", [True, False])
@pytest.mark.parametrize(
    ("request_", "count"),
    [
        (changed(GPU, devices=0, memory=NODE.memory), 4),
        (changed(GPU, memory=NODE.memory), 4),
        (changed(GPU, devices=0, disk=NODE.disk), 4),
        (changed(GPU, nodes=4), 1),
    ],
    ids=["memory", "device and memory", "disk", "thin gang"],
)
def test_small_request_cannot_clear_the_pool(
    victim: ResourceRequest, interruptible: bool, request_: ResourceRequest, count: int
) -> None:
    workload = jobs("a", 32 // victim.devices, DAY, resources=victim, interruptible=True)
    workload += jobs(
        "sly", count, DAY, resources=request_, submit_ms=HOUR, interruptible=interruptible
    )
    run(workload, held := Devices(2 * HOUR, 12 * HOUR), nodes=pool(4))
    assert held.mean["a"] > 15.5


@pytest.mark.parametrize(
    ("weight", "devices", "starts"), [(1, 6, True), (1, 7, False), (7, 8, True)]
)
def test_default_task_preempts_only_a_little_beyond_its_share(
    weight: int, devices: int, starts: bool
) -> None:
    large = changed(GPU, devices=devices)
    workload = jobs("b", 1, DAY, resources=large, weight=weight, submit_ms=HOUR)
    result, *_ = run(workload + jobs("a", 8, DAY, interruptible=True))
    assert (result.waited_ms < HOUR) is starts


def test_long_checkpoint_interval_does_not_keep_the_pool() -> None:
    workload = jobs("light", 8, DAY, interruptible=True, checkpoint_ms=30 * DAY)
    workload += jobs("heavy", 8, DAY, weight=7, submit_ms=MINUTE)
    run(workload, held := Devices(2 * HOUR, 12 * HOUR))
    assert held.mean == pytest.approx({"light": 1, "heavy": 7})


def test_nearly_idle_project_does_not_remove_the_guarantee_of_others() -> None:
    workload = jobs("idle", 1, 2 * DAY, weight=100, resources=changed(GPU, devices=0))
    workload += jobs("a", 32, DAY) + jobs("b", 32, DAY, submit_ms=DAY, interruptible=True)
    workload += jobs("a", 32, DAY, submit_ms=DAY + HOUR)
    run(workload, held := Devices(DAY + 2 * HOUR, DAY + 9 * HOUR), nodes=pool(4))
    assert held.mean["a"] > 6.9


def test_share_given_as_memory_counts_as_its_part_of_a_device() -> None:
    eighth = changed(GPU, sharing="none", device_memory=gpus(1)[0].memory // 8)
    workload = jobs("modest", 16, DAY, resources=eighth, interruptible=True)
    assert not preemptions(run(workload + jobs("other", 8, DAY, submit_ms=HOUR)))


def test_preempted_gang_does_not_reserve_devices_against_a_project_below_its_share() -> None:
    gang = changed(WHOLE_NODE, nodes=2)
    workload = jobs("third", 1, HOUR, submit_ms=2 * HOUR)
    workload += jobs("light", 1, DAY, resources=gang, interruptible=True)
    workload += jobs("heavy", 1, DAY, resources=changed(gang, devices=7), weight=7, submit_ms=HOUR)
    assert run(workload, nodes=pool(2))[0].waited_ms == 0


def test_request_for_scarce_hardware_does_not_change_the_order_of_other_projects() -> None:
    rare = changed(NODE, devices=(changed(gpus(1)[0], model="rare"),))
    common = changed(WHOLE_NODE, device_models=(gpus(1)[0].model,))
    workload = jobs("short", 1, MINUTE, resources=common, timeout_ms=MINUTE, submit_ms=3 * HOUR)
    workload += jobs("long", 1, DAY, resources=common, submit_ms=3 * HOUR - 1)
    workload += jobs("short", 1, 30 * MINUTE, resources=common)
    workload += jobs("busy", 1, 4 * HOUR, resources=common, submit_ms=1)
    workload += jobs("busy", 1, 2 * DAY, resources=common)
    workload += jobs("sly", 2, DAY, resources=changed(GPU, device_models=("rare",)))
    assert run(workload, nodes=pool(2) | {"rare": rare})[0].waited_ms < 2 * HOUR


def test_many_hopeless_requests_get_a_part_of_each_pass_and_do_not_block_a_later_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    searches: Counter[int] = Counter()
    search = Search.run

    def count(self: Search) -> FoundPlacement | None:
        searches[self.state.now_ms] += 1
        return search(self)

    monkeypatch.setattr(Search, "run", count)
    workload = jobs("sly", 1, MINUTE, submit_ms=11 * MINUTE + 1, interruptible=True)
    workload += jobs("a", 400, 12 * MINUTE, interruptible=True)
    for extra in range(100):
        gang = changed(WHOLE_NODE, nodes=49, memory=GPU.memory + extra)
        workload += jobs("sly", 1, 1, resources=gang, submit_ms=11 * MINUTE)
    assert run(workload, nodes=pool(50))[0].waited_ms < 20_000
    assert 0 < searches[11 * MINUTE] < 30


def test_earlier_usage_does_not_cost_the_nominal_share() -> None:
    workload = jobs("a", 8, DAY) + jobs("b", 8, DAY, submit_ms=DAY, interruptible=True)
    workload += jobs("a", 8, DAY, submit_ms=DAY + HOUR)
    run(workload, held := Devices(DAY + 2 * HOUR, DAY + 9 * HOUR))
    assert held.mean == pytest.approx({"a": 4, "b": 4})


def test_jobs_that_need_the_whole_pool_take_turns_by_weight() -> None:
    workload = jobs("light", 8, 9 * DAY, interruptible=True)
    more = {"weight": 7, "submit_ms": MINUTE, "interruptible": True}
    workload += jobs("heavy", 1, 3 * DAY, resources=WHOLE_NODE, **more)
    results = run(workload, held := Devices(0, 3 * DAY))
    assert 5.5 < held.mean["heavy"] < 7.5
    assert max(each.runs for each in results) <= 14


@pytest.mark.parametrize("own", [1, 4])
def test_project_within_its_nominal_share_is_not_preempted(own: int) -> None:
    workload = jobs("modest", own, DAY, interruptible=True)
    workload += jobs("greedy", 200, 5 * MINUTE, submit_ms=8 * HOUR, interruptible=True)
    assert not preemptions(run(workload))


def test_default_tasks_are_not_preempted_for_fair_share() -> None:
    assert not preemptions(run(jobs("a", 8, DAY) + jobs("b", 8, DAY, weight=7, submit_ms=1)))


def test_equal_projects_do_not_fight_over_the_odd_device() -> None:
    workload = [job for name in "abc" for job in jobs(name, 3, DAY, interruptible=True)]
    # Only the three jobs of the project that has two devices take turns.
    assert set(preemptions(run(workload))) == {"c"}


@pytest.mark.parametrize("project", ["long", "other"])
@pytest.mark.parametrize("saves", [True, False])
def test_one_job_is_preempted_only_a_few_times(project: str, saves: bool) -> None:
    workload = jobs("long", 1, DAY, resources=WHOLE_NODE, interruptible=True, saves_on_exit=saves)
    workload += jobs(project, 300, MINUTE, submit_ms=MINUTE, every_ms=15 * MINUTE)
    assert 4 < run(workload)[0].runs <= 13


@pytest.mark.parametrize(("mode", "first"), [("short_first", "eval"), ("arrival", "train")])
def test_history_of_a_name_orders_the_queue(mode: str, first: str) -> None:
    workload = []
    for name, work_ms in (("train", 5 * HOUR), ("eval", MINUTE)):
        workload += jobs("a", 2, work_ms, resources=WHOLE_NODE, task_name=name, every_ms=DAY)
    workload += jobs("a", 1, HOUR, resources=WHOLE_NODE, submit_ms=DAY - MINUTE)
    later = [each for each in run(workload, mode=OrderMode(mode)) if each.spec.submit_ms == DAY]
    assert min(later, key=lambda each: each.waited_ms).spec.task_name == first


def test_equal_jobs_keep_their_order_while_the_prediction_changes() -> None:
    results = run(jobs("a", 50, 1_000, resources=WHOLE_NODE, every_ms=100))
    ends = [each.ended_ms or 0 for each in results]
    assert ends == sorted(ends)


def test_large_job_ages_past_a_stream_of_small_ones() -> None:
    workload = jobs("a", 1, HOUR, resources=WHOLE_NODE, submit_ms=5 * MINUTE)
    workload += jobs("a", 1_000, MINUTE, every_ms=8_000)
    assert 30 * MINUTE < run(workload)[0].waited_ms < 65 * MINUTE


@pytest.mark.parametrize(
    "trick", [{}, {"timeout_ms": 16 * MINUTE}, {"deadline_ms": 1}, {"interruptible": True}], ids=str
)
def test_splitting_and_renaming_gain_nothing_beyond_the_share(trick: dict[str, Any]) -> None:
    split = jobs("sly", 400, 15 * MINUTE, **trick)
    workload = [changed(job, task_name=str(number)) for number, job in enumerate(split)]
    workload += jobs("a", 40, 3 * HOUR, submit_ms=1) + jobs("b", 40, 3 * HOUR, submit_ms=1)
    run(workload, held := Devices(0, DAY))
    assert held.mean["sly"] < 1.1 * 8 / 3


@pytest.mark.parametrize(
    ("baseline", "waits_h"),
    [
        ("easy", [0, 9, 11, 0]),
        ("fewest_gpus", [0, 21, 0, 7]),
        ("sjf", [0, 21, 0, 7]),
        ("sjf_no_shares", [0, 21, 0, 7]),
    ],
)
def test_baselines_on_a_worked_example(baseline: str, waits_h: list[int]) -> None:
    workload = []
    for at_h, (devices, hours) in enumerate([(4, 10), (8, 3), (4, 20), (4, 7)]):
        request = changed(GPU, devices=devices)
        workload += jobs("a", 1, hours * HOUR, submit_ms=at_h * HOUR, resources=request)
    assert [each.waited_ms / HOUR for each in BASELINES[baseline](workload, 1).run()] == waits_h
