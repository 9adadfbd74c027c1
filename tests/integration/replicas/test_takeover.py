"""Replicas that die, freeze and leave: another takes the shards; nothing acknowledged is lost."""

import asyncio
import signal

import pytest

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.states_pb2 import TASK_STATE_SUCCEEDED
from intertie.model.federation_session import Assign
from intertie.model.states import Outcome
from tests.support.replicas_harness import Replicas
from tests.support.waiting import eventually

PARENT = "projects/demo"
LEASE_S = 2.0
ALLOWED_S = 3.0
"""Beyond the lease, within which tasks must be accepted again: 2 s (see `bench.failover`), and one
for a machine that is busy with other things."""


@pytest.mark.alone
async def test_a_killed_owner_is_followed_within_its_lease_and_loses_no_acked_task(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    owner, other = pair
    load = replicas.load()
    await eventually(lambda: len(load.acked) >= 50, 20.0, what="tasks before the kill")
    await replicas.kill(owner)
    before = len(load.acked)
    await eventually(lambda: len(load.acked) >= before + 50, 20.0, what="tasks after the kill")
    await load.stop()
    assert await replicas.owner() == other
    names = await replicas.names(other)
    assert len(names) == len(set(names)), "a repeated request made a second task"
    assert set(load.acked) <= set(names)
    assert load.longest_gap_s() <= LEASE_S + ALLOWED_S


@pytest.mark.alone
async def test_an_owner_that_leaves_in_good_order_is_followed_at_once(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    owner, other = pair
    load = replicas.load()
    await eventually(lambda: len(load.acked) >= 20, 20.0, what="tasks before the restart")
    replicas.processes[owner].send_signal(signal.SIGTERM)
    assert await replicas.processes[owner].wait() == 0
    assert await replicas.owner(not_=owner, within_s=LEASE_S) == other
    await replicas.spawn(owner)
    await replicas.serves(owner)
    assert await replicas.owner() == other, "a replica that comes back takes nothing"
    before = len(load.acked)
    await eventually(lambda: len(load.acked) >= before + 20, 10.0, what="tasks afterwards")
    await load.stop()
    assert set(load.acked) <= set(await replicas.names(owner))


async def test_an_owner_that_was_frozen_wakes_as_one_that_stands_by_and_acks_nothing(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    owner, other = pair
    there = replicas.tasks(owner)
    await there.CreateTask(replicas.create(1))
    replicas.processes[owner].send_signal(signal.SIGSTOP)
    assert await replicas.owner(not_=owner) == other
    made = await replicas.tasks(other).CreateTask(replicas.create(2))
    # Waits at the frozen replica, whose memory still says that it owns the shards.
    late = asyncio.ensure_future(there.CreateTask(replicas.create(3), timeout=20))
    asked = asyncio.ensure_future(there.GetTask(pb.GetTaskRequest(name=made.name), timeout=20))
    replicas.processes[owner].send_signal(signal.SIGCONT)
    answers = await asyncio.gather(late, asked, return_exceptions=True)
    await eventually(lambda: "stands by" in replicas.log(owner).split("owns the shards")[-1], 15.0)
    await replicas.serves(owner)
    names = await replicas.names(owner)
    assert set(names) == set(await replicas.names(other))
    if not isinstance(answers[0], BaseException):
        assert answers[0].name in names, "acknowledged by a replica that had lost its shards"
    repeated = await there.CreateTask(replicas.create(3))
    assert (await replicas.tasks(other).GetTask(pb.GetTaskRequest(name=repeated.name))).name
    assert await replicas.owner() == other


async def test_a_region_finds_its_runs_known_at_the_next_owner(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    owner, other = pair
    region = replicas.region(replicas.everywhere())
    await region.attach()
    task = await replicas.tasks(other).CreateTask(replicas.create(1))
    run = await region.run_of(task.name)
    await replicas.kill(owner)
    assert await replicas.owner(not_=owner) == other
    await region.detach()

    async def attaches() -> bool:
        try:
            await region.attach()
        except Exception:  # noqa: BLE001 - whatever the federation says until it is back
            return False
        return True

    await eventually(attaches, 10.0, 0.1, what="the region attached again")
    await region.end(run.task, Outcome.SUCCEEDED)

    async def has_ended() -> bool:
        shown = await replicas.tasks(other).GetTask(pb.GetTaskRequest(name=task.name))
        return bool(shown.state == TASK_STATE_SUCCEEDED)

    await eventually(has_ended, 10.0, what="the end, told to the next owner")
    # What it was given may be repeated; another run would have another epoch.
    epochs = {assign.assignment.epoch for assign in region.received_of(Assign)}
    assert len(epochs) == 1, "the run was given out again"


async def test_loss_of_etcd_stops_no_submission(replicas: Replicas, pair: tuple[str, str]) -> None:
    owner, _ = pair
    there = replicas.tasks(owner)
    (node,) = replicas.etcd.nodes
    node.kill()
    try:
        for n in range(1, 20):
            await there.CreateTask(replicas.create(n))
    finally:
        replicas.etcd.start_node(node)
        await asyncio.to_thread(replicas.etcd.wait_healthy, node)
    assert len(await replicas.names(owner)) == 19


async def test_replicas_that_share_a_database_keep_out_one_that_does_not(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    process = await asyncio.create_subprocess_exec(
        *replicas.command("r3", {"replicas.address": "", "etcd.endpoints": "[]"}),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    _, said = await asyncio.wait_for(process.communicate(), 30)
    assert process.returncode == 7
    assert b"STATE_DIR_IN_USE" in said or b"is used by" in said
