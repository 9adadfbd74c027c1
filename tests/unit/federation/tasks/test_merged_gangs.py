"""A stored gang whose files 0.6 would have merged cannot start another run."""

from federation.domain.rows import LIVE
from intertie.base.values import changed
from intertie.model.spec import Gang
from intertie.model.states import FailureClass, TaskState
from tests.support.federation import CoreHarness, make_spec


def test_it_fails_with_a_remedy_even_if_no_region_could_run_it() -> None:
    harness = CoreHarness()
    task = harness.submit(make_spec(gang=Gang(nodes=2, shared=())))
    harness.rows[LIVE, task.id] = changed(task, spec=make_spec(gang=Gang(nodes=2)))
    harness.restart()
    harness.advance(1)
    failed = harness.read(task.id)
    assert (failed.state, failed.failure_class) == (TaskState.FAILED, FailureClass.USER)
    assert f"intertie task rerun {task.id}" in failed.message
