"""Delete finished tasks with their payload and results (`intertie task delete`).

Files go first and the task last, so an interrupted request can be repeated. Grants and metering
records stay, because bills must remain verifiable.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing

from federation.domain.deletions import DELETION, Deletion
from federation.domain.events import DeleteTasks
from federation.domain.rows import SPEC, scope_of
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.tasks.blobs import digests_of
from federation.server.blob_access import FederationBlobAccess
from federation.server.ownership import require_owner
from federation.server.secrets import Secrets
from federation.server.task.reader import TaskReader, not_found, parse_project
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.arrays import array_id_of
from intertie.model.dependencies import counterpart_arrays, own_spec, whole_upstreams
from intertie.model.names import TaskName
from intertie.model.schedules import is_repeated
from intertie.model.task import Task
from serverlib.rpc.call import caller
from serverlib.rpc.slices import Slices
from serverlib.runtime.commit_loop import CommitLoop

MAX_TASKS = 500
"""Tasks in one request, and members of an array that one request deletes."""
CONFIRM_S, POLL_S = 3.0, 0.05
"""How long a request waits for connected regions to confirm."""


class TaskDeletion:
    """Serves DeleteTasks. `scrub` removes deleted rows from the files of the store."""

    def __init__(
        self,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        blobs: FederationBlobAccess,
        secrets: Secrets,
        scrub: Callable[[], Awaitable[None]],
    ) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._blobs = blobs
        self._secrets = secrets
        self._scrub = scrub

    async def delete(self, request: pb.DeleteTasksRequest) -> pb.DeleteTasksResponse:
        """Delete all named tasks, or the next members of an array. One refusal deletes nothing."""
        project = parse_project(request.parent)
        if not 1 <= len(request.tasks) <= MAX_TASKS:
            raise invalid("tasks", f"must have 1 to {MAX_TASKS} entries")
        tasks = {(task := await self._get(project, name)).id: task for name in request.tasks}
        await self._check_unused(project, tasks)
        for array in (task for task in tasks.values() if task.members is not None):
            if page := await self._tasks.page(scope_of(project, array.id), "", MAX_TASKS):
                await self._commit(DeleteTasks(tasks=tuple(member for _, member in page)))
                return pb.DeleteTasksResponse(more=True)
        specs = [task.spec for task in tasks.values() if task.spec is not None]
        digests = {digest for spec in specs for digest in digests_of(spec)}
        scopes = {(t.user, t.spec.run.secret_scope) for t in tasks.values() if t.spec}
        # The tasks of a sweep share their files, so this rarely reads more than a page.
        async with aclosing(self._tasks.specs(project)) as others:
            async for other, spec in others:
                if other.id not in tasks:
                    digests -= digests_of(spec) if digests else set()
                    scopes.discard((other.user, spec.run.secret_scope))
                if not (digests or scopes):
                    break
        payloads = digests & {spec.payload.sha256 for spec in specs if spec.payload}
        await self._blobs.purge(project, digests - payloads)
        secrets = [each for s in scopes for each in await self._secrets.of_scope(project, *s)]
        await self._commit(
            DeleteTasks(
                tasks=tuple(tasks.values()),
                specs=tuple(
                    [ref for task in tasks.values() for ref in await self._spec_refs(task)]
                ),
                secrets=tuple(secrets),
                payloads=frozenset(payloads),
            )
        )
        await self._scrub()
        return pb.DeleteTasksResponse(pending_regions=await self._unconfirmed(project))

    async def _check_unused(self, project: str, tasks: Mapping[str, Task]) -> None:
        """Raise WRONG_STATE if a live task depends on one of `tasks`, or resumes from it."""
        slices = Slices()
        for other in list(self._tasks.core.tasks.live.values()):
            if other.project != project:
                continue
            spec = own_spec(other)
            source = spec.resume_from.partition("@")[0].rpartition("/")[2]
            arrays = () if is_repeated(spec_of(other)) else counterpart_arrays(spec)
            for id_ in {*whole_upstreams(spec), *arrays, source} - {""}:
                if used := tasks.get(id_) or tasks.get(array_id_of(id_)):
                    raise _refusal(used, f"{other.name} depends on it", "Wait for that task.")
            await slices.pause()

    async def _get(self, project: str, text: str) -> Task:
        name = TaskName.parse(text, "tasks")
        if name.project != project:
            raise not_found(name)
        task = await self._tasks.get(name)
        require_owner(self._tasks, caller(), str(name), task.user)
        if task.group:
            raise _refusal(task, "it is a member of an array", f"Delete the array {task.group}.")
        if not task.is_final:
            remedy = f"Cancel it first: intertie task cancel --wait {task.id}"
            if task.is_workspace:
                remedy = f"Run: intertie workspace delete {task.display_name}"
            raise _refusal(task, f"it is {task.state.value}", remedy)
        return task

    async def _spec_refs(self, task: Task) -> Sequence[str]:
        """Return the keys of an array's shared specs. A retry may have added versions."""
        if not task.spec_ref:
            return ()
        rows = self._commit_loop.store.scan(task.name.shard, SPEC)
        return [row.key async for row in rows if row.key.startswith(f"{task.id}/")]

    async def _commit(self, event: DeleteTasks) -> None:
        await self._commit_loop.call(lambda id_: changed(event, correlation_id=id_))

    async def _unconfirmed(self, project: str) -> list[str]:
        """Wait briefly for connected regions. Return those that still hold deleted data."""
        for _ in range(int(CONFIRM_S / POLL_S)):
            rows = self._commit_loop.runtime.view.values(DELETION)
            regions = {
                r.region for r in rows if isinstance(r, Deletion) and r.request.project == project
            }
            if not any(map(self._tasks.core.fleet.session_of, regions)):
                break
            await asyncio.sleep(POLL_S)
        return sorted(regions)


def _refusal(task: Task, why: str, remedy: str) -> IntertieError:
    return error(
        Reason.WRONG_STATE,
        f"{task.name} cannot be deleted: {why}.",
        remedy=remedy,
        metadata={"resource": str(task.name), "state": task.state.value},
    )
