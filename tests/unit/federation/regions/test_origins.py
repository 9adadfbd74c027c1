"""The origin of a latency bound is a place that can be known, or the nearest region is named."""

from federation.domain.effects import Send
from federation.domain.events import PlanTask
from intertie.errors import Reason
from intertie.model.spec import Latency, MeasuredRtt
from intertie.runtime.effects import Fail
from tests.support.federation import CoreHarness, all_of, make_spec, one


def test_a_misspelt_origin_is_refused_at_submit_and_in_plans_naming_the_nearest(
    harness: CoreHarness,
) -> None:
    harness.connect("suzhou-edge", jurisdiction="CN/CN-JS/suzhou-park")
    harness.connect("eu")
    wrong = make_spec(latency=Latency(origin="suzhou-egde", max_rtt=40))
    for effects in (harness.create(wrong), harness.handle(PlanTask(correlation_id=9, spec=wrong))):
        error = one(effects, Fail).error
        assert error.reason is Reason.INVALID_FIELD
        assert error.fields[0].field == "latency.origin"
        assert error.fields[0].description == (
            "the federation has no region 'suzhou-egde'; the nearest is suzhou-edge"
        )


def test_a_region_that_is_unreachable_is_an_origin_all_the_same(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.disconnect("eu")
    harness.submit(make_spec(latency=Latency(origin="eu", max_rtt=40)))


def test_a_bound_from_here_goes_by_what_the_client_measured_and_by_nothing_else(
    harness: CoreHarness,
) -> None:
    for region in ("cn", "eu", "us"):
        harness.connect(region)
    unheard = make_spec(latency=Latency(origin="here", max_rtt=40))
    error = one(harness.create(unheard), Fail).error
    assert error.fields[0].field == "latency.measured"
    trips = (MeasuredRtt(region="cn", p95=190), MeasuredRtt(region="eu", p95=12))
    asked = make_spec(
        latency=Latency(origin="here", max_rtt=40, measured=trips, allow_estimated=True)
    )
    asked_of = all_of(harness.handle(PlanTask(correlation_id=9, spec=asked)), Send)
    assert [sent.region for sent in asked_of] == ["eu"], "cn is too far, us did not answer"
