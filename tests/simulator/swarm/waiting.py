"""Seeds in which one event lets a task start, beside a queue of tasks that cannot (L10).

Each seed has one kind of event. The sweep is off unless the event is invisible, because it would
hide a missing wake-up. Some seeds also lose summaries, or flood the federation with them.
"""

import random
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from federation.domain.core import FederationCore
from federation.domain.events import ChangeRegion, PolicyChanged
from intertie.base.values import changed
from intertie.model.lending import Hours, Lending, Quantity
from intertie.model.money import Money
from intertie.model.pool import Summary
from intertie.model.project import ProjectSettings, Quotas
from intertie.model.spec import (
    Accelerators,
    Budget,
    Placement,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
)
from intertie.model.states import RegionState, TaskState
from intertie.rules.residency import Policy, Zone
from regional.domain.core import RegionCore
from regional.domain.events import CreateReclaim, SetLending
from serverlib.model.federation_session import FromRegion, Offer
from tests.simulator.checkers.all import all_checkers
from tests.simulator.checkers.base import CheckerSet, Violation
from tests.simulator.checkers.pool.residency import ResidencyChecker
from tests.simulator.engine.history import TaskStartable
from tests.simulator.engine.loop import MS
from tests.simulator.scenarios.admin_events import return_event
from tests.simulator.services.federation import FEDERATION, read_task
from tests.simulator.services.workload import Behaviour
from tests.simulator.swarm.clients import MIB, Clients
from tests.simulator.swarm.cluster import FEDERATION_TIMING, KILL_MS, LONG_RUNNING_MS, Cluster
from tests.simulator.swarm.generate import SITES
from tests.simulator.swarm.plan import (
    PROJECT,
    ClientRequest,
    NodePlan,
    Plan,
    RegionPlan,
    request_number,
)

EVENT_MS = 4_000
"""The limit after an event. It includes the period of summaries, which is 2 s."""
SWEEP_MS = 15_000
"""The limit if no event tells the federation."""
_LOSS_MS = 3_000
_FLOOD_MS = 1_000
_QUEUE_AT_MS = 4_000
_TARGET, _OTHER = (name for name, _ in SITES[:2])
_NODE = NodePlan(id=f"{_TARGET}-amd", cpu=4_000, devices=2, vendor="amd")
_TASK = TaskSpec(
    run=RunSpec(command=("true",)),
    resources=Resources(
        cpu=1_500, memory=MIB, disk=MIB, accelerators=Accelerators(count=1, vendor=("amd",))
    ),
)


class WaitingRun:
    """One seed. Each method in `OBSTACLES` sets up an obstacle, and returns what removes it."""

    def __init__(self, seed: int) -> None:
        self.kind = kind_of(seed)
        self._rng = rng = random.Random(f"{seed}/waiting")
        self._event_ms = rng.randrange(9_000, 12_000)
        self._within_ms = EVENT_MS
        self._spec = _TASK
        self._requests = 0
        self._is_lost: Callable[[FromRegion], bool] = lambda _: False
        self._summary: Summary | None = None
        checkers = all_checkers(FEDERATION, KILL_MS)
        if self.kind == "policy":  # That checker does not know the zones of a policy.
            checkers = tuple(each for each in checkers if not isinstance(each, ResidencyChecker))
        self._checkers = CheckerSet(checkers)
        timing = FEDERATION_TIMING
        if self.kind != "lost_offers":
            timing = changed(timing, sweep_interval_ms=LONG_RUNNING_MS)
        plan = Plan(seed=seed, regions=self._regions(), delay_ms=rng.choice((1.0, 10.0, 40.0)))
        with patch("tests.simulator.swarm.cluster.FEDERATION_TIMING", timing):
            self._cluster = Cluster(
                plan, self._checkers.observe, lambda *_: Behaviour(duration_ms=LONG_RUNNING_MS)
            )
        self._clients = Clients(self._cluster)

    def _regions(self) -> tuple[RegionPlan, ...]:
        regions = [
            RegionPlan(
                id=name, jurisdiction=place, nodes=(NodePlan(id=f"{name}-1", cpu=1_000, devices=2),)
            )
            for name, place in SITES[: self._rng.randint(2, 3)]
        ]
        target, other = regions[:2]
        if self.kind != "new_node":
            target = replace(target, nodes=(*target.nodes, _NODE))
        if self.kind == "price":
            target = replace(target, price=4)
        elif self.kind == "lending_hour":  # The simulation starts at 08:00 UTC.
            target = replace(target, offset_ms=60_000 - self._event_ms - 100)
        elif self.kind == "spill_after":
            other = replace(other, nodes=(*other.nodes, replace(_NODE, id=f"{_OTHER}-amd")))
        return target, other, *regions[2:]

    def run(self) -> list[Violation]:
        """Simulate the seed, and return the violations."""
        cluster = self._cluster
        region = cluster.memberships[_TARGET]
        send = region.send_to_federation

        def send_unless_lost(message: FromRegion) -> None:
            if isinstance(message, Summary):
                self._summary = message
            if not self._is_lost(message):
                send(message)

        with patch.object(region, "send_to_federation", send_unless_lost):
            self._run_until(2_000)
            remove_obstacle = OBSTACLES[self.kind](self)
            self._run_until(_QUEUE_AT_MS)
            self._fill_queue()
            self._run_until(_QUEUE_AT_MS + self._rng.randrange(2_000))
            number = self._submit(self._spec)
            self._run_until(self._event_ms)
            (id_,) = (each for each in self._clients.tasks if request_number(each) == number)
            task = read_task(cluster.hosts[FEDERATION].disk, id_)
            assert task is not None, "the task was acknowledged"
            assert task.state is TaskState.PENDING, f"{self.kind} does not hold the task back"
            self._disturb()
            cluster.recorder.add(TaskStartable(self._event_ms, id_, self._within_ms, self.kind))
            remove_obstacle()
            self._run_until(self._event_ms + self._within_ms + 1)
        self._checkers.finish(cluster.loop.now_ms)
        return self._checkers.sorted_violations

    def _fill_queue(self) -> None:
        """Queue tasks of many sizes for the other nodes, also in the project of the task."""
        rng = self._rng
        projects = ["one", "two"] if self.kind.startswith("quota") else ["one", "two", PROJECT]
        for _ in range(rng.choice((5, 30, 80))):
            devices = Accelerators(count=rng.randint(1, 2), vendor=("nvidia",))
            resources = Resources(
                cpu=400, memory=rng.randrange(1, 2_000) * MIB, disk=MIB, accelerators=devices
            )
            self._submit(changed(_TASK, resources=resources), rng.choice(projects))

    def _disturb(self) -> None:
        loop = self._cluster.loop
        chance = self._rng.random()
        if chance < 0.2 and self.kind != "lost_offers":
            self._within_ms += _LOSS_MS
            until_ms = loop.now_ms + _LOSS_MS
            self._is_lost = lambda message: isinstance(message, Summary) and loop.now_ms < until_ms
        elif chance > 0.9:
            for at_ms in range(_FLOOD_MS):
                loop.after(at_ms, self._send_other_summary, at_ms)

    def _send_other_summary(self, number: int) -> None:
        assert self._summary is not None, "the region has connected"
        first, *rest = self._summary.classes
        classes = changed(first, free_disk=(1 << 30) + number), *rest
        self._cluster.memberships[_TARGET].send_to_federation(
            changed(self._summary, classes=classes)
        )

    # --- Obstacles -------------------------------------------------------------------------------

    def run_end(self) -> Callable[[], object]:
        """The node and the region's queue are full."""
        numbers = self._fill_node(_TARGET)
        return lambda: self._cancel(numbers)

    def reclaim_end(self) -> Callable[[], object]:
        """The owner has taken the node back. Only the summary shows the end of that."""
        self._lend(Lending(banned_users=("someone",)))
        quantity = Quantity(cpu=_NODE.cpu)
        self._operate(
            CreateReclaim,
            name="all",
            quantity=quantity,
            deadline_ms=1_000,
            for_ms=0,
            reason="requested",
        )
        return lambda: self._request(_TARGET, lambda id_: return_event("all", id_))

    def quota_release(self) -> Callable[[], object]:
        """Another run uses the quota of the project, or of the user."""
        self._set_quota(1_000)
        self._run_until(3_000)
        number = self._submit(_TASK)
        return lambda: self._cancel([number])

    def quota_raise(self) -> Callable[[], object]:
        """The same, until an administrator raises the quota."""
        quotas = Quotas(device_millis=1_000)
        self._send(ClientRequest(kind="project", at_ms=0, settings=ProjectSettings(quotas=quotas)))
        self._run_until(3_000)
        self._submit(_TASK)
        raised = ProjectSettings(quotas=Quotas(device_millis=2_000))
        return lambda: self._send(ClientRequest(kind="project", at_ms=0, settings=raised))

    def price(self) -> Callable[[], object]:
        """The region costs more than the task may pay."""
        self._spec = changed(_TASK, budget=Budget(per_hour=Money("EUR", 2)))
        return lambda: self._send(ClientRequest(kind="tariff", at_ms=0, n=1, region=_TARGET))

    def policy(self) -> Callable[[], object]:
        """The region is outside the task's zone."""
        self._spec = changed(_TASK, residency=Residency(within=("west",)))
        self._set_zone("FR")
        return lambda: self._set_zone(dict(SITES)[_TARGET])

    def lending_hour(self) -> Callable[[], object]:
        """The region lends from 08:01 on its own clock."""
        self._lend(Lending(hours=(Hours(start_minute=8 * 60 + 1),)))
        return lambda: None

    def new_node(self) -> Callable[[], object]:
        """No node has the device."""

        def add() -> None:
            self._cluster.add_node(self._cluster.regions[_TARGET], _NODE)
            self._cluster.hosts[_NODE.id].start()

        return add

    def uncordon(self) -> Callable[[], object]:
        """The region is cordoned."""
        self._set_state(RegionState.CORDONED)
        return lambda: self._set_state(RegionState.ACTIVE)

    def spill_after(self) -> Callable[[], object]:
        """The task prefers a full region for a while."""
        self._fill_node(_OTHER)
        self._event_ms = _QUEUE_AT_MS + 8_000
        self._within_ms += 3_000  # It is submitted and first refused within this time.
        self._spec = changed(_TASK, placement=Placement(prefer=(_OTHER,), spill_after=8_100))
        return lambda: None

    def lost_offers(self) -> Callable[[], object]:
        """The region's offers are lost, for longer than rounds are repeated."""
        self._event_ms += 20_000
        self._within_ms = SWEEP_MS
        loop = self._cluster.loop
        self._is_lost = lambda message: isinstance(message, Offer) and loop.now_ms < self._event_ms
        return lambda: None

    # --- Requests --------------------------------------------------------------------------------

    def _fill_node(self, region: str) -> list[int]:
        whole = changed(_TASK.resources, cpu=_NODE.cpu)
        spec = changed(_TASK, resources=whole, placement=Placement(only=(region,)))
        self._spec = changed(_TASK, resources=whole)
        return [self._submit(spec) for _ in range(3)]

    def _set_quota(self, millis: int) -> None:
        name = self._rng.choice(("device_millis", "user_device_millis"))
        quotas = changed(Quotas(), **{name: millis})
        self._send(ClientRequest(kind="project", at_ms=0, settings=ProjectSettings(quotas=quotas)))

    def _set_zone(self, path: str) -> None:
        policy = Policy(zones=(Zone("west", (path,)),))
        for name in self._cluster.regions:
            core = self._cluster.hosts[name].runtime.core
            assert isinstance(core, RegionCore), "the region is up"
            core.residency.policy = policy
        federation = self._cluster.hosts[FEDERATION]
        assert isinstance(federation.runtime.core, FederationCore), "the federation is up"
        federation.push(PolicyChanged(policy=policy))

    def _set_state(self, to: RegionState) -> None:
        self._request(
            FEDERATION,
            lambda id_: ChangeRegion(
                correlation_id=id_, region=_TARGET, to=to, reason="requested", actor="op"
            ),
        )

    def _lend(self, policy: Lending) -> None:
        self._operate(SetLending, policy=policy, revision=-1)

    def _operate(self, kind: Callable[..., object], **fields: Any) -> None:
        self._request(
            _TARGET,
            lambda id_: kind(
                correlation_id=id_, request_id=f"op{id_}", request_digest="", **fields
            ),
        )

    def _request(self, host: str, make_event: Callable[[int], object]) -> None:
        self._cluster.request(host, 0, make_event, lambda _: None, None)

    def _submit(self, spec: TaskSpec, project: str = PROJECT) -> int:
        return self._send(ClientRequest(kind="submit", at_ms=0, spec=spec, project=project))

    def _cancel(self, numbers: list[int]) -> None:
        for number in numbers:
            self._send(ClientRequest(kind="end", at_ms=0, n=number))

    def _send(self, request: ClientRequest) -> int:
        self._requests += 1
        self._clients.send(self._requests, request)
        return self._requests

    def _run_until(self, at_ms: int) -> None:
        self._cluster.loop.run_until(at_ms * MS)


OBSTACLES: Mapping[str, Callable[[WaitingRun], Callable[[], object]]] = {
    each.__name__: each
    for each in (
        WaitingRun.run_end,
        WaitingRun.reclaim_end,
        WaitingRun.quota_release,
        WaitingRun.quota_raise,
        WaitingRun.price,
        WaitingRun.policy,
        WaitingRun.lending_hour,
        WaitingRun.new_node,
        WaitingRun.uncordon,
        WaitingRun.spill_after,
        WaitingRun.lost_offers,
    )
}


def kind_of(seed: int) -> str:
    """Return the kind of event that a seed has."""
    return list(OBSTACLES)[seed % len(OBSTACLES)]
