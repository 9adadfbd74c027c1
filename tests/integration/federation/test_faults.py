"""Durability under SIGKILL and a full disk: a task is acknowledged only if it is stored."""

import asyncio
import subprocess
from collections.abc import Iterator
from pathlib import Path

import grpc.aio
import pytest

from federation.app import Application
from intertie.api.federation.v1 import states_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import Reason
from intertie.transport.rpc_errors import error_from_rpc
from tests.support.faulty_store import FaultyStore
from tests.support.federation_harness import FederationHarness, make_create, make_request_id
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

PARENT = "projects/demo"
BATCH = 50
PENDING = states_pb2.TASK_STATE_PENDING


def batch(first: int) -> pb.BatchCreateTasksRequest:
    requests = [make_create(n) for n in range(first, first + BATCH)]
    items = [pb.BatchCreateTasksItem(spec=r.spec, request_id=r.request_id) for r in requests]
    return pb.BatchCreateTasksRequest(parent=PARENT, requests=items)


async def all_names(tasks: TaskServiceStub) -> set[str]:
    found: set[str] = set()
    token = ""
    while True:
        page = await tasks.ListTasks(
            pb.ListTasksRequest(parent=PARENT, page_size=1_000, page_token=token)
        )
        found |= {task.name for task in page.tasks}
        token = page.next_page_token
        if not token:
            return found


@pytest.mark.parametrize("after", [1, pytest.param(4, marks=pytest.mark.heavy)])
async def test_sigkill_during_batches_loses_no_acknowledged_task(
    harness: FederationHarness, after: int
) -> None:
    process, address = await harness.spawn()
    tasks = harness.tasks(address)
    acked: set[str] = set()
    answered = asyncio.Event()

    async def submit(first: int) -> None:
        response = await tasks.BatchCreateTasks(batch(first))
        acked.update(result.task for result in response.results)
        if len(acked) >= after * BATCH:
            answered.set()

    calls = [asyncio.create_task(submit(n * BATCH)) for n in range(40)]
    await asyncio.wait_for(answered.wait(), WAIT_TIMEOUT_S)
    process.kill()
    await process.wait()
    ended = await asyncio.gather(*calls, return_exceptions=True)
    assert any(isinstance(end, grpc.aio.AioRpcError) for end in ended), "nothing was under way"

    _, address = await harness.spawn()
    again = harness.tasks(address)
    kept = await all_names(again)
    assert acked <= kept
    # Retrying with the same request IDs creates each task exactly once.
    for n in range(40):
        response = await again.BatchCreateTasks(batch(n * BATCH))
        acked.update(result.task for result in response.results)
    assert await all_names(again) == acked
    assert len(acked) == 40 * BATCH


async def test_sigterm_exits_with_code_0(harness: FederationHarness) -> None:
    process, address = await harness.spawn()
    await harness.tasks(address).CreateTask(make_create())
    process.terminate()
    assert await asyncio.wait_for(process.wait(), WAIT_TIMEOUT_S) == 0


async def test_second_process_on_the_same_state_directory_is_rejected(
    harness: FederationHarness,
) -> None:
    await harness.start()
    with pytest.raises(Exception, match="is used by process"):
        await harness.start()


async def test_port_in_use_is_reported(harness: FederationHarness, replica: Application) -> None:
    other = type(harness)(harness.pki, harness.state.with_name("other"))
    other.overrides["listen"] = replica.address
    with pytest.raises(Exception, match=replica.address):
        await other.start()
    await other.close()


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """An 8 MiB file system that a test can fill."""
    mounted = tmp_path / "disk"
    mounted.mkdir()
    mount = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=8m,mode=0700", "tmpfs", str(mounted)],
        capture_output=True,
        text=True,
        check=False,
    )
    if mount.returncode != 0:
        pytest.skip(f"cannot mount a tmpfs here: {mount.stderr.strip()}")
    yield mounted
    subprocess.run(["umount", str(mounted)], check=True)


async def test_full_disk_rejects_writes_serves_reads_and_recovers(
    small_disk: Path, harness: FederationHarness
) -> None:
    here = type(harness)(harness.pki, small_disk / "state")
    here.overrides["identity_dir"] = harness.state.parent / "identity-r1"
    replica = await here.start()
    try:
        tasks = here.tasks(replica.address)
        first = await tasks.CreateTask(make_create(1))
        ballast = small_disk / "ballast"
        ballast.write_bytes(b"\0" * _free(small_disk))
        refused = None
        for n in range(2, 200):
            try:
                await tasks.CreateTask(make_create(n))
            except grpc.aio.AioRpcError as failure:
                refused = error_from_rpc(failure)
                break
        assert refused is not None
        assert refused.reason is Reason.STORE_UNAVAILABLE
        read = await tasks.GetTask(pb.GetTaskRequest(name=first.name))
        assert read.name == first.name
        ballast.unlink()

        async def accepts_again() -> bool:
            try:
                await tasks.CreateTask(make_create(n))
            except grpc.aio.AioRpcError:
                return False
            return True

        await eventually(accepts_again, every_s=0.1)
        assert len(await all_names(tasks)) == n
    finally:
        await here.close()


def _free(path: Path) -> int:
    response = subprocess.run(
        ["df", "--output=avail", "-B1", str(path)], capture_output=True, text=True, check=True
    )
    return int(response.stdout.split()[1])


async def test_regions_reconnect_after_a_store_outage(
    small_disk: Path, harness: FederationHarness
) -> None:
    here = type(harness)(harness.pki, small_disk / "state")
    here.overrides["identity_dir"] = harness.state.parent / "identity-r1"
    replica = await here.start()
    try:
        tasks = here.tasks(replica.address)
        region = here.region(replica.address)
        await region.attach()
        ballast = small_disk / "ballast"
        ballast.write_bytes(b"\0" * _free(small_disk))
        for n in range(2, 200):
            try:
                await tasks.CreateTask(make_create(n))
            except grpc.aio.AioRpcError:
                break
        ballast.unlink()
        failure = await region.ended()
        assert failure is not None
        assert error_from_rpc(failure).reason is Reason.STORE_UNAVAILABLE

        async def attached() -> bool:
            try:
                await region.attach()
            except grpc.aio.AioRpcError:
                return False
            return True

        await eventually(attached, every_s=0.1)
        created = await tasks.CreateTask(make_create(900))
        await region.run_of(created.name)
    finally:
        await here.close()


async def test_reads_show_only_committed_state(
    replica: Application, tasks: TaskServiceStub
) -> None:
    created = await tasks.CreateTask(make_create())
    commit_loop = replica._commit_loop
    assert commit_loop is not None
    store = FaultyStore(commit_loop.store)
    commit_loop.store = store
    gate = store.delay()
    cancel = pb.CancelTaskRequest(name=created.name, request_id=make_request_id(2))
    cancelled = asyncio.ensure_future(tasks.CancelTask(cancel))
    await gate.reached()
    assert (await tasks.GetTask(pb.GetTaskRequest(name=created.name))).state == PENDING
    assert (await tasks.ExplainTask(pb.ExplainTaskRequest(name=created.name))).state == PENDING
    (listed,) = (await tasks.ListTasks(pb.ListTasksRequest(parent="projects/demo"))).tasks
    assert listed.state == PENDING
    gate.release()
    assert (await cancelled).state == states_pb2.TASK_STATE_CANCELLED
    explained = await tasks.ExplainTask(pb.ExplainTaskRequest(name=created.name))
    assert explained.state == states_pb2.TASK_STATE_CANCELLED
