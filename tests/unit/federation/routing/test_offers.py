"""Rounds of offers: who is asked, what is handed out, what is let go, what is remembered."""

import pytest

from federation.domain.events import SendAssignment
from intertie.model.federation_session import OfferRelease, OfferRequest
from intertie.model.spec import Residency, Resources
from intertie.model.states import Outcome, TaskState, WaitReason
from tests.support.federation import Room, make_spec, sends, some


def test_tasks_that_ask_for_the_same_share_one_round(room: Room) -> None:
    room.attach()
    for _ in range(5):
        room.submit()
    ((_, asked),) = sends(room.wait(0.001), OfferRequest)
    assert asked.count == 5
    assert len(some(room.offer(asked), SendAssignment)) == 5


def test_tasks_are_handed_out_in_the_order_of_their_arrival(room: Room) -> None:
    room.attach()
    tasks = [room.submit() for _ in range(3)]
    ((_, asked),) = sends(room.wait(0.001), OfferRequest)
    sent = some(room.offer(asked, units=2, units_now=2), SendAssignment)
    assert [s.task.id for s in sent] == [task.id for task in tasks[:2]]
    assert room.state(tasks[2]) is TaskState.PENDING


def test_two_regions_are_asked_and_the_one_with_more_room_is_taken_first(room: Room) -> None:
    room.attach("eu")
    room.attach("us")
    tasks = [room.submit() for _ in range(3)]
    asked = sends(room.wait(0.001), OfferRequest)
    assert {region for region, _ in asked} == {"eu", "us"}
    request = asked[0][1]
    assert not room.offer(request, "us", units=1, units_now=1)
    effects = room.offer(request, "eu", units=2, units_now=2)
    regions = [s.task.region for s in some(effects, SendAssignment)]
    assert regions == ["eu", "eu", "us"]
    assert all(room.state(task) is TaskState.ASSIGNED for task in tasks)


def test_old_summaries_fill_no_region_beyond_what_it_offers(room: Room) -> None:
    """Both summaries stay as they were: without offers all tasks would go to the larger region."""
    room.attach("eu")
    room.attach("us")
    tasks = [room.submit() for _ in range(15)]
    asked = sends(room.wait(0.001), OfferRequest)[0][1]
    room.offer(asked, "us", units=5, units_now=5)
    room.offer(asked, "eu", units=10, units_now=10)
    regions = [room.task(task).region for task in tasks]
    assert (regions.count("eu"), regions.count("us")) == (10, 5)


def test_what_is_not_taken_of_an_offer_is_let_go(room: Room) -> None:
    room.attach()
    room.submit()
    ((_, asked),) = sends(room.wait(0.001), OfferRequest)
    effects = room.offer(asked, units=4, units_now=4)
    assert sends(effects, OfferRelease) == [("eu", OfferRelease(id=asked.id))]


def test_an_offer_that_comes_too_late_is_let_go(room: Room) -> None:
    room.attach()
    task = room.submit()
    ((_, asked),) = sends(room.wait(0.001), OfferRequest)
    room.wait(3.05)
    effects = room.offer(asked)
    assert sends(effects, OfferRelease)
    assert room.state(task) is TaskState.PENDING


def test_where_nobody_answers_in_time_the_first_offer_is_taken(room: Room) -> None:
    """Or slow regions would be asked ever more, in rounds that end before they have answered."""
    for region in ("eu", "us"):
        room.attach(region)
    task = room.submit()
    asked = sends(room.wait(0.001), OfferRequest)
    assert not sends(room.wait(2.5), OfferRequest), "the same round goes on"
    assert some(room.offer(asked[0][1], "us"), SendAssignment)
    assert room.task(task).region == "us"
    assert sends(room.offer(asked[0][1], "eu"), OfferRelease), "the other one is let go"


def test_an_offer_of_an_earlier_life_of_a_region_is_not_taken(room: Room) -> None:
    room.attach()
    task = room.submit()
    ((_, asked),) = sends(room.wait(0.001), OfferRequest)
    room.offer(asked, incarnation="eu-0")
    assert room.state(task) is TaskState.PENDING


def test_a_region_whose_link_breaks_is_not_waited_for(room: Room) -> None:
    room.attach("eu")
    room.attach("us")
    task = room.submit()
    asked = sends(room.wait(0.001), OfferRequest)
    room.offer(asked[0][1], "us")
    assert room.state(task) is TaskState.PENDING
    room.lose("eu")
    assert room.task(task).region == "us"


def test_a_region_without_room_is_asked_again_later_and_less_often(room: Room) -> None:
    room.attach()
    task = room.submit()
    for _ in range(200):
        for _, asked in sends(room.wait(0.1), OfferRequest):
            room.offer(asked, units=0, units_now=0, refusal="full")
    assert room.core.queue.wait_of(task.id).reason in {WaitReason.NO_CAPACITY, WaitReason.STALE}
    assert len(sends(room.said, OfferRequest)) < 30


def test_a_region_that_refuses_for_good_is_never_asked_again_for_that_task(room: Room) -> None:
    room.attach()
    task = room.submit()
    room.place()
    room.reject(task, "RESIDENCY_VIOLATION")
    assert room.task(task).excluded == ("eu",)
    room.said.clear()
    assert not room.place_again()
    assert not sends(room.said, OfferRequest)
    assert room.core.queue.wait_of(task.id).reason is WaitReason.NO_MATCHING_REGION


@pytest.mark.parametrize("reason", ["QUOTA_EXCEEDED", "NOT_LENT"])
def test_a_refusal_for_now_counts_as_no_attempt_and_is_tried_again(room: Room, reason: str) -> None:
    room.attach()
    task = room.submit()
    room.place()
    room.reject(task, reason)
    after = room.task(task)
    assert (after.attempts, after.backoff, after.excluded) == (0, 1, ())
    assert after.runs[-1].outcome is Outcome.REJECTED
    assert room.place_again()


def test_a_region_that_always_refuses_is_not_asked_in_a_tight_circle(room: Room) -> None:
    room.attach()
    task = room.submit()
    for _ in range(600):
        if room.place():
            room.reject(task, "GRANT_INVALID")
        room.summarise()
        room.wait(0.1)
    assert len(some(room.said, SendAssignment)) < 15


def test_a_region_outside_of_the_residency_is_never_asked(room: Room) -> None:
    room.attach("us", jurisdiction="US/US-VA/iad1")
    task = room.submit(make_spec(residency=Residency(within=("DE",))))
    assert not sends(room.wait(30), OfferRequest)
    assert room.core.queue.wait_of(task.id).reason is WaitReason.RESIDENCY
    room.attach("eu")
    assert room.place("eu")


def test_a_task_that_no_region_could_run_waits_and_says_what_is_missing(room: Room) -> None:
    room.attach()
    task = room.submit(make_spec(resources=Resources(cpu=64_000)))
    room.wait(1)
    wait = room.core.queue.wait_of(task.id)
    assert wait.reason is WaitReason.NO_MATCHING_REGION
    assert "needs 64 cpu" in wait.detail


def test_no_region_at_all_is_a_reason_of_its_own(room: Room) -> None:
    task = room.submit()
    room.wait(1)
    wait = room.core.queue.wait_of(task.id)
    assert (wait.reason, wait.detail) == (WaitReason.NO_MATCHING_REGION, "no region is connected")


def test_a_task_that_waits_is_placed_as_soon_as_a_region_joins(room: Room) -> None:
    task = room.submit()
    room.wait(300)
    room.attach()
    assert room.place()
    assert room.state(task) is TaskState.ASSIGNED
