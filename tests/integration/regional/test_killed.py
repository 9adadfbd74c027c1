"""A scheduler process loses nothing that it acknowledged when it is killed with SIGKILL."""

import json
import random
from typing import Any

import pytest

from intertie.billing.metering.log.merkle import CompactRange
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, RunState
from tests.support.regional_harness import Process, RegionHarness
from tests.support.waiting import eventually, let_pass


def _records(harness: RegionHarness) -> list[dict[str, Any]]:
    size = harness.witness.size(harness.origin)
    return [json.loads(entry) for entry in harness.witness.mirror.get(harness.origin, [])[:size]]


def _ends(harness: RegionHarness) -> dict[str, dict[str, Any]]:
    ends = [r for r in _records(harness) if r["kind"] == "run_end"]
    by_task = {r["task"]: r for r in ends}
    assert len(by_task) == len(ends), "one end per task"
    return by_task


async def _restart(harness: RegionHarness, started: Process) -> Process:
    await started.kill()
    return await harness.spawn()


async def test_acknowledged_assignment_survives(harness: RegionHarness, spec: TaskSpec) -> None:
    started = await harness.spawn()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: harness.federation.ack(task), what="the answer")
    await _restart(harness, started)
    agent = await harness.agent()
    await eventually(lambda: agent.runs, what="the start")
    assert agent.run_of(task).command.token.sub == 1


async def test_running_task_is_adopted_and_ends_once(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    started = await harness.spawn()
    agent = await harness.agent()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(
        lambda: (
            task in harness.federation.updates
            and harness.federation.updates[task].state is RunState.RUNNING
        ),
        what="RUNNING",
    )
    agent.sample(task)
    await eventually(lambda: not agent.run_of(task).unacked, what="the sample is kept")
    await started.kill()
    agent.end(task)
    await harness.spawn()
    await eventually(
        lambda: harness.federation.updates[task].outcome is Outcome.SUCCEEDED, what="end"
    )
    await eventually(lambda: _ends(harness), what="the record")
    (end,) = _ends(harness).values()
    assert end["complete"] is True
    intervals = {r["rid"].split("/")[3] for r in _records(harness) if r["kind"] == "usage"}
    assert intervals == {"1", "2"}


async def test_pending_usage_survives(harness: RegionHarness, spec: TaskSpec) -> None:
    harness.witness.is_unavailable = True
    started = await harness.spawn()
    agent = await harness.agent()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: agent.runs, what="the start")
    agent.end(task)
    await eventually(lambda: not agent.runs, what="the agent may forget")
    await started.kill()
    harness.witness.is_unavailable = False
    await harness.spawn()
    await eventually(lambda: _ends(harness), what="the record")


@pytest.mark.heavy
@pytest.mark.short_leases
async def test_tasks_end_once_with_complete_usage_across_repeated_kills(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    rng = random.Random(7)
    started = await harness.spawn()
    agents = [await harness.agent(node) for node in ("n1", "n2")]
    await harness.wait_connected()
    tasks = [harness.federation.assign("eu", spec).task for _ in range(40)]
    await eventually(lambda: all(harness.federation.ack(t) for t in tasks), what="all answers")
    finished: set[str] = set()

    def end_some() -> bool:
        for agent in agents:
            for (task, _), held in list(agent.runs.items()):
                if held.state is RunState.RUNNING and rng.random() < 0.5:
                    agent.end(task)
                    finished.add(task)
        return len(finished) == len(tasks)

    for _ in range(3):
        end_some()
        await let_pass(rng.random() * 0.3, "the scheduler works until it is killed")
        started = await _restart(harness, started)
    await eventually(end_some, every_s=0.05, what="all have ended on their nodes")
    await eventually(
        lambda: all(harness.federation.updates[t].outcome for t in tasks),
        what="all results reported",
    )
    assert {harness.federation.updates[t].outcome for t in tasks} == {Outcome.SUCCEEDED}
    assert {harness.federation.updates[t].token.sub for t in tasks} == {1}
    await eventually(lambda: len(_ends(harness)) == len(tasks), what="all in the log")
    assert all(end["complete"] for end in _ends(harness).values())
    records = _records(harness)
    assert [r["seq"] for r in records] == list(range(len(records)))
    assert len({r["rid"] for r in records}) == len(records)
    state = harness.witness.states[harness.origin]
    mirror = harness.witness.mirror[harness.origin]
    assert CompactRange().absorb(mirror[: state.size]).root() == state.root


async def test_sigterm_exits_with_code_0(harness: RegionHarness) -> None:
    started = await harness.spawn()
    started.process.terminate()
    assert await started.process.wait() == 0
