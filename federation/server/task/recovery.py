"""Manual recovery: retry a task, or force-fence a run that is known to be dead.

This module validates the request. Checks that depend on state are in the core.
"""

import asyncio
from weakref import WeakValueDictionary

from federation.domain.events import FenceRun, RetryTask
from federation.domain.rows import REQUESTS
from federation.domain.tasks.blobs import digests_of
from federation.server.task.checkpoints import Checkpoints
from federation.server.task.reader import TaskReader
from federation.server.task.submit import MAX_REASON, Uploads
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.names import TaskName
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.pki.identity import Identity
from intertie.pki.spiffe import Role
from intertie.runtime.commit_loop import CommitLoop, EventFactory
from intertie.runtime.effects import Replayed
from intertie.transport.layers.authorization import denied
from intertie.wire.canonical import check_request_id, request_digest
from intertie.wire.tasks import RETRY_LIMITS

MIN_ATTESTATION = 8
"""Minimum length of an attestation, which must explain how the run is known to be dead."""


class ManualRecovery:
    """Serves RetryTask and FenceRun.

    Args:
        commit_loop: Submits requests to the core.
        tasks: Reads tasks.
        uploads: Checks that the files of a failed task are still stored.
        checkpoints: Checks that its checkpoint is still stored.
    """

    def __init__(
        self, commit_loop: CommitLoop, tasks: TaskReader, uploads: Uploads, checkpoints: Checkpoints
    ) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._uploads = uploads
        self._checkpoints = checkpoints
        self._retrying: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def retry(self, request: pb.RetryTaskRequest, caller: Identity) -> Task:
        """Retry a failed or held task."""
        name = TaskName.parse(request.name)
        check_request_id(request.request_id)
        if len(request.reason) > MAX_REASON:
            raise invalid("reason", f"is over {MAX_REASON} characters")
        limits = RETRY_LIMITS.from_pb(request.limits)
        if request.limits.ListFields() and caller.role is not Role.PROJECT:
            raise denied(f"Only project {name.project}, which pays, may raise a task's limits.")
        digest = request_digest(request)

        def make_event(correlation_id: int) -> RetryTask:
            return RetryTask(
                correlation_id=correlation_id,
                id=name.id,
                project=name.project,
                reason=request.reason,
                actor=str(caller),
                request_id=request.request_id,
                request_digest=digest,
                etag=request.etag,
                failed=failed,
                limits=limits,
                previous_checkpoint=request.previous_checkpoint,
            )

        # The core trusts the row that is read here, so retries of one task must be serialized.
        async with self._retrying.setdefault(name.id, asyncio.Lock()):
            failed = await self._failed(name)
            return await self._submit(name, make_event, request.request_id, digest)

    async def _failed(self, name: TaskName) -> Task | None:
        """Return the task if it is FAILED. Raises NOT_FOUND if its files or checkpoint expired."""
        task = await self._tasks.get(name)
        if task.state is not TaskState.FAILED or task.spec is None:
            return None
        if await self._uploads.missing(task.project, digests_of(task.spec)):
            raise error(
                Reason.NOT_FOUND,
                f"The uploaded files of {name} have expired.",
                remedy=f"Submit its task file again with --resume-from {task.id}.",
            )
        if task.checkpoint_origin is not None:
            await self._checkpoints.retain(task)
        if (await self._tasks.get(name)).version != task.version:
            return None  # A retry whose caller disconnected was still being committed.
        return task

    async def fence(self, request: pb.FenceRunRequest, caller: Identity) -> Task:
        """Attest that all processes of a task's latest run are dead."""
        name = TaskName.parse(request.name)
        check_request_id(request.request_id)
        attestation = request.attestation.strip()
        if not MIN_ATTESTATION <= len(attestation) <= MAX_REASON:
            raise invalid(
                "attestation",
                f"has {len(attestation)} characters; {MIN_ATTESTATION} to {MAX_REASON} are allowed",
                remedy="Explain how you confirmed that all processes of the run are dead.",
            )
        digest = request_digest(request)

        def make_event(correlation_id: int) -> FenceRun:
            return FenceRun(
                correlation_id=correlation_id,
                id=name.id,
                project=name.project,
                reason=attestation,
                actor=str(caller),
                request_id=request.request_id,
                request_digest=digest,
                etag=request.etag,
            )

        return await self._submit(name, make_event, request.request_id, digest)

    async def _submit(
        self, name: TaskName, make_event: EventFactory, request_id: str, digest: str
    ) -> Task:
        claim = (REQUESTS, f"{name.project}/{request_id}", digest)
        try:
            reply = await self._commit_loop.call(make_event, claim)
        except IntertieError as exc:
            if exc.reason is not Reason.NOT_FOUND:
                raise
            raise _not_live_error(await self._tasks.get(name)) from None
        if isinstance(reply, Replayed):
            return await self._tasks.get(TaskName.parse(reply.result))
        assert isinstance(reply, Task), f"expected a Task, got {type(reply).__name__}"
        return reply


def _not_live_error(task: Task) -> IntertieError:
    """Return the error for a task that the core did not find among its live tasks."""
    if task.is_final:
        return error(
            Reason.WRONG_STATE,
            f"{task.name} has ended: it is {task.state.value}.",
            remedy="Use task retry for a FAILED task, and submit --resume-from for any other.",
            metadata={"resource": str(task.name), "state": task.state.value},
        )
    return error(Reason.STORE_UNAVAILABLE, f"{task.name} is being loaded.", remedy="Try again.")
