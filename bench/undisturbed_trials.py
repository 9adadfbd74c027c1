"""Run the programs of `undisturbed.py` side by side, and interrupt them in rounds.

In each round, every program pauses in a step that the seed selects, and then all meet one fault.
The pause makes the moment exact on a machine of any speed.
"""

import asyncio
import json
import random
import re
import shutil
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path

from bench.undisturbed_programs import Workload
from bench.undisturbed_site import FaultySite, waits_for_space
from intertie.errors import IntertieError
from intertie.model.states import RunState, TaskState
from intertie.model.task import Task
from tests.differential.same_result import scenarios
from tests.differential.same_result.scenarios import PauseControl
from tests.support.native import compile_library
from tests.support.waiting import WaitTimeoutError, eventually

_ROUND_TIMEOUT_S = 900
"""A round takes about a minute on two idle cores, but ten times as long on busy ones."""
_POLL_S = 2.0
_STEP_MS = 100
"""Real steps take time, in which the node can see what a run reads and writes."""


class Fault(Enum):
    """What ends the runs of a round."""

    EVICTION = auto()
    LOST_NODE = auto()


@dataclass(frozen=True)
class FaultPlan:
    """The fault of each round. The store is nearly full from round `first_full_round` on."""

    seed: int = 0
    faults: Sequence[Fault] = ()
    first_full_round: int = 0

    @classmethod
    def from_seed(cls, seed: int) -> FaultPlan:
        source = random.Random(seed)
        faults = [Fault.EVICTION, Fault.EVICTION, Fault.LOST_NODE]
        source.shuffle(faults)
        return cls(seed, faults, source.randrange(len(faults)))

    def stop_steps(self, workload: Workload) -> list[int]:
        """Return the step for each round. It does not depend on which other programs run."""
        source = random.Random(f"{self.seed}/{workload.name}")
        return sorted(source.sample(workload.stop_steps, len(self.faults)))


class _Progress(Enum):
    WORKING = auto()
    WAITING_FOR_SPACE = auto()
    PAUSED = auto()
    ENDED = auto()


@dataclass
class Trial:
    """One submission of a workload.

    Attributes:
        stop_steps: The steps in which it has yet to be interrupted.
        tasks: Its steps, as last seen. Only the first is interrupted.
        refusal: The error of the submission, which then has no tasks.
    """

    workload: Workload
    directory: Path
    stop_steps: list[int]
    tasks: list[Task] = field(default_factory=list)
    refusal: str = ""
    interruptions: int = 0

    @property
    def stop_reason(self) -> str:
        """Why it has not succeeded, or "" if it has."""
        for task in self.tasks:
            if task.state is not TaskState.SUCCEEDED:
                return f"{task.state.value}: {task.message}"
        return self.refusal

    def write_pause_file(self) -> None:
        """Tell the next start where to pause. See `pause.c`."""
        step = self.stop_steps[0] if self.stop_steps else -1
        (self.directory / "pause.txt").write_text(f"{_STEP_MS} {step}")


async def run_trials(
    site: FaultySite, workloads: Sequence[Workload], plan: FaultPlan
) -> list[Trial]:
    """Submit the workloads, apply the plan, and return when all have ended or are stuck."""
    root = site.cluster.layout.root
    library = compile_library(Path(scenarios.__file__).with_name("pause.c"), root / "pause.so")
    trials = [Trial(each, root / each.name, plan.stop_steps(each)) for each in workloads]
    # A round ends only when all programs run at once, so they divide the cores.
    share = 0.98 * site.cores / sum(each.cpu_weight for each in workloads)
    for trial in trials:
        await _submit(site, trial, library, cpu=min(1.0, share * trial.workload.cpu_weight))
    for number, fault in enumerate(plan.faults):
        paused = await _settle(site, trials)
        print(f"{fault.name.lower()}: {len(paused)} programs", file=sys.stderr)
        if number >= plan.first_full_round:
            await site.fill_store()
        for trial in trials:
            del trial.stop_steps[0]
            trial.write_pause_file()
        if fault is Fault.EVICTION:
            for trial in paused:
                trial.interruptions += await site.evict(str(trial.tasks[0].name))
        else:
            await site.lose_node([str(trial.tasks[0].name) for trial in paused])
            for trial in paused:
                trial.interruptions += 1
    await _settle(site, trials)
    return trials


async def _submit(site: FaultySite, trial: Trial, library: Path, cpu: float) -> None:
    for script in trial.workload.script_files:
        (trial.directory / script.stem).mkdir(parents=True)
        shutil.copy(script, trial.directory / script.stem)
    trial.write_pause_file()
    env = PauseControl(library).environment() | {"PAUSE_FILE": str(trial.directory / "pause.txt")}
    file = trial.directory / "task.yaml"
    file.write_text("\n---\n".join(map(json.dumps, trial.workload.task_files(env, cpu))))
    done = await asyncio.to_thread(site.cluster.cli, "submit", file, "-o", "name")
    if done.returncode:
        trial.refusal = f"refused: {done.stderr.strip()}"
        return
    trial.tasks = [await site.user.client.get_task(name) for name in done.stdout.split()]


async def _settle(site: FaultySite, trials: Sequence[Trial]) -> list[Trial]:
    """Wait until each trial has paused or ended, and return those that have paused.

    Space is freed only when nothing else can go on, so that every trial meets the full store.
    """
    states: list[_Progress] = []

    async def has_settled() -> bool:
        states[:] = [await _observe(site, trial) for trial in trials]
        if _Progress.WORKING in states:
            return False
        if _Progress.WAITING_FOR_SPACE in states:
            await site.free_store()
            return False
        return True

    with suppress(WaitTimeoutError):  # A trial that is stuck counts as stopped.
        await eventually(has_settled, _ROUND_TIMEOUT_S, _POLL_S)
    return [trial for trial, state in zip(trials, states, strict=True) if state is _Progress.PAUSED]


async def _observe(site: FaultySite, trial: Trial) -> _Progress:
    trial.tasks = [await site.user.client.get_task(str(task.name)) for task in trial.tasks]
    is_held = any(task.state is TaskState.HELD for task in trial.tasks)
    if is_held or all(task.is_final for task in trial.tasks):
        return _Progress.ENDED
    if any(map(waits_for_space, trial.tasks)):
        return _Progress.WAITING_FOR_SPACE
    first = trial.tasks[0]
    if trial.stop_steps and first.run is not None and first.run.state is RunState.RUNNING:
        pause = rb"step %d:\s*paused in a step" % trial.stop_steps[0]
        with suppress(IntertieError):  # The run may have ended since.
            if re.search(pause, await site.user.logs(first)):
                return _Progress.PAUSED
    return _Progress.WORKING
