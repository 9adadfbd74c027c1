"""Fixtures for the single-region harness."""

from collections.abc import Callable

import pytest

from federation.domain.events import CreateTask
from intertie.model.names import task_id
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.task import Task
from tests.simulation.single_region import SingleRegion

Submit = Callable[[TaskSpec], Task]


@pytest.fixture
def world() -> SingleRegion:
    return SingleRegion()


@pytest.fixture
def spec() -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)))


def _id(n: int) -> str:
    return task_id(3, f"01890000-0000-7000-8000-{n:012x}")


@pytest.fixture
def submit(world: SingleRegion) -> Submit:
    created = iter(range(1, 1000))

    def _submit(spec: TaskSpec) -> Task:
        n = next(created)

        def event(correlation_id: int) -> CreateTask:
            return CreateTask(
                correlation_id=correlation_id,
                project="vision",
                id=_id(n * 1000),
                spec=spec,
                principal="p",
                actor="p",
                request_id=str(n),
                request_digest="d",
            )

        response = world.request(event)
        assert isinstance(response, Task)
        return response

    return _submit
