"""The table that records who needs which blobs, and the collector that deletes all others.

A reference names a set of blobs of one project. A blob stays while any reference has it. A lease is
a reference that a transfer holds and that expires soon, as in containerd's garbage collector
(https://github.com/containerd/containerd/blob/main/docs/garbage-collection.md).

A blob's row is written before its file and deleted after it, so a crash leaves no file behind. A
row therefore does not prove that the file exists. See docs/internals/storage.md.
"""

import asyncio
import hashlib
from collections import ChainMap, Counter, defaultdict
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    Sequence,
)
from contextlib import contextmanager
from enum import StrEnum
from itertools import islice
from typing import NamedTuple

from intertie.base.codec import decoder, encode_body
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.base.values import Value, changed
from intertie.errors import IntertieError
from serverlib.blobs.store import BlobStore, uninterrupted
from serverlib.config import UPLOAD_TIMEOUT_MS
from serverlib.model.store import Change, Delete, Put, Row, ShardCommit, Store

SHARD = 0
REFERENCE, REVIEW, MEMBER, BLOB, USAGE = (
    "reference",
    "reference_review",
    "reference_blob",
    "stored_blob",
    "stored_bytes",
)
"""Row kinds. REVIEW orders the references of a kind by time, and MEMBER lists their blobs."""
BATCH = 256
"""Blobs in one commit, so that a large tree delays the server's other commits only briefly."""
MIN_BLOB_BYTES = 4096
"""A blob counts at least one block, so that a limit on bytes also bounds their number."""
LEASE_MS = 3_600_000
UNKNOWN_OWNER = "unknown"
UNKNOWN_MS = 14 * 86_400_000
"""How long blobs stay that the table does not know, because it was restored from a backup."""
_GARBAGE = "garbage"

_log = logger(__name__)


class StorageClass(StrEnum):
    """Why blobs are kept. A blob counts once, for the first of these classes that has it."""

    UPLOAD = "upload"
    SNAPSHOT = "snapshot"
    """Of a task that can still resume."""
    RESULT = "result"
    """Logs, outputs, and the last snapshots of tasks that can be retried."""
    COPY = "copy"
    """Held for another region."""
    TRANSFER = "transfer"
    UNKNOWN = "unknown"
    LAST_DISK = "last_disk"
    """A snapshot from which its task will not resume. It is the last to be dropped."""
    SPARE = "spare"
    """Superseded, or also stored elsewhere. It is dropped when the space is needed."""
    CACHE = "cache"


class Reference(Value, frozen=True, kw_only=True):
    """A row of the table. Times are UTC milliseconds.

    Attributes:
        owner: The ID of a task, or a word such as `uploads`.
        review_ms: When to ask before `expires_ms` whether it is still needed, or 0.
        run: The number of the run that wrote the data, or 0.
        trees: The manifests among its blobs. Each group has the ranks of one snapshot.
        detail: What the code that made the reference must remember with it.
        size: The bytes of its blobs. The table sets this.
    """

    project: str
    owner: str
    name: str
    storage_class: StorageClass
    expires_ms: int
    review_ms: int = 0
    run: int = 0
    trees: tuple[tuple[str, ...], ...] = ()
    detail: bytes = b""
    size: int = 0

    @property
    def path(self) -> str:
        """Identifies the reference within its project."""
        return f"{self.owner}/{self.name}"

    @property
    def key(self) -> str:
        """The key of the row."""
        return _key_of(self.project, self.path)


class StoredBlob(Value, frozen=True):
    """The size of a blob in bytes, and how many references of each class have it."""

    size: int
    counts: Mapping[StorageClass, int]


class ProjectBytes(Value, frozen=True):
    """The referenced bytes of a project."""

    by_class: Mapping[StorageClass, int]


class _Edit(NamedTuple):
    """A change of a reference. `sizes` has the blobs that it gets, and None for those it loses."""

    row: Reference
    storage_class: StorageClass
    sizes: Mapping[str, int | None]
    deletes_row: bool = False


Review = Callable[[Sequence[Reference]], Awaitable[None]]
"""Renews those of some references, all of one class, that are still needed."""
_decode_reference = decoder(Reference)
_decode_blob = decoder(StoredBlob)
_decode_usage = decoder(ProjectBytes)


class References:
    """The table of one server. Call `load` first. Methods raise StoreUnavailableError.

    Args:
        store: The server's database.
        epoch: Returns the epoch with which the server owns `SHARD`.
        blobs: The blobs of all projects.
        clock: The time source.

    Attributes:
        usage: The referenced bytes by project and class. Callers only read it.
        on_dropped: Each is called with a reference that was dropped.
        may_collect: Returns False while references of a project may be missing, as in a restore.
    """

    def __init__(
        self, store: Store, epoch: Callable[[], int], blobs: BlobStore, clock: Clock
    ) -> None:
        self.store = store
        self._epoch = epoch
        self.blobs = blobs
        self.clock = clock
        self.usage = defaultdict[str, Counter[StorageClass]](Counter)
        self.on_dropped: list[Callable[[Reference], object]] = []
        self.may_collect: Callable[[str], bool] = lambda _: True
        self._locks = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._additions = defaultdict[str, dict[object, _Edit]](dict)
        """The calls of `add` that wait for the lock of their project."""
        self._has_garbage: set[str] = set()
        self._adopting = asyncio.Lock()
        self._has_adopted = False
        self._in_use: set[str] = set()

    async def load(self) -> None:
        """Read the totals. The rest of the table stays in the database."""
        async for row in self.store.scan(SHARD, USAGE):
            self.usage[row.key] = Counter(_decode_usage(row.body).by_class)
            self._has_garbage.add(row.key)

    def new(
        self,
        project: str,
        owner: str,
        name: str,
        storage_class: StorageClass = StorageClass.TRANSFER,
        keep_ms: int = LEASE_MS,
    ) -> Reference:
        """Return a reference that is not stored yet. By default it is a lease."""
        expires_ms = self.clock.now().utc_ms + keep_ms
        return Reference(
            project=project,
            owner=owner,
            name=name,
            storage_class=storage_class,
            expires_ms=expires_ms,
        )

    def pull_lease(self, reference: Reference) -> Reference:
        """Return the lease that holds what an unfinished pull of a reference has received."""
        return self.new(reference.project, reference.owner, f"pull/{reference.name}")

    @contextmanager
    def in_use(self, lease: Reference) -> Iterator[None]:
        """Keep a lease from expiring while this process works on its transfer."""
        assert lease.key not in self._in_use, "a lease has one transfer at a time"
        self._in_use.add(lease.key)
        try:
            yield
        finally:
            self._in_use.remove(lease.key)

    # --- reading ---------------------------------------------------------------------------------

    async def get(self, project: str, path: str) -> Reference | None:
        """Return the reference with the path OWNER/NAME."""
        body = await self.store.get(SHARD, REFERENCE, _key_of(project, path))
        return None if body is None else _decode_reference(body)

    async def get_all(self, project: str, paths: Iterable[str]) -> list[Reference]:
        """Return those of some references that exist."""
        bodies = await self._get_many(REFERENCE, "", (_key_of(project, each) for each in paths))
        return [_decode_reference(body) for body in bodies.values()]

    async def below(self, project: str, prefix: str) -> list[Reference]:
        """Return the references whose paths are longer than `prefix` and begin with it."""
        pages = self._pages(REFERENCE, project, prefix, f"{prefix}~")
        return [_decode_reference(row.body) async for rows in pages for row in rows]

    async def of_class(
        self, storage_class: StorageClass, due_ms: int = 0
    ) -> AsyncIterator[list[Reference]]:
        """Yield pages of the references of a class, in the order of their next review or expiry."""
        async for rows in self._pages(
            REVIEW, storage_class, "", f"{due_ms:016d}~" if due_ms else ""
        ):
            bodies = await self._get_many(REFERENCE, "", [row.key for row in rows])
            yield [_decode_reference(bodies[row.key]) for row in rows if row.key in bodies]

    async def blobs_of(self, reference: Reference) -> list[str]:
        """Return the digests of a reference's blobs."""
        return [row.ord async for rows in self._pages(MEMBER, reference.key) for row in rows]

    async def referenced_by(
        self, references: Iterable[Reference], digests: Iterable[str]
    ) -> set[str]:
        """Return the digests that any of some references has."""
        missing, present = set(digests), set[str]()
        for reference in references:
            present.update(await self._get_many(MEMBER, f"{reference.key}/", missing))
            missing -= present
        return present

    async def referenced_as(
        self, project: str, digests: Iterable[str], classes: Iterable[StorageClass] = StorageClass
    ) -> dict[str, int]:
        """Return the sizes of the blobs that a reference of one of some classes has, by digest."""
        wanted = set(classes)
        blobs = await self.counted_blobs(project, digests)
        return {sha256: blob.size for sha256, blob in blobs.items() if wanted & blob.counts.keys()}

    async def counted_blobs(self, project: str, digests: Iterable[str]) -> dict[str, StoredBlob]:
        """Return the size and the number of references of some blobs, by digest."""
        bodies = await self._get_many(BLOB, f"{project}/", digests)
        return {sha256: _decode_blob(body) for sha256, body in bodies.items()}

    # --- writing ---------------------------------------------------------------------------------

    async def add(self, reference: Reference, sizes: Mapping[str, int]) -> None:
        """Create or renew a reference, and add blobs to it. `sizes` are bytes, by digest.

        Calls that wait for one another share a commit, as when the members of an array end.
        """
        if len(sizes) > BATCH:
            await self._locked(reference.project, lambda: self._write(reference, sizes, ()))
            return
        waiting, call = self._additions[reference.project], object()
        waiting[call] = _Edit(reference, reference.storage_class, sizes)
        await self._locked(reference.project, lambda: self._add_waiting(waiting, call))

    async def _add_waiting(self, waiting: dict[object, _Edit], call: object) -> None:
        """Commit a call of `add` with those behind it. After an error, each of them tries again."""
        if (own := waiting.pop(call, None)) is None:
            return  # An earlier commit has included it.
        edits = {own.row.key: own}
        others = []
        blobs = len(own.sizes)
        for other, edit in waiting.items():
            blobs += len(edit.sizes) + 1
            if blobs > BATCH or edit.row.key in edits:
                break
            edits[edit.row.key] = edit
            others.append(other)
        stored = await self._get_many(REFERENCE, "", edits)
        for key, edit in edits.items():
            size = _decode_reference(stored[key]).size if key in stored else 0
            edits[key] = edit._replace(row=changed(edit.row, size=size))
        await self._commit_edits(list(edits.values()))
        for other in others:
            del waiting[other]

    async def retain(self, lease: Reference, digests: Iterable[str]) -> dict[str, int]:
        """Add the blobs that exist to a lease, and return their sizes by digest."""
        blobs, present = self.blobs.of(lease.project), dict[str, int]()
        for batch in _batches(digests):
            stats = await blobs.stat(batch)
            found = {stat.sha256: stat.size for stat in stats if stat.exists}
            if new := found.keys() - await self.referenced_by([lease], found):
                await self.add(lease, found)
                for stat in await blobs.stat(list(new)):  # The collector may have been faster.
                    if not stat.exists:
                        del found[stat.sha256]
            present |= found
        return present

    async def put(self, reference: Reference, sizes: Mapping[str, int]) -> None:
        """Create or replace a reference. Until this returns, a lease must hold its new blobs."""

        async def replace() -> None:
            removed = [each for each in await self.blobs_of(reference) if each not in sizes]
            await self._write(reference, sizes, removed)

        await self._locked(reference.project, replace)

    async def update(
        self,
        reference: Reference,
        removed: Collection[str] = (),
        only_if: Callable[[Reference], bool] = lambda _: True,
        **fields: object,
    ) -> bool:
        """Change fields or remove blobs. For the result and `only_if`, see `drop`."""

        async def change() -> bool:
            stored = await self.get(reference.project, reference.path)
            if stored is None or not only_if(stored):
                return False
            after, sizes = changed(stored, **fields), dict[str, int]()
            if after.storage_class is not stored.storage_class:
                sizes = await self.referenced_as(stored.project, await self.blobs_of(stored))
            await self._write(after, sizes, removed)
            return True

        return await self._locked(reference.project, change)

    async def drop(
        self, reference: Reference, only_if: Callable[[Reference], bool] = lambda _: True
    ) -> bool:
        """Delete a reference, and return whether it existed. `only_if` sees its current row."""

        async def delete() -> bool:
            stored = await self.get(reference.project, reference.path)
            if stored is not None and not only_if(stored):
                return False
            await self.blobs.of(reference.project).discard_uploads(reference.key)
            for notify in self.on_dropped:
                notify(reference)
            if stored is not None:
                row = _unfinished(stored)
                batches = _batches(await self.blobs_of(stored)) or [[]]
                for batch in batches:
                    edit = _Edit(row, row.storage_class, dict.fromkeys(batch), batch is batches[-1])
                    (row,) = await self._commit_edits([edit])
            return stored is not None

        return await self._locked(reference.project, delete)

    async def drop_with_pull(self, reference: Reference) -> None:
        """Delete a reference, and release the blobs of any unfinished download for it."""
        await self.drop(self.pull_lease(reference))
        await self.drop(reference)

    async def _write(
        self, reference: Reference, added: Mapping[str, int], removed: Collection[str]
    ) -> None:
        """Add blobs, then replace the row, then remove blobs, so that a row is always complete."""
        row = await self.get(reference.project, reference.path) or _unfinished(reference, size=0)
        done = 0
        for batch in _batches([*added, *removed]) or [[]]:
            done += len(batch)
            if done >= len(added):
                row = changed(reference, size=row.size)
            sizes = {sha256: added.get(sha256) for sha256 in batch}
            (row,) = await self._commit_edits([_Edit(row, reference.storage_class, sizes)])

    async def _commit_edits(self, edits: Sequence[_Edit]) -> list[Reference]:
        """Change different references of a project and all totals in one commit."""
        project = edits[0].row.project
        member_keys = (f"{edit.row.key}/{sha256}" for edit in edits for sha256 in edit.sizes)
        members = await self._get_many(MEMBER, "", member_keys)
        stored = await self.counted_blobs(project, {each for edit in edits for each in edit.sizes})
        # The totals in memory are stale after a commit whose outcome was unknown.
        body = await self.store.get(SHARD, USAGE, project)
        usage = Counter(_decode_usage(body).by_class if body else {})
        blobs = ChainMap[str, StoredBlob]({}, stored)
        changes: list[Change] = []
        rows = [_apply(edit, members, blobs, usage, changes) for edit in edits]
        for sha256, blob in blobs.maps[0].items():
            put = Put(BLOB, f"{project}/{sha256}", encode_body(blob))
            if not blob.counts:
                put = changed(put, scope=f"{_GARBAGE}/{project}", ord=sha256)
                self._has_garbage.add(project)
            changes.append(put)
        changes.append(Put(USAGE, project, encode_body(ProjectBytes(dict(+usage)))))
        await self.commit(changes)
        self.usage[project] = +usage
        return rows

    # --- collecting ------------------------------------------------------------------------------

    async def expire(
        self, review: Review, is_included: Callable[[str], bool] = lambda _: True
    ) -> int:
        """Have the due references reviewed, then drop the expired ones and return their number.

        References stay if their review raises IntertieError, for example during an outage.
        `is_included` selects projects. The default selects all.
        """
        now_ms, count = self.clock.now().utc_ms, 0

        def is_expired(row: Reference) -> bool:
            return row.expires_ms <= now_ms and row.key not in self._in_use

        for storage_class in StorageClass:
            async for due in self.of_class(storage_class, now_ms):
                page = [r for r in due if is_included(r.project) and self.may_collect(r.project)]
                if not page:
                    continue
                try:
                    await review(page)
                except IntertieError as exc:
                    _log.info("references are kept for now", error=exc.message)
                    continue
                for reference in page:
                    if reference.review_ms:  # A review that wants another has set its time.
                        await self.update(reference, only_if=reference.__eq__, review_ms=0)
                    count += await self.drop(reference, is_expired)
        return count

    async def collect(self, project: str = "") -> int:
        """Delete the blobs without a reference, of one project or all. Return their number."""
        count = 0
        for each in [each for each in self._has_garbage if project in ("", each)]:
            while self.may_collect(each) and (deleted := await self._collect_batch(each)):
                count += deleted
        return count

    async def delete_project(self, project: str) -> None:
        """Delete all references and blobs of a project that nothing writes to any more."""
        for reference in await self.below(project, ""):
            await self.drop(reference)
        while await self._collect_batch(project):
            pass
        await self.commit([Delete(USAGE, project)])
        self.usage.pop(project, None)

    async def _collect_batch(self, project: str) -> int:
        async def delete() -> int:
            rows = await self.store.list_rows(BLOB, f"{_GARBAGE}/{project}", limit=BATCH)
            if not rows:
                self._has_garbage.discard(project)
            blobs = self.blobs.of(project)
            # A locked blob is being published. Its file could appear after its row is gone.
            rows = [row for row in rows if not blobs.lock(row.ord).locked()]
            if rows:
                await blobs.delete([row.ord for row in rows])
                await self.commit([Delete(BLOB, row.key) for row in rows])
            return len(rows)

        return await self._locked(project, delete)

    async def sweep_root(self) -> int:
        """Adopt unknown blobs, and delete the unfinished uploads that have stalled for a day."""
        await self.adopt_unknown()
        return await self.blobs.collect_uploads(self.clock.now().utc_ms - UPLOAD_TIMEOUT_MS)

    async def adopt_unknown(self) -> None:
        """Give the blobs that have no row a reference. This lists the root, once for each start."""
        async with self._adopting:
            if self._has_adopted:
                return
            now_ms = self.clock.now().utc_ms
            async for project, digests in self.blobs.list_all():
                known = await self._get_many(BLOB, f"{project}/", digests)
                reference = self.new(
                    project, UNKNOWN_OWNER, str(now_ms), StorageClass.UNKNOWN, UNKNOWN_MS
                )
                # Their trees may also have known blobs, whose references can end at any time.
                reference = changed(reference, review_ms=now_ms)
                await self.retain(reference, (each for each in digests if each not in known))
            self._has_adopted = True

    # --- rows ------------------------------------------------------------------------------------

    async def _locked[T](self, project: str, work: Callable[[], Awaitable[T]]) -> T:
        """A commit can outlive a cancelled caller, so the lock must too."""

        async def run() -> T:
            async with self._locks[project]:
                return await work()

        return await uninterrupted(run())

    async def _get_many(self, kind: str, prefix: str, names: Iterable[str]) -> dict[str, bytes]:
        bodies = {}
        for batch in _batches(names):
            found = await self.store.get_many(SHARD, kind, [prefix + name for name in batch])
            bodies.update({key.removeprefix(prefix): body for key, body in found.items()})
        return bodies

    async def _pages(
        self, kind: str, scope: str, after: str = "", before: str = ""
    ) -> AsyncIterator[Sequence[Row]]:
        list_rows = self.store.list_rows
        while rows := await list_rows(kind, str(scope), after=after, before=before, limit=BATCH):
            yield rows
            if len(rows) < BATCH:
                return
            after = rows[-1].ord

    async def commit(self, changes: list[Change]) -> None:
        """Write rows of `SHARD`."""
        await self.store.commit([ShardCommit(SHARD, self._epoch(), 0, changes)])


def _apply(
    edit: _Edit,
    members: Mapping[str, bytes],
    blobs: MutableMapping[str, StoredBlob],
    usage: Counter[StorageClass],
    changes: list[Change],
) -> Reference:
    """Update `blobs` and `usage`, add the reference's own rows to `changes`, and return it."""
    key, total = edit.row.key, edit.row.size
    for sha256, size in edit.sizes.items():
        member = f"{key}/{sha256}"
        old = StorageClass(members[member].decode()) if member in members else None
        new = None if size is None else edit.storage_class
        if old is new:
            continue
        blobs[sha256] = recounted(blobs.get(sha256) or StoredBlob(size or 0, {}), old, new, usage)
        total += blobs[sha256].size * ((new is not None) - (old is not None))
        if new is None:
            changes.append(Delete(MEMBER, member))
        else:
            changes.append(Put(MEMBER, member, new.encode(), key, sha256))
    row = changed(edit.row, size=total)
    if edit.deletes_row:
        changes += [Delete(REFERENCE, key), Delete(REVIEW, key)]
    else:
        due_ms = min(row.review_ms or row.expires_ms, row.expires_ms)
        changes.append(Put(REFERENCE, key, encode_body(row), row.project, row.path))
        changes.append(Put(REVIEW, key, b"1", row.storage_class.value, f"{due_ms:016d}{key}"))
    return row


def _key_of(project: str, path: str) -> str:
    """The key is part of a row for each blob, so it is short."""
    return hashlib.sha256(f"{project}/{path}".encode()).hexdigest()[:32]


def _unfinished(reference: Reference, **fields: object) -> Reference:
    """Return the row for a half-written reference: a lease that has expired, and names no data."""
    lease = StorageClass.TRANSFER
    return changed(reference, storage_class=lease, expires_ms=0, trees=(), detail=b"", **fields)


def recounted(
    blob: StoredBlob,
    old: StorageClass | None,
    new: StorageClass | None,
    usage: Counter[StorageClass],
) -> StoredBlob:
    """Move one reference of a blob to another class, and update `usage`. None is no reference."""
    counts = dict(blob.counts)
    if old is not None:
        counts[old] -= 1
    if new is not None:
        counts[new] = counts.get(new, 0) + 1
    after = StoredBlob(blob.size, {each: count for each, count in counts.items() if count})
    for version, sign in ((blob, -1), (after, 1)):
        if version.counts:
            first = next(each for each in StorageClass if each in version.counts)
            usage[first] += sign * max(blob.size, MIN_BLOB_BYTES)
    return after


def _batches(items: Iterable[str]) -> list[list[str]]:
    rest = iter(items)
    return list(iter(lambda: list(islice(rest, BATCH)), []))
