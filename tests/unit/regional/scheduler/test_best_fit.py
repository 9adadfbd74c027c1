"""The default scheduler, called directly with a hand-built cluster state."""

from dataclasses import replace

from intertie.model.lending import Lending, Quantity
from intertie.model.pool import ResourceRequest
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.token import Epoch, Token
from intertie.ports import NS_PER_MS
from intertie.values import changed
from regional.domain.admission.lending_rules import Quota
from regional.domain.runs.run import RegionRun, RunRequest, ranks_of
from regional.domain.scheduler.best_fit import BestFitScheduler
from regional.domain.scheduler.interface import (
    ClusterState,
    GangBlocked,
    PlaceRun,
    Plan,
)
from regional.domain.scheduler.placement import Placer
from regional.domain.scheduler.queue import RunQueue
from regional.domain.scheduler.resources import Claim, Hardware, NodeResources
from tests.support.regional import CAPABILITY, gpus, present, task_name

HOLD_MS = 1_000
SCHEDULER = BestFitScheduler(HOLD_MS)


def _node(node_id: str, free_cpu: int = 4_000, devices: int = 0) -> NodeResources:
    hardware = Hardware.of(node_id, changed(CAPABILITY, devices=gpus(devices)), {})
    used = ResourceRequest(cpu=CAPABILITY.cpu - free_cpu, memory=0, disk=0)
    return NodeResources(hardware, [Claim(used, "p")])


def _run(
    age: int, cpu: int, *, nodes: int = 1, devices: int = 0, native: bool = False
) -> RegionRun:
    request = RunRequest(
        spec=TaskSpec(run=RunSpec(command=("x",))),
        resources=ResourceRequest(cpu=cpu, memory=1, disk=1, nodes=nodes, devices=devices),
        queued_ms=100 - age,
    )
    token = Token(Epoch(1, 1), 0)
    return RegionRun(task=task_name(age), project="p", token=token, native=native, request=request)


def _state(nodes: list[NodeResources], *runs: RegionRun) -> ClusterState:
    queue = RunQueue()
    for run in runs:
        queue.sync(list(ranks_of(run)))
    by_key = {run.key: run for run in runs}
    free, capacity = Placer(), Placer()
    for node in nodes:
        free.put(node.id, node)
        capacity.put(node.id, NodeResources(node.hardware))
    return ClusterState(now_ns=0, nodes=free, capacity=capacity, queue=queue.classes, runs=by_key)


def _placed(plan: Plan) -> list[str]:
    return [decision.run_key for decision in plan.decisions if isinstance(decision, PlaceRun)]


def test_plan_accounts_for_its_own_placements() -> None:
    first, second, third = (_run(age, 1_000, devices=1) for age in (3, 2, 1))
    plan = SCHEDULER.schedule(_state([_node("n1", devices=2)], third, first, second))
    placed = [(d.run_key, d.ranks[0].devices) for d in plan.decisions if isinstance(d, PlaceRun)]
    assert placed == [(first.key, (0,)), (second.key, (1,))]


def test_scheduling_leaves_the_state_unchanged() -> None:
    state = _state(
        [_node("n1"), _node("n2")], _run(3, 3_000), _run(2, 3_000, nodes=2), _run(1, 500)
    )
    state = replace(state, quota=Quota(Lending(), Quantity(cpu=99_000, memory=99), Quantity(), {}))
    before = dict(state.nodes.nodes)
    plan = SCHEDULER.schedule(state)
    assert plan.decisions
    assert state.nodes.nodes == before
    assert SCHEDULER.schedule(state) == plan


def test_native_run_goes_first_and_is_exempt_from_the_quota() -> None:
    old, young, native = _run(3, 1_000), _run(2, 1_000), _run(1, 2_000, native=True)
    quota = Quota(Lending(), Quantity(cpu=1_000, memory=99), Quantity(), {})
    state = replace(_state([_node("n1")], old, young, native), quota=quota)
    assert _placed(SCHEDULER.schedule(state)) == [native.key, old.key]


def test_gang_reservation_alternates_with_backfill() -> None:
    gang, small = _run(2, 3_000, nodes=2), _run(1, 2_000)
    state = _state([_node("n1"), _node("n2", free_cpu=1_000)], gang, small)
    plan = SCHEDULER.schedule(state)
    assert plan.decisions == (GangBlocked(gang.key, free=1, eligible=2),)
    change_ns = present(plan.reservation).next_change_ns
    assert change_ns == HOLD_MS * NS_PER_MS
    later = replace(state, now_ns=change_ns, reservation=plan.reservation)
    assert _placed(SCHEDULER.schedule(later)) == [small.key]
