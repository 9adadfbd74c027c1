"""Rounds of offers: who is asked, what is handed out, what is let go, what is remembered."""

import pytest

from federation.domain.effects import SendAssignment
from intertie.model.federation_session import OfferRelease, OfferRequest
from intertie.model.spec import Residency, Resources
from intertie.model.states import Outcome, TaskState, WaitReason
from tests.support.federation import CoreHarness, all_of, make_spec, messages


def test_tasks_that_ask_for_the_same_share_one_round(harness: CoreHarness) -> None:
    harness.connect()
    for _ in range(5):
        harness.submit()
    ((_, asked),) = messages(harness.advance(0.001), OfferRequest)
    assert asked.count == 5
    assert len(all_of(harness.offer(asked), SendAssignment)) == 5


def test_tasks_are_handed_out_in_the_order_of_their_arrival(harness: CoreHarness) -> None:
    harness.connect()
    tasks = [harness.submit() for _ in range(3)]
    ((_, asked),) = messages(harness.advance(0.001), OfferRequest)
    sent = all_of(harness.offer(asked, units=2, units_now=2), SendAssignment)
    assert [s.task.id for s in sent] == [task.id for task in tasks[:2]]
    assert harness.state(tasks[2]) is TaskState.PENDING


def test_two_regions_are_asked_and_the_one_with_more_room_is_taken_first(
    harness: CoreHarness,
) -> None:
    harness.connect("eu")
    harness.connect("us")
    tasks = [harness.submit() for _ in range(3)]
    asked = messages(harness.advance(0.001), OfferRequest)
    assert {region for region, _ in asked} == {"eu", "us"}
    request = asked[0][1]
    assert not harness.offer(request, "us", units=1, units_now=1)
    effects = harness.offer(request, "eu", units=2, units_now=2)
    regions = [s.task.region for s in all_of(effects, SendAssignment)]
    assert regions == ["eu", "eu", "us"]
    assert all(harness.state(task) is TaskState.ASSIGNED for task in tasks)


def test_old_summaries_fill_no_region_beyond_what_it_offers(harness: CoreHarness) -> None:
    """Both summaries stay as they were: without offers all tasks would go to the larger region."""
    harness.connect("eu")
    harness.connect("us")
    tasks = [harness.submit() for _ in range(15)]
    asked = messages(harness.advance(0.001), OfferRequest)[0][1]
    harness.offer(asked, "us", units=5, units_now=5)
    harness.offer(asked, "eu", units=10, units_now=10)
    regions = [harness.task(task).region for task in tasks]
    assert (regions.count("eu"), regions.count("us")) == (10, 5)


def test_what_is_not_taken_of_an_offer_is_let_go(harness: CoreHarness) -> None:
    harness.connect()
    harness.submit()
    ((_, asked),) = messages(harness.advance(0.001), OfferRequest)
    effects = harness.offer(asked, units=4, units_now=4)
    assert messages(effects, OfferRelease) == [("eu", OfferRelease(id=asked.id))]


def test_an_offer_that_comes_too_late_is_let_go(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    ((_, asked),) = messages(harness.advance(0.001), OfferRequest)
    harness.advance(3.05)
    effects = harness.offer(asked)
    assert messages(effects, OfferRelease)
    assert harness.state(task) is TaskState.PENDING


def test_where_nobody_answers_in_time_the_first_offer_is_taken(harness: CoreHarness) -> None:
    """Or slow regions would be asked ever more, in rounds that end before they have answered."""
    for region in ("eu", "us"):
        harness.connect(region)
    task = harness.submit()
    asked = messages(harness.advance(0.001), OfferRequest)
    assert not messages(harness.advance(2.5), OfferRequest), "the same round goes on"
    assert all_of(harness.offer(asked[0][1], "us"), SendAssignment)
    assert harness.task(task).region == "us"
    assert messages(harness.offer(asked[0][1], "eu"), OfferRelease), "the other one is let go"


def test_an_offer_of_an_earlier_life_of_a_region_is_not_taken(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    ((_, asked),) = messages(harness.advance(0.001), OfferRequest)
    harness.offer(asked, incarnation="eu-0")
    assert harness.state(task) is TaskState.PENDING


def test_a_region_whose_link_breaks_is_not_waited_for(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.connect("us")
    task = harness.submit()
    asked = messages(harness.advance(0.001), OfferRequest)
    harness.offer(asked[0][1], "us")
    assert harness.state(task) is TaskState.PENDING
    harness.disconnect("eu")
    assert harness.task(task).region == "us"


def test_a_region_without_room_is_asked_again_later_and_less_often(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    for _ in range(200):
        for _, asked in messages(harness.advance(0.1), OfferRequest):
            harness.offer(asked, units=0, units_now=0, refusal="full")
    assert harness.core.queue.wait_of(task.id).reason in {WaitReason.NO_CAPACITY, WaitReason.STALE}
    assert len(messages(harness.effects, OfferRequest)) < 30


def test_a_region_that_refuses_for_good_is_never_asked_again_for_that_task(
    harness: CoreHarness,
) -> None:
    harness.connect()
    task = harness.submit()
    harness.place()
    harness.reject(task, "RESIDENCY_VIOLATION")
    assert harness.task(task).excluded == ("eu",)
    harness.effects.clear()
    assert not harness.place_after_backoff()
    assert not messages(harness.effects, OfferRequest)
    assert harness.core.queue.wait_of(task.id).reason is WaitReason.NO_MATCHING_REGION


@pytest.mark.parametrize("reason", ["QUOTA_EXCEEDED", "NOT_LENT"])
def test_a_refusal_for_now_counts_as_no_attempt_and_is_tried_again(
    harness: CoreHarness, reason: str
) -> None:
    harness.connect()
    task = harness.submit()
    harness.place()
    harness.reject(task, reason)
    after = harness.task(task)
    assert (after.attempts, after.backoff, after.excluded) == (0, 1, ())
    assert after.runs[-1].outcome is Outcome.REJECTED
    assert harness.place_after_backoff()


def test_a_region_that_always_refuses_is_not_asked_in_a_tight_circle(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    for _ in range(600):
        if harness.place():
            harness.reject(task, "GRANT_INVALID")
        harness.send_summary()
        harness.advance(0.1)
    assert len(all_of(harness.effects, SendAssignment)) < 15


def test_a_region_outside_of_the_residency_is_never_asked(harness: CoreHarness) -> None:
    harness.connect("us", jurisdiction="US/US-VA/iad1")
    task = harness.submit(make_spec(residency=Residency(within=("DE",))))
    assert not messages(harness.advance(30), OfferRequest)
    assert harness.core.queue.wait_of(task.id).reason is WaitReason.RESIDENCY
    harness.connect("eu")
    assert harness.place("eu")


def test_a_task_that_no_region_could_run_waits_and_says_what_is_missing(
    harness: CoreHarness,
) -> None:
    harness.connect()
    task = harness.submit(make_spec(resources=Resources(cpu=64_000)))
    harness.advance(1)
    wait = harness.core.queue.wait_of(task.id)
    assert wait.reason is WaitReason.NO_MATCHING_REGION
    assert "needs 64 cpu" in wait.detail


def test_no_region_at_all_is_a_reason_of_its_own(harness: CoreHarness) -> None:
    task = harness.submit()
    harness.advance(1)
    wait = harness.core.queue.wait_of(task.id)
    assert (wait.reason, wait.detail) == (WaitReason.NO_MATCHING_REGION, "no region is connected")


def test_a_task_that_waits_is_placed_as_soon_as_a_region_joins(harness: CoreHarness) -> None:
    task = harness.submit()
    harness.advance(300)
    harness.connect()
    assert harness.place()
    assert harness.state(task) is TaskState.ASSIGNED
