"""The federation records how long a cancel could not reach a region."""

from federation.domain.tasks.billing.ledger import SETTLEMENT, RunTimeReservation
from intertie.model.states import Outcome, RunState
from tests.support.federation import CoreHarness


def test_only_a_cancel_that_the_region_had_not_acted_on_is_late(harness: CoreHarness) -> None:
    delivered, lost, waiting, untouched = (harness.run_task() for _ in range(4))
    harness.cancel(delivered)
    harness.update(delivered, RunState.STOPPING)
    harness.cancel(lost)
    harness.advance(5)
    harness.disconnect("eu")
    harness.cancel(waiting)
    harness.advance(40)
    harness.restart()
    harness.cancel(waiting)
    harness.advance(9)
    harness.connect("eu")
    harness.advance(3)
    delays = []
    for task in (delivered, lost, waiting, untouched):
        grant = harness.task(task).runs[0].grant_sha256
        harness.end(task, Outcome.SUCCEEDED)
        cancel = harness.row(SETTLEMENT, grant, RunTimeReservation).cancel
        delays.append(cancel and cancel.delay_ms)
    assert delays == [None, 54_000, 49_000, None]
