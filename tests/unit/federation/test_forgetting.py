"""Final tasks are forgotten, live ones and what they share never."""

from typing import Any

from federation.domain.events import PurgeTasks
from federation.domain.rows import DONE, GRANT, LIVE, SPEC
from federation.domain.tasks.purge import created_ms_of
from intertie.model.spec import RunSpec, TaskSpec
from intertie.runtime.effects import Erase, Reply
from tests.support.federation import CoreHarness, all_of, one


def forget(
    harness: CoreHarness, *, tasks: tuple[str, ...] = (), specs: tuple[str, ...] = ()
) -> Any:
    return harness.handle(PurgeTasks(correlation_id=1, shard=1, tasks=tasks, specs=specs))


def test_a_final_task_goes_and_its_grant_stays(harness: CoreHarness) -> None:
    task = harness.run_task()
    harness.end(task)
    effects = forget(harness, tasks=(task.id,))
    assert one(effects, Erase).kind == DONE
    assert one(effects, Reply).value == 1
    assert [kind for kind, _ in harness.rows if kind == GRANT]


def test_a_live_task_is_never_forgotten(harness: CoreHarness) -> None:
    task = harness.submit()
    assert not any(isinstance(effect, Erase) for effect in forget(harness, tasks=(task.id,)))
    assert (LIVE, task.id) in harness.rows


def test_a_shared_spec_goes_when_no_live_task_shares_it(harness: CoreHarness) -> None:
    first = harness.submit(TaskSpec(run=RunSpec(command=("true",)), array=2))
    harness.cancel(first)
    assert not all_of(forget(harness, specs=(first.spec_ref,)), Erase)
    (second,) = harness.core.tasks.live.values()
    harness.cancel(second)
    assert one(forget(harness, specs=(first.spec_ref,)), Erase).kind == SPEC


def test_an_id_says_when_its_task_was_made(harness: CoreHarness) -> None:
    task = harness.submit()
    assert created_ms_of(task.id) == task.created_ms
    array = harness.submit(TaskSpec(run=RunSpec(command=("true",)), array=2))
    assert created_ms_of(array.spec_ref) == array.created_ms
