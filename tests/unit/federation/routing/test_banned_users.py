"""Routing around a region that has banned a user."""

from intertie.model.pool import LendingTerms
from intertie.model.states import Outcome, TaskState, WaitReason
from tests.support.federation import CoreHarness, present


def test_a_ban_holds_back_the_queued_tasks_of_that_user_only(harness: CoreHarness) -> None:
    banned = harness.submit(principal="p-eve")
    colleague = harness.submit()
    terms = LendingTerms(left_cpu=64_000, left_memory=1 << 40, banned_users=("p-eve",))

    harness.connect(lending=terms)
    harness.advance(1)
    harness.place()

    assert harness.state(colleague) is TaskState.ASSIGNED
    assert "has banned the user p-eve" in present(harness.wait_of(banned)).detail


def test_a_region_cannot_delay_a_task_elsewhere_by_repeating_a_ban(harness: CoreHarness) -> None:
    task = harness.submit(principal="p-ann")
    harness.connect("north")
    harness.place("north")
    harness.connect("south")
    harness.end(task, Outcome.EVICTED, region="north")  # It now waits for a backoff.

    for _ in range(200):
        for banned in ((), ("p-ann",)):
            harness.send_summary("south", lending=LendingTerms(banned_users=banned))
        harness.advance(0.01)

    assert not (wait := harness.wait_of(task)) or wait.reason is not WaitReason.BACKOFF
