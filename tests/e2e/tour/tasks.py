"""Steps: submit the example tasks and check that each ends as expected."""

import json

from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.e2e.tour.context import Tour
from tests.e2e.tour.examples import Example
from tests.e2e.tour.failures import TRAINING


async def submit(tour: Tour) -> None:
    """Submit the tasks that run in the background during the following steps."""
    # A task with one attempt is held if its node is killed, so it must end before those steps.
    with_one_attempt = [each for each in tour.examples if each.spec.tolerance.max_attempts == 1]
    for example in with_one_attempt:
        for name in await _submit_example(tour, example):
            await tour.ended(name)
    await tour.submit(TRAINING)
    for example in tour.examples:
        if example not in with_one_attempt:
            await _submit_example(tour, example)


async def _submit_example(tour: Tour, example: Example) -> list[str]:
    """Submit an example, and return the name of its task or those of its members."""
    task = await tour.client.create_task(example.spec, base=example.directory)
    names = [str(task.name)]
    if task.members is not None:
        names = sorted([str(member.name) async for member in tour.client.list_members(task)])
    tour.names[example.name] = names
    return names


async def results(tour: Tour) -> None:
    """Wait for all tasks, then check their results."""
    tasks = [await tour.ended(name) for name in tour.tasks]
    by_name = {str(task.name): task for task in tasks}
    expected = {name: e for e in tour.examples for name in tour.names[e.name]}
    for name, example in expected.items():
        _check_end(tour, example, by_name[name])
    others = [task for name, task in by_name.items() if name not in expected]
    good = all(task.state is TaskState.SUCCEEDED for task in others)
    assert good, f"{', '.join(_label(task) for task in others)} succeeded"
    await _check_outputs(tour)


def _check_end(tour: Tour, example: Example, task: Task) -> None:
    exit_code = task.exit_code if example.exit_code is not None else None
    seen = (task.state, task.failure_class, exit_code)
    as_expected = seen == (example.state, example.failure, example.exit_code)
    assert as_expected, f"{_label(task)} ended as {seen}: {task.message}"


async def _check_outputs(tour: Tour) -> None:
    for example, path in ((TRAINING, "metrics.json"), ("ci-build", "report.json")):
        name = tour.names[example][0]
        outputs = {output.path: output async for output in tour.client.list_outputs(name)}
        assert path in outputs
        directory = tour.cluster.layout.root / "outputs" / example
        written = await tour.client.download_output(name, outputs[path], directory, force=True)
        assert json.loads(written.read_text(encoding="utf-8"))


def _label(task: Task) -> str:
    assert task.spec is not None, "GetTask returns the spec"
    return f"{task.spec.name}[{task.index}]" if task.group else task.spec.name
