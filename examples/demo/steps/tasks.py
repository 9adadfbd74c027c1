"""Steps: submit the example tasks and check that each ends as expected."""

from collections.abc import Sequence

from examples.demo.context import Demo
from examples.demo.examples import Example
from examples.demo.steps.failures import TRAINING
from intertie.model.states import TaskState
from intertie.model.task import Task

TITLES = ("TASK", "STATE", "EXIT", "CLASS", "NODE", "PLACED", "USEFUL", "LOST", "REASON")


async def submit(demo: Demo) -> None:
    """Submit the tasks that run in the background during the following steps."""
    demo.reporter.heading("Submit real tasks")
    await demo.submit(TRAINING)
    for example in demo.examples:
        task = await demo.client.create_task(example.spec, base=example.directory)
        demo.names[example.name] = [str(task.name)]
        if task.members is not None:
            members = [t async for t in demo.client.list_members(task)]
            demo.names[example.name] = sorted(str(t.name) for t in members)
    count = sum(len(demo.names[example.name]) for example in demo.examples)
    specs = ", ".join(example.name for example in demo.examples)
    demo.reporter.info(
        f"submitted {count} more tasks, each stored before it was acknowledged: {specs}"
    )


async def states(demo: Demo) -> None:
    """List the active tasks and their nodes."""
    rows = []
    for name in demo.tasks:
        task = await demo.client.get_task(name)
        if not task.is_final:
            run = task.run
            rows.append((_label(task), task.state, run.node if run is not None else ""))
    demo.reporter.table(("TASK", "STATE", "NODE"), rows)


async def results(demo: Demo) -> None:
    """Wait for all tasks, then list and check their results."""
    demo.reporter.heading("Results")
    tasks = [await demo.ended(name) for name in demo.tasks]
    demo.reporter.table(TITLES, [_row(task) for task in tasks])
    by_name = {str(task.name): task for task in tasks}
    expected = {name: e for e in demo.examples for name in demo.names[e.name]}
    for name, example in expected.items():
        _check_end(demo, example, by_name[name])
    others = [task for name, task in by_name.items() if name not in expected]
    good = all(task.state is TaskState.SUCCEEDED for task in others)
    demo.reporter.check(good, f"{', '.join(_label(task) for task in others)} succeeded")
    await _show_outputs(demo)


def _check_end(demo: Demo, example: Example, task: Task) -> None:
    exit_code = task.exit_code if example.exit_code is not None else None
    seen = (task.state, task.failure_class, exit_code)
    as_expected = seen == (example.state, example.failure, example.exit_code)
    why = task.failure_class or f"exit {task.exit_code}"
    message = f"{_label(task)} ended as expected: {task.state}, {why}"
    demo.reporter.check(
        as_expected,
        message if as_expected else f"{_label(task)} should end as expected, but got {seen}",
    )


async def _show_outputs(demo: Demo) -> None:
    for example, path in ((TRAINING, "metrics.json"), ("ci-build", "report.json")):
        name = demo.names[example][0]
        outputs = {output.path: output async for output in demo.client.list_outputs(name)}
        demo.reporter.check(path in outputs, f"outputs of {example}: {', '.join(outputs)}")
        directory = demo.cluster.layout.root / "outputs" / example
        written = await demo.client.download_output(name, outputs[path], directory, force=True)
        text = written.read_text(encoding="utf-8", errors="replace").strip()
        demo.reporter.info(f"{example}/{path}: {' '.join(text.split())[:300]}")


def _label(task: Task) -> str:
    assert task.spec is not None, "GetTask returns the spec"
    return f"{task.spec.name}[{task.index}]" if task.group else task.spec.name


def _row(task: Task) -> Sequence[object]:
    run = task.run
    assert run is not None, "a task that ended has a run"
    return (
        _label(task),
        task.state,
        "" if task.exit_code is None else task.exit_code,
        task.failure_class or "",
        run.node,
        sum(one.placements for one in task.runs),
        f"{sum(one.useful_ms for one in task.runs) / 1000:.1f} s",
        f"{sum(one.lost_ms for one in task.runs) / 1000:.1f} s",
        task.message,
    )
