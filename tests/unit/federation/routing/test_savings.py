"""When a running task moves to a cheaper or greener region, and when it stays."""

import math
from typing import Any

import pytest

from federation.config import TimingSection
from federation.domain.effects import SendAssignment
from federation.domain.routing.prices import Prices
from federation.domain.routing.scheduling_class import may_move
from federation.domain.routing.score import assumed_offer
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.formats.specfile import spec_from_dict
from intertie.model.grid import GridData, GridPoint
from intertie.model.meters import EGRESS_METER
from intertie.model.money import Money
from intertie.model.spec import Kind
from intertie.model.states import Outcome, Party, RunState, WaitReason
from intertie.model.task import CheckpointRef, Task, Wait
from intertie.model.token import Token
from serverlib.model.federation_session import CancelRun, OfferRequest
from tests.support.federation import CoreHarness, all_of, make_node_class, messages

PLACES = {"east": "CN/CN-JS", "west": "CN/CN-GZ"}
SPEC = {
    "run": {"command": ["true"]},
    "objective": "carbon",
    "estimate": {"duration": "10h"},
    "tolerance": {"interruptible": True, "max_attempts": 1},
}


def tariff(core_hour: str, egress: str = "0") -> PriceList:
    rates = {"cpu.held_core_ms": core_hour, EGRESS_METER: egress}
    money = {meter: Money.parse("EUR", text) for meter, text in rates.items()}
    return PriceList(f"{core_hour}-{egress}", "EUR", 2, money)


class TwoRegions:
    """Tasks run in `east`, at 600 g. Then `west` joins with 100 g and the price `west`."""

    def __init__(
        self,
        count: int = 1,
        west: str = "0.5",
        egress: str = "0",
        delay: str = "10m",
        **fields: Any,
    ) -> None:
        timing = TimingSection.model_validate({"savings_delay": delay}).as_timing()
        timing = changed(timing, summary_max_age_ms=10**9, inventory_interval_ms=10**9)
        self.harness = harness = CoreHarness(timing=timing)
        harness.core.router.prices = Prices(tariff("1", egress), {"west": tariff(west)})
        self.connect("east", 600)
        self.tasks = [harness.run_task(spec_from_dict(SPEC | fields), "east") for _ in range(count)]
        self.connect("west", 100)

    def connect(self, region: str, grams: float) -> None:
        self.harness.connect(region, jurisdiction=PLACES[region])
        self.publish(region, grams)

    def publish(self, region: str, grams: float, until_ms: int = 1 << 50) -> None:
        grid = GridData((GridPoint(0, until_ms, grams),))
        nodes = make_node_class(tags={"links": "true", "task_network": "filtered"})
        self.harness.send_summary(region, jurisdiction=PLACES[region], grid=grid, classes=(nodes,))

    def save(self, task: Task) -> list[object]:
        task, now_ms = self.harness.task(task), self.harness.clock.now().utc_ms
        token = Token(task.epoch, 1)
        ref = CheckpointRef(
            step=now_ms, manifest="a" * 64, size=1, token=token, committed_ms=now_ms
        )
        started_ms = task.runs[-1].assigned_ms
        return self.harness.update(
            task, RunState.RUNNING, task.region, checkpoint=ref, started_ms=started_ms
        )

    def run(self, minutes: int, free: int = 8) -> list[CancelRun]:
        """Let the tasks save every 5 minutes, and return the first requests to stop them."""
        for _ in range(minutes // 5):
            effects = self.harness.advance(300)
            saved = [effect for task in self.tasks for effect in self.save(task)]
            for region, request in messages(saved, OfferRequest):
                effects += self.harness.offer(request, region, units_now=free)
            if cancels := messages(effects, CancelRun):
                return [cancel for _, cancel in cancels]
        return []

    def evict(self) -> Task:
        assert self.run(30)
        self.harness.end(self.tasks[0], Outcome.EVICTED, region="east", cause=Party.SUBMITTER)
        return self.tasks[0]

    def place(self, region: str) -> None:
        self.harness.advance(0.5)
        assert self.harness.place(region)

    def explain(self) -> str:
        return "\n".join(self.harness.core.running_moves.explain(self.harness.task(self.tasks[0])))


@pytest.mark.parametrize(("objective", "saving"), [("carbon", "83%"), ("cost", "50%")])
def test_a_task_moves_without_using_an_attempt(objective: str, saving: str) -> None:
    two = TwoRegions(objective=objective)
    task = two.evict()
    two.place("west")
    assert two.harness.task(task).attempts == 1
    assert f"run 1 left east, because west saves {saving} in the next 6h" in two.explain()


def test_a_new_leader_completes_the_move() -> None:
    two = TwoRegions()
    two.evict()
    two.harness.restart()
    two.connect("east", 600)
    two.connect("west", 100)
    two.place("west")


def test_a_long_copy_does_not_turn_back_but_a_full_destination_does() -> None:
    two = TwoRegions()
    task, harness = two.evict(), two.harness
    two.place("west")
    for reason, withdrawals in ((WaitReason.CHECKPOINT, 0), (WaitReason.QUEUED_IN_REGION, 1)):
        harness.update(task, RunState.QUEUED, "west", wait=Wait(reason=reason))
        for _ in range(40):
            harness.advance(0.5)
            harness.place("east")
        assert ("west" in dict(messages(harness.effects, CancelRun))) == withdrawals


def test_hysteresis() -> None:
    two = TwoRegions()
    for grams in (100, 600) * 5:
        two.publish("west", grams)
        assert not two.run(5)
    two.publish("west", 100)
    two.evict()
    two.place("west")
    two.publish("east", 10)
    assert not two.run(60)
    assert two.run(30)


def test_no_more_tasks_move_than_fit() -> None:
    two = TwoRegions(count=6)
    assert not two.run(30, free=0)
    assert len(two.run(30, free=2)) == 2


def test_a_declined_move_is_not_shown_as_one() -> None:
    two = TwoRegions()
    assert two.run(30)
    two.harness.advance(600)
    two.harness.end(two.tasks[0], Outcome.EVICTED, region="east")
    assert not two.explain()


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"tolerance": {}}, ""),
        ({"objective": "time"}, ""),
        ({"delay": "0s"}, ""),
        ({"objective": "cost", "west": "0.9"}, "no region that it may use"),
        ({"residency": {"within": ["CN/CN-JS"]}}, "no region that it may use"),
        ({"placement": {"prefer": ["east"]}}, "no region that it may use"),
        ({"checkpoint": {"size": "2TiB"}}, "cost of moving"),
        ({"objective": "cost", "egress": "2", "checkpoint": {"size": "1GiB"}}, "cost of moving"),
        ({"estimate": {"duration": "22m"}}, "end soon"),
        ({"tolerance": {"interruptible": True, "deadline": "12h"}}, "deadline"),
        ({"west": "1.001", "budget": {"total": "10.01 EUR"}}, "budget.total"),
    ],
)
def test_reasons_to_stay(fields: dict[str, Any], reason: str) -> None:
    two = TwoRegions(**fields)
    assert not two.run(40)
    assert reason in two.explain()


@pytest.mark.parametrize(("grams", "until_ms"), [(100, 1), (-1, 1 << 50), (math.nan, 1 << 50)])
def test_stale_or_absurd_data_attracts_nothing(grams: float, until_ms: int) -> None:
    two = TwoRegions()
    two.publish("west", grams, until_ms)
    assert not two.run(40)
    router, now = two.harness.core.router, two.harness.clock.now()
    group = router.classes.of(spec_from_dict(SPEC))
    offers = [(region, assumed_offer(0)) for region in ("west", "east")]
    assert router.scorer(group, router.facts(now)).rank(offers)[0].region == "east"
    assert router.verdicts(group, now)[1].grid_problem.startswith("grid data unknown")


@pytest.mark.parametrize("objective", ["cost", "carbon"])
@pytest.mark.parametrize(
    ("cpu", "max_rtt", "reason"),
    [(0.02, "0s", ""), (4, "0s", "tasks that connect to it"), (0.02, "5ms", "linked tasks")],
)
def test_a_hub_considers_its_workers(objective: str, cpu: float, max_rtt: str, reason: str) -> None:
    two = TwoRegions(objective=objective, resources={"cpu": 0.02})
    worker = {
        "run": SPEC["run"],
        "resources": {"cpu": cpu},
        "placement": {"only": ["east"]},
        "connect": [{"task": two.tasks[0].id, "port": 1, "max_rtt": max_rtt}],
    }
    two.harness.run_task(spec_from_dict(worker), "east")
    assert bool(two.run(40)) == (not reason)
    assert reason in two.explain()


def test_fewer_cores_are_no_saving_without_speeds() -> None:
    variants = [{"resources": {"cpu": cpu}} for cpu in (4, 1)]
    two = TwoRegions(
        objective="cost",
        west="2",
        run={"command": ["true"], "variants": variants},
        checkpoint={"portable": True},
        budget={"per_hour": "5 EUR"},  # The west can run only the small variant.
    )
    assert not two.run(40)


def test_a_workspace_never_moves() -> None:
    assert not may_move(changed(spec_from_dict(SPEC), kind=Kind.WORKSPACE))


def test_a_new_task_tries_other_regions_before_it_preempts_in_the_greenest() -> None:
    harness = TwoRegions(count=0).harness
    harness.submit(spec_from_dict(SPEC))
    request = dict(messages(harness.advance(0.001), OfferRequest))["west"]
    harness.offer(request, "west", units_now=0, expected_wait_ms=5_000, preempts=1)
    (assignment,) = all_of(harness.offer(request, "east"), SendAssignment)
    assert assignment.task.region == "east"
