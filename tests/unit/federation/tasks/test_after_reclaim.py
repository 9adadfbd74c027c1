"""After a reclaim, a task is routed at once and gets a new staging allowance."""

import pytest

from intertie.model.states import Outcome, Party
from tests.support.federation import CoreHarness, make_spec
from tests.unit.federation.tasks.test_checkpoint_waits import at_east


@pytest.mark.parametrize("cause", [Party.OWNER, Party.REGION, Party.SUBMITTER, Party.TASK])
def test_the_assignment_says_whether_an_owner_ended_the_last_run(
    harness: CoreHarness, cause: Party
) -> None:
    task = harness.run_task(make_spec(), "west")
    harness.connect("east")
    harness.end(task, Outcome.EVICTED, region="west", cause=cause, placements=1, staging_ms=5)
    assignment = at_east(harness).to_assignment(b"")
    assert assignment.follows_reclaim == (cause is Party.OWNER)
    assert assignment.uncounted_runs == (1 if cause is Party.OWNER else 0)


@pytest.mark.parametrize("outcome", [Outcome.RECLAIMED, Outcome.EVICTED])
def test_a_reclaimed_task_is_routed_without_a_backoff(
    harness: CoreHarness, outcome: Outcome
) -> None:
    task = harness.run_task(make_spec(), "west")
    harness.end(task, outcome, region="west", started_ms=harness.clock.now().utc_ms)
    assert bool(harness.place("west")) == (outcome is Outcome.RECLAIMED)
