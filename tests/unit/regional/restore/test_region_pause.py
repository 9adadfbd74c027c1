"""A restored region starts no run until its operator has confirmed the restore."""

import pytest

from intertie.errors import Reason
from intertie.model.restore import CONFIRM_COMMAND, RestorePause
from intertie.model.spec import TaskSpec
from intertie.model.states import RunState
from regional.domain.events import ConfirmRegionRestore, RestoreDetected
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.runtime.effects import Fail
from tests.support.regional import Backup, Region, present, sent
from tests.unit.regional.nodes.test_reservations import _offer, _reserve
from tests.unit.regional.restore.test_restore import NATIVE, submit_native


def restore(region: Region, backup: Backup, log_size: int = -1) -> None:
    """Restore and resync the region, and reconnect its node."""
    records = backup.restore()
    region.handle(RestoreDetected(correlation_id=1, size=log_size))
    region.restart()
    backup.replay(records)
    region.connect_federation()


def test_no_guest_starts_on_a_node_whose_maintenance_was_undone(
    connected: Region, spec: TaskSpec
) -> None:
    backup = Backup(connected)
    _reserve(connected, 1)
    restore(connected, backup)
    connected.attach("n1")
    assert CONFIRM_COMMAND in _offer(connected).refusal
    task, out = connected.assign(spec)
    connected.advance_ms(2_000)
    assert not sent(out + connected.heartbeat(), StartRun)
    assert CONFIRM_COMMAND in present(connected.run(task).wait).detail

    _reserve(connected, 1)
    assert not sent(connected.confirm_restore() + connected.attach("n1"), StartRun)


def test_a_native_task_starts_with_the_confirmation(connected: Region, spec: TaskSpec) -> None:
    restore(connected, Backup(connected))
    submit_native(connected, spec)
    assert not sent(connected.attach("n1"), StartRun)
    assert [start.task for start in sent(connected.confirm_restore(), StartRun)] == [NATIVE]
    connected.restart()
    assert not connected.core.restore.pause.is_paused


def test_running_work_continues(connected: Region, spec: TaskSpec) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    restore(connected, Backup(connected))
    assert not sent(connected.attach("n1", runs=[start]) + connected.heartbeat(), StopRun)
    assert connected.run(task).state is RunState.RUNNING


@pytest.mark.parametrize("log_size", [-1, 7])
def test_a_log_that_is_behind_pauses_the_region_once(connected: Region, log_size: int) -> None:
    connected.handle(RestoreDetected(correlation_id=1, size=log_size))
    assert connected.core.restore.pause.is_paused
    connected.confirm_restore()
    connected.handle(RestoreDetected(correlation_id=1, size=9))
    assert not connected.core.restore.pause.is_paused


def test_the_confirmation_of_another_restore_is_refused(connected: Region) -> None:
    restore(connected, Backup(connected))
    out = connected.handle(ConfirmRegionRestore(correlation_id=1, pause=RestorePause(since_ms=1)))
    assert [each.error.reason for each in out if isinstance(each, Fail)] == [Reason.WRONG_STATE]
    assert connected.core.restore.pause.is_paused
