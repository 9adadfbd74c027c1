"""Tasks that list nodes, and the CPU and memory that are kept for free devices."""

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from intertie.base.values import changed
from intertie.model.features import declared_features
from intertie.model.lending import Lending
from intertie.model.names import project_of
from intertie.model.pool import NodeCapability
from intertie.model.queueing import QueueInfo
from intertie.model.spec import (
    Accelerators,
    Gang,
    Placement,
    Priority,
    Resources,
    RunSpec,
    TaskSpec,
)
from intertie.model.units import GIB
from intertie.model.validate import resource_requests
from intertie.rules.scheduling.settings import PlacementPolicy
from regional.domain.events import QuarantineNode, ReleaseNode
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.model.federation_session import AssignAck, Offer, OfferRequest, RunClosed
from tests.support.properties import examples
from tests.support.regional import (
    CAPABILITY,
    SITE,
    Region,
    gpus,
    new_region,
    present,
    sent,
    task_name,
)
from tests.unit.regional.scheduler.test_queueing import DAY, lend, start, tasks, wait

PROJECT = project_of(task_name(1))
CPU_NODE = changed(CAPABILITY, cpu=16_000, memory=64 * GIB, features=declared_features())
GPU_NODE = changed(CPU_NODE, devices=gpus(4))
"""A task gets 3 cores and 12 GiB for each device by default, which leaves 4 cores and 16 GiB."""


def job(cores: int = 1, devices: int = 0, gib: int = 1, **more: Any) -> TaskSpec:
    accelerators = Accelerators(count=devices)
    resources = Resources(cpu=cores * 1_000, memory=gib * GIB, disk=GIB, accelerators=accelerators)
    return TaskSpec(run=RunSpec(command=("x",)), resources=resources, **more)


def only(*nodes: str, **more: Any) -> TaskSpec:
    return job(placement=Placement(only_nodes=nodes), **more)


def never(*nodes: str) -> TaskSpec:
    return job(placement=Placement(never_nodes=nodes))


def pool_of(region: Region, **nodes: NodeCapability) -> Region:
    region.connect_federation(lease_ms=30 * DAY)
    for name, capability in nodes.items():
        region.attach(name, capability=capability)
    return region


@pytest.fixture
def home(region: Region) -> Region:
    pool_of(region, w1=CPU_NODE, w2=CPU_NODE, w3=CPU_NODE)
    lend(region, Lending(home_projects=(PROJECT,)))
    return region


def offer(pool: Region, spec: TaskSpec, *, at_home: bool = False) -> Offer:
    request = OfferRequest(
        id="o",
        resource_requests=resource_requests(spec),
        count=20,
        hold_ms=0,
        queue=QueueInfo(project=PROJECT),
        at_home=at_home,
    )
    (answer,) = sent(pool.from_federation(request), Offer)
    return answer


def node_of(pool: Region, spec: TaskSpec, **more: Any) -> str:
    """Assign a run, and return its node, or "" if it is queued."""
    task, _ = pool.assign(spec, **more)
    return pool.run(task).node


# --- listed nodes ---


def test_a_task_waits_for_the_node_that_it_names(home: Region) -> None:
    assert node_of(home, only("W2", cores=16), at_home=True) == "w2"
    assert offer(home, only("w2"), at_home=True).units_now == 0
    assert node_of(home, only("w2"), at_home=True) == ""
    assert node_of(home, never("w1"), at_home=True) == "w3"


def test_a_gang_gets_the_nodes_that_it_names(home: Region) -> None:
    task, _ = home.assign(only("w3", "w2", gang=Gang(nodes=2)), at_home=True)
    assert {rank.node for rank in home.live() if rank.task == task} == {"w2", "w3"}


def test_a_quarantined_node_is_explained_and_used_after_its_release(home: Region) -> None:
    request: dict[str, Any] = {"correlation_id": 1, "request_digest": "d", "node": "w2"}
    request |= {"reason": "repair", "actor": "op"}
    home.handle(QuarantineNode(request_id="q", **request))
    assert "w2 is quarantined" in offer(home, only("w2"), at_home=True).refusal

    home.handle(ReleaseNode(request_id="r", **request))
    assert offer(home, only("w2"), at_home=True).units_now


def test_an_unknown_node_is_reported_with_its_field(home: Region) -> None:
    assert "there is no node w9" in offer(home, only("w9"), at_home=True).refusal
    answer = offer(home, never("w1", "w9"), at_home=True)
    assert answer.units_now
    assert "placement.never_nodes: unknown node w9" in answer.node_warning
    assert not offer(home, never("w1"), at_home=True).node_warning


def test_a_guest_can_neither_choose_nodes_nor_probe_their_names(home: Region) -> None:
    assert offer(home, only("w1")) == offer(home, only("w9"))
    assert not offer(home, only("w1")).units
    assert offer(home, never("w1", "w2", "w3", "w9")) == offer(home, job())
    (ack,) = sent(home.assign(only("w1"))[1], AssignAck)
    assert not ack.accepted
    assert node_of(home, never("w1", "w2", "w3"))


# --- what is kept for free devices ---


@pytest.mark.parametrize("spec", [job(cores=2), job(gib=8)])
def test_cpu_work_leaves_all_devices_usable(region: Region, spec: TaskSpec) -> None:
    pool_of(region, g1=GPU_NODE)
    assert offer(region, spec).units_now == 2
    assert [node_of(region, spec) for _ in range(2)] == ["g1", "g1"]
    assert offer(region, spec).units_now == 0
    queued, _ = region.assign(spec)
    wait(region, 1_500)
    wait(region, 1_500)
    assert "for tasks with accelerators" in present(region.run(queued).wait).detail
    assert [node_of(region, job(3, 1, 12)) for _ in range(4)] == ["g1"] * 4


def test_queued_cpu_work_and_tasks_with_devices_do_not_delay_each_other(region: Region) -> None:
    pool_of(region, g1=GPU_NODE)
    first = start(region, job(4))
    queued, _ = region.assign(job(4))
    start(region, job(5, devices=1))  # This is more than was kept for its device.
    region.report_ended("g1", first)
    assert region.run(queued).node == "g1"


def test_an_operator_can_turn_it_off(region: Region) -> None:
    region.restart(site=changed(SITE, placement=PlacementPolicy(keep_for_devices=False)))
    assert offer(pool_of(region, g1=GPU_NODE), job(2)).units_now == 8


def test_what_a_run_with_devices_does_not_need_goes_to_cpu_work(region: Region) -> None:
    pool_of(region, g1=GPU_NODE)
    start(region, job(4))
    queued, _ = region.assign(job(4))
    start(region, job(1, devices=4))
    wait(region, 1)
    assert region.run(queued).node == "g1"


@pytest.mark.parametrize("blocker", [Priority.OPPORTUNISTIC, Priority.GUARANTEED])
def test_what_a_run_with_devices_does_not_need_goes_to_cpu_work_in_order(
    region: Region, blocker: Priority
) -> None:
    """The first run waits for another node, by preemption or with a reservation."""
    pool_of(region, c1=changed(CPU_NODE, cpu=4_000))
    start(region, job(4, priority=blocker))
    first, _ = region.assign(job(4, priority=Priority.GUARANTEED))
    with_gpus = changed(GPU_NODE, cpu=12_000)  # This leaves 3 cores for runs without devices.
    region.attach("g1", capability=with_gpus)
    last, _ = region.assign(job(4, priority=Priority.OPPORTUNISTIC))
    start(region, job(8, devices=4))
    wait(region, 1)
    assert (region.run(first).node, region.run(last).node) == ("g1", "")


def test_a_task_that_fits_nowhere_else_may_take_a_whole_node(region: Region) -> None:
    assert node_of(pool_of(region, g1=GPU_NODE), job(16)) == "g1"


def test_only_one_such_task_shares_a_node_with_small_ones(region: Region) -> None:
    pool_of(region, g1=GPU_NODE)
    assert [node_of(region, job(cores)) for cores in (1, 5, 5)] == ["g1", "g1", ""]


def test_such_a_task_leaves_the_small_ones_their_part(region: Region) -> None:
    pool_of(region, g1=GPU_NODE)
    assert [node_of(region, job(cores)) for cores in (5, 2, 2, 1)] == ["g1", "g1", "g1", ""]


def test_a_large_task_waits_for_a_node_without_devices_unless_it_is_excluded(
    region: Region,
) -> None:
    pool_of(region, g1=GPU_NODE, c1=CPU_NODE)
    assert [node_of(region, job(16)) for _ in range(2)] == ["c1", ""]
    assert node_of(region, job(16), excluded=("c1",)) == "g1"


def test_cpu_work_preempts_only_runs_that_free_something_for_it(region: Region) -> None:
    pool_of(region, g1=GPU_NODE)
    start(region, job(1, devices=4, priority=Priority.OPPORTUNISTIC))
    start(region, job(4))
    start(region, job(4))
    start(region, job(3))
    victim = start(region, job(4, priority=Priority.OPPORTUNISTIC))
    _, out = region.assign(job(4))
    assert tasks(out, StopRun) == [victim.task]


# --- random histories ---

NODES = {"g1": GPU_NODE, "g2": GPU_NODE, "c1": changed(CPU_NODE, cpu=8_000)}
specs = st.builds(
    job,
    cores=st.sampled_from([1, 2, 4, 6, 10, 16]),
    devices=st.sampled_from([0, 0, 0, 1, 4]),
    gib=st.sampled_from([1, 1, 12, 30]),
    placement=st.sampled_from(
        [Placement(), Placement(only_nodes=("g2",)), Placement(never_nodes=("c1", "g2"))]
    ),
)


class CheckedPool:
    """Checks each start against both rules, without the scheduler's own arithmetic."""

    def __init__(self) -> None:
        self.region = pool_of(new_region(), **NODES)
        lend(self.region, Lending(home_projects=(PROJECT,)))
        self.running: list[tuple[str, StartRun]] = []
        self.has_waited: set[str] = set()

    def deliver(self, out: list[object]) -> None:
        for node in NODES:
            for command in sent(out, StartRun, node=node):
                self._check(node, command)
                self.running.append((node, command))
        self.has_waited.update(run.task for run in self.region.live() if not run.node)

    def end(self, which: int) -> None:
        node, command = self.running.pop(which % len(self.running))
        self.deliver(self.region.report_ended(node, command))
        self.deliver(self.region.from_federation(RunClosed(task=command.task, token=command.token)))

    def _check(self, node: str, new: StartRun) -> None:
        placement = self.region.run(new.task).spec.placement
        allowed = set(placement.only_nodes or NODES) - set(placement.never_nodes)
        assert node in allowed
        others = [command for at, command in self.running if at == node]
        if new.devices or _leaves_enough(node, [*others, new]):
            return
        cpu_runs = [each for each in others if not each.devices]
        small = [each for each in others if each.devices or _leaves_enough(node, [each])]
        if _leaves_enough(node, [*small, new]):
            return  # A run that is too large for the node's rest has taken what was kept.
        if new.task in self.has_waited and _leaves_enough(node, [*cpu_runs, new]):
            return  # Runs with devices may have taken more than their part during its reservation.
        assert not any(_leaves_enough(each, [new]) for each in allowed), "it fits elsewhere"
        assert _leaves_enough(node, cpu_runs), "a second one"


def _leaves_enough(node: str, runs: list[StartRun]) -> bool:
    size = NODES[node]
    free_devices = len(size.devices) - sum(len(run.devices) for run in runs)
    free_cpu = size.cpu - sum(run.cpu for run in runs)
    free_memory = size.memory - sum(run.memory for run in runs)
    return free_cpu >= 3_000 * free_devices and free_memory >= 12 * GIB * free_devices


@settings(max_examples=examples(60), deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(steps=st.lists(st.one_of(specs, specs, st.integers(0, 99)), min_size=5, max_size=25))
def test_every_start_obeys_both_rules_and_every_task_runs(steps: list[TaskSpec | int]) -> None:
    pool = CheckedPool()
    for step in steps:
        if isinstance(step, TaskSpec):
            _, out = pool.region.assign(step, at_home=True)
            assert sent(out, AssignAck)[0].accepted
            pool.deliver(out)
        elif pool.running:
            pool.end(step)
    while pool.running:
        pool.end(0)
    assert not pool.region.live()
