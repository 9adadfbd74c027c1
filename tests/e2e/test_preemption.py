"""Preemption, reservations and backfill on real processes, on one node with simulated devices."""

import json
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from devcluster.layout import TRUST_DOMAIN
from intertie.base.values import changed
from intertie.model.spec import Accelerators, CheckpointSpec, Priority, TaskSpec, Tolerance
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.e2e.test_bad_peers import identity
from tests.support.cluster import SMALL, RealCluster, User, connect, make_cluster

SAVING = CheckpointSpec(interval=600_000, write_time=30_000)
RESUMABLE = """
cd "$INTERTIE_CHECKPOINT_DIR"
if [ -f state ]; then echo "resumed from $(cat state)"; exit 0; fi
trap 'echo sigterm > state; exit 1' TERM
echo ready
sleep 600 & wait
"""


@pytest.fixture(scope="module")
def gpu_cluster() -> Iterator[RealCluster]:
    cluster = make_cluster(agents=1)
    try:
        cluster.describe(1)
        cluster.simulate_gpus("H100:8")
        cluster.up(None)
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(gpu_cluster: RealCluster) -> AsyncIterator[User]:
    async with connect(gpu_cluster) as user:
        yield user


def _spec(user: User, script: str, devices: int, **fields: Any) -> TaskSpec:
    resources = changed(SMALL, cpu=100, accelerators=Accelerators(count=devices))
    return changed(user.spec(script, **fields), resources=resources)


def _running(array: Task) -> int:
    return array.members.running if array.members is not None else 0


def _has_position(task: Task) -> bool:
    return task.wait is not None and task.wait.position > 0


async def test_guaranteed_task_starts_next_and_its_victims_resume(user: User) -> None:
    small = _spec(
        user, RESUMABLE, 1, attempts=1, priority=Priority.OPPORTUNISTIC, checkpoint=SAVING
    )
    victims = [await user.create(small) for _ in range(8)]
    for victim in victims:
        await user.wait_for_log(victim, b"ready")
    filler = _spec(user, "true", 1, priority=Priority.OPPORTUNISTIC)
    later = [await user.create(filler) for _ in range(4)]
    spec = _spec(user, "true", 8, priority=Priority.GUARANTEED)
    assert [verdict.preempts for verdict in (await user.client.plan_task(spec)).verdicts] == [8]

    large, *others = await user.wait_all([await user.create(spec), *victims, *later], 90)
    assert {task.state for task in (large, *others)} == {TaskState.SUCCEEDED}
    assert all(task.runs[-1].started_ms > large.runs[0].started_ms for task in others)
    for victim in others[:8]:
        assert [run.outcome for run in victim.runs] == [Outcome.PREEMPTED, Outcome.SUCCEEDED]
        assert victim.attempts == 1
        assert b"resumed from sigterm" in await user.logs(victim)
    events = [event.message async for event in user.client.list_task_events(str(victims[0].name))]
    assert any("a task of a higher priority (guaranteed) needs" in text for text in events)


async def test_guaranteed_task_passes_an_opportunistic_array(user: User) -> None:
    sweep = await user.create(
        changed(_spec(user, "sleep 600", 1, priority=Priority.OPPORTUNISTIC), array=48)
    )
    await user.wait_until(
        sweep, lambda task: task.members is not None and task.members.running >= 8, "a full node"
    )
    # No member ends by itself, so the task can succeed only if it passes all that wait.
    urgent = await user.create(_spec(user, "true", 1, priority=Priority.GUARANTEED))
    assert (await user.wait(urgent)).state is TaskState.SUCCEEDED


@pytest.mark.heavy
async def test_project_takes_its_share_and_a_new_weight_applies_to_queued_runs(
    user: User, gpu_cluster: RealCluster, tmp_path: Path
) -> None:
    assert gpu_cluster.cli("pool", "scheduler", "set", "queue.quantum=1s").returncode == 0
    spec = changed(_spec(user, "sleep 600", 2), tolerance=Tolerance(interruptible=True))
    victims = [await user.create(spec) for _ in range(4)]
    for victim in victims:
        await user.wait_running(victim)
    bob = identity(gpu_cluster, tmp_path / "bob", f"spiffe://{TRUST_DOMAIN}/project/speech/bob")
    async with Client(
        replace(user.client.connection.endpoint, identity=bob), project="speech"
    ) as client:
        other = User(client)
        sweep = await other.create(changed(_spec(other, "sleep 600", 2), array=4))
        try:
            await other.wait_until(sweep, lambda task: _running(task) == 2, "half of the node")
            update = ("--context", "dev-admin", "project", "update", "speech", "--weight", "3")
            assert gpu_cluster.cli(*update).returncode == 0
            await other.wait_until(sweep, lambda task: _running(task) == 3, "three quarters")
        finally:
            await other.clear()
    reasons = []
    for victim in victims:
        reasons += [event.message async for event in user.client.list_task_events(str(victim.name))]
    assert any("its project is above its share" in text for text in reasons)


def test_task_with_checkpoints_is_told_how_to_become_interruptible(
    gpu_cluster: RealCluster, tmp_path: Path
) -> None:
    task = tmp_path / "task.yaml"
    task.write_text('run: {command: ["true"]}\ncheckpoint: {interval: 10m}\n')
    assert "tolerance: {interruptible: true}" in gpu_cluster.cli("plan", task).stderr


@pytest.mark.heavy
async def test_reservation_is_visible_and_only_safe_tasks_backfill(
    user: User, gpu_cluster: RealCluster
) -> None:
    assert gpu_cluster.cli("pool", "scheduler", "set", "queue.order=arrival").returncode == 0
    blocker = await user.create(_spec(user, "sleep 600", 4, timeout=600_000))
    await user.wait_running(blocker)
    large = await user.create(_spec(user, "true", 8))
    await user.wait_until(large, _has_position, "a queue position")
    unbounded = await user.create(_spec(user, "true", 1))
    await user.wait_until(unbounded, _has_position, "a queue position")
    short = await user.create(_spec(user, "true", 1, timeout=60_000))
    assert (await user.wait(short)).state is TaskState.SUCCEEDED

    explained = gpu_cluster.cli("task", "explain", large.id).stdout
    assert "Next in line" in explained
    assert "estimated start (in " in explained
    listed = json.loads(gpu_cluster.cli("pool", "-o", "json").stdout)["queue"]
    assert [run["task"] for run in listed["runs"]] == [str(large.name), str(unbounded.name)]
    overview = gpu_cluster.cli("pool").stdout
    assert all(text in overview for text in ("H100", "are kept for: 1", large.project))

    await user.client.cancel_task(str(blocker.name))
    first, second = await user.wait_all([large, unbounded], 60)
    assert first.runs[0].started_ms < second.runs[0].started_ms


@pytest.mark.heavy
async def test_owner_preempts_a_guest_across_a_restart_of_the_region(
    user: User, gpu_cluster: RealCluster, tmp_path: Path
) -> None:
    slow = RESUMABLE.replace("echo sigterm > state", "echo stopping; sleep 5; echo sigterm > state")
    guest = await user.create(_spec(user, slow, 8, checkpoint=SAVING))
    await user.wait_for_log(guest, b"ready")
    native = tmp_path / "native.yaml"
    native.write_text('run: {command: ["true"]}\nresources: {accelerators: "H100:8"}\n')
    assert gpu_cluster.cli("pool", "submit-native", native).returncode == 0
    await user.wait_for_log(guest, b"stopping")
    gpu_cluster.crash("region")
    gpu_cluster.heal()

    (guest,) = await user.wait_all([guest], 90)
    assert [(run.outcome, run.cause) for run in guest.runs] == [
        (Outcome.PREEMPTED, "owner"),
        (Outcome.SUCCEEDED, "task"),
    ]
    assert b"resumed from sigterm" in await user.logs(guest)
