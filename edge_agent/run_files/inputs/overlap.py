"""Run the staging steps of a run at the same time, as far as its cores and memory allow.

Progress and errors are those of the first unfinished step, as if the steps ran one after another.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace

from edge_agent.node_disk.steps import Prepared, StagingContext, StagingStep
from edge_agent.sandbox.limits import MIN_CPU_MILLIS, MIN_TRANSFER_BYTES
from intertie.base.background import cancel_and_wait
from intertie.base.values import changed
from intertie.model.run_conditions import StagingProgress
from intertie.model.site_network import sources_of
from intertie.model.spec import RunSpec


@dataclass(frozen=True, slots=True, kw_only=True)
class StagingSteps:
    """The steps of a node. `environment` needs `image`, and `last` needs all the others."""

    image: Sequence[StagingStep]
    inputs: Sequence[StagingStep]
    environment: Sequence[StagingStep]
    last: StagingStep
    client: StagingStep
    """For `allow_submit`. Like `last`, it is not part of a preparation."""


class Overlap:
    """The steps of one run. Each active one needs a core and the memory of a transfer."""

    def __init__(self, run: StagingContext) -> None:
        self._run = run
        count = min(run.command.cpu // MIN_CPU_MILLIS, run.command.memory // MIN_TRANSFER_BYTES)
        self._slots = asyncio.Semaphore(max(1, count))
        self._has_several_slots = count > 1
        self._tasks: list[asyncio.Task[Prepared]] = []
        self._progress: dict[int, StagingProgress] = {}
        self._shown = 0
        self._is_done = False
        self.build_ms = 0
        """How long the steps of `environment` took, which can run the task's code."""

    async def run(
        self, steps: StagingSteps, optional: Callable[[], Awaitable[object]] | None = None
    ) -> Prepared:
        """Run all but `last` and `client`, and meanwhile `optional` if a slot is free."""
        image = self._start(steps.image, self._run)
        inputs = self._start(steps.inputs, self._run)
        run = replace(self._run, inputs_staged=lambda: asyncio.shield(inputs))
        environment = self._start(steps.environment, run, after=image)

        async def use_free_slot() -> None:
            async with self._slots:
                if optional is not None and not all(task.done() for task in self._tasks):
                    await optional()

        # The optional work must not take the only slot. Its errors are ignored.
        extra = asyncio.create_task(use_free_slot()) if self._has_several_slots else None
        try:
            for index, task in enumerate(self._tasks):
                self._shown = index
                if index in self._progress and not task.done():
                    self._run.progress(self._progress[index])
                await task
        finally:
            await cancel_and_wait(*self._tasks, extra)
        self._is_done = True
        mounts = inputs.result().mounts + environment.result().mounts
        return changed(environment.result(), mounts=mounts, buckets=inputs.result().buckets)

    def failed_sources(self) -> set[str]:
        """Return the sources of the step whose error `run` has raised."""
        if not self._tasks or self._is_done:
            return set()
        command = self._run.command
        run = command.execution
        variables = RunSpec(env=run.env, secrets=run.secrets)
        by_step = (
            sources_of(RunSpec(image=run.image), ()),
            sources_of(variables, (*command.data, *command.model_weights)),
            sources_of(changed(run, image=""), ()),
        )
        return set(by_step[self._shown])

    def _start(
        self,
        steps: Sequence[StagingStep],
        run: StagingContext,
        after: asyncio.Task[Prepared] | None = None,
    ) -> asyncio.Task[Prepared]:
        index = len(self._tasks)

        def report(progress: StagingProgress) -> None:
            self._progress[index] = progress
            if index == self._shown:
                run.progress(progress)

        async def work() -> Prepared:
            prepared = Prepared() if after is None else await asyncio.shield(after)
            async with self._slots:
                now_s = asyncio.get_running_loop().time
                started_s = now_s()
                try:
                    for step in steps:
                        prepared = await step.prepare(replace(run, progress=report), prepared)
                finally:
                    execution = run.command.execution
                    if after is not None and (execution.python or execution.build):
                        self.build_ms = round((now_s() - started_s) * 1000)
            return prepared

        self._tasks.append(asyncio.create_task(work()))
        return self._tasks[index]
