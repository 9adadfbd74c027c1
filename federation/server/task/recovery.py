"""Manual recovery: retry or update a task, or force-fence a run that is unreachable.

This module validates the request. Checks that depend on state are in the core.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from weakref import WeakValueDictionary

from federation.domain.copies.snapshots import locations_of
from federation.domain.events import FenceRun, RetryTask, UpdateTask
from federation.domain.ownership import AccessKind
from federation.domain.rows import REQUESTS, scope_of
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.tasks.purge import created_ms_of
from federation.server.ownership import (
    Ownership,
)
from federation.server.task.checkpoints import CheckpointReader
from federation.server.task.reader import TaskReader
from federation.server.task.submit import MAX_REASON, Uploads
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1 import task_spec_pb2
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.arrays import array_id_of, uncreated_member
from intertie.model.dependencies import counterpart_arrays, tasks_read_by
from intertie.model.links import targets_of
from intertie.model.names import TaskName, order_at_ms, order_of_id
from intertie.model.spec import RunSpec
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task, WorkspaceChanges
from intertie.model.workspaces import Workspace
from intertie.wire.canonical import check_request_id, request_digest
from intertie.wire.tasks import RETRY_LIMITS, UPDATE_SETTINGS, WORKSPACE_CHANGES
from serverlib.rpc.layers.authorization import denied
from serverlib.runtime.commit_loop import CommitLoop, EventFactory
from serverlib.runtime.effects import Replayed

_MEMBERS_PER_COMMIT = 500
MIN_ATTESTATION = 8
"""Minimum length of an attestation, which must explain how the run is known to be dead."""


class ManualRecovery:
    """Serves RetryTask, UpdateTask and FenceRun.

    Args:
        commit_loop: Submits requests to the core.
        tasks: Reads tasks.
        ownership: Authorizes what a retry does beyond the task itself.
        uploads: Checks that the files of a failed task are still stored.
        checkpoints: Checks that its checkpoint is still stored.
        check_writers: Checks that the writers of its checkpoint may have its secrets.
        check_inputs: Checks new inputs of a workspace, and returns their tasks.
        checked_code: Checks and converts corrected code.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        ownership: Ownership,
        uploads: Uploads,
        checkpoints: CheckpointReader,
        check_writers: Callable[[Task], Awaitable[None]],
        check_inputs: Callable[[Task, WorkspaceChanges], Awaitable[tuple[Task, ...]]],
        checked_code: Callable[[Task, task_spec_pb2.RunSpec], Awaitable[RunSpec]],
    ) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._ownership = ownership
        self._uploads = uploads
        self._checkpoints = checkpoints
        self._check_writers = check_writers
        self._check_inputs = check_inputs
        self._checked_code = checked_code
        self._retrying: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def retry(self, request: pb.RetryTaskRequest, caller: Identity) -> Task:
        """Retry a failed or held task, and the tasks that failed because they depend on it."""
        name = TaskName.parse(request.name)
        check_request_id(request.request_id)
        if len(request.reason) > MAX_REASON:
            raise invalid("reason", f"is over {MAX_REASON} characters")
        if request.from_start and request.previous_checkpoint:
            raise invalid("from_start", "cannot be combined with previous_checkpoint")
        if (request.from_start or request.from_older_copy) and caller.role is not Role.PROJECT:
            raise denied(f"Only project {name.project} may give up the saved work of its task.")
        if request.accept_outputs and caller.role is not Role.PROJECT:
            raise denied(f"Only project {name.project} may accept the outputs of its task.")
        limits = RETRY_LIMITS.from_pb(request.limits)
        has_changes = request.limits.ListFields() or request.workspace.ListFields()
        if has_changes and caller.role is not Role.PROJECT:
            raise denied(f"Only project {name.project}, which pays, may raise a task's limits.")
        event = RetryTask(
            correlation_id=0,
            id=name.id,
            project=name.project,
            reason=request.reason,
            actor=str(caller),
            request_id=request.request_id,
            request_digest=request_digest(request),
            etag=request.etag,
            limits=limits,
            workspace=WORKSPACE_CHANGES.from_pb(request.workspace),
            previous_checkpoint=request.previous_checkpoint,
            from_start=request.from_start,
            from_older_copy=request.from_older_copy,
            accept_outputs=request.accept_outputs,
            accept_writers=tuple(request.accept_writers),
        )
        task = await self._tasks.get(name)
        if event.workspace.placement not in (None, Workspace(task).next_spec.placement):
            await self._ownership.check(AccessKind.HOME, task)  # It chooses who gets the home.
        if event.accept_writers:  # It lets their code into the run, with the owner's secrets.
            await self._ownership.check(AccessKind.ENTER, task)
        if event.workspace.allow_submit and not Workspace(task).next_spec.allow_submit:
            await self._ownership.check(AccessKind.ENTER, task)  # The run then acts for its owner.
        event = changed(event, upstream=await self._check_inputs(task, event.workspace))
        if request.HasField("code"):
            event = changed(event, code=await self._checked_code(task, request.code))
        task = await self._retry(event)
        await self._retry_dependents(task, event)
        return task

    async def _retry(self, event: RetryTask) -> Task:
        """Retry a task. The failed members of an array are retried in several commits."""
        # The core trusts the rows that are read here, so retries must be serialized per array.
        async with self._retrying.setdefault(array_id_of(event.id), asyncio.Lock()):
            task = await self._tasks.get(TaskName(event.project, event.id))
            resumes = not (event.from_start or event.from_older_copy or event.accept_outputs)
            if task.spec is not None and task.checkpoint is not None and resumes:
                accepted = (*task.spec.accept_writers, *event.accept_writers)
                spec = changed(task.spec, accept_writers=accepted)
                await self._check_writers(changed(task, spec=spec))
            first_id = event.request_id
            claim = (REQUESTS, f"{event.project}/{first_id}")
            if task.members is None or await self._commit_loop.store.claims([claim]):
                return await self._submit_retry(event)
            members: list[Task] = []
            async for member in self._tasks.failed(scope_of(task.project, task.id)):
                if len(members) == _MEMBERS_PER_COMMIT:
                    await self._submit_retry(changed(event, members=tuple(members[::-1])))
                    members = []
                    event = changed(event, request_id=f"{first_id}/{member.id}", etag="")
                members.append(member)
            return await self._submit_retry(changed(event, members=tuple(members[::-1])))

    async def _submit_retry(self, event: RetryTask) -> Task:
        name = TaskName(event.project, event.id)
        if (failed := await self._failed(name, event)) is not None:
            event = changed(
                event,
                failed=failed,
                upstream=await self._upstream_of(failed),
                array=await self._tasks.get(TaskName(name.project, failed.group))
                if failed.group
                else None,
            )
        return await self._submit(
            name,
            lambda correlation_id: changed(event, correlation_id=correlation_id),
            event.request_id,
            event.request_digest,
        )

    async def _retry_dependents(self, task: Task, event: RetryTask) -> None:
        """Retry the tasks that failed only because this one did, and theirs in turn.

        A task is newer than its upstream tasks, so one pass in order of creation finds them all.
        """
        retried = {array_id_of(task.id)}
        for other in await self._failed_since(task):
            followed = counterpart_arrays(spec_of(other))
            needed = (*other.waits_for, *targets_of(other.spec), *followed)
            if retried.isdisjoint(map(array_id_of, needed)):
                continue
            failed = [other]
            if other.failure_class is not FailureClass.UPSTREAM:
                # The core refuses each member whose own counterpart has not been retried.
                members = self._tasks.failed(scope_of(other.project, other.id))
                failed = [m async for m in members if m.failure_class is FailureClass.UPSTREAM]
            for each in failed:
                if await self._retry_dependent(each, task, event):
                    retried.add(array_id_of(other.id))

    async def _failed_since(self, task: Task) -> list[Task]:
        """Return the newer tasks that have failed, and the live arrays with failed members."""
        after = order_at_ms(created_ms_of(task.id))
        live = [
            each
            for each in self._tasks.core.tasks.live.values()
            if each.members is not None and each.members.failed and each.project == task.project
        ]
        followers = [each for each in live if counterpart_arrays(spec_of(each))]
        failed = [
            each
            async for each in self._tasks.failed(task.project, after)
            if each.spec is not None
            and (each.failure_class is FailureClass.UPSTREAM or counterpart_arrays(each.spec))
        ]
        return sorted((*failed, *followers), key=lambda each: order_of_id(each.id))

    async def _retry_dependent(self, other: Task, task: Task, event: RetryTask) -> bool:
        try:
            await self._ownership.check(AccessKind.CHANGE, other)
            await self._retry(
                RetryTask(
                    correlation_id=0,
                    id=other.id,
                    project=other.project,
                    reason=f"{task.display_name or task.id} was retried",
                    actor=event.actor,
                    request_id=f"{event.request_id}/{other.id}",
                    request_digest=event.request_digest,
                    is_dependent=True,
                )
            )
        except CallerError:
            return False  # It stays FAILED, for example because it is a colleague's.
        return True

    async def _upstream_of(self, task: Task) -> tuple[Task, ...]:
        """Return the tasks that it waits for, and its inputs, which may have been repeated."""
        upstream = [await self._tasks.get(TaskName(task.project, id_)) for id_ in task.waits_for]
        for id_ in tasks_read_by(task):
            if id_ not in task.waits_for:
                with suppress(CallerError):  # The run reports a deleted input, unless it is cached.
                    upstream.append(await self._tasks.get(TaskName(task.project, id_)))
        return tuple(upstream)

    async def _failed(self, name: TaskName, event: RetryTask) -> Task | None:
        """Return the task to reopen. Raises NOT_FOUND if its files or checkpoint expired."""
        task = await self._tasks.get(name)
        if task.state is not TaskState.FAILED or task.spec is None:
            return None
        needs_old_files = not task.spec.payload and event.code is None
        if needs_old_files and await self._uploads.missing(task.project, [task.spec]):
            raise error(
                Reason.NOT_FOUND,
                f"The uploaded files of {name} have expired.",
                remedy=f"Submit its task file again with --resume-from {task.id}.",
            )
        if task.checkpoint_origin is not None and not event.from_start:
            await self._check_checkpoint(task)
        if (await self._tasks.get(name)).version != task.version:
            return None  # A retry whose caller disconnected was still being committed.
        return task

    async def _check_checkpoint(self, task: Task) -> None:
        """Raise if the checkpoint is gone. The task waits for one that is only unreachable."""
        try:
            await self._checkpoints.retain(task)
        except IntertieError as exc:
            is_gone = self._tasks.core.copies.regions.is_gone
            may_return = not all(is_gone(each.region) for each in locations_of(task))
            if exc.reason is Reason.REGION_UNREACHABLE and may_return:
                return
            without = "To start without the checkpoint, use task retry --from-start."
            remedy = f"{exc.remedy} {without}".strip()
            raise error(exc.reason, exc.message, remedy=remedy, metadata=exc.metadata) from None

    async def update(self, request: pb.UpdateTaskRequest, caller: Identity) -> Task:
        """Change the settings of an unfinished task or array."""
        name = TaskName.parse(request.name)
        check_request_id(request.request_id)
        if len(request.reason) > MAX_REASON:
            raise invalid("reason", f"is over {MAX_REASON} characters")
        array = self._tasks.core.tasks.live.get(array_id_of(name.id))
        if array is not None and array.id != name.id and uncreated_member(array, name.id):
            message = f"{name} is created only when its turn comes."
            raise error(Reason.WRONG_STATE, message, remedy=f"Update its array, {array.id}.")
        event = UpdateTask(
            correlation_id=0,
            id=name.id,
            project=name.project,
            reason=request.reason,
            actor=str(caller),
            request_id=request.request_id,
            request_digest=request_digest(request),
            etag=request.etag,
            settings=UPDATE_SETTINGS.from_pb(request.settings),
        )
        return await self._submit(
            name,
            lambda correlation_id: changed(event, correlation_id=correlation_id),
            event.request_id,
            event.request_digest,
        )

    async def fence(self, request: pb.FenceRunRequest, caller: Identity) -> Task:
        """Give up a task's latest run. An administrator attests that its processes are dead."""
        name = TaskName.parse(request.name)
        check_request_id(request.request_id)
        attestation = request.attestation.strip()
        by_user = caller.role is Role.PROJECT
        if by_user and not attestation:
            attestation = "the user accepts that it may still be running"
        if not MIN_ATTESTATION <= len(attestation) <= MAX_REASON:
            raise invalid(
                "attestation",
                f"has {len(attestation)} characters; {MIN_ATTESTATION} to {MAX_REASON} are allowed",
                remedy="Say in --attest how you confirmed that the run's processes are dead.",
            )
        digest = request_digest(request)
        task = await self._tasks.get(name)

        def make_event(correlation_id: int) -> FenceRun:
            return FenceRun(
                correlation_id=correlation_id,
                id=name.id,
                project=name.project,
                reason=attestation,
                by_user=by_user,
                ended=task if task.is_final else None,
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
            remedy="Use task retry for a FAILED task, and task rerun or submit --resume-from "
            "for any other.",
            metadata={"resource": str(task.name), "state": task.state.value},
        )
    return error(Reason.STORE_UNAVAILABLE, f"{task.name} is being loaded.", remedy="Try again.")
