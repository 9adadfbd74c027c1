"""Upload a task's files and create the task, in as few round trips as possible."""

import asyncio
from collections.abc import Callable

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError, Reason
from intertie.model.task import Plan, Task
from intertie.rules.residency import constraints_of
from intertie.sdk.calls.packing import Packed
from intertie.sdk.calls.payloads import PayloadSender, check_repeated
from intertie.sdk.calls.upload import OnProgress, Progress, Uploader, read_if_small
from intertie.sdk.connection import Connection
from intertie.wire.canonical import encode_spec
from intertie.wire.tasks import plan_from_pb, task_from_pb

OnPlan = Callable[[Plan], None]


async def submit(
    connection: Connection,
    request: pb.CreateTaskRequest,
    packed: Packed,
    on_progress: OnProgress | None,
    on_plan: OnPlan | None,
) -> Task:
    """Complete `request` with the packed spec, and send it. See `Client.create_task`."""
    sent, blobs = packed.spec, None
    if packed.blobs and sent.payload is None and not constraints_of(sent).is_restricted:
        blobs = await asyncio.to_thread(read_if_small, packed.blobs)
    if blobs is None:
        sent = await PayloadSender(connection, request.parent).send(packed, on_progress)
    request.canonical_spec = encode_spec(sent)
    task = None
    if blobs or on_plan:
        task = await _submit_at_once(connection, request, blobs or [], on_plan)
    if task is None:
        if blobs:
            await Uploader(connection, on_progress).upload(packed.blobs)
        task = task_from_pb(await connection.unary(TaskServiceStub, "CreateTask", request))
    elif blobs and on_progress:
        size = sum(map(len, blobs))
        on_progress(Progress(size, size))
    await check_repeated(connection, task, sent, packed.spec)
    return task


async def _submit_at_once(
    connection: Connection,
    creation: pb.CreateTaskRequest,
    blobs: list[bytes],
    on_plan: OnPlan | None,
) -> Task | None:
    """Return None if another upload of one of the blobs is unfinished."""
    request = pb.SubmitTaskRequest(
        parent=creation.parent,
        canonical_spec=creation.canonical_spec,
        request_id=creation.request_id,
        fail_if_unmatched=creation.fail_if_unmatched,
        blobs=blobs,
        explain=on_plan is not None,
    )
    try:
        response = await connection.unary(TaskServiceStub, "SubmitTask", request)
    except IntertieError as exc:
        if exc.reason is Reason.OFFSET_MISMATCH:
            return None
        raise
    if on_plan is not None and response.HasField("plan"):
        on_plan(plan_from_pb(response.plan))
    return task_from_pb(response.task)
