"""Decide what a node may do with the region's blobs.

A node reaches only the projects of the runs that it holds, and uploads into their leases. A task
may have stolen the identity of a pilot without a sandbox. Such a pilot therefore sees only what
belongs to its own runs, and a pilot that has ended sees nothing.
"""

import asyncio
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Container,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import chain

from intertie.api.federation.v1.blob_service_pb2 import BlobScope
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.spiffe import Role
from intertie.model.inputs import uploaded_digests
from intertie.model.names import project_of
from intertie.model.states import Outcome
from intertie.model.units import format_size
from regional.domain.pool.run_store import staged_ranks
from regional.domain.rows import PILOT, PREPARATION, RUN
from regional.domain.runs.checkpoints import needs_import
from regional.domain.runs.run import RegionRank
from regional.storage.blob_source import FETCHED, BlobSource
from regional.storage.older_snapshots import OlderSnapshots
from regional.storage.task_data import OF_RUN, TaskData, stored_ranks
from serverlib.blobs.client_uploads import UPLOADS, ClientUploads, UploadingClient
from serverlib.blobs.direct import DirectTransfers
from serverlib.blobs.references import Reference
from serverlib.blobs.service import BlobCaller
from serverlib.blobs.store import blobs_of_tree
from serverlib.model.pilots import PilotRecord, is_pilot
from serverlib.rpc.call import caller
from serverlib.runtime.commit_loop import CommitLoop

_POLL_S = 0.1
_MAX_SMALL_MANIFEST_BYTES = 32 << 10
"""A result's manifest is decoded in the event loop, so it must be short."""
_DISKS_PER_LEASE, _EXTRA_BYTES = 4, 16 << 30
"""A run's lease can have its last snapshots, outputs and logs, and a run exceeds its disk before it
is stopped."""


def live_pilot(commit_loop: CommitLoop, node: str) -> PilotRecord | None:
    """Return the record of a pilot that has connected and has not ended."""
    record = commit_loop.runtime.view.get(PILOT, node)
    return record if isinstance(record, PilotRecord) and not record.ended_ms else None


@dataclass(eq=False)
class NodeBlobs:
    """Authorizes the calls to the BlobService that nodes and the operator use."""

    region: str
    commit_loop: CommitLoop
    data: TaskData
    uploads: ClientUploads
    source: BlobSource
    direct: DirectTransfers
    is_attached: Callable[[str], bool]
    wait_for_import: Callable[[RegionRank, str], Awaitable[bool]]
    older_snapshots: OlderSnapshots

    def __post_init__(self) -> None:
        self.space = self.uploads.space
        self.references = self.space.references
        self.claim_lease: Callable[[str], tuple[Reference, int] | None] = lambda _: None
        """Returns the lease and the size limit of one of the caller's claims in the site cache."""
        self.granted: dict[str, set[str]] = {}

    async def authorize(self, scope: BlobScope) -> BlobCaller:
        """Return what the caller may do. Raises NOT_FOUND, or STORE_UNAVAILABLE for a retry."""
        node = caller().name
        if caller().role is Role.OPERATOR:
            return UploadingClient(self.uploads, self.region)
        if claimed := self.claim_lease(scope.claim):
            return _NodeCaller(self, *claimed)
        for rank in staged_ranks(self.commit_loop.runtime.view.values):
            is_named = rank.task == scope.task and rank.token.epoch.n == scope.run
            if is_named and rank.node == node and rank.is_live:
                return _RunCaller(self, rank, scope)
        # A restored region may yet learn of the run.
        is_certain = self.is_attached(node) and self.references.may_collect(project_of(scope.task))
        reason = Reason.NOT_FOUND if is_certain else Reason.STORE_UNAVAILABLE
        raise error(reason, f"The region has no such run on {node}.")

    def is_restricted(self, node: str) -> bool:
        """Return whether a node sees only the blobs of its own runs."""
        record = live_pilot(self.commit_loop, node)
        return is_pilot(node) and (record is None or not record.is_sandboxed)

    def grant(self, node: str, digests: Iterable[str]) -> None:
        """Let a node see the blobs of an input, if it is a restricted pilot."""
        if self.is_restricted(node):
            self.granted.setdefault(node, set()).update(digests)
            self.granted = {
                n: d for n, d in self.granted.items() if live_pilot(self.commit_loop, n)
            }


class _NodeCaller(BlobCaller):
    """A node that writes up to `max_bytes` into a lease."""

    def __init__(self, nodes: NodeBlobs, lease: Reference, max_bytes: int) -> None:
        super().__init__(nodes.references.blobs.of(lease.project), nodes.direct)
        self.owner = lease.key
        self._nodes = nodes
        self._lease = lease
        self._max_bytes = max_bytes

    async def visible(self, digests: Sequence[str]) -> Container[str]:
        node = caller().name
        if not self._nodes.is_restricted(node):
            return digests
        if live_pilot(self._nodes.commit_loop, node) is None:
            return ()
        return self._nodes.granted.get(node, set()).intersection(digests) | await self._own(digests)

    async def _own(self, digests: Sequence[str]) -> set[str]:
        return await self._nodes.references.referenced_by([self._lease], digests)

    async def retain(self, digests: Sequence[str]) -> Container[str]:
        visible = await self.visible(digests)
        await self._nodes.space.admit(self._lease, 0)  # Its reservation is still in use.
        return await self._nodes.references.retain(
            self._lease, (d for d in digests if d in visible)
        )

    async def admit(self, sha256: str, size: int, offset: int) -> None:
        if not offset:
            await self._check_size(size)
        remaining = min(self.remaining_bytes, self._max_bytes)
        await self._nodes.space.admit(self._lease, size - offset, remaining)

    async def record(self, sha256: str, size: int) -> None:
        await self._nodes.space.record(self._lease, sha256, size)

    async def _check_size(self, size: int) -> None:
        stored = await self._nodes.references.get(self._lease.project, self._lease.path)
        if size + (stored.size if stored else 0) > self._max_bytes:
            message = f"The node may upload only {format_size(self._max_bytes)} for this."
            raise error(Reason.TOO_LARGE, message, remedy="Raise resources.disk.")


class _RunCaller(_NodeCaller):
    """A node that stages or saves a rank."""

    def __init__(self, nodes: NodeBlobs, rank: RegionRank, scope: BlobScope) -> None:
        is_reader = bool(scope.claim or rank.preparation)
        max_bytes = 0 if is_reader else _DISKS_PER_LEASE * rank.resources.disk + _EXTRA_BYTES
        super().__init__(nodes, nodes.data.lease(rank), max_bytes)
        self._rank = rank
        self._is_reader = is_reader
        self._fail_if_full = scope.fail_if_full
        self._headroom_bytes = max(0, scope.headroom_bytes)
        self._replaces_snapshots = scope.replaces_snapshots

    async def _own(self, digests: Sequence[str]) -> set[str]:
        references, named = self._nodes.references, uploaded_digests(self._rank.spec)
        usable = await self._nodes.data.usable_by(self._rank)
        for owner in (UPLOADS, FETCHED):
            usable += [references.new(self._rank.project, owner, each) for each in named]
        return named.intersection(digests) | await references.referenced_by(usable, digests)

    async def retain(self, digests: Sequence[str]) -> Container[str]:
        if self._is_reader:
            return await self.visible(digests)
        self._nodes.data.watch(self._rank)
        return await super().retain(digests)

    async def reserve(self, size: int, *, replace: bool) -> None:
        if replace and not self._is_reader:
            await self._nodes.data.sync(self._rank.task, self._lease.run)
            await self._nodes.references.drop(self._lease)
        await self._check_size(size)
        snapshots = self._nodes.older_snapshots
        find_older = snapshots.of_finished_run if self._replaces_snapshots else snapshots.of_run
        older = partial(find_older, self._rank)
        with self._waiting_for_space():
            try:
                await self._nodes.space.reserve(self._lease, size, older=older)
            except IntertieError as exc:
                if exc.reason is Reason.QUOTA_EXCEEDED and not self._fail_if_full:
                    await self._check_gang_fits(size)
                raise

    async def _check_gang_fits(self, size: int) -> None:
        """Raise TOO_LARGE if a rank would wait for space that the other ranks' results keep."""
        nodes, rank = self._nodes, self._rank
        if rank.resources.nodes == 1:
            return
        ranks = await stored_ranks(nodes.commit_loop.store, rank.task, rank.token.epoch.n)
        results = [each.result for each in ranks if each.result.outcome is Outcome.SUCCEEDED]
        sizes: dict[str, int] = {}
        for tree in chain.from_iterable(result.outputs for result in results):
            sizes |= await self.store.tree(tree.sha256)
        if not sizes:
            return
        own = await nodes.references.blobs_of(self._lease)
        counted = await nodes.references.counted_blobs(rank.project, own)
        sizes |= {sha256: blob.size for sha256, blob in counted.items()}
        total = size + sum(sizes.values())
        if total > (limit := await nodes.space.project_limit(rank.project)):
            raise error(
                Reason.TOO_LARGE,
                f"The files of all ranks have {format_size(total)}, and a project may store only "
                f"{format_size(limit)}.",
                metadata={"gang_bytes": str(total), "max_tree_bytes": str(limit)},
            )

    async def admit(self, sha256: str, size: int, offset: int) -> None:
        with self._waiting_for_space():
            await super().admit(sha256, size, offset)

    async def record(self, sha256: str, size: int) -> None:
        await super().record(sha256, size)
        self._nodes.data.on_uploaded(self._rank, sha256)

    async def store_small_trees(
        self, contents: Mapping[str, bytes], result_manifests: Sequence[str]
    ) -> bool:
        nodes, rank = self._nodes, self._rank
        sizes = {sha256: len(data) for sha256, data in contents.items()}
        size = sum(sizes.values())
        # A gang has a result only when all of its ranks have succeeded.
        is_result = bool(result_manifests) and rank.resources.nodes == 1
        reference = nodes.data.small_result(rank) if is_result else self._lease
        if is_result:
            _check_complete(contents, result_manifests)
            reference = changed(reference, trees=tuple((each,) for each in result_manifests))
        stored = await nodes.references.get(reference.project, reference.path)
        if is_result and stored is not None and stored.trees != reference.trees:
            return False  # An earlier placement has stored others, and did not live to report them.
        if size + (stored.size if stored else 0) > self._max_bytes:
            return False
        if not await nodes.space.has_space(self._lease, size + self._headroom_bytes):
            return False
        await self.store.put_all(contents, partial(nodes.references.add, reference, sizes))
        for sha256 in () if is_result else contents:
            nodes.data.on_uploaded(rank, sha256)
        return True

    async def has_just_arrived(self, sha256: str) -> bool:
        while self._is_importing():
            if await self._nodes.wait_for_import(self._rank, sha256):
                return True
        if not (self._rank.preparation or self._rank.placement.pinned):
            return False
        return await self._nodes.data.wait_for_upload(self._rank.task, sha256) is not None

    def _current(self) -> RegionRank | None:
        kind = PREPARATION if self._rank.preparation else RUN
        rank = self._nodes.commit_loop.runtime.view.get(kind, self._rank.key)
        return rank if isinstance(rank, RegionRank) and rank.is_live else None

    def _is_importing(self) -> bool:
        if (rank := self._current()) is None:
            return False
        if rank.preparation:
            return rank.progress is not None
        return rank.is_import_ending and needs_import([rank], self._nodes.region)

    def _is_uncommitted(self) -> bool:
        rank = self._current()
        return self._is_importing() or (rank is not None and rank.placement.pinned is not None)

    async def check_restore(self, manifest: str) -> None:
        while self._is_uncommitted():  # noqa: ASYNC110 - the view has no notifications
            await asyncio.sleep(_POLL_S)
        data, rank = self._nodes.data, self._rank
        own = await data.references.get(
            rank.project, f"{self._lease.owner}/{OF_RUN}{self._lease.run}"
        )
        if own is not None and manifest in chain(*own.trees):
            return  # Each rank asks for every manifest, and a sync can visit all of their blobs.
        for n in {self._lease.run, rank.checkpoint.token.epoch.n if rank.checkpoint else 0} - {0}:
            await data.sync(rank.task, n)
        if (origin := rank.request.checkpoint_origin) is not None and origin.task != rank.task:
            await data.sync(origin.task, origin.run)
        if not any(manifest in chain(*each.trees) for each in await data.usable_by(rank)):
            raise error(Reason.NOT_FOUND, "The snapshot is missing or damaged where it was saved.")

    def fetch(self, sha256: str) -> AsyncGenerator[int]:
        return self._nodes.source.fetch(self._rank, sha256)

    @contextmanager
    def _waiting_for_space(self) -> Iterator[None]:
        """Make the node wait and say why. A cancelled task must end, so it gets the refusal."""
        try:
            yield
        except IntertieError as exc:
            rank = self._rank
            # The outputs of its earlier runs may have become spare since their last review.
            self._nodes.data.changed_tasks.add(rank.task)
            outcome = rank.stop.outcome if rank.stop else None
            is_unwanted = rank.is_cancelled or outcome in (Outcome.CANCELLED, Outcome.SUPERSEDED)
            if rank.spec.workspace:  # It is stopped in the same way, and must not lose its home.
                is_unwanted = rank.is_discarded
            if exc.reason is not Reason.QUOTA_EXCEEDED or is_unwanted or self._fail_if_full:
                raise
            raise error(Reason.STORE_UNAVAILABLE, f"{exc.message} {exc.remedy}") from None


def _check_complete(contents: Mapping[str, bytes], manifests: Sequence[str]) -> None:
    """Raise INVALID_FIELD unless some blobs are exactly those of some trees."""
    needed = set(manifests)
    for manifest in needed & contents.keys():
        if len(contents[manifest]) > _MAX_SMALL_MANIFEST_BYTES:
            raise invalid("result_manifests", "names a manifest that is too long")
        needed.update(blobs_of_tree(manifest, contents[manifest]))
    if needed != contents.keys() or len(manifests) > len(contents):
        raise invalid("result_manifests", "must name the trees that have exactly these blobs")
