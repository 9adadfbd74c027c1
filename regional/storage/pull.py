"""Copy trees and blobs from the federation or from another region, and give them a reference.

Resumed runs, copies, handovers, `task:` inputs and uploads all use this. A pull reserves its whole
size first, verifies every blob, and resumes where it stopped, also after a restart. The data
servers of the two regions carry the chunks. If they cannot, the schedulers stream them.

A digest in a manifest proves nothing: it may name a private file that this region already has. So
the source must send each blob, unless this region already keeps it for the same task.
"""

import asyncio
from collections import Counter
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from weakref import WeakValueDictionary

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import NS_PER_S
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.checkpoint_rates import MIN_MEASURED_BYTES, measured_rate
from intertie.model.manifest import MAX_BYTES
from intertie.model.partners import federation_of
from serverlib.blobs.batches import RequestBatches
from serverlib.blobs.direct import DirectTransfers, is_direct_size
from serverlib.blobs.http_client import BlobRequestError, BlobRoute, RouteBreaker
from serverlib.blobs.references import Reference, StorageClass
from serverlib.blobs.space import FindOlderSnapshot, StoreSpace
from serverlib.blobs.store import BlobHealth, blobs_of_tree, in_thread
from serverlib.blobs.window import TransferWindow

MAX_TRANSFERS = 12
"""How many blobs of one pull are being located, copied or committed at once."""
MAX_BLOBS = 1 << 21
"""The chunks of 16 TiB. It bounds the memory that another region's manifests can take."""
_MIN_MEASURED_BLOB_BYTES = 1 << 20
"""With smaller blobs on average, round trips decide the duration of a pull."""
_PERMANENT = frozenset({Reason.NOT_FOUND, Reason.INVALID_FIELD, Reason.TOO_LARGE})
_WRONG_CONTENT = frozenset({Reason.DIGEST_MISMATCH, Reason.OFFSET_MISMATCH, Reason.TOO_LARGE})

ReadBlob = Callable[[str, int], AsyncGenerator[bytes]]
"""Streams the blob with a digest from an offset in bytes. Raises IntertieError."""
BlobLocation = tuple[BlobRoute, str]
"""The route to a data server, and a signed path there."""


class DirectSource:
    """Another region's data server. `sign` asks its region for a batch of locations, by digest."""

    def __init__(
        self,
        sign: Callable[[Sequence[str]], Awaitable[dict[str, BlobLocation]]],
        breaker: RouteBreaker,
    ) -> None:
        self._sign = sign
        self.breaker = breaker
        self.window = TransferWindow()
        self._batches = RequestBatches[BlobLocation]()

    async def locate(self, sha256: str, *, may_wait: bool) -> BlobLocation | None:
        """Return where a blob is, if it can be read directly. `may_wait` allows a batch."""
        if may_wait:
            return await self._batches.request(self.window, None, sha256, self._sign_timed)
        return (await self._sign_timed([sha256])).get(sha256)

    async def _sign_timed(self, digests: Sequence[str]) -> dict[str, BlobLocation]:
        with self.window.round_trip():
            return await self._sign(digests)


@dataclass(frozen=True, slots=True, kw_only=True)
class PullSource:
    """Where the data of a reference comes from.

    Attributes:
        read_checked: Like `read`, but the source first checks its stored blob.
        blobs: The sizes of further blobs that are in none of its trees, by digest.
        tasks: The IDs of the tasks whose blobs need not be sent again, the writer first. If there
            are none, the data is an upload, and the project's other uploads need not be sent.
        max_tree_bytes: The most that one manifest may list.
        region: The region that sends the data, if any.
    """

    read: ReadBlob
    read_checked: ReadBlob | None = None
    direct: DirectSource | None = None
    blobs: Mapping[str, int] = field(default_factory=dict)
    tasks: Sequence[str] = ()
    max_tree_bytes: int = 1 << 60
    region: str = ""


@dataclass(eq=False)
class TransferProgress:
    """`done_bytes` includes the `skipped_bytes` that the region had before the transfer."""

    total_bytes: int = 0
    done_bytes: int = 0
    skipped_bytes: int = 0
    received: set[str] = field(default_factory=set)
    """The digests of the complete blobs among `done_bytes`."""
    repairs: set[str] = field(default_factory=set)
    """The digests of damaged or missing blobs, which still count towards the store's limits."""
    arrivals: WeakValueDictionary[str, asyncio.Event] = field(default_factory=WeakValueDictionary)
    """Wakes the readers that wait for a digest to be in `received`."""


class _Received(set[str]):
    """The digests that the running pulls of one task's data have received."""


@dataclass(eq=False)
class _BlobTransfer:
    """A blob that one pull at a time receives. Its bytes also count for the pulls that wait."""

    sha256: str
    size: int
    received_bytes: int = 0
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    _pulls: list[TransferProgress] = field(default_factory=list)

    @asynccontextmanager
    async def turn(self, progress: TransferProgress) -> AsyncIterator[None]:
        """Wait until no other pull receives the blob."""
        self._pulls.append(progress)
        progress.done_bytes += self.received_bytes
        try:
            async with self._lock:
                yield
        finally:
            self._pulls.remove(progress)

    def set_received(self, received_bytes: int) -> None:
        for progress in self._pulls:
            progress.done_bytes += received_bytes - self.received_bytes
        self.received_bytes = received_bytes


class Puller:
    """Pulls into the region's store. Concurrent pulls share the transfer of their common blobs.

    After a large pull from another region, `on_rate` gets its project, that region, and the bytes
    per second of the link.
    """

    def __init__(
        self,
        space: StoreSpace,
        direct: DirectTransfers | None = None,
        on_rate: Callable[[str, str, int], None] = lambda _project, _region, _rate: None,
    ) -> None:
        self._on_rate = on_rate
        self._link_bytes = Counter[tuple[str, str]]()
        self._direct = direct
        self._space = space
        self.references = space.references
        self._locks = WeakValueDictionary[str, asyncio.Lock]()
        self._blobs = WeakValueDictionary[object, _BlobTransfer]()
        self._progress = WeakValueDictionary[str, TransferProgress]()
        self._received = WeakValueDictionary[object, _Received]()

    def progress(self, reference: Reference) -> TransferProgress:
        """Return an object that the pulls of a reference update for as long as it is kept."""
        return self._progress.setdefault(reference.key, TransferProgress())

    async def pull(
        self, reference: Reference, source: PullSource, older: FindOlderSnapshot | None = None
    ) -> None:
        """Fetch `reference.trees` and `source.blobs`, and then create or replace the reference.

        `older` finds a snapshot that may give up its space for this.

        Raises:
            IntertieError: QUOTA_EXCEEDED without space; TOO_LARGE; DIGEST_MISMATCH, OFFSET_MISMATCH
                or INVALID_FIELD for damaged data; an error of the source.
            StoreUnavailableError: The region's database or blob root has failed.
        """
        lease = self.references.pull_lease(reference)
        async with self._locks.setdefault(reference.key, asyncio.Lock()):
            try:
                with self.references.in_use(lease):
                    sizes = await self._fetch(reference, source, older)
                    renewed = self.references.pull_lease(reference)
                    expires_ms = max(reference.expires_ms, renewed.expires_ms)
                    await self.references.put(changed(reference, expires_ms=expires_ms), sizes)
            except IntertieError as exc:
                if exc.reason in _PERMANENT:
                    await self.references.drop(lease)
                raise
            finally:
                self._space.release(lease)
            await self.references.drop(lease)

    async def _fetch(
        self, reference: Reference, source: PullSource, older: FindOlderSnapshot | None
    ) -> dict[str, int]:
        progress, lease = self.progress(reference), self.references.pull_lease(reference)
        received = self._received.setdefault((lease.project, *source.tasks[:1]), _Received())
        sizes = await self._list(reference, source)
        known = await self._known(lease, source, sizes)
        present = await self.references.retain(lease, known)
        for sha256 in [sha256 for sha256, size in present.items() if sizes[sha256] != size]:
            if await self.references.blobs.of(lease.project).check(sha256) is BlobHealth.INTACT:
                raise invalid("manifest", "has a false size")
            del present[sha256]
        await self.references.put(lease, present)  # An interrupted pull may have had other trees.
        progress.received = set(present)
        for waiting in list(progress.arrivals.values()):
            waiting.set()
        progress.total_bytes = sum(sizes.values())
        progress.skipped_bytes = sum(present.values())
        progress.done_bytes = progress.skipped_bytes
        counted = await self.references.referenced_as(lease.project, known.difference(present))
        progress.repairs = {sha256 for sha256, size in counted.items() if sizes[sha256] == size}
        repair_bytes = sum(sizes[sha256] for sha256 in progress.repairs)
        await self._space.reserve(
            lease,
            progress.total_bytes - progress.done_bytes - repair_bytes,
            is_copy=_is_copy(reference),
            older=older,
        )
        link = (federation_of(lease.project), source.region)

        async def work(digests: Iterator[str]) -> None:
            for sha256 in digests:
                blob = _BlobTransfer(sha256, sizes[sha256])
                blob = self._blobs.setdefault((id(received), sha256, blob.size), blob)
                async with blob.turn(progress):
                    is_shared = sha256 in received and await self._share(reference, sha256)
                    if not (is_shared or await self._receive_directly(reference, source, blob)):
                        async with _reporting_damage(source, sha256):
                            await self._receive(reference, source.read, blob)
                    if not is_shared:
                        self._link_bytes[link] += blob.size
                    blob.set_received(blob.size)
                    received.add(sha256)
                    progress.received.add(sha256)
                    if arrival := progress.arrivals.get(sha256):
                        arrival.set()

        trees = _manifests(reference)
        await work(tree for tree in trees if tree not in present)
        missing = (sha256 for sha256 in sizes if sha256 not in present and sha256 not in trees)
        started_ns = self.references.clock.now().boot_ns
        link_bytes = self._link_bytes[link]
        workers = [asyncio.create_task(work(missing)) for _ in range(MAX_TRANSFERS)]
        try:
            await asyncio.gather(*workers)
        finally:
            await cancel_and_wait(*workers)
        # Concurrent pulls share the link, so the bytes of all count. Otherwise a project could make
        # it look slow by starting many.
        link_bytes = self._link_bytes[link] - link_bytes
        elapsed_s = (self.references.clock.now().boot_ns - started_ns) / NS_PER_S
        is_large = progress.total_bytes - progress.skipped_bytes >= MIN_MEASURED_BYTES
        has_large_blobs = progress.total_bytes >= len(sizes) * _MIN_MEASURED_BLOB_BYTES
        rate = measured_rate(link_bytes, link_bytes, elapsed_s)
        if source.region and is_large and has_large_blobs and rate:
            self._on_rate(lease.project, source.region, rate)
        if len(await self.references.referenced_by([lease], sizes)) < len(sizes):
            raise error(Reason.STREAM_EXPIRED, "The lease of the transfer has ended.")
        return sizes

    async def _list(self, reference: Reference, source: PullSource) -> dict[str, int]:
        """Fetch the manifests, and return the sizes of all blobs by digest."""
        lease, blobs = (
            self.references.pull_lease(reference),
            self.references.blobs.of(reference.project),
        )
        trees = _manifests(reference)
        known = await self._known(lease, source, trees)
        sizes = dict(source.blobs)
        for tree in trees:
            listed = await blobs.tree(tree) if tree in known else {}
            if not listed:
                manifest = await _read_manifest(source.read(tree, 0))
                async with _reporting_damage(source, tree):
                    listed = await asyncio.to_thread(blobs_of_tree, tree, manifest)
                # Otherwise it is fetched again once the whole tree has its space.
                if await self._space.has_space(lease, len(manifest)):
                    await blobs.put(manifest, lease.key, partial(self._space.record, lease))
            sizes |= listed
            if sum(listed.values()) > source.max_tree_bytes or len(sizes) > MAX_BLOBS:
                raise error(Reason.TOO_LARGE, "The tree is larger than its task can have written.")
        if min(sizes.values(), default=0) < 0:
            raise invalid("size", "is negative")
        return sizes

    async def _known(
        self, lease: Reference, source: PullSource, digests: Iterable[str]
    ) -> set[str]:
        """Return the digests that the source need not send if they exist."""
        references, usable = self.references, [lease]
        for task in dict.fromkeys(source.tasks):
            usable += await references.below(lease.project, f"{task}/")
        known = await references.referenced_by(usable, digests)
        if not source.tasks:
            classes = (StorageClass.UPLOAD, StorageClass.CACHE)
            known.update(await references.referenced_as(lease.project, digests, classes))
        return known

    async def _share(self, reference: Reference, sha256: str) -> bool:
        """Take a blob that another pull has received. Return False if it is gone."""
        lease = self.references.pull_lease(reference)
        blobs = self.references.blobs.of(lease.project)
        (stat,) = await blobs.stat([sha256])
        if stat.exists:
            await self._space.record(lease, sha256, stat.size)
            (stat,) = await blobs.stat([sha256])  # The collector may have been faster.
        return stat.exists

    async def _admit(self, reference: Reference, sha256: str, size: int) -> None:
        lease, progress = self.references.pull_lease(reference), self.progress(reference)
        if sha256 in progress.repairs:
            _, free_bytes = await in_thread(self.references.blobs.disk_space)
            if size <= free_bytes:
                return
        remaining = progress.total_bytes - progress.done_bytes
        await self._space.admit(lease, size, remaining, is_copy=_is_copy(reference))

    async def _receive_directly(
        self, reference: Reference, source: PullSource, blob: _BlobTransfer
    ) -> bool:
        """Return False after any failure. The stream then finds its cause, or gets the blob."""
        sha256 = blob.sha256
        size = blob.size
        direct, remote = self._direct, source.direct
        if not (direct and remote and remote.breaker.is_usable and is_direct_size(size)):
            return False
        location = await remote.locate(sha256, may_wait=True)
        if location is None:
            return False
        lease = self.references.pull_lease(reference)
        blob.set_received(0)

        def on_received(count: int) -> None:
            blob.set_received(blob.received_bytes + count)

        await self._admit(reference, sha256, size)
        try:
            async with remote.window.slot(size) as is_url_old:
                if is_url_old:
                    location = await remote.locate(sha256, may_wait=False)
                if location is None or not remote.breaker.is_usable:
                    return False
                await direct.fetch(lease.key, sha256, size, location, on_received)
        except BlobRequestError as failure:
            remote.breaker.on_failure(failure)
        blobs = self.references.blobs.of(lease.project)
        if await direct.commit(blobs, lease.key, sha256, size, partial(self._space.record, lease)):
            remote.breaker.on_success()
            return True
        blob.set_received(0)
        return False

    async def _receive(self, reference: Reference, read: ReadBlob, blob: _BlobTransfer) -> None:
        lease = self.references.pull_lease(reference)
        blobs = self.references.blobs.of(lease.project)
        upload = await blobs.begin(blob.sha256, blob.size, owner=lease.key, prove=True)
        blob.set_received(upload.offset)
        if upload.offset < blob.size:
            async with aclosing(read(blob.sha256, upload.offset)) as stream:
                async for data in stream:
                    await self._admit(reference, blob.sha256, len(data))
                    blob.set_received(await upload.append(upload.offset, data))
        await upload.finish(partial(self._space.record, self.references.pull_lease(reference)))


@asynccontextmanager
async def _reporting_damage(source: PullSource, sha256: str) -> AsyncIterator[None]:
    """After wrong content, have the source check its blob. Only it can tell what is damaged."""
    try:
        yield
    except IntertieError as exc:
        if exc.reason in _WRONG_CONTENT and source.read_checked is not None:
            with suppress(IntertieError):
                async with aclosing(source.read_checked(sha256, 0)) as stream:
                    await anext(stream, None)
        raise


def _is_copy(reference: Reference) -> bool:
    return reference.storage_class is StorageClass.COPY


def _manifests(reference: Reference) -> Collection[str]:
    """The source keeps the snapshot that was read last, so the newest comes last."""
    return dict.fromkeys(chain(*reversed(reference.trees)))


async def _read_manifest(stream: AsyncGenerator[bytes]) -> bytes:
    manifest = bytearray()
    async with aclosing(stream):
        async for data in stream:
            manifest += data
            if len(manifest) > MAX_BYTES:
                raise error(Reason.TOO_LARGE, f"A manifest has over {MAX_BYTES} bytes.")
    return bytes(manifest)
