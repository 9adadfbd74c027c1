"""Keep the references of each task in step with its runs.

A node uploads into a lease. Once the core has committed what the node reported, `sync` gives those
trees their references, and only then ends the lease. A crash in between therefore loses nothing.
The small outputs of a successful run need no lease, because they arrive whole (`small_result`).

    TASK/upload/TOKEN/RANK      the lease of a placement
    TASK/snapshot/run/N         the two snapshots of a run, and those that its ranks have offered
    TASK/snapshot/disk/N        the last disk of a run, if that is not its checkpoint
    TASK/snapshot/...           a copy, an import, a reader's lease, or a snapshot for another task
    TASK/results/N/...          the logs and outputs of a run, or a copy of them
"""

import asyncio
from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import NamedTuple
from weakref import WeakValueDictionary

from intertie.base.codec import decoder
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.names import TaskName, order_of_id, project_of
from intertie.model.outputs import stored_roots
from intertie.model.states import Outcome
from intertie.model.task import OutputTree, StoredFile
from regional.domain.rows import DONE, LISTED, RUN, SHARD
from regional.domain.runs.checkpoints import last_disk_of, newest_checkpoint
from regional.domain.runs.run import RegionRank
from serverlib.blobs.references import UNKNOWN_OWNER, Reference, References, StorageClass
from serverlib.model.store import Store
from serverlib.runtime.commit_loop import CommitLoop

UPLOAD, SNAPSHOT, RESULTS = "upload/", "snapshot/", "results/"
OF_RUN = f"{SNAPSHOT}run/"
LAST_DISK = f"{SNAPSHOT}disk/"
IMPORT = f"{SNAPSHOT}import/"
READER = f"{SNAPSHOT}reader/"
PINNED = f"{SNAPSHOT}pinned/"
INPUT = "/input/"
"""Is in the name for outputs that were fetched for another task."""
LOG = "/log/"
"""Is in the name for the log of a rank."""
SAVED = "/saved"
"""Ends the name for the outputs of a run that has not succeeded. A later run supersedes them."""
SMALL = "/small"
"""Ends the name for the outputs of a run that have arrived in one call."""
OWN, COPY = "/own", "/copy"
OUTPUT_NAMES = (OWN, SMALL, SAVED, COPY)
"""How the names of the references with a run's outputs can end."""
FIRST_REVIEW_MS = 60_000
_PAGE = 500
_UPLOAD_WAIT_S = 20.0
"""Readers give up after 30 s without an answer."""
_UPLOAD_POLL_S = 5.0

_decode = decoder(RegionRank)


def id_of(task: str) -> str:
    """Return the owner of a task's references, given its full name."""
    return task.rpartition("/")[2]


def task_of(reference: Reference) -> str:
    """Return the full name of the task that owns a reference."""
    return f"projects/{reference.project}/tasks/{reference.owner}"


async def stored_ranks(
    store: Store, task: str, n: int = 0, kinds: Iterable[str] = (RUN, DONE)
) -> list[RegionRank]:
    """Return the committed ranks of a task's run `n`, or of all its runs, in order."""
    order = order_of_id(TaskName.parse(task, "task").id)
    bodies = await _listed_between(store, order, order, kinds)
    ranks = (_decode(bodies[key]) for key in sorted(bodies) if not n or f"-{n:06d}" in key)
    return [rank for rank in ranks if rank.task == task and n in (0, rank.token.epoch.n)]


async def ranks_between(store: Store, members: Sequence[str]) -> list[RegionRank]:
    """Like `stored_ranks`, for some members of one array. Their rows are neighbours."""
    orders = {order_of_id(id_of(name)) for name in members}
    bodies = await _listed_between(store, min(orders), max(orders), (RUN, DONE), orders)
    return [_decode(bodies[key]) for key in sorted(bodies)]


async def _listed_between(
    store: Store, first: str, last: str, kinds: Iterable[str], only: Container[str] | None = None
) -> dict[str, bytes]:
    """Return the rows of the tasks from one sort key to another, by their own sort keys."""
    bodies: dict[str, bytes] = {}
    for kind in kinds:  # A run that closes meanwhile is in the second list.
        after = first
        while rows := await store.list_rows(
            kind, LISTED, after=after, before=f"{last}/", limit=_PAGE
        ):
            for row in rows:
                if only is None or row.ord[: len(first)] in only:
                    bodies[row.ord] = row.body
            if len(rows) < _PAGE:
                break
            after = rows[-1].ord
    return bodies


class RunReferences(NamedTuple):
    """The references that a run needs, with their trees.

    Attributes:
        result: Has the `logs`, and the outputs of the ranks that have succeeded.
        logs: The sizes of their blobs, by digest.
        unfinished_outputs: Has the outputs of the other ranks.
    """

    last_disk: Reference | None
    snapshots: Reference
    result: Reference
    logs: Mapping[str, int]
    unfinished_outputs: Reference


def references_of_run(
    ranks: Sequence[RegionRank], now_ms: int, retention_ms: int, last_disk_ms: int
) -> RunReferences:
    """Decide in which class, and until when, the region keeps each part of a run's data."""
    head, n = ranks[0], ranks[0].token.epoch.n
    has_ended = not any(rank.is_live for rank in ranks)
    since_ms = max(rank.result.ended_ms for rank in ranks) if has_ended else now_ms
    result = Reference(
        project=head.project,
        owner=id_of(head.task),
        name=f"{RESULTS}{n}{OWN}",
        storage_class=StorageClass.RESULT,
        # A time in the past could undo a renewal between the review and the expiry.
        expires_ms=max(since_ms + retention_ms, now_ms + 1),
        run=n,
    )
    has_succeeded = all(rank.result.outcome is Outcome.SUCCEEDED for rank in ranks)
    resumable = result
    if not (has_succeeded or (has_ended and head.native)):
        review_ms = now_ms + FIRST_REVIEW_MS
        resumable = changed(result, storage_class=StorageClass.SNAPSHOT, review_ms=review_ms)
    last_disk = None
    if disk := last_disk_of(ranks):
        last_disk = changed(
            result,
            name=f"{LAST_DISK}{n}",
            storage_class=StorageClass.LAST_DISK,
            expires_ms=disk.committed_ms + last_disk_ms,
            trees=(disk.snapshots[0].manifests,),
        )
    snapshots = changed(resumable, name=f"{OF_RUN}{n}", trees=_snapshots_of(ranks))
    if has_succeeded and not (head.native or head.spec.workspace):
        # It expires later than other last disks, and so is dropped after them.
        snapshots = changed(snapshots, storage_class=StorageClass.LAST_DISK)
    final, unfinished = list[StoredFile | OutputTree](), list[OutputTree]()
    for rank in ranks:
        is_interrupted = rank.result.outcome is not Outcome.SUCCEEDED
        final += rank.result.logs
        for tree in rank.result.outputs:
            (unfinished if tree.is_saved and is_interrupted else final).append(tree)
    final_trees, logs = stored_roots(final)
    unfinished_trees, _ = stored_roots(unfinished)
    return RunReferences(
        last_disk=last_disk,
        snapshots=snapshots,
        result=changed(result, trees=_singly(final_trees)),
        logs=logs,
        unfinished_outputs=changed(
            resumable, name=f"{RESULTS}{n}{SAVED}", trees=_singly(unfinished_trees)
        ),
    )


class TaskData:
    """The references of the region's own runs. Call `load` first.

    Attributes:
        inherited: For a task whose copy here has the snapshot of another, the full names of both.
        changed_tasks: The full names of tasks that have newer snapshots, or wait for space.
            `DataReview` empties it.
    """

    def __init__(
        self, commit_loop: CommitLoop, references: References, retention_ms: int, last_disk_ms: int
    ) -> None:
        self._commit_loop = commit_loop
        self.references = references
        self.retention_ms = retention_ms
        self.last_disk_ms = last_disk_ms
        self.inherited: dict[str, str] = {}
        self.changed_tasks: set[str] = set()
        self._watched: dict[tuple[str, int, str], object] = {}
        """What was last synced of each rank with a lease, by task, run number and row key."""
        self._locks = WeakValueDictionary[str, asyncio.Lock]()
        self._arrivals = WeakValueDictionary[tuple[str, str], asyncio.Event]()

    async def load(self) -> None:
        """Find the leases from before a restart."""
        async for page in self.references.of_class(StorageClass.TRANSFER):
            for lease in page:
                if lease.name.startswith(UPLOAD):
                    self._watched[task_of(lease), lease.run, lease.detail.decode()] = None

    def lock(self, task: str) -> asyncio.Lock:
        """Return the lock to hold while a task's references and rows must change together."""
        return self._locks.setdefault(task, asyncio.Lock())

    def watch(self, rank: RegionRank) -> None:
        """Sync a rank's run whenever its data changes, until it ends."""
        self._watched.setdefault((rank.task, rank.token.epoch.n, rank.key), None)

    def lease(self, rank: RegionRank) -> Reference:
        """Return the lease into which a rank's current placement uploads."""
        token = (rank.placement.pinned or rank).token  # That upload goes on, and is the only one.
        lease = self.references.new(rank.project, id_of(rank.task), f"{UPLOAD}{token}/{rank.rank}")
        return changed(lease, run=rank.token.epoch.n, detail=rank.key.encode())

    def small_result(self, rank: RegionRank) -> Reference:
        """Return the reference for outputs that a run stores before it reports its success."""
        n = rank.token.epoch.n
        name = f"{RESULTS}{n}{SMALL}"
        reference = self.references.new(
            rank.project, id_of(rank.task), name, StorageClass.RESULT, self.retention_ms
        )
        return changed(reference, run=n)

    def on_uploaded(self, rank: RegionRank, sha256: str) -> None:
        """Note that a rank's lease has a new blob."""
        self.watch(rank)
        if arrival := self._arrivals.get((rank.task, sha256)):
            arrival.set()

    async def wait_for_upload(self, task: str, sha256: str) -> RegionRank | None:
        """Wait until a task has a blob, for as long as it is uploading its last snapshot.

        Returns:
            A rank that is uploading, or None once there is none.

        Raises:
            IntertieError: UNREACHABLE after some time. The reader then asks again.
        """
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + _UPLOAD_WAIT_S
        arrival = self._arrivals.setdefault((task, sha256), asyncio.Event())
        while ranks := self._uploading(task):
            arrival.clear()
            if await self._has_blob(ranks, sha256):
                # A blob gets its reference before its file appears.
                async with self.references.blobs.of(ranks[0].project).lock(sha256):
                    return ranks[0]
            if now_s() >= until_s:
                raise error(Reason.UNREACHABLE, "The node has not uploaded that chunk yet.")
            with suppress(TimeoutError):
                async with asyncio.timeout(_UPLOAD_POLL_S):
                    await arrival.wait()
        return None

    def _uploading(self, task: str) -> list[RegionRank]:
        rows = self._commit_loop.runtime.view.values(RUN)
        ranks = (row for row in rows if isinstance(row, RegionRank) and row.task == task)
        return [
            rank
            for rank in ranks
            if rank.is_live and rank.node and (rank.holds_only_disk or rank.placement.pinned)
        ]

    async def _has_blob(self, ranks: Sequence[RegionRank], sha256: str) -> bool:
        if await self.references.referenced_by(map(self.lease, ranks), [sha256]):
            return True
        snapshots = await self.snapshots(ranks[0].task)
        return bool(await self.references.referenced_by(snapshots, [sha256]))

    async def owned(self, task: str, prefix: str = "") -> list[Reference]:
        """Return a task's references whose names begin with `prefix`."""
        return await self.references.below(project_of(task), f"{id_of(task)}/{prefix}")

    async def snapshots(self, task: str) -> list[Reference]:
        """Return the references to a task's snapshots, including the copies for other tasks."""
        found = await self.owned(task, SNAPSHOT)
        for heir in [heir for heir, source in self.inherited.items() if source == task]:
            if copy := await self.references.get(project_of(task), f"{id_of(heir)}/{SNAPSHOT}copy"):
                found.append(copy)
        return found

    async def usable_by(self, rank: RegionRank) -> list[Reference]:
        """Return the references of a rank's task, and the snapshots that it resumes from."""
        origin, found = rank.request.checkpoint_origin, await self.owned(rank.task)
        if (
            origin is not None
            and origin.task != rank.task
            and project_of(origin.task) == rank.project
        ):
            found += await self.snapshots(origin.task)
        return found

    async def sync_changed(self) -> None:
        """Sync the watched runs whose data has changed."""
        for watched, synced in list(self._watched.items()):
            # If this run fails, the next call begins with the runs after it.
            self._watched[watched] = self._watched.pop(watched)
            task, n, key = watched
            if not self.references.may_collect(project_of(task)):
                continue
            rank = self._commit_loop.runtime.view.get(RUN, key)
            if not isinstance(rank, RegionRank) or not rank.is_live:
                await self.sync(task, n)
                self._watched.pop(watched, None)
                continue
            placement = (rank.token, rank.node, rank.placement.pinned)
            state = (_snapshots_of([rank]), rank.last_disk, placement, rank.imported)
            if state != synced:
                await self.sync(task, n)
                self._watched[watched] = state

    async def sync_project(self, project: str) -> None:
        """Sync all runs of a project. Those that were replayed after a restore had no lease."""
        runs = set()
        for kind in (RUN, DONE):
            async for row in self._commit_loop.store.scan(SHARD, kind):
                if project_of(row.key) == project and not (rank := _decode(row.body)).rank:
                    runs.add((rank.task, rank.token.epoch.n))
        for task, n in sorted(runs):
            await self.sync(task, n)

    async def sync(self, task: str, n: int) -> None:
        """Give the committed data of a run its references, and end the leases that are over."""
        async with self.lock(task):
            # Leases first: one that appears after the rows were read belongs to a newer placement.
            leases = [each for each in await self.owned(task) if each.run == n]
            ranks = await stored_ranks(self._commit_loop.store, task, n)
            if ranks:
                await self._put_run(ranks, leases)
            placed = {self.lease(rank).name for rank in ranks if rank.is_live and rank.node}
            is_importing = any(rank.is_live and not rank.imported for rank in ranks)
            for lease in leases:
                is_over = lease.name.startswith(UPLOAD) and lease.name not in placed
                is_over = is_over or _is_unreported(lease, ranks)
                if is_over or (lease.name.startswith(IMPORT) and ranks and not is_importing):
                    await self.references.drop(lease)

    async def _put_run(self, ranks: Sequence[RegionRank], stored: Sequence[Reference]) -> None:
        head, now_ms = ranks[0], self.references.clock.now().utc_ms
        wanted = references_of_run(ranks, now_ms, self.retention_ms, self.last_disk_ms)
        if wanted.last_disk is not None:
            await self._put(head, wanted.last_disk, {})
        if not wanted.snapshots.trees:
            # It may have the offers that became the last disk.
            await self.references.drop(wanted.snapshots)
        elif await self._put(head, wanted.snapshots, {}):
            self.changed_tasks.add(head.task)
        small_trees = [each.trees for each in stored if each.name.endswith(SMALL)]
        if wanted.logs or small_trees != [wanted.result.trees]:
            await self._put(head, wanted.result, wanted.logs)
        await self._put(head, wanted.unfinished_outputs, {})

    async def _put(self, rank: RegionRank, reference: Reference, blobs: Mapping[str, int]) -> bool:
        """Store a reference with those of its trees that the task has. Return if it has changed.

        A node or an assignment can name any digest, so a tree counts only if the task already holds
        all of its blobs.
        """
        groups = reference.trees
        if not (groups or blobs):
            return False
        references, project = self.references, reference.project
        stored = await references.get(project, reference.path)
        if stored is not None and stored.trees == groups and not blobs:
            if stored.storage_class is StorageClass.SNAPSHOT and not rank.is_live:
                fields = ("storage_class", "expires_ms", "review_ms")
                await references.update(
                    stored, **{name: getattr(reference, name) for name in fields}
                )
            return False
        listed = {tree: await references.blobs.of(project).tree(tree) for tree in chain(*groups)}
        if stored is not None and stored.trees == groups and not all(listed.values()):
            return False  # A manifest is damaged, and its blobs must stay for the repair.
        wanted = set(blobs).union(*listed.values())
        present = await references.referenced_by(await self.usable_by(rank), wanted)
        if present != wanted:
            await references.adopt_unknown()
            if await references.below(project, f"{UNKNOWN_OWNER}/"):
                present = (
                    wanted  # The leases that would prove it are newer than the restored table.
                )
        sizes = await references.referenced_as(project, present)
        complete = {tree for tree, each in listed.items() if each and each.keys() <= sizes.keys()}
        trees = tuple(group for group in groups if complete.issuperset(group))
        if not trees and sizes.keys().isdisjoint(blobs):
            return False
        await references.put(changed(reference, trees=trees), sizes)
        return True


def _is_unreported(reference: Reference, ranks: Sequence[RegionRank]) -> bool:
    """Return whether a small result is of a placement that was lost before it could report it."""
    if not reference.name.endswith(SMALL) or not ranks or any(rank.is_live for rank in ranks):
        return False
    reported = {tree.sha256 for rank in ranks for tree in rank.result.outputs}
    return reported.isdisjoint(chain(*reference.trees))


def _singly(trees: Sequence[str]) -> tuple[tuple[str, ...], ...]:
    """Put each tree into a group of its own, so that it is kept also if another is incomplete."""
    return tuple((tree,) for tree in trees)


def _snapshots_of(ranks: Sequence[RegionRank]) -> tuple[tuple[str, ...], ...]:
    """Return the manifests of each snapshot that a run needs, the checkpoint first."""
    checkpoint = newest_checkpoint(ranks)
    groups = [snapshot.manifests for snapshot in checkpoint.snapshots] if checkpoint else []
    if any(rank.is_live for rank in ranks):  # A gang commits when its last rank has offered.
        known = set(chain(*groups))
        offers = filter(None, (rank.placement.offer for rank in ranks))
        groups += [(offer.manifest,) for offer in offers if offer.manifest not in known]
    return tuple(dict.fromkeys(groups))
