"""The origin of a latency bound is a place that can be known, or the nearest region is named."""

from collections.abc import Callable
from typing import Any

from federation.domain.events import AskPlan, Send
from intertie.errors import Reason
from intertie.model.spec import Latency, MeasuredRtt, TaskSpec
from intertie.runtime.effects import Fail
from tests.support.federation import Room


def test_a_misspelt_origin_is_refused_at_submit_and_in_plans_naming_the_nearest(
    room: Room, spec: Callable[..., TaskSpec], pick: Any
) -> None:
    room.attach("suzhou-edge", jurisdiction="CN/CN-JS/suzhou-park")
    room.attach("eu")
    wrong = spec(latency=Latency(origin="suzhou-egde", max_rtt=40))
    for effects in (room.create(wrong), room.give(AskPlan(correlation_id=9, spec=wrong))):
        error = pick.one(effects, Fail).error
        assert error.reason is Reason.INVALID_FIELD
        assert error.fields[0].field == "latency.origin"
        assert error.fields[0].description == (
            "the federation has no region 'suzhou-egde'; the nearest is suzhou-edge"
        )


def test_a_region_that_is_unreachable_is_an_origin_all_the_same(
    room: Room, spec: Callable[..., TaskSpec]
) -> None:
    room.attach("eu")
    room.lose("eu")
    room.submit(spec(latency=Latency(origin="eu", max_rtt=40)))


def test_a_bound_from_here_goes_by_what_the_client_measured_and_by_nothing_else(
    room: Room, spec: Callable[..., TaskSpec], pick: Any
) -> None:
    for region in ("cn", "eu", "us"):
        room.attach(region)
    unheard = spec(latency=Latency(origin="here", max_rtt=40))
    error = pick.one(room.create(unheard), Fail).error
    assert error.fields[0].field == "latency.measured"
    trips = (MeasuredRtt(region="cn", p95=190), MeasuredRtt(region="eu", p95=12))
    asked = spec(latency=Latency(origin="here", max_rtt=40, measured=trips, allow_estimated=True))
    asked_of = pick.some(room.give(AskPlan(correlation_id=9, spec=asked)), Send)
    assert [sent.region for sent in asked_of] == ["eu"], "cn is too far, us did not answer"
