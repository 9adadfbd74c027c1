"""Failover when the leader is killed, frozen or stopped. No acknowledged task is lost."""

import asyncio
import signal

import pytest

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.states_pb2 import TASK_STATE_SUCCEEDED
from intertie.model.states import Outcome
from serverlib.model.federation_session import Assign
from tests.support.replicas_harness import Replicas
from tests.support.waiting import eventually

PARENT = "projects/demo"
LEASE_S = 2.0
ALLOWED_S = 3.0
"""Allowed downtime beyond the lease: 2 s (see `bench.failover`), plus 1 s for a busy machine."""


async def kill_leader_under_load(replicas: Replicas, pair: tuple[str, str]) -> float:
    """Check that no task is lost or duplicated, and return the longest outage in seconds."""
    leader, standby = pair
    load = replicas.load()
    await eventually(lambda: len(load.acked) >= 50, 20.0, what="tasks before the kill")
    await replicas.kill(leader)
    before = len(load.acked)
    await eventually(lambda: len(load.acked) >= before + 50, 20.0, what="tasks after the kill")
    await load.stop()
    assert await replicas.leader() == standby
    names = await replicas.names(standby)
    assert len(names) == len(set(names)), "a repeated request made a second task"
    assert set(load.acked) <= set(names)
    return load.longest_gap_s()


@pytest.mark.alone
async def test_killed_leader_is_replaced_and_loses_no_task(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    await kill_leader_under_load(replicas, pair)


@pytest.mark.alone
@pytest.mark.heavy
async def test_killed_leader_is_replaced_in_time(replicas: Replicas, pair: tuple[str, str]) -> None:
    """This needs an idle machine, because any stall of its disk counts as an outage."""
    assert await kill_leader_under_load(replicas, pair) <= LEASE_S + ALLOWED_S


@pytest.mark.alone
@pytest.mark.heavy
async def test_stopped_leader_is_replaced_immediately(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    leader, standby = pair
    load = replicas.load()
    await eventually(lambda: len(load.acked) >= 20, 20.0, what="tasks before the restart")
    replicas.processes[leader].send_signal(signal.SIGTERM)
    assert await replicas.processes[leader].wait() == 0
    assert await replicas.leader(not_=leader, within_s=LEASE_S) == standby
    await replicas.spawn(leader)
    await replicas.wait_serving(leader)
    assert await replicas.leader() == standby, "a replica that comes back takes nothing"
    before = len(load.acked)
    await eventually(lambda: len(load.acked) >= before + 20, 10.0, what="tasks afterwards")
    await load.stop()
    assert set(load.acked) <= set(await replicas.names(leader))


@pytest.mark.heavy
async def test_frozen_leader_wakes_up_as_a_standby(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    leader, standby = pair
    there = replicas.tasks(leader)
    await there.CreateTask(replicas.create(1))
    replicas.processes[leader].send_signal(signal.SIGSTOP)
    assert await replicas.leader(not_=leader) == standby
    made = await replicas.tasks(standby).CreateTask(replicas.create(2))
    # These calls wait at the frozen replica, which still considers itself the leader.
    late = asyncio.ensure_future(there.CreateTask(replicas.create(3), timeout=20))
    asked = asyncio.ensure_future(there.GetTask(pb.GetTaskRequest(name=made.name), timeout=20))
    replicas.processes[leader].send_signal(signal.SIGCONT)
    answers = await asyncio.gather(late, asked, return_exceptions=True)
    await eventually(
        lambda: "became standby" in replicas.log(leader).split("became leader")[-1], 15.0
    )
    await replicas.wait_serving(leader)
    names = await replicas.names(leader)
    assert set(names) == set(await replicas.names(standby))
    if not isinstance(answers[0], BaseException):
        assert answers[0].name in names, "acknowledged by a replica that had lost its shards"
    repeated = await there.CreateTask(replicas.create(3))
    assert (await replicas.tasks(standby).GetTask(pb.GetTaskRequest(name=repeated.name))).name
    assert await replicas.leader() == standby


@pytest.mark.heavy
async def test_runs_survive_a_failover(replicas: Replicas, pair: tuple[str, str]) -> None:
    leader, standby = pair
    region = replicas.region(replicas.all_addresses())
    await region.attach()
    task = await replicas.tasks(standby).CreateTask(replicas.create(1))
    run = await region.run_of(task.name)
    await replicas.kill(leader)
    assert await replicas.leader(not_=leader) == standby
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
        current = await replicas.tasks(standby).GetTask(pb.GetTaskRequest(name=task.name))
        return bool(current.state == TASK_STATE_SUCCEEDED)

    await eventually(has_ended, 10.0, what="the result at the new leader")
    # The assignment may be resent, but a second run would have a different epoch.
    epochs = {assign.assignment.epoch for assign in region.received_of(Assign)}
    assert len(epochs) == 1, "the run was given out again"


@pytest.mark.heavy
async def test_etcd_outage_does_not_block_submissions(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    leader, _ = pair
    there = replicas.tasks(leader)
    (node,) = replicas.etcd.nodes
    node.kill()
    try:
        for n in range(1, 20):
            await there.CreateTask(replicas.create(n))
    finally:
        replicas.etcd.start_node(node)
        await asyncio.to_thread(replicas.etcd.wait_healthy, node)
    assert len(await replicas.names(leader)) == 19


@pytest.mark.heavy
async def test_standalone_replica_cannot_use_a_shared_database(
    replicas: Replicas, pair: tuple[str, str]
) -> None:
    process = await asyncio.create_subprocess_exec(
        *replicas.command("r3", {"replicas.address": "", "etcd.endpoints": "[]"}),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    _, stderr = await asyncio.wait_for(process.communicate(), 30)
    assert process.returncode == 7
    assert b"STATE_DIR_IN_USE" in stderr or b"is used by" in stderr
