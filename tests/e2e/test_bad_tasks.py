"""Misbehaving tasks end in the right state and leave no process behind."""

from collections import Counter
from pathlib import Path

import pytest

from intertie.base.clock import SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from intertie.model.task import Task
from tests.support.cluster import RealCluster, User, last_run
from tests.support.waiting import eventually

GIB = 1 << 30
LARGE_FILE_BYTES = 128 << 20
"""Large enough that the test can observe the STAGING state."""


async def test_a_missing_executable_is_the_users_error(user: User) -> None:
    task = await user.submit("", command=("/no/such/program",))
    ended = await user.wait(task)
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.USER)
    assert "does not exist" in ended.message
    assert ended.attempts == 1


async def test_invalid_executable_is_a_user_error(user: User, tmp_path: Path) -> None:
    program = tmp_path / "program"
    program.write_bytes(b"\x00\x01 this is no program\n" * 20)
    program.chmod(0o755)
    spec = user.spec("", command=("./program",))
    spec = changed(spec, run=changed(spec.run, workdir="."))
    ended = await user.wait(await user.create(spec, base=tmp_path))
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.USER)
    assert "format" in ended.message


async def test_a_task_that_ignores_term_is_killed(user: User) -> None:
    script = "trap 'echo ignored' TERM; echo ready; while :; do sleep 0.1; done"
    task = await user.submit(script)
    await user.wait_for_log(task, b"ready")
    await user.client.cancel_task(str(task.name), "enough")
    ended = await user.wait(task)
    assert ended.state is TaskState.CANCELLED
    assert not user.processes(task)
    assert b"ignored" in await user.logs(task)


async def test_background_processes_end_with_their_task(user: User) -> None:
    script = "setsid sh -c '(sleep 1000 & sleep 1000) & sleep 1000' > /dev/null 2>&1 & echo left"
    ended = await user.wait(await user.submit(script))
    assert ended.state is TaskState.SUCCEEDED
    assert not user.processes(ended)


async def test_exceeded_disk_quota_holds_the_task(user: User) -> None:
    script = "for part in 1 2 3; do head -c 40000000 /dev/zero > part$part; done; sleep 100"
    ended = await user.wait(await user.submit(script, attempts=1, large=True))
    assert (ended.state, ended.failure_class) == (TaskState.HELD, FailureClass.IO)
    assert "disk quota" in ended.message
    assert ended.held is not None
    assert "resources.disk" in ended.held.remedy
    again = await user.client.retry_task(str(ended.name), "a try")
    assert (again.state, again.attempts) == (TaskState.PENDING, 0)
    await user.client.cancel_task(str(ended.name))
    assert (await user.wait(again)).state is TaskState.CANCELLED


async def test_a_log_of_several_segments_is_kept(user: User) -> None:
    ended = await user.wait(await user.submit("yes 0123456 | head -c 5M", large=True))
    assert Counter((await user.logs(ended)).splitlines()) == {b"0123456": (5 << 20) // 8}


@pytest.mark.heavy
async def test_gigabyte_of_output_is_bounded_and_readable_by_offset(user: User) -> None:
    script = f"yes 0123456 | head -c {GIB}; echo the end"
    ended = await user.wait(await user.submit(script, large=True))
    assert ended.state is TaskState.SUCCEEDED
    tail = await user.logs(ended, tail_bytes=64)
    assert tail.endswith(b"0123456\nthe end\n")
    end = 0
    async for chunk in user.client.task_log(str(ended.name)):
        assert chunk.offset == end, "each byte is there, or is counted by a marker"
        assert chunk.data.startswith(b"0123456\n") or end
        assert not chunk.omitted or b"[intertie: %d bytes omitted" % chunk.omitted in chunk.data
        end = chunk.end
    assert end == GIB + len(b"the end\n")
    assert await user.logs(ended, offset=end - 8) == b"the end\n"


async def test_a_task_may_delete_its_work_directory(user: User) -> None:
    script = 'rm -rf "$INTERTIE_WORK_DIR" "$INTERTIE_OUTPUT_DIR" "$INTERTIE_SCRATCH"; echo deleted'
    ended = await user.wait(await user.submit(script, outputs=("result",), attempts=1))
    assert ended.is_final
    assert b"deleted" in await user.logs(ended)
    assert [output async for output in user.client.list_outputs(str(ended.name))] == []


async def test_task_over_its_memory_limit_fails_as_oom(user: User) -> None:
    ended = await user.wait(await user.submit("head -c 400000000 /dev/zero | tail; echo $?"))
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.OOM_HOST)
    assert "memory" in ended.message
    assert ended.attempts == 1


async def test_a_timeout_ends_a_task(user: User) -> None:
    ended = await user.wait(await user.submit("sleep 1000", timeout=1_000))
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.TIME_LIMIT)
    assert not user.processes(ended)


async def test_request_id_cannot_be_reused_with_another_spec(user: User, ids: SystemIds) -> None:
    request_id = ids.uuid7()
    first = await user.create(user.spec("echo once"), request_id=request_id)
    again = await user.create(user.spec("echo once"), request_id=request_id)
    assert again.name == first.name
    with pytest.raises(IntertieError) as refused:
        await user.create(user.spec("echo other"), request_id=request_id)
    assert refused.value.reason is Reason.REQUEST_ID_REUSED


async def test_a_task_that_never_started_has_no_logs_and_no_outputs(user: User) -> None:
    spec = user.spec("echo never", outputs=("result",))
    huge = changed(spec, resources=changed(spec.resources, memory=1 << 40))
    task = await user.create(huge)
    assert [output async for output in user.client.list_outputs(str(task.name))] == []
    with pytest.raises(IntertieError) as refused:
        await user.logs(task)
    assert refused.value.reason is Reason.NOT_FOUND


# --- cancel in every state -----------------------------------------------------------------------


async def cancelled(user: User, task: Task) -> Task:
    await user.client.cancel_task(str(task.name), "no longer needed")
    ended = await user.wait(task)
    assert ended.state is TaskState.CANCELLED
    assert ended.cancel_reason == "no longer needed"
    assert not user.processes(task)
    return ended


async def test_a_pending_task_is_cancelled_at_once(user: User) -> None:
    spec = user.spec("echo never")
    task = await user.create(changed(spec, resources=changed(spec.resources, memory=1 << 40)))
    assert task.state is TaskState.PENDING
    assert (await cancelled(user, task)).run is None


async def test_a_task_is_cancelled_right_after_its_ack(user: User) -> None:
    for _ in range(10):
        await cancelled(user, await user.submit("sleep 100"))


async def test_a_task_is_cancelled_when_queued_and_twice_when_running(user: User) -> None:
    first = [await user.submit("sleep 100", large=True) for _ in range(2)]
    for task in first:
        await user.wait_running(task)
    waiting = await user.submit("echo never", large=True)
    await user.wait_until(waiting, lambda t: t.wait is not None or t.run is not None, "a wait")
    ended = await cancelled(user, waiting)
    assert ended.run is None or not last_run(ended).started_ms
    for task in first:
        await user.client.cancel_task(str(task.name), "no longer needed")
        await cancelled(user, task)


async def test_a_task_is_cancelled_while_its_files_are_staged(user: User, tmp_path: Path) -> None:
    with (tmp_path / "big").open("wb") as file:
        file.truncate(LARGE_FILE_BYTES)
    spec = user.spec("echo never")
    spec = changed(
        spec,
        run=changed(spec.run, workdir="."),
        resources=changed(spec.resources, disk=4 * LARGE_FILE_BYTES),
    )
    task = await user.create(spec, base=tmp_path)
    await user.wait_until(
        task, lambda t: t.run is not None and t.run.state is RunState.STAGING, "staging"
    )
    ended = await cancelled(user, task)
    assert not last_run(ended).started_ms


@pytest.mark.heavy
@pytest.mark.alone
@pytest.mark.short_leases
async def test_task_in_unknown_state_is_cancelled_when_its_region_returns(
    user: User, cluster: RealCluster
) -> None:
    task = await user.submit("sleep 1000")
    await user.wait_running(task)
    cluster.crash("region")
    await user.wait_until(task, lambda t: t.state is TaskState.UNKNOWN, "the UNKNOWN state")
    cancelling = await user.client.cancel_task(str(task.name), "no longer needed")
    assert cancelling.state is TaskState.CANCELLING
    assert user.processes(task), "the region has not received the cancel"
    cluster.start("region")
    ended = await user.wait(task)
    assert (ended.state, ended.cancel_reason) == (TaskState.CANCELLED, "no longer needed")
    assert not user.processes(task)


async def test_cancel_is_idempotent_and_cannot_change_a_final_state(user: User) -> None:
    slow = await user.submit("trap '' TERM; echo ready; while :; do sleep 0.1; done")
    await user.wait_for_log(slow, b"ready")
    await user.client.cancel_task(str(slow.name), "no longer needed")
    await user.wait_until(
        slow, lambda t: last_run(t).state is RunState.STOPPING or t.is_final, "a stop"
    )
    ended = await cancelled(user, slow)
    assert last_run(ended).outcome is Outcome.CANCELLED
    again = await user.client.cancel_task(str(ended.name), "again")
    assert (again.state, again.cancel_reason) == (TaskState.CANCELLED, "no longer needed")
    done = await user.wait(await user.submit("true"))
    with pytest.raises(IntertieError, match="has already ended"):
        await user.client.cancel_task(str(done.name), "too late")


async def test_waiting_task_runs_when_resources_are_free(user: User) -> None:
    first = [await user.submit("sleep 100", large=True) for _ in range(2)]
    for task in first:
        await user.wait_running(task)
    waiting = await user.submit("echo at last", large=True)
    await user.client.cancel_task(str(first[0].name), "make room")
    ended = await user.wait(waiting)
    assert ended.state is TaskState.SUCCEEDED
    await eventually(lambda: not user.processes(first[0]), what="no process of the first")
