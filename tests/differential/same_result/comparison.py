"""Run a scenario on both sides, and compare the results."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from itertools import product
from pathlib import Path

from tests.differential.same_result.local import run_locally
from tests.differential.same_result.remote import run_as_task
from tests.differential.same_result.results import ProgramResult, without_repeats
from tests.differential.same_result.scenarios import (
    PauseControl,
    PlannedStop,
    StopCause,
    StopPoint,
    StopScenario,
)
from tests.support.cluster import RealCluster, connect
from tests.support.native import compile_library


async def assert_same_result(
    cluster: RealCluster, scenario: StopScenario, root: Path, *, step_ms: int
) -> None:
    """Assert that steps, rows and files agree. Each step of the task takes `step_ms`."""
    library = compile_library(Path(__file__).with_name("pause.c"), cluster.layout.root / "pause.so")
    async with connect(cluster) as user:
        control = PauseControl(library, step_ms)
        actual, torn = await run_as_task(cluster, user, scenario, control, root / "task")
    print(f"steps of the task: {actual.steps}, torn: {torn}")  # Shown after a failure.
    if actual.has_failed:
        assert not scenario.program.always_resumes
        assert torn
        assert scenario.stops[len(torn) - 1].is_in_save

    choices = map(_equivalent_stops, scenario.stops, torn, actual.steps[1:])
    *alternatives, last = (replace(scenario, stops=stops) for stops in product(*choices))

    async def compare(local: StopScenario, name: str) -> None:
        expected = await asyncio.to_thread(run_locally, local, library, root / name)
        _assert_same(actual, expected, has_fallen_back=local != scenario)

    for number, local in enumerate(alternatives):
        with suppress(AssertionError):
            await compare(local, f"local-{number}")
            return
    await compare(last, "local")


def _equivalent_stops(stop: PlannedStop, is_torn: bool, next_steps: list[int]) -> list[PlannedStop]:
    """Return the local stops whose results are right for a stop of the task."""
    if is_torn:
        assert stop.is_in_save
        assert 0 < next_steps[0] <= stop.step, "it resumes from a complete save"
        return [PlannedStop(StopCause.SIGKILL, StopPoint.AFTER_SAVE, next_steps[0])]
    if stop.cause is StopCause.LOST_NODE and stop.is_in_save:
        return [replace(stop, point=StopPoint.BETWEEN_SAVES), stop]
    return [stop]


def _assert_same(actual: ProgramResult, expected: ProgramResult, *, has_fallen_back: bool) -> None:
    assert actual.has_failed == expected.has_failed
    if not has_fallen_back:
        assert actual == expected
        return
    # The snapshot can be from any instant before the next save, which decides which rows repeat.
    assert [steps[:1] for steps in actual.steps] == [steps[:1] for steps in expected.steps]
    assert without_repeats(actual.outputs) == without_repeats(expected.outputs)
    assert without_repeats(actual.checkpoint) == without_repeats(expected.checkpoint)
