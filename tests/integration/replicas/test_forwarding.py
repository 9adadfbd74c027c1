"""A standby forwards every call to the leader, with the caller's identity."""

import hashlib

import grpc.aio
import pytest

from federation.server.standby.forwarding import services
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.audit_service_pb2 import ListAuditEntriesRequest
from intertie.api.federation.v1.audit_service_pb2_grpc import AuditServiceStub
from intertie.api.federation.v1.blob_service_pb2 import (
    ReadBlobRequest,
    StatBlobsRequest,
    UploadBlobRequest,
)
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.enrollment_service_pb2 import WhoAmIRequest
from intertie.api.federation.v1.enrollment_service_pb2_grpc import EnrollmentServiceStub
from intertie.api.federation.v1.states_pb2 import TASK_STATE_SUCCEEDED
from intertie.base.clock import SystemClock
from intertie.errors import Reason
from intertie.identity.profile import LEAF_TTL_MS
from intertie.identity.spiffe import Role
from intertie.model.states import Outcome
from serverlib.rpc.methods import METHODS
from tests.support.federation_harness import refusal_of
from tests.support.replicas_harness import Replicas
from tests.support.waiting import eventually

PARENT = "projects/demo"

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def test_every_service_is_forwarded() -> None:
    passed = {service.full_name for service in services()}
    named = {method.split("/")[1] for method in METHODS}
    expected = {name for name in named if ".federation." in name or ".metering." in name}
    assert passed == expected


async def test_standby_forwards_unary_and_streaming_calls(both: tuple[Replicas, str, str]) -> None:
    replicas, leader, standby = both
    at_leader, here = replicas.tasks(leader), replicas.tasks(standby)
    task = await here.CreateTask(replicas.create(1))
    assert (await at_leader.GetTask(pb.GetTaskRequest(name=task.name))).name == task.name
    again = await at_leader.CreateTask(replicas.create(1))
    assert again.name == task.name, "a request_id is known at every replica"
    rejection = await refusal_of(here.GetTask(pb.GetTaskRequest(name=f"{PARENT}/tasks/00-nothing")))
    assert rejection.reason in {Reason.NOT_FOUND, Reason.INVALID_FIELD}
    data = b"a script"
    digest = hashlib.sha256(data).hexdigest()
    blobs = BlobServiceStub(replicas.channel(replicas.address(standby)))
    chunk = UploadBlobRequest(
        residency={}, sha256=digest, size_bytes=len(data), offset=0, data=data
    )
    await blobs.UploadBlob(iter([chunk]))
    stat = await blobs.StatBlobs(StatBlobsRequest(sha256=[digest]))
    assert stat.blobs[0].exists
    read = [part.data async for part in blobs.ReadBlob(ReadBlobRequest(sha256=digest))]
    assert b"".join(read) == data


async def test_leader_authorizes_the_original_caller(both: tuple[Replicas, str, str]) -> None:
    replicas, _, standby = both
    task = await replicas.tasks(standby).CreateTask(replicas.create(11))
    who = EnrollmentServiceStub(replicas.channel(replicas.address(standby)))
    identity = await who.WhoAmI(WhoAmIRequest())
    assert identity.subject.endswith("/project/demo/ann")
    assert identity.serial, "by which it renews, and may be banned"
    lifetime_ms = identity.expire_time.ToMilliseconds() - SystemClock().now().utc_ms
    assert 0 < lifetime_ms <= LEAF_TTL_MS[Role.PROJECT], "the caller's, not the standby's"
    stranger = replicas.tasks(standby, "project/else/eve")
    rejection = await refusal_of(stranger.GetTask(pb.GetTaskRequest(name=task.name)))
    assert rejection.reason is Reason.PERMISSION_DENIED
    rejection = await refusal_of(
        replicas.tasks(standby, "billing/meter").CreateTask(replicas.create(12))
    )
    assert rejection.reason is Reason.PERMISSION_DENIED
    channel = replicas.channel(replicas.address(standby), "project/else/eve")
    forged: grpc.aio.UnaryUnaryMultiCallable[pb.GetTaskRequest, bytes] = channel.unary_unary(
        "/intertie.api.federation.v1.TaskService/GetTask",
        request_serializer=pb.GetTaskRequest.SerializeToString,
    )
    behalf = (("intertie-on-behalf-of", f"spiffe://{replicas.pki.trust_domain}/project/demo/ann"),)
    rejection = await refusal_of(forged(pb.GetTaskRequest(name=task.name), metadata=behalf))
    assert rejection.reason is Reason.PERMISSION_DENIED


async def test_rejections_of_both_replicas_reach_one_audit_log(
    both: tuple[Replicas, str, str],
) -> None:
    replicas, leader, standby = both
    for name, caller in ((leader, "billing/here"), (standby, "billing/there")):
        rejection = await refusal_of(replicas.tasks(name, caller).CreateTask(replicas.create(21)))
        assert rejection.reason is Reason.PERMISSION_DENIED
    log = AuditServiceStub(replicas.channel(replicas.address(standby), "admin/root"))
    target = ListAuditEntriesRequest(kinds=["AUDIT_KIND_REFUSED"], actor="billing/")

    async def both_recorded() -> bool:
        found = (await log.ListAuditEntries(target)).entries
        return {"here", "there"} <= {entry.actor.rpartition("/")[2] for entry in found}

    await eventually(both_recorded, what="both refusals")


async def test_page_and_resume_tokens_work_on_either_replica(
    both: tuple[Replicas, str, str],
) -> None:
    replicas, leader, standby = both
    there, here = replicas.tasks(leader), replicas.tasks(standby)
    names = {(await here.CreateTask(replicas.create(n))).name for n in range(21, 26)}
    first = await here.ListTasks(pb.ListTasksRequest(parent=PARENT, page_size=2))
    rest = await there.ListTasks(
        pb.ListTasksRequest(parent=PARENT, page_size=99, page_token=first.next_page_token)
    )
    assert len(first.tasks) == 2
    assert names <= {task.name for task in (*first.tasks, *rest.tasks)}
    one = min(names)
    watch = here.WatchTasks(pb.WatchTasksRequest(parent=PARENT, tasks=[one], send_initial=True))
    seen = await watch.read()
    watch.cancel()
    assert seen.tasks[0].name == one
    await here.CancelTask(
        pb.CancelTaskRequest(name=one, request_id="00000000-0000-4000-8000-00000000ffff")
    )
    resumed = there.WatchTasks(
        pb.WatchTasksRequest(parent=PARENT, tasks=[one], resume_token=seen.resume_token)
    )

    async def sees() -> bool:
        return "CANCEL" in str(await resumed.read())

    await eventually(sees, what="the end of the task, in the watch resumed elsewhere")
    resumed.cancel()


async def test_region_connected_through_a_standby_gets_tasks(
    both: tuple[Replicas, str, str],
) -> None:
    replicas, _, standby = both
    region = replicas.region(replicas.address(standby))
    await region.attach()
    made = [await replicas.tasks(standby).CreateTask(replicas.create(n)) for n in range(31, 34)]
    runs = [await region.run_of(task.name) for task in made]
    await region.end(runs[0].task, Outcome.SUCCEEDED)

    async def has_ended() -> bool:
        task = await replicas.tasks(standby).GetTask(pb.GetTaskRequest(name=made[0].name))
        return bool(task.state == TASK_STATE_SUCCEEDED)

    await eventually(has_ended, what="the end of the first task")


async def test_residency_applies_to_the_leader_and_the_standby(
    both: tuple[Replicas, str, str],
) -> None:
    """One replica is in France. Both are checked, regardless of which leads or is called."""
    replicas, leader, standby = both
    if not replicas.regions:
        await replicas.region(replicas.address(standby)).attach()
    region = replicas.regions[-1]
    for name in (leader, standby):
        rejection = await refusal_of(replicas.tasks(name).CreateTask(replicas.create(41, ("DE",))))
        assert rejection.reason is Reason.RESIDENCY_VIOLATION
        assert "replica r2: FR is not within DE" in rejection.message
        rejection = await refusal_of(replicas.tasks(name).CreateTask(replicas.create(41, ("FR",))))
        assert "replica r1: DE/DE-HE is not within FR" in rejection.message
    european = await replicas.tasks(standby).CreateTask(replicas.create(42, ("DE", "FR")))
    run = await region.run_of(european.name)
    region.logs[european.name, "stdout"] = b"words"
    await region.end(run.task, Outcome.SUCCEEDED)

    async def read(name: str) -> bytes:
        chunks = replicas.tasks(standby).ReadTaskLogs(pb.ReadTaskLogsRequest(name=name))
        return b"".join([chunk.data async for chunk in chunks])

    async def is_read() -> bool:
        try:
            return await read(european.name) == b"words"
        except grpc.aio.AioRpcError as failure:
            if failure.code() is not grpc.StatusCode.UNAVAILABLE:
                raise
            await region.detach()  # The session timed out on a busy machine.
            await region.attach()
            return False

    assert await eventually(is_read, what="what a region in DE sends over FR")


@pytest.mark.heavy
async def test_the_streams_of_one_project_do_not_block_a_standby(
    both: tuple[Replicas, str, str],
) -> None:
    replicas, _, standby = both
    watch = pb.WatchTasksRequest(parent="projects/greedy")
    streams = []
    try:
        for user in range(7):
            stub = replicas.tasks(standby, f"project/greedy/user-{user}")
            for _stream in range(150):
                streams.append(stub.WatchTasks(watch))
                await streams[-1].initial_metadata()
        await replicas.tasks(standby).ListTasks(pb.ListTasksRequest(parent=PARENT), timeout=20)
        assert {await stream.details() for stream in streams if stream.done()} == set()
    finally:
        for stream in streams:
            stream.cancel()
