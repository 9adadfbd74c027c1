"""Keep the files that clients upload, at the federation and in regions.

A new blob has a lease for a day. When a task names a file or tree, that gets its own reference.
A digest alone proves nothing, so a project can name only what it has uploaded. A run can name only
what it has uploaded itself (ADR 45).
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Container, Iterable, Sequence

from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.inputs import uploaded_digests, uploaded_trees
from intertie.model.spec import TaskSpec
from intertie.model.units import format_size
from serverlib.blobs.references import MIN_BLOB_BYTES, Reference, StorageClass
from serverlib.blobs.service import BlobCaller
from serverlib.blobs.space import StoreSpace
from serverlib.config import UPLOAD_TIMEOUT_MS
from serverlib.rpc.call import calling_run

UPLOADS = "uploads"
"""The owner of the references. Each has the digest of its file or tree as its name."""
MAX_RUN_UPLOADS = 200_000
RENEWALS_PER_PERIOD = 8
GUEST_SHARE = 0.2
"""The part that a guest may fill of the disk space that nothing else uses."""
MIN_GUEST_SHARE = 0.01
"""The part of the whole disk that it may fill anyway, so that it can still submit its code."""
_NEW = "new/"
_HOUR_MS = 3_600_000

CheckQuota = Callable[[str, int, int, int], None]
"""Takes a project and the bytes of a new blob, of its stored ones and of its unfinished ones."""


class ClientUploads:
    """The uploads of all projects.

    Args:
        space: The store.
        check_quota: Raises an error to refuse a blob.
        home_projects: If there are any, all other projects are limited to `GUEST_SHARE`.
    """

    def __init__(
        self, space: StoreSpace, check_quota: CheckQuota, home_projects: Collection[str] = ()
    ) -> None:
        self._home_projects = home_projects
        self.space = space
        self._references = space.references
        self._check_quota = check_quota
        self._of_runs: OrderedDict[tuple[str, str], None] = OrderedDict()
        """The latest uploads by task. After a restart, a client uploads its files again."""

    def stored_bytes(self, project: str) -> int:
        """Return the size of a project's uploads."""
        return self._references.usage[project][StorageClass.UPLOAD]

    async def admit(
        self, project: str, size: int, offset: int = 0, pending: int = 0, remaining: int = 0
    ) -> None:
        """Raise QUOTA_EXCEEDED unless a project may store a blob that resumes at `offset`.

        `pending` are the bytes of its unfinished blobs. For `remaining`, see `StoreSpace.admit`.
        """
        stored, lease = self.stored_bytes(project), self._lease(project)
        self._check_quota(project, size, stored, pending)
        if self._home_projects and project not in self._home_projects:
            await self._check_guest(project, stored + pending + offset, size - offset)
        if not await self.space.has_space(lease, size - offset):
            self._check_quota(project, remaining, stored, 0)
            await self.space.admit(lease, size - offset, remaining)

    async def _check_guest(self, project: str, used: int, size: int) -> None:
        """The owner's region may share the disk, and would drop its data when that is full."""
        capacity, free = await self.space.measure(0)
        limit = int(max((used + free) * GUEST_SHARE, capacity * MIN_GUEST_SHARE))
        if used + max(size, MIN_BLOB_BYTES) > limit:
            raise error(
                Reason.QUOTA_EXCEEDED,
                f"Project {project} is a guest on the federation's disk, and may store "
                f"{format_size(limit)} there now. It has {format_size(used)}, and needs "
                f"{format_size(size)} more.",
                remedy="Delete old tasks (intertie task delete), or ask the operator to add the "
                "project to `blob.home_projects`.",
            )

    async def record(self, project: str, sha256: str, size: int) -> None:
        """Note that the caller has sent a whole blob."""
        await self.space.record(self._lease(project), sha256, size)
        if run := calling_run():
            self._of_runs[run.task, sha256] = None
            if len(self._of_runs) > MAX_RUN_UPLOADS:
                self._of_runs.popitem(last=False)

    async def uploaded(self, project: str, digests: Iterable[str]) -> dict[str, int]:
        """Return the sizes of the blobs that the caller may name, by digest."""
        if run := calling_run():
            digests = [each for each in digests if (run.task, each) in self._of_runs]
        return await self._references.referenced_as(project, digests, [StorageClass.UPLOAD])

    async def in_tree(self, project: str, tree: str, digests: Iterable[str]) -> set[str]:
        """Return the digests that belong to an uploaded tree."""
        return await self._references.referenced_by([self.reference(project, tree)], digests)

    async def keep(self, project: str, specs: Collection[TaskSpec], keep_ms: int) -> set[str]:
        """Keep the files of specs for at least about `keep_ms`, and return the missing digests.

        A tree is missing if its manifest is invalid, or lists anything that was not uploaded.
        """
        trees = set[str]().union(*map(uploaded_trees, specs))
        missing = set()
        for sha256 in set[str]().union(*map(uploaded_digests, specs)):
            if not await self._keep(project, sha256, keep_ms, is_tree=sha256 in trees):
                missing.add(sha256)
        return missing

    async def _keep(self, project: str, sha256: str, keep_ms: int, *, is_tree: bool) -> bool:
        references, blobs = self._references, self._references.blobs.of(project)
        wanted = self.reference(project, sha256, keep_ms)
        stored = await references.get(project, wanted.path) or changed(wanted, expires_ms=0)
        is_fresh = stored.expires_ms > wanted.expires_ms - keep_ms // RENEWALS_PER_PERIOD
        if is_fresh and (stored.trees or not is_tree) and not calling_run():
            return True
        sizes = await self.uploaded(project, [sha256])
        if sizes and is_tree:
            sizes = await blobs.tree(sha256)
        if not sizes or await self.uploaded(project, sizes) != sizes:
            return False
        trees = ((sha256,),) if is_tree else stored.trees
        expires_ms = max(wanted.expires_ms, stored.expires_ms)
        review_ms = references.clock.now().utc_ms + keep_ms // RENEWALS_PER_PERIOD
        await references.add(
            changed(wanted, trees=trees, expires_ms=expires_ms, review_ms=review_ms), sizes
        )
        await self._end_leases(project, sizes)
        return all(stat.exists for stat in await blobs.stat(list(sizes)))

    async def _end_leases(self, project: str, digests: Collection[str]) -> None:
        for lease in await self._references.below(project, f"{UPLOADS}/{_NEW}"):
            if present := await self._references.referenced_by([lease], digests):
                await self._references.update(lease, removed=present)

    async def discard_new(self, project: str, spec: TaskSpec) -> None:
        """Delete the files of a spec that have only the lease of a new blob."""
        digests = set(await self.uploaded(project, uploaded_digests(spec)))
        for tree in digests.intersection(uploaded_trees(spec)):
            listed = await self._references.blobs.of(project).tree(tree)
            digests.update(await self.uploaded(project, listed))
        if digests:
            await self._end_leases(project, digests)
            await self._references.collect(project)

    async def release(self, project: str, digests: Iterable[str]) -> None:
        """Delete files and trees that no task names any more."""
        for sha256 in digests:
            await self._references.drop_with_pull(self.reference(project, sha256))
        await self._references.collect(project)

    async def review(
        self, due: Sequence[Reference], needed: Container[str], keep_ms: int = UPLOAD_TIMEOUT_MS
    ) -> None:
        """Keep the files that live tasks name for `keep_ms`, so that a long task can be retried."""
        now_ms = self._references.clock.now().utc_ms
        for reference in due:
            if reference.owner == UPLOADS and reference.name in needed:
                await self._references.update(
                    reference,
                    only_if=reference.__eq__,
                    expires_ms=max(reference.expires_ms, now_ms + keep_ms),
                    review_ms=now_ms + keep_ms // RENEWALS_PER_PERIOD,
                )

    def reference(self, project: str, name: str, keep_ms: int = 0) -> Reference:
        """Return a new reference for the file or tree with the digest `name`."""
        return self._references.new(project, UPLOADS, name, StorageClass.UPLOAD, keep_ms)

    def _lease(self, project: str) -> Reference:
        """Each hour has its own, so that further uploads do not keep abandoned ones."""
        hour = self._references.clock.now().utc_ms // _HOUR_MS
        return self.reference(project, f"{_NEW}{hour}", UPLOAD_TIMEOUT_MS)


class UploadingClient(BlobCaller):
    """A client that uploads for a project, and sees the project's uploads."""

    def __init__(self, uploads: ClientUploads, project: str) -> None:
        super().__init__(uploads.space.references.blobs.of(project))
        self._uploads = uploads

    async def visible(self, digests: Sequence[str]) -> Container[str]:
        return await self._uploads.uploaded(self.store.project, digests)

    async def admit(self, sha256: str, size: int, offset: int) -> None:
        pending = self.store.pending_bytes(sha256, owner=self.owner)
        await self._uploads.admit(self.store.project, size, offset, pending, self.remaining_bytes)

    async def record(self, sha256: str, size: int) -> None:
        await self._uploads.record(self.store.project, sha256, size)


class UploadReader(BlobCaller):
    """A caller that reads the files of a task. `may_read` takes a digest that its spec names."""

    def __init__(
        self, uploads: ClientUploads, project: str, tree: str, may_read: Callable[[str], bool]
    ) -> None:
        super().__init__(uploads.space.references.blobs.of(project))
        self._uploads = uploads
        self._tree = tree
        self._may_read = may_read

    async def visible(self, digests: Sequence[str]) -> Container[str]:
        project = self.store.project
        if self._tree and self._may_read(self._tree):
            return await self._uploads.in_tree(project, self._tree, digests)
        return await self._uploads.uploaded(project, filter(self._may_read, digests))
