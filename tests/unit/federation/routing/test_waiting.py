"""The cost of waiting follows the changes in the regions, and not the length of the queue."""

import random
from dataclasses import dataclass, field

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.offers.rounds import MAX_OUTSTANDING_OFFERS
from federation.domain.offers.waiting.budget import BURST_ROUNDS
from intertie.base.values import changed
from intertie.model.spec import Accelerators, Placement, Resources, RunSpec, TaskSpec
from intertie.model.states import TaskState, WaitReason
from intertie.model.task import Task
from intertie.model.units import MINUTE_MS
from serverlib.model.federation_session import OfferRequest
from tests.support.federation import (
    TIMING,
    CoreHarness,
    all_of,
    make_gpu_class,
    make_spec,
    messages,
    present,
)

NO_SWEEP = changed(TIMING, sweep_interval_ms=10**9)


@dataclass
class GpuRegions:
    """Regions with plenty of CPU, and with `free` GPUs on one node. They have no queue."""

    harness: CoreHarness
    free: dict[str, int]
    reported: dict[str, int] = field(default_factory=dict)
    """What a region's summaries show instead of the truth."""
    silent: tuple[str, ...] = ()
    requests: list[OfferRequest] = field(default_factory=list)
    started: list[str] = field(default_factory=list)
    _seen: int = 0

    def __post_init__(self) -> None:
        for region in self.free:
            self.harness.open_session(region)
        self.run(0.2)

    def run(self, seconds: float, step_s: float = 0.05) -> int:
        """Send a summary at every step, and return the number of offer requests."""
        before = len(self.requests)
        for _ in range(round(seconds / step_s)):
            for region, free in self.free.items():
                blocks = {self.reported.get(region, free): 1}
                classes = (changed(make_gpu_class(), free_blocks=blocks),)
                self.harness.send_summary(region, classes=classes)
            self.harness.advance(step_s)
            new = self.harness.effects[self._seen :]
            self._seen = len(self.harness.effects)
            self._answer(messages(new, OfferRequest))
        return len(self.requests) - before

    def _answer(self, requests: list[tuple[str, OfferRequest]]) -> None:
        unheld = dict(self.free)
        for region, request in requests:
            self.requests.append(request)
            if region in self.silent:
                continue
            devices = request.resource_requests[0].devices
            units = int(devices <= unheld[region])
            unheld[region] -= units * devices
            answer = self.harness.offer(request, region, units=units, units_now=units)
            for assigned in all_of(answer, SendAssignment):
                self.free[assigned.task.region] -= devices
                self.started.append(assigned.task.id)


def gpu_spec(gpus: int, memory_mib: int = 100) -> TaskSpec:
    resources = Resources(cpu=100, memory=memory_mib << 20, accelerators=Accelerators(count=gpus))
    return make_spec(resources=resources)


def queue_sizes(harness: CoreHarness, count: int, gpus: tuple[int, ...] = (2, 4)) -> list[Task]:
    rng = random.Random(1)
    return [
        harness.submit(gpu_spec(rng.choice(gpus), mib), project=f"team-{mib % 4}")
        for mib in rng.sample(range(100, 5_000), count)
    ]


def test_only_the_sweep_asks_while_nothing_changes() -> None:
    regions = GpuRegions(CoreHarness(), {"eu": 0})
    tasks = queue_sizes(regions.harness, 300)
    assert regions.run(10) < 100, "most classes need no first round either"
    assert 40 <= regions.run(10) <= 51
    assert {present(regions.harness.wait_of(t)).reason for t in tasks} == {WaitReason.NO_CAPACITY}


def test_a_freed_gpu_goes_to_the_first_task_that_fits_after_a_few_requests() -> None:
    regions = GpuRegions(CoreHarness(timing=NO_SWEEP), {"eu": 0})
    queue_sizes(regions.harness, 300)
    regions.run(3)
    first = regions.harness.submit(gpu_spec(1, 900))
    regions.run(0.1)
    regions.harness.submit(gpu_spec(1, 800))
    regions.run(2)
    regions.free["eu"] = 1
    assert regions.run(1) <= 12
    assert regions.started == [first.id]
    assert regions.harness.core.offers.sweep_starts == 0


def test_resources_that_a_region_keeps_back_do_not_make_every_class_ask() -> None:
    regions = GpuRegions(CoreHarness(timing=NO_SWEEP), {"eu": 0})
    queue_sizes(regions.harness, 300)
    regions.run(3)
    regions.reported["eu"] = 4
    assert regions.run(3) <= 25


def test_the_sweep_finds_a_hidden_change_keeps_the_order_and_is_counted() -> None:
    regions = GpuRegions(CoreHarness(), {"eu": 0}, reported={"eu": 0})
    regions.harness.submit(gpu_spec(2))
    regions.run(1)
    shorter = regions.harness.submit(gpu_spec(1))
    regions.run(1)
    regions.free["eu"] = 2
    regions.run(7)
    assert not regions.started
    regions.run(3)
    assert regions.started == [shorter.id], "it is ahead, although the other was swept first"
    assert regions.harness.core.offers.sweep_starts == 1


def test_a_change_every_millisecond_costs_few_requests() -> None:
    regions = GpuRegions(CoreHarness(), {"eu": 0})
    queue_sizes(regions.harness, 100)
    regions.run(3)
    requests = 0
    for number in range(1_000):
        regions.reported["eu"] = number % 2
        requests += regions.run(0.001, step_s=0.001)
    assert requests <= 40


def test_a_project_over_its_budget_does_not_delay_another() -> None:
    regions = GpuRegions(CoreHarness(), {"eu": 0}, reported={"eu": 8})
    for number in range(400):  # No refusal says anything about a later one, which is shorter.
        run = RunSpec(command=("true",), timeout=(1_000 - number) * MINUTE_MS)
        regions.harness.submit(changed(gpu_spec(1, 100 + number), run=run), project="flood")
    assert regions.run(2) <= BURST_ROUNDS + 2 * 50
    other = regions.harness.submit()
    regions.run(0.05)
    assert regions.started == [other.id]


def test_a_burst_never_leaves_out_a_region_that_answers() -> None:
    harness = CoreHarness()
    harness.connect("eu")
    harness.connect("us")
    for number in range(2 * MAX_OUTSTANDING_OFFERS):
        only_eu = make_spec(
            resources=Resources(cpu=100 + number), placement=Placement(only=("eu",))
        )
        harness.submit(only_eu, project=f"team-{number % 8}")
    assert len(messages(harness.advance(0.001), OfferRequest)) >= MAX_OUTSTANDING_OFFERS
    harness.submit()
    assert {region for region, _ in messages(harness.advance(0.001), OfferRequest)} == {"eu", "us"}


def test_a_silent_region_does_not_block_the_others() -> None:
    regions = GpuRegions(CoreHarness(), {"eu": 0, "us": 0}, silent=("us",))
    tasks = [regions.harness.submit(make_spec(resources=Resources(cpu=n))) for n in range(100, 200)]
    regions.run(5)
    assert {regions.harness.state(task) for task in tasks} == {TaskState.ASSIGNED}


@pytest.mark.parametrize("count", [1, 100])
def test_the_wait_reason_follows_the_loss_of_a_region_without_a_round(count: int) -> None:
    regions = GpuRegions(CoreHarness(timing=NO_SWEEP), {"eu": 0})
    task = queue_sizes(regions.harness, count)[-1]
    regions.run(1)
    assert present(regions.harness.wait_of(task)).reason is WaitReason.NO_CAPACITY
    regions.harness.disconnect("eu")
    assert present(regions.harness.wait_of(task)).reason is WaitReason.STALE
