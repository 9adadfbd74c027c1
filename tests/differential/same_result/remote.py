"""Run a program as a task, and interrupt its runs. What a user would do goes through the CLI."""

import asyncio
import hashlib
import json
import os
import shutil
import signal
from dataclasses import dataclass
from pathlib import Path

from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.pool import PoolClient
from tests.differential.same_result.local import RUN_TIMEOUT_S
from tests.differential.same_result.results import ProgramResult, parse_steps, read_files
from tests.differential.same_result.scenarios import (
    PauseControl,
    PlannedStop,
    StopCause,
    StopPoint,
    StopScenario,
)
from tests.support.cluster import RealCluster, User, last_run
from tests.support.waiting import eventually, let_pass

QUIET_S = 3
"""Longer than the default `checkpoint.settle`."""


async def run_as_task(
    cluster: RealCluster, user: User, scenario: StopScenario, control: PauseControl, root: Path
) -> tuple[ProgramResult, list[bool]]:
    """Run a scenario, and download its results to `root`. Also return which stops tore a save."""
    (root / "work").mkdir(parents=True)
    shutil.copy(scenario.program.script, root / "work")
    (root / "task.yaml").write_text(json.dumps(_task_file(scenario, control.environment())))
    control.prepare(scenario, 0)
    name = json.loads(await _cli(cluster, "submit", root / "task.yaml", "-o", "json"))["name"]
    user.names.append(name)
    task = await user.client.get_task(name)
    steps, torn = list[list[int]](), list[bool]()
    try:
        for number, stop in enumerate(scenario.stops, 1):
            started = await _Run(cluster, user, task, number).interrupt(scenario, stop, control)
            if started is None:
                break
            steps.append(started)
            runs = (await user.client.get_task(name)).runs
            last = None if stop.cause is StopCause.LOST_NODE else runs[-2].last_disk
            torn.append(last is not None and last.is_torn)
        ended = await user.wait(task, RUN_TIMEOUT_S)
    finally:
        print(await _cli(cluster, "task", "runs", name, "-o", "wide"))  # Shown after a failure.
    steps.append(parse_steps(await user.logs(task)))
    if ended.state is not TaskState.SUCCEEDED:
        print(ended.message, (await user.logs(task, "stderr")).decode())
        return ProgramResult(steps, has_failed=True), torn
    assert _starts(ended) == len(scenario.stops) + 1
    for kind in ("outputs", "checkpoint"):
        await _cli(cluster, "task", kind, name, "--download", root / kind)
    for part in ("outputs", "work"):  # A download also has the other parts of the snapshot.
        shutil.rmtree(root / "checkpoint" / part, ignore_errors=True)
    for part in ("_checkpoint", "_work"):  # The local run has only the output directory there.
        shutil.rmtree(root / "outputs" / part, ignore_errors=True)
    return ProgramResult(steps, read_files(root / "outputs"), read_files(root / "checkpoint")), torn


def _task_file(scenario: StopScenario, env: dict[str, str]) -> dict[str, object]:
    program = scenario.program
    fields: dict[str, object] = {
        "run": {"command": [program.python, program.script.name], "workdir": "work", "env": env},
        "resources": {"cpu": 2, "memory": "1GiB"},
        "outputs": [{"path": path} for path in program.outputs],
    }
    if program.needs_section:
        fields["checkpoint"] = {}
    if scenario.has_short_interval:
        fields["checkpoint"] = {"interval": "4s"}  # The shortest that keeps the default `settle`.
        fields["tolerance"] = {"move_after": "20s"}
    return fields


def _starts(task: Task) -> int:
    """After the loss of a node, the region places the same run again."""
    return sum(run.placements for run in task.runs)


async def _cli(cluster: RealCluster, *arguments: str | Path) -> str:
    done = await asyncio.to_thread(cluster.cli, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


@dataclass
class _Run:
    """One start of the program, counted from 1. It may not have happened yet."""

    cluster: RealCluster
    user: User
    task: Task
    number: int

    async def interrupt(
        self, scenario: StopScenario, stop: PlannedStop, control: PauseControl
    ) -> list[int] | None:
        """End the run as planned and wait for the next. Return its steps, or None if it fails."""
        stdout = await self._wait_for_log(b"paused in a step")
        if stdout is None:
            return None
        control.prepare(scenario, self.number)
        process = self._process()
        if stop.point is not StopPoint.AFTER_SAVE:
            await let_pass(QUIET_S, "a long step")
        if stop.cause is StopCause.LOST_NODE:
            await eventually(lambda: self._is_stored(process), every_s=0.5, what="a snapshot")
        if stop.is_in_save:
            if scenario.program.always_resumes:
                await self.user.wait_until(self.task, lambda t: bool(t.checkpoint), "a snapshot")
            os.kill(int(process.name), signal.SIGURG)
            assert await self._wait_for_log(b"paused in a save")

        name = str(self.task.name)
        if stop.cause is StopCause.EVICTION:
            if stop.is_in_save:
                await let_pass(QUIET_S, "a slow save")
            config = self.cluster.layout.context_file
            async with PoolClient.from_context("dev", config=config) as pool:
                await pool.evict_run(name, "test")
        elif stop.cause is StopCause.SIGKILL:
            os.kill(int(process.name), signal.SIGKILL)
        else:
            if stop.is_in_save:
                await let_pass(2 * QUIET_S, "a save that takes longer than checkpoint.interval")
            node = last_run(await self.user.client.get_task(name)).node
            await asyncio.to_thread(self.cluster.kill, node)

        await eventually(lambda: self._is_replaced(stop), RUN_TIMEOUT_S, 0.5, what="the next run")
        if stop.cause is StopCause.LOST_NODE:
            await asyncio.to_thread(self.cluster.heal)
        return parse_steps(stdout)

    async def _wait_for_log(self, text: bytes) -> bytes | None:
        states = (TaskState.RUNNING, TaskState.FAILED)
        await self.user.wait_until(self.task, lambda task: task.state in states, "a start")
        stdout = b""

        async def is_over() -> bool:
            nonlocal stdout
            run = last_run(await self.user.client.get_task(str(self.task.name)))
            stdout = await self.user.logs(self.task)
            return text in stdout or run.outcome is not None

        await eventually(is_over, RUN_TIMEOUT_S, 0.2, what="the pause")
        return stdout if text in stdout else None

    def _process(self) -> Path:
        """Return the program's directory in /proc."""
        processes = [Path(f"/proc/{pid}") for pid in self.user.processes(self.task)]
        (program,) = (
            each
            for each in processes
            if "python" in (each / "exe").readlink().name
            and b"multiprocessing.resource_tracker" not in (each / "cmdline").read_bytes()
        )
        return program

    async def _is_stored(self, process: Path) -> bool:
        """Whether the latest snapshot has what the program has now, so that a loss is exact."""
        name = str(self.task.name)
        assert (await self.user.client.get_task(name)).checkpoint
        stored = {file.sha256 for file in (await self.user.client.get_checkpoint(name)).files}
        variables = (process / "environ").read_text()
        directory = variables.partition("INTERTIE_CHECKPOINT_DIR=/")[2].partition("\0")[0]
        for path in (*(process / "root" / directory).rglob("*"), *process.glob("cwd/out/*")):
            assert path.is_dir() or hashlib.sha256(path.read_bytes()).hexdigest() in stored, path
        return True

    async def _is_replaced(self, stop: PlannedStop) -> bool:
        task = await self.user.client.get_task(str(self.task.name))
        if _starts(task) > self.number:
            return True
        if task.state is TaskState.FAILED and stop.cause is StopCause.SIGKILL:
            await _cli(self.cluster, "task", "retry", task.id)
        return False
