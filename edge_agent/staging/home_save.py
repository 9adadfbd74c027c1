"""Save the home of a workspace as a snapshot.

The rules for the checkpoints of training do not apply: every file is saved, whatever its name, and
an empty home is a valid state.
"""

import asyncio
from collections.abc import Iterator, Sequence

from edge_agent.domain.events import SavedCheckpoint, SnapshotTaken, TakeSnapshot
from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.chunk_cache import ChunkCache, ChunkOwner
from edge_agent.staging.home_reader import HomeReader
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.errors import IntertieError, Reason
from intertie.model.agent_session import StartRun
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated
from intertie.tree.packer import Packer, PackMemo, SendBlob, plan_tree
from intertie.tree.reader import RefusedError, TreeReader
from intertie.tree.sources import Bytes

_PASSES = 3
_FINAL_RETRIES_S = (0, 5, 15, 45, 120)
_RECENT_MS = 60_000
"""A file that changed this recently is read again next time. Further writes within a clock tick,
or to a mapped page before its writeback, do not change its times."""

_ChunkedFile = tuple[FileRef, tuple[str, ...]]


class _HomePacker(Packer):
    """Leaves out what it cannot read. `complete` has the last whole version of each large file."""

    def __init__(self, home: HomeReader, send: SendBlob, complete: dict[str, _ChunkedFile]) -> None:
        self._without_version: set[str] = set()
        super().__init__(home.tree, send, may_change=self._without_version)
        self._home = home
        self._complete = complete

    def read_small(self, entries: Sequence[FileRef]) -> Iterator[tuple[FileRef, bytes]]:
        return self._home.read_small(entries)

    async def pack_file(self, entry: FileRef) -> _ChunkedFile | None:
        """If a file is changing, prefer its last whole version."""
        previous = self._complete.get(entry.path)
        if previous is None:
            self._without_version.add(entry.path)
        with self._home.skip_on_error(entry.path):
            try:
                packed = await super().pack_file(entry)
            except RefusedError:
                if previous is None:
                    raise
                return previous
            is_whole = await asyncio.to_thread(self._reader.is_unchanged, entry)
            if packed and is_whole:
                self._complete[entry.path] = packed
            return packed
        return None


class HomeSaver:
    """Uploads what has changed in the home of one run."""

    def __init__(
        self, tree: TreeReader, blobs: RegionBlobs, cache: ChunkCache, clock: Clock
    ) -> None:
        self._tree = tree
        self._blobs = blobs
        self._cache = cache
        self._clock = clock
        self._memo: PackMemo = {}
        self._complete: dict[str, _ChunkedFile] = {}
        self._is_refused = False
        """A full region refuses a home only if its workspace is being deleted."""

    async def save(self, request: TakeSnapshot) -> SnapshotTaken:
        """Save the home of a running workspace, if it has changed or the request is forced."""
        saved, problem = await self._try_save(request, is_final=False)
        if saved is not None and saved.manifest == request.offered and not request.is_forced:
            saved = None
        return SnapshotTaken(
            key=request.key, saved=saved, problem=problem, is_forced=request.is_forced
        )

    async def save_final(
        self, request: TakeSnapshot
    ) -> tuple[SavedCheckpoint | None, RunCondition]:
        """Save the home of an ended run. Also return whether the save is complete."""
        for delay_s in _FINAL_RETRIES_S:
            await asyncio.sleep(delay_s)
            saved, problem = await self._try_save(request, is_final=True)
            if saved is not None or self._is_refused or not self._tree.root.exists():
                break
        kind = ConditionKind.HOME_INCOMPLETE if problem else ConditionKind.HOME_SAVED
        return saved, RunCondition(kind=kind, detail=problem)

    async def _try_save(
        self, request: TakeSnapshot, *, is_final: bool
    ) -> tuple[SavedCheckpoint | None, str]:
        """Return the snapshot, if there is one, and what it lacks."""
        saved = None
        problem = ""
        for _ in range(_PASSES):
            reader = HomeReader(self._tree, request.command.disk)
            started_ns = self._clock.now().boot_ns
            try:
                digest = await self._upload(request.command, reader, is_final)
            except (RefusedError, IntertieError, OSError) as exc:
                problem = str(exc)
                continue
            saved = SavedCheckpoint(
                step=request.above_step + 1,
                manifest=digest,
                size=reader.size,
                written_ns=started_ns,
                upload_ms=1 + (self._clock.now().boot_ns - started_ns) // NS_PER_MS,
                logs_only=digest == request.offered,  # The previous snapshot then stays.
            )
            problem = abbreviated(reader.problems)
            if not (problem or reader.has_vanished):
                break
        return saved, problem

    async def _upload(self, command: StartRun, reader: HomeReader, is_final: bool) -> str:
        owner = ChunkOwner(command.task, is_snapshot=True)

        async def send(blob: Bytes) -> None:
            self._cache.put(owner, blob.sha256, blob.data)
            await self._blobs.send_chunk(blob)

        settled_ns = (self._clock.now().utc_ms - _RECENT_MS) * NS_PER_MS
        listing = reader.entries(settled_ns, is_urgent=is_final)
        plan = await asyncio.to_thread(plan_tree, listing, self._memo)
        self._memo = plan.memo
        try:
            await self._blobs.reserve(plan.new_bytes, replace=not is_final)
        except IntertieError as exc:
            self._is_refused = exc.reason is Reason.QUOTA_EXCEEDED
            raise
        tree = await _HomePacker(reader, send, self._complete).pack(plan)
        if not await self._blobs.has_all(list(tree.blobs)):
            self._memo.clear()
            self._complete.clear()
            raise RefusedError("the region has lost a part of the home")
        await self._blobs.upload([tree.manifest])
        self._cache.discard({owner}, keep=tree.blobs)
        for path, (_, chunks) in list(self._complete.items()):
            if not all(chunk in tree.blobs for chunk in chunks):
                del self._complete[path]
        return tree.manifest.sha256
