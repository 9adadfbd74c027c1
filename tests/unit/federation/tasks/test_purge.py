"""Purging deletes final tasks, but never live tasks or their shared specs."""

from federation.domain.events import PurgeTasks
from federation.domain.rows import CATALOG, DONE, GRANT, LIVE, SPEC
from federation.domain.tasks.purge import created_ms_of
from intertie.model.spec import RunSpec, TaskSpec
from serverlib.runtime.effects import Erase, Reply
from tests.support.federation import CoreHarness, all_of, one


def purge(
    harness: CoreHarness, *, tasks: tuple[str, ...] = (), specs: tuple[str, ...] = ()
) -> list[object]:
    return harness.handle(PurgeTasks(correlation_id=1, shard=1, tasks=tasks, specs=specs))


def test_purge_deletes_final_task_and_keeps_grant(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task)
    effects = purge(harness, tasks=(task.id,))
    assert [each.kind for each in effects if isinstance(each, Erase)] == [DONE, CATALOG]
    assert one(effects, Reply).value == 1
    assert [kind for kind, _ in harness.rows if kind == GRANT]


def test_purge_keeps_live_task(harness: CoreHarness) -> None:
    task = harness.submit()
    assert not any(isinstance(effect, Erase) for effect in purge(harness, tasks=(task.id,)))
    assert (LIVE, task.id) in harness.rows


def test_purge_deletes_shared_spec_after_last_member(harness: CoreHarness) -> None:
    first, second = harness.members(
        harness.submit(TaskSpec(run=RunSpec(command=("true",)), array=2))
    )
    harness.cancel(first)
    assert not all_of(purge(harness, specs=(first.spec_ref,)), Erase)
    harness.cancel(second)
    assert one(purge(harness, specs=(first.spec_ref,)), Erase).kind == SPEC


def test_task_id_contains_creation_time(harness: CoreHarness) -> None:
    task = harness.submit()
    assert created_ms_of(task.id) == task.created_ms
    array = harness.submit(TaskSpec(run=RunSpec(command=("true",)), array=2))
    assert created_ms_of(array.spec_ref) == array.created_ms
