"""Any replica takes any call: one that stands by passes it on, with who called."""

import hashlib
from typing import Any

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
from intertie.errors import IntertieError, Reason
from intertie.model.states import Outcome
from intertie.transport.methods import METHODS
from intertie.transport.rpc_errors import error_from_rpc
from tests.support.replicas_harness import Replicas
from tests.support.waiting import eventually

PARENT = "projects/demo"

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def refused(call: Any) -> IntertieError:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return error_from_rpc(caught.value)


async def test_every_service_of_a_replica_is_passed_on() -> None:
    passed = {service.full_name for service in services()}
    named = {method.split("/")[1] for method in METHODS}
    ours = {name for name in named if ".federation." in name or ".metering." in name}
    assert passed == ours


async def test_a_replica_that_stands_by_takes_every_kind_of_call(
    both: tuple[Replicas, str, str],
) -> None:
    replicas, owner, other = both
    there, here = replicas.tasks(owner), replicas.tasks(other)
    task = await here.CreateTask(replicas.create(1))
    assert (await there.GetTask(pb.GetTaskRequest(name=task.name))).name == task.name
    again = await there.CreateTask(replicas.create(1))
    assert again.name == task.name, "a request_id is known at every replica"
    wrong = await refused(here.GetTask(pb.GetTaskRequest(name=f"{PARENT}/tasks/00-nothing")))
    assert wrong.reason in {Reason.NOT_FOUND, Reason.INVALID_FIELD}
    data = b"a script"
    digest = hashlib.sha256(data).hexdigest()
    blobs = BlobServiceStub(replicas.channel(replicas.address(other)))
    chunk = UploadBlobRequest(sha256=digest, size_bytes=len(data), offset=0, data=data)
    await blobs.UploadBlob(iter([chunk]))
    stat = await blobs.StatBlobs(StatBlobsRequest(sha256=[digest]))
    assert stat.blobs[0].exists
    read = [part.data async for part in blobs.ReadBlob(ReadBlobRequest(sha256=digest))]
    assert b"".join(read) == data


async def test_who_calls_is_told_to_the_owner_and_has_no_other_rights_there(
    both: tuple[Replicas, str, str],
) -> None:
    replicas, _, other = both
    task = await replicas.tasks(other).CreateTask(replicas.create(11))
    who = EnrollmentServiceStub(replicas.channel(replicas.address(other)))
    told = await who.WhoAmI(WhoAmIRequest())
    assert told.subject.endswith("/project/demo/ann")
    assert told.serial, "by which it renews, and may be banned"
    stranger = replicas.tasks(other, "project/else/eve")
    wrong = await refused(stranger.GetTask(pb.GetTaskRequest(name=task.name)))
    assert wrong.reason is Reason.PERMISSION_DENIED
    wrong = await refused(replicas.tasks(other, "billing/meter").CreateTask(replicas.create(12)))
    assert wrong.reason is Reason.PERMISSION_DENIED
    channel = replicas.channel(replicas.address(other), "project/else/eve")
    forged = channel.unary_unary(
        "/intertie.api.federation.v1.TaskService/GetTask",
        request_serializer=pb.GetTaskRequest.SerializeToString,
    )
    behalf = (("intertie-on-behalf-of", f"spiffe://{replicas.pki.trust_domain}/project/demo/ann"),)
    wrong = await refused(forged(pb.GetTaskRequest(name=task.name), metadata=behalf))
    assert wrong.reason is Reason.PERMISSION_DENIED


async def test_what_either_replica_refuses_is_in_one_audit_log(
    both: tuple[Replicas, str, str],
) -> None:
    replicas, owner, other = both
    for name, caller in ((owner, "billing/here"), (other, "billing/there")):
        wrong = await refused(replicas.tasks(name, caller).CreateTask(replicas.create(21)))
        assert wrong.reason is Reason.PERMISSION_DENIED
    log = AuditServiceStub(replicas.channel(replicas.address(other), "admin/root"))
    wanted = ListAuditEntriesRequest(kinds=["AUDIT_KIND_REFUSED"], actor="billing/")

    async def both_told() -> bool:
        found = (await log.ListAuditEntries(wanted)).entries
        return {"here", "there"} <= {entry.actor.rpartition("/")[2] for entry in found}

    await eventually(both_told, what="both refusals")


async def test_page_and_watch_tokens_of_one_replica_hold_at_the_other(
    both: tuple[Replicas, str, str],
) -> None:
    replicas, owner, other = both
    there, here = replicas.tasks(owner), replicas.tasks(other)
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


async def test_a_region_linked_through_a_replica_that_stands_by_gets_work(
    both: tuple[Replicas, str, str],
) -> None:
    replicas, _, other = both
    region = replicas.region(replicas.address(other))
    await region.attach()
    made = [await replicas.tasks(other).CreateTask(replicas.create(n)) for n in range(31, 34)]
    runs = [await region.run_of(task.name) for task in made]
    await region.end(runs[0].task, Outcome.SUCCEEDED)

    async def has_ended() -> bool:
        task = await replicas.tasks(other).GetTask(pb.GetTaskRequest(name=made[0].name))
        return bool(task.state == TASK_STATE_SUCCEEDED)

    await eventually(has_ended, what="the end of the first task")


async def test_bytes_of_a_restricted_task_go_by_no_replica_that_may_not_have_them(
    both: tuple[Replicas, str, str],
) -> None:
    """One of the two is in France, and both count, whichever leads and whichever is called."""
    replicas, owner, other = both
    if not replicas.regions:
        await replicas.region(replicas.address(other)).attach()
    region = replicas.regions[-1]
    for name in (owner, other):
        wrong = await refused(replicas.tasks(name).CreateTask(replicas.create(41, ("DE",))))
        assert wrong.reason is Reason.RESIDENCY_VIOLATION
        assert "replica r2: FR is not within DE" in wrong.message
        wrong = await refused(replicas.tasks(name).CreateTask(replicas.create(41, ("FR",))))
        assert "replica r1: DE/DE-HE is not within FR" in wrong.message
    european = await replicas.tasks(other).CreateTask(replicas.create(42, ("DE", "FR")))
    run = await region.run_of(european.name)
    region.logs[european.name, "stdout"] = b"words"
    await region.end(run.task, Outcome.SUCCEEDED)

    async def read(name: str) -> bytes:
        chunks = replicas.tasks(other).ReadTaskLogs(pb.ReadTaskLogsRequest(name=name))
        return b"".join([chunk.data async for chunk in chunks])

    async def is_read() -> bool:
        try:
            return await read(european.name) == b"words"
        except grpc.aio.AioRpcError as failure:
            if failure.code() is not grpc.StatusCode.UNAVAILABLE:
                raise
            await region.detach()  # a busy machine was silent for longer than a link may be
            await region.attach()
            return False

    assert await eventually(is_read, what="what a region in DE sends over FR")
