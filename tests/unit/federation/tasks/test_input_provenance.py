"""A `task:` input needs consent if a region that has written it is no longer trusted."""

import pytest

from federation.domain.events import SetProjectTrust
from intertie.base.values import changed
from intertie.model.project import ProjectTrust
from intertie.model.spec import DataItem, TaskSpec
from intertie.model.states import RunState, TaskState
from intertie.model.task import Task
from serverlib.runtime.effects import Fail
from tests.support.federation import PROJECT, CoreHarness, make_spec, one


def reader_of(task: Task) -> TaskSpec:
    return make_spec(data=(DataItem(name="model", uri=f"task:{task.id}"),))


def finish(harness: CoreHarness, spec: TaskSpec) -> Task:
    task = harness.submit(spec)
    (assigned,) = harness.place()
    running = assigned.task
    harness.update(running, RunState.RUNNING)
    harness.end(running)
    return task


@pytest.mark.parametrize("array", [0, 1])
def test_an_output_of_an_untrusted_region_needs_consent(array: int) -> None:
    harness = CoreHarness()
    harness.connect()
    producer = finish(harness, make_spec(array=array))
    queued = harness.submit(reader_of(producer))
    ordered = harness.submit(make_spec(depends_on=(producer.id,)))
    harness.connect("north")
    trust = ProjectTrust(regions=("north",))
    harness.handle(SetProjectTrust(correlation_id=1, id=PROJECT, trust=trust, stop_runs=True))
    harness.restart()

    assert harness.state(ordered) is TaskState.PENDING
    assert harness.state(queued) is TaskState.HELD
    assert "input was written in eu" in harness.task(queued).message
    harness.retry(queued, accept_writers=("eu",))
    assert harness.state(queued) is TaskState.PENDING
    refusal = one(harness.create(reader_of(producer)), Fail).error
    assert "accept_writers: [eu]" in refusal.remedy
    harness.submit(changed(reader_of(producer), accept_writers=("eu",)))
    harness.check_invariants()
