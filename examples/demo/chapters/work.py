"""Chapters: the examples are submitted, and their ends are what they should be."""

from collections.abc import Sequence

from examples.demo.chapters.failures import TRAINING
from examples.demo.examples import Example
from examples.demo.scene import Scene
from intertie.model.states import TaskState
from intertie.model.task import Task

TITLES = ("TASK", "STATE", "EXIT", "CLASS", "NODE", "PLACED", "USEFUL", "LOST", "WHY")


async def submit(scene: Scene) -> None:
    """Submit everything that works while the other chapters are told."""
    scene.tell.heading("Submit real tasks")
    await scene.submit(TRAINING)
    for example in scene.examples:
        task = await scene.client.create_task(example.spec, base=example.directory)
        scene.names[example.name] = [str(task.name)]
        if example.spec.array:
            found = [t async for t in scene.client.list_tasks(f'group = "{task.group}"')]
            scene.names[example.name] = sorted(str(t.name) for t in found)
    count = sum(len(scene.names[example.name]) for example in scene.examples)
    specs = ", ".join(example.name for example in scene.examples)
    scene.tell.fact(f"{specs}: {count} tasks more, each durable before its ack")


async def states(scene: Scene) -> None:
    """Where everything is that works now."""
    rows = []
    for name in scene.tasks:
        task = await scene.client.get_task(name)
        if not task.is_final:
            run = task.run
            rows.append((_label(task), task.state, run.node if run is not None else ""))
    scene.tell.table(("TASK", "STATE", "NODE"), rows)


async def results(scene: Scene) -> None:
    """Wait for every end, show them all, and check them."""
    scene.tell.heading("Results")
    tasks = [await scene.ended(name) for name in scene.tasks]
    scene.tell.table(TITLES, [_row(task) for task in tasks])
    by_name = {str(task.name): task for task in tasks}
    expected = {name: e for e in scene.examples for name in scene.names[e.name]}
    for name, example in expected.items():
        _check_end(scene, example, by_name[name])
    others = [task for name, task in by_name.items() if name not in expected]
    good = all(task.state is TaskState.SUCCEEDED for task in others)
    scene.tell.check(good, f"{', '.join(_label(task) for task in others)} have SUCCEEDED")
    await _show_outputs(scene)


def _check_end(scene: Scene, example: Example, task: Task) -> None:
    exit_code = task.exit_code if example.exit_code is not None else None
    seen = (task.state, task.failure_class, exit_code)
    is_so = seen == (example.state, example.failure, example.exit_code)
    why = task.failure_class or f"exit {task.exit_code}"
    said = f"{_label(task)} ended as expected: {task.state}, {why}"
    scene.tell.check(is_so, said if is_so else f"{_label(task)} ends as expected, not {seen}")


async def _show_outputs(scene: Scene) -> None:
    for example, path in ((TRAINING, "metrics.json"), ("ci-build", "report.json")):
        name = scene.names[example][0]
        outputs = {output.path: output async for output in scene.client.list_outputs(name)}
        scene.tell.check(path in outputs, f"{example} left outputs: {', '.join(outputs)}")
        directory = scene.cluster.layout.root / "outputs" / example
        written = await scene.client.download_output(name, outputs[path], directory, force=True)
        text = written.read_text(encoding="utf-8", errors="replace").strip()
        scene.tell.fact(f"{example}/{path}: {' '.join(text.split())[:300]}")


def _label(task: Task) -> str:
    assert task.spec is not None, "a client sees the spec"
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
