"""Final tasks are forgotten, live ones and what they share never."""

from typing import Any

from federation.domain.core import DONE, GRANT, LIVE, SPEC
from federation.domain.tasks.purge import ForgetTasks, created_ms_of
from intertie.model.spec import RunSpec, TaskSpec
from intertie.runtime.effects import Erase, Reply
from tests.support.federation import Room, one, some


def forget(room: Room, *, tasks: tuple[str, ...] = (), specs: tuple[str, ...] = ()) -> Any:
    return room.give(ForgetTasks(correlation_id=1, shard=1, tasks=tasks, specs=specs))


def test_a_final_task_goes_and_its_grant_stays(room: Room) -> None:
    task = room.running()
    room.end(task)
    effects = forget(room, tasks=(task.id,))
    assert one(effects, Erase).kind == DONE
    assert one(effects, Reply).value == 1
    assert [kind for kind, _ in room.rows if kind == GRANT]


def test_a_live_task_is_never_forgotten(room: Room) -> None:
    task = room.submit()
    assert not any(isinstance(effect, Erase) for effect in forget(room, tasks=(task.id,)))
    assert (LIVE, task.id) in room.rows


def test_a_shared_spec_goes_when_no_live_task_shares_it(room: Room) -> None:
    first = room.submit(TaskSpec(run=RunSpec(command=("true",)), array=2))
    room.cancel(first)
    assert not some(forget(room, specs=(first.spec_ref,)), Erase)
    (second,) = room.core.tasks.values()
    room.cancel(second)
    assert one(forget(room, specs=(first.spec_ref,)), Erase).kind == SPEC


def test_an_id_says_when_its_task_was_made(room: Room) -> None:
    task = room.submit()
    assert created_ms_of(task.id) == task.created_ms
    array = room.submit(TaskSpec(run=RunSpec(command=("true",)), array=2))
    assert created_ms_of(array.spec_ref) == array.created_ms
