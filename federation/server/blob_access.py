"""Access control and retention for blobs at the federation.

A project can access the blobs that it uploaded, until they have been unused for the retention
period. A region can access the blobs that its live tasks need. Other callers have no access.
"""

from collections.abc import Callable, Collection, Iterable

from federation.domain.task_state.lifecycle import spec_of
from federation.server.task.reader import TaskReader, not_found
from intertie.api.federation.v1.blob_service_pb2 import BlobScope
from intertie.identity.spiffe import Role
from intertie.model.inputs import uploaded_digests
from intertie.model.names import TaskName
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from serverlib.blobs.client_uploads import ClientUploads, UploadingClient, UploadReader
from serverlib.blobs.references import References
from serverlib.blobs.scrub import Scrubber
from serverlib.blobs.service import BlobCaller
from serverlib.blobs.space import StoreSpace
from serverlib.rpc.call import caller

MaySend = Callable[[Task, str, str], bool]
"""Takes a live task, a blob digest and a region."""


class FederationBlobAccess:
    """Decides which blobs a caller can access, and how long they stay.

    Args:
        references: The federation's table.
        scrubber: Finds damaged uploads, so that clients send them again.
        tasks: Provides the blobs that live tasks need.
        retention_ms: How long files are kept after a task last needed them.
        may_send: Returns whether the residency policy allows a task's blob to go to a region.
        home_projects: The projects of the disk's owner, if it has named any.
    """

    def __init__(
        self,
        references: References,
        scrubber: Scrubber,
        tasks: TaskReader,
        retention_ms: int,
        may_send: MaySend,
        home_projects: Collection[str],
    ) -> None:
        assert retention_ms > 0, "retention must be positive"
        self.references = references
        self.scrubber = scrubber
        self.uploads = ClientUploads(StoreSpace(references), self._check_quota, home_projects)
        self._tasks = tasks
        self._retention_ms = retention_ms
        self._may_send = may_send

    async def authorize(self, scope: BlobScope) -> BlobCaller:
        """Return what a project or a region may do."""
        project, region = caller().project, caller().region or ""
        if caller().role is Role.PROJECT and project is not None:
            return UploadingClient(self.uploads, project)
        name, core = TaskName.parse(scope.task, "scope.task"), self._tasks.core
        task = core.tasks.live.get(name.id)
        if task is None or task.project != name.project:
            raise not_found(name)
        named = uploaded_digests(spec_of(task)) - core.trust.withheld_blobs(region)

        def may_read(sha256: str) -> bool:
            return sha256 in named and self._may_fetch(region, sha256)

        return UploadReader(self.uploads, task.project, scope.tree, may_read)

    async def missing(self, project: str, specs: Collection[TaskSpec]) -> set[str]:
        """Return the digests in specs that were not uploaded or have expired. Renew the others."""
        return await self.uploads.keep(project, specs, self._retention_ms)

    async def discard_new(self, project: str, spec: TaskSpec) -> None:
        """Delete those files of a spec that no accepted spec has named."""
        await self.uploads.discard_new(project, spec)

    async def sweep(self) -> int:
        """Delete the expired uploads that no live task needs, and return their number."""
        await self.references.expire(
            lambda due: self.uploads.review(due, self._tasks.core.blob_usage, self._retention_ms)
        )
        return await self.references.collect() + await self.references.sweep_root()

    async def purge(self, project: str, digests: Iterable[str]) -> None:
        """Delete the files of deleted tasks, unless a task that names them has just arrived."""
        live = (
            spec_of(task)
            for task in self._tasks.core.tasks.live.values()
            if task.project == project
        )
        await self.uploads.release(project, set(digests).difference(*map(uploaded_digests, live)))

    def _check_quota(self, project: str, size: int, stored: int, pending: int) -> None:
        self._tasks.core.quotas.check_upload(project, size, stored, pending)

    def _may_fetch(self, region: str, sha256: str) -> bool:
        """Return whether a live task in the region needs the blob and residency allows it."""
        core = self._tasks.core
        needs = core.blob_usage
        if any(
            self._may_send(t, sha256, region)
            for t in core.preparations.tasks_needing(region, sha256)
        ):
            return True
        if not needs.is_needed_at(region, sha256):
            return False
        classified = (core.tasks.live[id_] for id_ in needs.classified.get(sha256, ()))
        here = [task for task in classified if task.region == region]
        if len({task.spec_ref or task.id for task in here}) < needs.counts()[sha256][region]:
            return True  # Another task needs the blob and gives it no data class.
        return any(self._may_send(task, sha256, region) for task in here)
