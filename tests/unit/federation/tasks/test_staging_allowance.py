"""Only an owner can make a task's next run get a new staging allowance."""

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
    assert at_east(harness).to_assignment(b"").follows_reclaim == (cause is Party.OWNER)
