"""Cancel one task, or a batch of them. Each item of a batch has its own checks and result."""

from collections.abc import Sequence

from federation.domain.events import CancelTask
from federation.domain.ownership import AccessKind
from federation.domain.rows import REQUESTS
from federation.server.ownership import Ownership
from federation.server.task.reader import TaskReader, parse_project
from federation.server.task.submit import LIMITED_BATCH, MAX_REASON, CoreRequest, check_batch_size
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.names import TaskName
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.transport.status import status_of
from intertie.wire.canonical import check_request_id, request_digest
from serverlib.rpc.call import caller
from serverlib.rpc.outbox import MAX_BATCH_BYTES
from serverlib.rpc.shares import is_limited, wait_for_credit
from serverlib.rpc.slices import Slices
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.effects import Replayed

STEP_TASKS = 250
"""Tasks that reach the core together. Other requests are served between two steps."""

_Checked = tuple[Task, CoreRequest] | IntertieError


class Cancellations:
    """Serves CancelTask and BatchCancelTasks."""

    def __init__(self, commit_loop: CommitLoop, tasks: TaskReader, ownership: Ownership) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._ownership = ownership

    async def cancel(self, request: pb.CancelTaskRequest) -> Task:
        """Request cancellation. Raises WRONG_STATE if the task has succeeded or failed."""
        task = await self._tasks.get(TaskName.parse(request.name))
        await self._ownership.check(AccessKind.CHANGE, task)
        (reply,) = await self._commit_loop.call_batch([_core_request(request, task)])
        return await self._task_of_reply(task, reply)

    async def cancel_batch(
        self, request: pb.BatchCancelTasksRequest
    ) -> pb.BatchCancelTasksResponse:
        """Cancel the tasks in the order of the request."""
        project = parse_project(request.parent)
        check_batch_size(len(request.requests))
        response = pb.BatchCancelTasksResponse()
        size = 0
        slices = Slices()
        while (start := len(response.results)) < len(request.requests):
            await wait_for_credit()
            step = await self._check_step(project, request.requests[start:], slices)
            for outcome in await self._commit(step):
                result = response.results.add()
                if isinstance(outcome, IntertieError):
                    result.status.CopyFrom(status_of(outcome))
                elif size < MAX_BATCH_BYTES:
                    result.task.CopyFrom(self._tasks.to_pb(outcome, with_spec=False))
                size += result.ByteSize()
                await slices.pause()
        return response

    async def _check_step(
        self, project: str, requests: Sequence[pb.CancelTaskRequest], slices: Slices
    ) -> Sequence[_Checked]:
        """Check as many of the requests as the core should handle at once."""
        step: list[_Checked] = []
        for request in requests[: LIMITED_BATCH if is_limited() else STEP_TASKS]:
            try:
                task = await self._allowed_task(project, request)
                step.append((task, _core_request(request, task)))
                if task.members is not None:
                    break  # The core cancels all its members in the same step.
            except IntertieError as exc:
                step.append(exc.with_traceback(None))
            await slices.pause()
        return step

    async def _allowed_task(self, project: str, request: pb.CancelTaskRequest) -> Task:
        name = TaskName.parse(request.name)
        if name.project != project:  # The server has authorized the caller only for `parent`.
            raise invalid("name", f"{name} is not a task of projects/{project}")
        task = await self._tasks.get(name)
        if refusal := self._ownership.refusal(AccessKind.CHANGE, task):
            raise refusal
        return task

    async def _commit(self, step: Sequence[_Checked]) -> Sequence[Task | IntertieError]:
        allowed = [each for each in step if not isinstance(each, IntertieError)]
        await self._ownership.record_changes([task for task, _ in allowed])
        replies = iter(await self._commit_loop.call_batch([request for _, request in allowed]))
        outcomes: list[Task | IntertieError] = []
        for each in step:
            if isinstance(each, IntertieError):
                outcomes.append(each)
                continue
            try:
                outcomes.append(await self._task_of_reply(each[0], next(replies)))
            except IntertieError as exc:
                outcomes.append(exc.with_traceback(None))
        return outcomes

    async def _task_of_reply(self, task: Task, reply: object) -> Task:
        if isinstance(reply, Task):
            return reply
        if isinstance(reply, Replayed):
            return await self._tasks.get(task.name)
        assert isinstance(reply, IntertieError), f"expected an error, got {type(reply).__name__}"
        if reply.reason is not Reason.NOT_FOUND:
            raise reply
        return _cancel_finished(await self._tasks.get(task.name))


def _core_request(request: pb.CancelTaskRequest, task: Task) -> CoreRequest:
    check_request_id(request.request_id)
    if len(request.reason) > MAX_REASON:
        raise invalid("reason", f"is over {MAX_REASON} characters")
    digest = request_digest(request)
    actor = str(caller())

    def make_event(correlation_id: int) -> CancelTask:
        return CancelTask(
            correlation_id=correlation_id,
            id=task.id,
            project=task.project,
            reason=request.reason,
            actor=actor,
            request_id=request.request_id,
            request_digest=digest,
            etag=request.etag,
            discard=request.discard,
        )

    return make_event, (REQUESTS, f"{task.project}/{request.request_id}", digest)


def _cancel_finished(task: Task) -> Task:
    """Return a task that is already cancelled. Raise WRONG_STATE for any other final state."""
    if task.state is TaskState.CANCELLED:
        return task
    raise error(
        Reason.WRONG_STATE,
        f"{task.name} has already ended: it is {task.state.value}.",
        remedy="Nothing is left to cancel.",
        metadata={"resource": str(task.name), "state": task.state.value},
    )
