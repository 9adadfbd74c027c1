"""Run a scenario on both sides, and compare the results."""

import asyncio
from pathlib import Path

from tests.differential.same_result.local import run_locally
from tests.differential.same_result.remote import run_as_task
from tests.differential.same_result.results import without_repeats
from tests.differential.same_result.scenarios import PauseControl, StopScenario
from tests.support.cluster import RealCluster, connect
from tests.support.native import compile_library


async def assert_same_result(
    cluster: RealCluster, scenario: StopScenario, root: Path, *, step_ms: int
) -> None:
    """Assert that steps, rows and files agree. Each step of the task takes `step_ms`."""
    library = compile_library(Path(__file__).with_name("pause.c"), cluster.layout.root / "pause.so")
    expected = await asyncio.to_thread(run_locally, scenario, library, root / "local")
    async with connect(cluster) as user:
        control = PauseControl(library, step_ms)
        actual = await run_as_task(cluster, user, scenario, control, root / "task")

    _assert_same_steps(actual.steps, expected.steps)
    if not any(stop.is_in_save for stop in scenario.stops):
        assert actual.outputs == expected.outputs
        assert actual.checkpoint == expected.checkpoint
        return
    # Any instant between the last complete save and the stop is right. The choice decides which
    # rows repeat, and whether unused files of the torn save remain, as they would on one machine.
    assert without_repeats(actual.outputs) == without_repeats(expected.outputs)
    needed = {name: rows for name, rows in actual.checkpoint.items() if name in expected.checkpoint}
    assert without_repeats(needed) == without_repeats(expected.checkpoint)


def _assert_same_steps(actual: list[list[int]], expected: list[list[int]]) -> None:
    print(f"steps of the task: {actual}\nlocal steps: {expected}")  # Shown after a failure.
    assert actual == expected
