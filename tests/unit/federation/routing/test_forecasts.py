"""A region's forecast lowers its weight and raises the work that a task expects to lose."""

import math

import pytest

from intertie.model.forecast import Pressure
from intertie.model.spec import Accelerators, Resources, TaskSpec
from serverlib.model.federation_session import OfferRequest
from tests.support.federation import CoreHarness, make_gpu_class, make_spec, messages

GPU = make_spec(resources=Resources(accelerators=Accelerators(count=1)))


@pytest.fixture
def two() -> CoreHarness:
    harness = CoreHarness()
    for region in ("busy", "calm"):
        harness.connect(region, classes=(make_gpu_class(),))
    return harness


def report(harness: CoreHarness, **pressures: Pressure) -> None:
    harness.send_summary("busy", classes=(make_gpu_class(),), **pressures)


def weights(harness: CoreHarness, spec: TaskSpec) -> dict[str, float]:
    """Return the weights of the regions that can be sampled, on which both routers must agree."""
    router, now = harness.core.router, harness.clock.now()
    group = router.classes.of(spec)
    sampled = {each.region: each.weight for each in router.sample(group, now).candidates}
    scalar = {v.region: v.factor("weight") for v in router.verdicts(group, now)}
    assert sampled == pytest.approx({region: scalar[region] for region in sampled})
    return sampled


@pytest.mark.parametrize(
    ("saturation", "factor"), [(0.5, 0.6), (math.inf, 0.2), (-9.0, 1.0), (math.nan, 1.0)]
)
def test_a_forecast_can_only_lower_the_weight_for_its_resource(
    two: CoreHarness, saturation: float, factor: float
) -> None:
    for_gpu, for_cpu = weights(two, GPU), weights(two, make_spec())
    report(two, device_pressure=Pressure(saturation=saturation))
    assert weights(two, GPU) == pytest.approx(for_gpu | {"busy": for_gpu["busy"] * factor})
    assert weights(two, make_spec()) == for_cpu


def test_a_reclaim_risk_counts_as_lost_work(two: CoreHarness) -> None:
    report(two, device_pressure=Pressure(reclaim_risk=0.4))
    task = two.submit(GPU)
    for region, request in messages(two.advance(0.001), OfferRequest):
        two.offer(request, region)
    assert two.task(task).region == "calm"
    busy, _ = two.core.router.verdicts(two.core.router.classes.of(GPU), two.clock.now())
    assert "40% risk that the owner reclaims" in busy.forecast


@pytest.mark.parametrize(("saturation", "chosen"), [(0.0, "busy"), (0.7, "calm")])
def test_of_two_equal_offers_the_calmer_region_wins(
    two: CoreHarness, saturation: float, chosen: str
) -> None:
    report(two, device_pressure=Pressure(saturation=saturation))
    task = two.submit(GPU)
    for region, request in messages(two.advance(0.001), OfferRequest):
        two.offer(request, region)
    assert two.task(task).region == chosen
