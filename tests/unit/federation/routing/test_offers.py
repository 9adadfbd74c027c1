"""Offer rounds: requests, assignments, releases and backoff."""

import pytest

from federation.domain.effects import SendAssignment
from intertie.model.spec import Residency, Resources
from intertie.model.states import Outcome, TaskState, WaitReason
from serverlib.model.federation_session import OfferRelease, OfferRequest
from tests.support.federation import CoreHarness, all_of, make_spec, messages, present


def test_equal_tasks_share_one_round(harness: CoreHarness) -> None:
    harness.connect()
    for _ in range(5):
        harness.submit()
    ((_, requested),) = messages(harness.advance(0.001), OfferRequest)
    assert requested.count == 5
    assert len(all_of(harness.offer(requested), SendAssignment)) == 5


def test_tasks_are_assigned_in_arrival_order(harness: CoreHarness) -> None:
    harness.connect()
    tasks = [harness.submit() for _ in range(3)]
    ((_, requested),) = messages(harness.advance(0.001), OfferRequest)
    sent = all_of(harness.offer(requested, units=2, units_now=2), SendAssignment)
    assert [s.task.id for s in sent] == [task.id for task in tasks[:2]]
    assert harness.state(tasks[2]) is TaskState.PENDING


def test_larger_of_two_offers_is_used_first(
    harness: CoreHarness,
) -> None:
    harness.connect("eu")
    harness.connect("us")
    tasks = [harness.submit() for _ in range(3)]
    requested = messages(harness.advance(0.001), OfferRequest)
    assert {region for region, _ in requested} == {"eu", "us"}
    request = requested[0][1]
    assert not harness.offer(request, "us", units=1, units_now=1)
    effects = harness.offer(request, "eu", units=2, units_now=2)
    regions = [s.task.region for s in all_of(effects, SendAssignment)]
    assert regions == ["eu", "eu"]

    # The used-up offer has named no wait for the last task, so the regions are asked again.
    request = messages(effects + harness.advance(0.001), OfferRequest)[0][1]
    harness.offer(request, "eu", units=0, units_now=0)
    harness.offer(request, "us")
    assert [harness.task(task).region for task in tasks] == ["eu", "eu", "us"]


def test_offers_limit_assignments_despite_stale_summaries(harness: CoreHarness) -> None:
    """The summaries do not change, so only the offers can limit the assignments."""
    harness.connect("eu")
    harness.connect("us")
    tasks = [harness.submit() for _ in range(15)]
    for units in (10, 0):
        harness.advance(0.001)
        requested = messages(harness.effects, OfferRequest)[-1][1]
        harness.offer(requested, "us", units=5, units_now=5)
        harness.offer(requested, "eu", units=units, units_now=units)
    regions = [harness.task(task).region for task in tasks]
    assert (regions.count("eu"), regions.count("us")) == (10, 5)


def test_unused_offer_is_released(harness: CoreHarness) -> None:
    harness.connect()
    harness.submit()
    ((_, requested),) = messages(harness.advance(0.001), OfferRequest)
    effects = harness.offer(requested, units=4, units_now=4)
    assert messages(effects, OfferRelease) == [("eu", OfferRelease(id=requested.id))]


def test_late_offer_is_released(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    ((_, requested),) = messages(harness.advance(0.001), OfferRequest)
    harness.advance(3.05)
    effects = harness.offer(requested)
    assert messages(effects, OfferRelease)
    assert harness.state(task) is TaskState.PENDING


def test_overdue_round_takes_first_offer(harness: CoreHarness) -> None:
    """Otherwise slow regions would get more and more requests and never answer in time."""
    for region in ("eu", "us"):
        harness.connect(region)
    task = harness.submit()
    requested = messages(harness.advance(0.001), OfferRequest)
    assert not messages(harness.advance(2.5), OfferRequest), "the same round goes on"
    assert all_of(harness.offer(requested[0][1], "us"), SendAssignment)
    assert harness.task(task).region == "us"
    assert messages(harness.offer(requested[0][1], "eu"), OfferRelease), (
        "the other offer is released"
    )


def test_offer_of_earlier_incarnation_is_ignored(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    ((_, requested),) = messages(harness.advance(0.001), OfferRequest)
    harness.offer(requested, incarnation="eu-0")
    assert harness.state(task) is TaskState.PENDING


def test_round_does_not_wait_for_disconnected_region(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.connect("us")
    task = harness.submit()
    requested = messages(harness.advance(0.001), OfferRequest)
    harness.offer(requested[0][1], "us")
    assert harness.state(task) is TaskState.PENDING
    harness.disconnect("eu")
    assert harness.task(task).region == "us"


def test_full_region_is_asked_with_backoff(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    for _ in range(200):
        for _, requested in messages(harness.advance(0.1), OfferRequest):
            harness.offer(requested, units=0, units_now=0, refusal="full")
    assert present(harness.core.queue.wait_of(task.id)).reason in {
        WaitReason.NO_CAPACITY,
        WaitReason.STALE,
    }
    assert len(messages(harness.effects, OfferRequest)) < 30


def test_permanent_rejection_excludes_region(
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
    assert present(harness.core.queue.wait_of(task.id)).reason is WaitReason.NO_MATCHING_REGION


@pytest.mark.parametrize("reason", ["QUOTA_EXCEEDED", "NOT_LENT"])
def test_temporary_rejection_is_retried_without_using_attempt(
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


def test_repeated_rejections_back_off(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    for _ in range(600):
        if harness.place():
            harness.reject(task, "GRANT_INVALID")
        harness.send_summary()
        harness.advance(0.1)
    assert len(all_of(harness.effects, SendAssignment)) < 15


def test_region_outside_residency_is_never_asked(harness: CoreHarness) -> None:
    harness.connect("us", jurisdiction="US/US-VA/iad1")
    task = harness.submit(make_spec(residency=Residency(within=("DE",))))
    assert not messages(harness.advance(30), OfferRequest)
    assert present(harness.core.queue.wait_of(task.id)).reason is WaitReason.RESIDENCY
    harness.connect("eu")
    assert harness.place("eu")


def test_unmatched_task_reports_missing_resources(
    harness: CoreHarness,
) -> None:
    harness.connect()
    task = harness.submit(make_spec(resources=Resources(cpu=64_000)))
    harness.advance(1)
    wait = harness.core.queue.wait_of(task.id)
    assert present(wait).reason is WaitReason.NO_MATCHING_REGION
    assert "needs 64 cpu" in present(wait).detail


def test_wait_reason_reports_empty_federation(harness: CoreHarness) -> None:
    task = harness.submit()
    harness.advance(1)
    wait = harness.core.queue.wait_of(task.id)
    assert (present(wait).reason, present(wait).detail) == (
        WaitReason.NO_MATCHING_REGION,
        "no region is connected",
    )


def test_waiting_task_is_placed_when_region_connects(harness: CoreHarness) -> None:
    task = harness.submit()
    harness.advance(300)
    harness.connect()
    assert harness.place()
    assert harness.state(task) is TaskState.ASSIGNED
