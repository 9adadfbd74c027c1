"""A restored federation assigns no task and makes no copy until the restore is confirmed."""

import pytest

from federation.domain.events import ConfirmFederationRestore
from federation.domain.restore.generation import (
    GENERATION,
    GENERATION_KEY,
    Generation,
    next_generation,
)
from intertie.errors import Reason
from intertie.model.codes import HoldCode
from intertie.model.restore import CONFIRM_COMMAND, RestorePause
from intertie.model.spec import CheckpointSpec
from intertie.model.states import TaskState
from serverlib.model.copies import CopyRequest
from serverlib.model.federation_session import CancelRun, LeaseGrant, ResyncPage
from serverlib.runtime.effects import Fail
from tests.support.federation import CoreHarness, messages, one, present
from tests.unit.federation.regions.test_copies import Scene


def restore(harness: CoreHarness, *regions: str) -> RestorePause:
    generation = next_generation(None, harness.clock.now().utc_ms, "olga", "disk died")
    harness.rows[GENERATION, GENERATION_KEY] = generation
    harness.effects.clear()
    reconnect(harness, *regions)
    return generation.pause


def reconnect(harness: CoreHarness, *regions: str) -> None:
    harness.restart()
    for region in regions:
        harness.connect(region)
        harness.receive(ResyncPage(), region)


def confirm(harness: CoreHarness, pause: RestorePause) -> list[object]:
    return harness.handle(ConfirmFederationRestore(correlation_id=99, pause=pause))


def test_a_new_task_waits_for_the_confirmation_and_says_so(harness: CoreHarness) -> None:
    pause = restore(harness, "eu")
    task = harness.submit()
    reconnect(harness, "eu")
    assert not harness.place_after_backoff()
    assert CONFIRM_COMMAND in present(harness.wait_of(task)).next
    confirm(harness, pause)
    reconnect(harness, "eu")
    assert [sent.task.id for sent in harness.place()] == [task.id]


def test_running_work_keeps_its_lease(harness: CoreHarness) -> None:
    task = harness.run_task()
    restore(harness, "eu")
    assert messages(harness.renew(), LeaseGrant)
    assert not messages(harness.effects, CancelRun)
    assert harness.state(task) is TaskState.RUNNING


def test_a_task_of_the_backup_runs_only_after_a_retry(harness: CoreHarness) -> None:
    harness.connect()
    task = harness.submit()
    confirm(harness, restore(harness, "eu"))
    assert not harness.place_after_backoff()
    assert present(harness.task(task).held).code is HoldCode.RESTORED
    harness.retry(task)
    assert harness.place_after_backoff()


@pytest.mark.parametrize("since_ms", [0, 1])
def test_the_confirmation_of_another_restore_is_refused(
    harness: CoreHarness, since_ms: int
) -> None:
    restore(harness, "eu")
    refusal = one(confirm(harness, RestorePause(since_ms=since_ms)), Fail)
    assert refusal.error.reason is Reason.WRONG_STATE
    assert harness.core.generations.current.is_paused


def test_a_restore_by_an_earlier_release_neither_pauses_nor_holds(harness: CoreHarness) -> None:
    harness.connect()
    harness.submit()
    harness.rows[GENERATION, GENERATION_KEY] = Generation(number=2, since_ms=1)
    reconnect(harness, "eu")
    assert harness.place_after_backoff()


def test_a_checkpoint_is_copied_only_after_the_confirmation() -> None:
    scene = Scene("us", checkpoint=CheckpointSpec())
    scene.save(1)
    pause = restore(scene.harness, "eu", "us")
    scene.harness.advance(2)
    assert not messages(scene.harness.effects, CopyRequest)
    confirm(scene.harness, pause)
    assert [region for region, _ in messages(scene.harness.effects, CopyRequest)] == ["us"]
