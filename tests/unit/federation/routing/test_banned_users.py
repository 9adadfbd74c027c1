"""Routing around a region that has banned a user."""

from intertie.model.pool import LendingTerms
from intertie.model.states import TaskState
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
