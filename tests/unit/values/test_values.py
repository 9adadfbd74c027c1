"""Construction, equality, immutability and copying of `Value` classes."""

import pytest

from intertie.base.values import Value, changed, field
from intertie.model.states import TaskState
from intertie.model.task import Task


class Point(Value, frozen=True):
    """Positional, with a default and a factory."""

    x: int
    y: int = 2
    tags: list[str] = field(default_factory=list)


class Nothing(Value, frozen=True):
    """Without fields."""


def test_arguments_defaults_and_factories_are_as_declared() -> None:
    assert Point(1) == Point(x=1, y=2, tags=[])
    assert Point(1).tags is not Point(1).tags
    assert Point(1, 3, ["a"]) == Point(tags=["a"], y=3, x=1)
    assert Nothing() == Nothing()


def test_a_missing_or_unknown_argument_is_refused() -> None:
    for wrong in ({}, {"x": 1, "z": 2}):
        with pytest.raises(TypeError):
            Point(**wrong)  # type: ignore[arg-type] # the point of the test
    with pytest.raises(TypeError):
        Task("bench", "id", None)  # type: ignore[call-arg] # all are named


def test_a_value_stays_frozen() -> None:
    with pytest.raises(AttributeError):
        Point(1).x = 2  # type: ignore[misc] # the point of the test


def test_changed_returns_a_modified_copy() -> None:
    task = Task(project="bench", id="1", spec=None)
    after = changed(task, state=TaskState.CANCELLED, version=4)
    assert after == Task(project="bench", id="1", spec=None, state=TaskState.CANCELLED, version=4)
    assert task.version == 0
    with pytest.raises(TypeError):
        changed(task, no_such_field=1)
