"""Content-addressed storage for code, inputs, outputs, training checkpoints and logs.

Uploads can resume, and blobs appear atomically. File operations run on worker threads. Access
control is the caller's responsibility. Projects share no blobs. `references` decides which stay.
"""

import asyncio
import errno
import hashlib
import io
import os
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Container,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AsyncExitStack, aclosing, closing, contextmanager, suppress
from copy import copy
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from intertie.base.background import in_order
from intertie.base.interfaces import StoreUnavailableError
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.model.names import QUALIFIED_PROJECT
from serverlib.blobs.root import UPLOADS, BlobFile, BlobRoot, DirectoryRoot, is_digest
from serverlib.blobs.uploads import UNLIMITED, UploadDirectory, offset_mismatch, usable_space
from serverlib.store.ownership import check_mounted, remember_root

if TYPE_CHECKING:
    from serverlib.blobs.bucket import BucketRoot

MAX_LOOKUPS = 8
"""Concurrent requests to an S3 root for one list of digests."""
MAX_VERIFIED_BYTES = 256 << 20
"""A reader can have a blob checked up to this size. Only the scrub checks larger ones."""
CLAIM_WAIT_S = 5.0
"""How long a start waits for S3. An unfinished claim is repeated before the first write."""

_PUT_ALL = "put_all"
"""The owner of the files that `put_all` stages."""

Record = Callable[[str, int], Awaitable[None]]
"""Takes the digest and the size of a blob."""
Pace = Callable[[int], Awaitable[None]]
"""Waits after a number of bytes were read."""

_finishing: set[asyncio.Task[Any]] = set()
"""The event loop keeps only weak references to its tasks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlobLimits:
    """Limits of a blob store. An append or a read is one gRPC message, so keep it within 1 MiB.

    `max_uploads` limits all unfinished uploads. The `max_owner_*` fields limit those of one
    project, or of an owner without a project.
    """

    max_blob_bytes: int = 1 << 40
    max_append_bytes: int = 1 << 20
    max_uploads: int = 10_000
    max_owner_uploads: int = 10_000
    max_owner_bytes: int = 1 << 42
    read_chunk_bytes: int = 1 << 20


@dataclass(frozen=True, slots=True)
class BlobStat:
    """Whether a blob exists. `size` is its size, or the bytes uploaded so far if it does not."""

    sha256: str
    exists: bool
    size: int


class BlobHealth(Enum):
    """The result of `BlobStore.check`."""

    INTACT = auto()
    DAMAGED = auto()
    MISSING = auto()


class BlobStore:
    """Asynchronous access to a blob root and its unfinished uploads.

    Args:
        root: A directory or `s3://BUCKET/PREFIX`.
        staging: Directory for unfinished uploads. Required for a remote root, otherwise ignored.
        limits: Size and count limits.
        on_bytes: Receives "in" or "out", and a number of bytes that have passed through the store.
    """

    def __init__(
        self,
        root: str,
        *,
        staging: Path | None = None,
        limits: BlobLimits | None = None,
        on_bytes: Callable[[str, int], None] = lambda _direction, _size: None,
    ) -> None:
        self.limits = limits or BlobLimits()
        self.project = ""
        self.url = root
        self.on_damaged: list[Callable[[str, str], Awaitable[None]]] = []
        """Each gets the project and the digest of a blob before it is quarantined."""
        self._parts: dict[str, BlobStore] = {}
        self._on_bytes = on_bytes
        with _translate_os_errors():
            self.bucket, self.staging = _open_bucket(root, staging)
            self.root: BlobRoot = self.bucket or DirectoryRoot(Path(root))
            if self.bucket is None:
                Path(root).mkdir(mode=0o700, parents=True, exist_ok=True)
            self._uploads = UploadDirectory(self.staging)
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._blob_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def of(self, project: str) -> BlobStore:
        """Return the blobs of one project. Raises INVALID_FIELD, as its ID becomes a path."""
        if project not in self._parts:
            if not QUALIFIED_PROJECT.fullmatch(project):
                raise invalid("project", "is not a project ID")
            part = copy(self)
            part.project = project
            part.bucket = self.bucket and self.bucket.of(project)
            part.root = part.bucket or self.root.of(project)
            self._parts[project] = part
        return self._parts[project]

    def disk_space(self) -> tuple[int, int]:
        """Return the bytes that the root's disk can hold, and how many are free. Blocks."""
        return (UNLIMITED, UNLIMITED) if self.bucket else usable_space(Path(self.url))

    async def claim(self, owner: str, state_dir: Path | None = None) -> None:
        """Take the root for a service.

        Raises:
            IntertieError: CONFIG_INVALID if it has the files of another service, or is a directory
                that the service of `state_dir` has used and that is now empty.
        """
        if state_dir is not None and not self.bucket:
            await in_thread(check_mounted, Path(self.url), owner, state_dir)
        if self.bucket:
            self.bucket.pending_owner = owner  # The timeout can come before the thread starts.
        with suppress(TimeoutError):
            async with asyncio.timeout(CLAIM_WAIT_S if self.bucket else None):
                await in_thread(self.root.claim, owner)
        if state_dir is not None:
            await in_thread(remember_root, self.url, state_dir)

    def lock(self, sha256: str) -> asyncio.Lock:
        """Return the lock to hold while a blob and its metadata must change together."""
        return self._blob_locks.setdefault(f"{self.project}/{sha256}", asyncio.Lock())

    async def while_locked[T](self, sha256: str, change: Callable[[], Awaitable[T]]) -> T:
        """Make a change. The blob's lock is held until it ends, even if the caller is cancelled."""

        async def run() -> T:
            async with self.lock(sha256):
                return await change()

        return await uninterrupted(run())

    async def begin(
        self, sha256: str, size: int, *, owner: str = "", prove: bool = False
    ) -> Upload:
        """Start or resume an upload. Continue at `Upload.offset`.

        Args:
            sha256: Digest of the whole blob, in lower-case hex.
            size: Size of the whole blob in bytes.
            owner: Each owner has separate unfinished uploads. Those of a project share limits.
            prove: Require the full content even if the blob exists, and do not reveal that it
                exists. Knowing a digest does not prove access to the content.

        Raises:
            IntertieError: INVALID_FIELD, TOO_LARGE, or QUOTA_EXCEEDED (too many unfinished
                uploads).
        """
        check_digests([sha256])
        if size < 0:
            raise invalid("size_bytes", f"{size} is negative")
        if size > self.limits.max_blob_bytes:
            raise _too_large("size_bytes", size, self.limits.max_blob_bytes)
        name = self._uploads.name(sha256, owner, self.project)
        lock = self._locks.setdefault(name, asyncio.Lock())
        async with lock:
            offset = await in_thread(self._resume, name, sha256, size, prove=prove)
        return Upload(
            self.root,
            self._uploads,
            self.limits,
            name,
            lock,
            sha256,
            size,
            offset,
            blob_lock=self.lock(sha256),
            prove=prove,
            on_bytes=self._on_bytes,
        )

    async def stat(
        self,
        digests: Sequence[str],
        *,
        owner: str = "",
        visible: Container[str] | None = None,
    ) -> Sequence[BlobStat]:
        """Return the status of each digest, in order. Blobs not in `visible` appear missing."""
        check_digests(digests)
        if self.bucket is None:
            sizes = await in_thread(lambda: [self.root.size(sha256) for sha256 in digests])
        else:
            lookups = (in_thread(self.root.size, sha256) for sha256 in digests)
            async with aclosing(in_order(lookups, MAX_LOOKUPS)) as results:
                sizes = [size async for size in results]
        if visible is not None:
            pairs = zip(digests, sizes, strict=True)
            sizes = [size if sha256 in visible else None for sha256, size in pairs]
        missing = [sha256 for sha256, size in zip(digests, sizes, strict=True) if size is None]
        received = await in_thread(self._received, missing, owner) if missing else {}
        return [
            BlobStat(sha256, exists=True, size=size)
            if size is not None
            else BlobStat(sha256, exists=False, size=received[sha256])
            for sha256, size in zip(digests, sizes, strict=True)
        ]

    def pending_bytes(self, sha256: str, *, owner: str) -> int:
        """Return the bytes of a project's unfinished and rejected uploads, except for this one."""
        return self._uploads.other_usage(self._uploads.name(sha256, owner, self.project))[1]

    async def read(self, sha256: str, offset: int = 0, limit: int = 0) -> AsyncGenerator[bytes]:
        """Yield a blob in chunks, starting at `offset`. `limit` is in bytes; 0 means no limit.

        Raises:
            IntertieError: NOT_FOUND, or OFFSET_MISMATCH if the offset is past the end.
        """
        check_digests([sha256])
        if offset < 0 or limit < 0:
            raise invalid("offset" if offset < 0 else "limit", "is negative")
        file = await _open_in_thread(self.root, sha256)
        try:
            size = await in_thread(file.seek, 0, os.SEEK_END)
            if offset > size:
                raise offset_mismatch(offset, size, "Read from an offset within the blob.")
            rest = min(limit, size - offset) if limit else size - offset
            await in_thread(file.seek, offset)
            while rest > 0:
                chunk = await in_thread(file.read, min(rest, self.limits.read_chunk_bytes))
                if not chunk:
                    raise StoreUnavailableError(f"blob {sha256} is truncated")
                rest -= len(chunk)
                self._on_bytes("out", len(chunk))
                yield chunk
        finally:
            # A cancellation must not remove the call from the executor's queue.
            await asyncio.shield(asyncio.get_running_loop().run_in_executor(None, file.close))

    async def check(self, sha256: str, pace: Pace | None = None) -> BlobHealth:
        """Hash a blob, and quarantine it if a second read finds it damaged too."""
        check_digests([sha256])

        async def confirm() -> BlobHealth:
            if (health := await _read_health(self.root, sha256)) is BlobHealth.DAMAGED:
                for notify in self.on_damaged:
                    await notify(self.project, sha256)
                await in_thread(self.root.quarantine, sha256)
            return health

        health = await _read_health(self.root, sha256, pace)
        return await self.while_locked(sha256, confirm) if health is BlobHealth.DAMAGED else health

    async def check_for_reader(self, stat: BlobStat) -> None:
        """Check a blob whose reader has received wrong content. Raises DIGEST_MISMATCH."""
        if stat.size <= MAX_VERIFIED_BYTES and await self.check(stat.sha256) is BlobHealth.DAMAGED:
            raise error(
                Reason.DIGEST_MISMATCH, f"The stored copy of blob {stat.sha256} was damaged."
            )

    async def put(self, data: bytes, owner: str = "put", record: Record | None = None) -> str:
        """Store a small blob and return its digest. For `record`, see `Upload.finish`."""
        sha256 = hashlib.sha256(data).hexdigest()
        upload = await self.begin(sha256, len(data), owner=owner, prove=True)
        step = self.limits.max_append_bytes
        while upload.offset < len(data):
            await upload.append(upload.offset, data[upload.offset : upload.offset + step])
        await upload.finish(record)
        return sha256

    async def put_all(
        self, contents: Mapping[str, bytes], record: Callable[[], Awaitable[None]]
    ) -> None:
        """Store small blobs, given by their digests. The work goes on if the caller is cancelled.

        `record` gives all of them a reference, before the new ones appear.
        """

        def missing() -> list[str]:
            return sorted(each for each in contents if self.root.size(each) is None)

        def publish(locked: Container[str]) -> None:
            new = missing()
            if not all(each in locked for each in new):
                raise OSError(errno.EAGAIN, "one of the blobs was deleted meanwhile")
            self._write_small({each: contents[each] for each in new})

        async def run() -> None:
            # Equal results share their blobs, and must not wait for one another's locks.
            new = await in_thread(missing)
            async with AsyncExitStack() as locks:
                for sha256 in new:  # In one order, so that no two calls deadlock.
                    await locks.enter_async_context(self.lock(sha256))
                await record()
                await in_thread(publish, new)

        await uninterrupted(run())
        self._on_bytes("in", sum(map(len, contents.values())))

    def _write_small(self, contents: Mapping[str, bytes]) -> None:
        """Write, sync and publish blobs whose locks are held. Blocks.

        Each step is taken for all blobs before the next, so they share the file system's commits.
        """
        names = {each: self._uploads.name(each, _PUT_ALL, self.project) for each in contents}
        try:
            for sha256, name in names.items():
                self._uploads.create(name)
                self._uploads.append(name, 0, contents[sha256])
            for name in names.values():
                self._uploads.seal(name)
            self.root.adopt_all({each: self._uploads.path(name) for each, name in names.items()})
        finally:
            for name in names.values():
                self._uploads.discard(name)

    async def tree(self, sha256: str) -> dict[str, int]:
        """Return the sizes of a manifest and its blobs, by digest. Empty if it is unusable."""
        try:
            return await asyncio.to_thread(blobs_of_tree, sha256, await self.get(sha256, MAX_BYTES))
        except IntertieError as exc:
            if exc.reason is Reason.DIGEST_MISMATCH:
                await self.check(sha256)
            return {}

    async def get(self, sha256: str, max_bytes: int) -> bytes:
        """Return the content of a small blob. Raises NOT_FOUND or TOO_LARGE."""
        check_digests([sha256])
        data = await in_thread(read_blob, self.root, sha256, max_bytes)
        self._on_bytes("out", len(data))
        return data

    async def delete(self, digests: Sequence[str]) -> None:
        """Delete blobs. Only the collector knows which ones may go."""
        check_digests(digests)
        threads = MAX_LOOKUPS if self.bucket else 1
        parts = (map(self.root.delete, digests[start::threads]) for start in range(threads))
        # After an error, the other deletions must also have ended before a blob is written again.
        results = await asyncio.gather(
            *(in_thread(list, part) for part in parts), return_exceptions=True
        )
        for result in results:
            if isinstance(result, BaseException):
                raise result

    async def discard_uploads(self, owner: str) -> None:
        """Delete the unfinished uploads of an owner."""
        for name in self._uploads.of_owner(owner, self.project):
            if not self._locks.get(name, asyncio.Lock()).locked():
                await in_thread(self._uploads.discard, name)

    async def collect_uploads(self, before_utc_ms: int) -> int:
        """Delete uploads that received no data since the given time. Return their number."""
        count = await in_thread(self._uploads.collect, before_utc_ms)
        if self.bucket is not None:
            count += await in_thread(self.bucket.collect_scratch, before_utc_ms)
        return count

    async def list_all(self) -> AsyncIterator[tuple[str, list[str]]]:
        """Yield a project and some of its digests, until all blobs are listed."""
        pages = self.root.list_all()
        while page := await in_thread(lambda: next(pages, None)):
            yield page

    def _received(self, digests: Sequence[str], owner: str) -> dict[str, int]:
        names = {sha256: self._uploads.name(sha256, owner, self.project) for sha256 in digests}
        return {sha256: self._uploads.offset(name) or 0 for sha256, name in names.items()}

    def _resume(self, name: str, sha256: str, size: int, *, prove: bool) -> int:
        stored_size = None if prove else self.root.size(sha256)
        if stored_size is not None:
            if stored_size != size:
                raise invalid(
                    "size_bytes", f"the blob {sha256} has {stored_size} bytes, not {size}"
                )
            self._uploads.discard(name)
            return size
        offset = self._uploads.offset(name)
        if offset is not None and offset <= size:
            return offset
        if offset is None:
            self._check_quota(name, size)
        self._uploads.create(name)
        return 0

    def _check_quota(self, name: str, size: int) -> None:
        limits = self.limits
        free = limits.max_uploads - self._uploads.count()
        if free <= 0:
            raise _quota_error(f"There are {limits.max_uploads} unfinished uploads.")
        count, n_bytes = self._uploads.other_usage(name)
        # A project gets no more than remain free, so that a few projects cannot take them all.
        if count >= limits.max_owner_uploads or (self.project and count >= free):
            raise _quota_error(f"You have {count} unfinished or failed uploads; that is the limit.")
        if n_bytes + size > limits.max_owner_bytes:
            raise _quota_error(
                f"Your unfinished uploads have {n_bytes} bytes; with {size} more they would be "
                f"over the limit of {limits.max_owner_bytes}."
            )


class Upload:
    """An upload in progress. It is complete when `offset` equals `size`."""

    def __init__(
        self,
        root: BlobRoot,
        uploads: UploadDirectory,
        limits: BlobLimits,
        name: str,
        lock: asyncio.Lock,
        sha256: str,
        size: int,
        offset: int,
        *,
        blob_lock: asyncio.Lock,
        prove: bool,
        on_bytes: Callable[[str, int], None],
    ) -> None:
        self._on_bytes = on_bytes
        self.sha256 = sha256
        self.size = size
        self.offset = offset
        self._root = root
        self._uploads = uploads
        self._limits = limits
        self._name = name
        self._lock = lock
        self._blob_lock = blob_lock
        self._prove = prove
        self._is_checked = False

    async def append(self, offset: int, data: bytes) -> int:
        """Append data at `offset` and return the next offset.

        Raises:
            IntertieError: OFFSET_MISMATCH (with `expected_offset` in its metadata) or TOO_LARGE.
            StoreUnavailableError: The write failed. The offset is unchanged.
        """
        if len(data) > self._limits.max_append_bytes:
            raise _too_large("data", len(data), self._limits.max_append_bytes)
        if offset + len(data) > self.size:
            raise _too_large("data", offset + len(data), self.size)
        async with self._lock:
            _, n_bytes = self._uploads.other_usage(self._name)
            if n_bytes + offset + len(data) > self._limits.max_owner_bytes:
                raise _quota_error(f"Your unfinished uploads have over {n_bytes + offset} bytes.")
            self.offset = await in_thread(self._uploads.append, self._name, offset, data)
        self._on_bytes("in", len(data))
        return self.offset

    async def finish(self, record: Record | None = None) -> None:
        """Verify the digest and publish the blob. Idempotent.

        Verification blocks only the same owner's uploads of this blob. `BlobStore.lock` is held
        only while the blob is published. The work goes on if the caller is cancelled: copying a
        large blob to S3 can outlast any timeout, and a retry must not start it again.

        Args:
            record: Gives the blob a reference, after it is verified and before it appears.

        Raises:
            IntertieError: OFFSET_MISMATCH if data is missing. DIGEST_MISMATCH if the content is
                wrong; the upload is then discarded.
        """
        await uninterrupted(self._finish(record))

    async def _finish(self, record: Record | None) -> None:
        async with self._lock:  # the file must not change between verifying and publishing
            await in_thread(self._check)
            async with self._blob_lock:
                if record is not None:
                    await record(self.sha256, self.size)
                await in_thread(self._publish)

    def _check(self) -> None:
        self._is_checked = False
        if not self._prove and self._root.size(self.sha256) is not None:
            return
        received = self._uploads.offset(self._name) or 0
        if received != self.size:
            raise offset_mismatch(self.size, received, f"Continue at offset {received}.")
        actual = self._uploads.seal(self._name)
        if actual != self.sha256:
            self._uploads.reject(self._name)
            raise error(
                Reason.DIGEST_MISMATCH,
                f"The bytes received have the digest {actual}, not {self.sha256}.",
                remedy="Upload the blob again from the start.",
                metadata={"expected": self.sha256, "found": actual},
            )
        self._prove, self._is_checked = False, True

    def _publish(self) -> None:
        if self._root.size(self.sha256) is not None:
            self._uploads.discard(self._name)
            return
        if not self._is_checked:  # the blob existed a moment ago, but was deleted
            received = self._uploads.offset(self._name) or 0
            raise offset_mismatch(self.size, received, f"Continue at offset {received}.")
        self._root.adopt(self._uploads.path(self._name), self.sha256)
        self._uploads.untrack(self._name)


def read_blob(root: BlobRoot, sha256: str, max_bytes: int) -> bytes:
    """Return the content of a small blob. Raises NOT_FOUND, TOO_LARGE or OSError. Blocks."""
    with closing(root.open(sha256)) as file:
        size = file.seek(0, os.SEEK_END)
        if size > max_bytes:
            raise _too_large("sha256", size, max_bytes)
        file.seek(0)
        pieces = []
        while size > 0:
            if not (piece := file.read(size)):
                raise OSError(errno.EIO, f"blob {sha256} is truncated")
            pieces.append(piece)
            size -= len(piece)
        return b"".join(pieces)


def blobs_of_tree(sha256: str, manifest: bytes) -> dict[str, int]:
    """Return the sizes of a manifest and its blobs. Raises DIGEST_MISMATCH or INVALID_FIELD."""
    if hashlib.sha256(manifest).hexdigest() != sha256:
        raise error(Reason.DIGEST_MISMATCH, f"The manifest {sha256} does not match its digest.")
    return {**decode_manifest(manifest).blobs, sha256: len(manifest)}


async def uninterrupted[T](work: Coroutine[None, None, T]) -> T:
    """Await work that goes on if the caller is cancelled."""
    task = asyncio.create_task(work)
    _finishing.add(task)
    task.add_done_callback(_on_finished)
    return await asyncio.shield(task)


def _on_finished(task: asyncio.Task[Any]) -> None:
    _finishing.discard(task)
    if not task.cancelled():
        task.exception()  # If its caller has left, the retry meets the same error.


def _open_bucket(url: str, staging: Path | None) -> tuple[BucketRoot | None, Path]:
    """Return the root if it is in S3, and the directory for its unfinished uploads."""
    if not url.startswith("s3://"):
        return None, Path(url) / UPLOADS
    if staging is None:
        raise invalid("staging", "is required if the blob root is not a local directory")
    from serverlib.blobs.bucket import BucketRoot  # obstore is slow to import

    return BucketRoot(url), staging


async def _read_health(root: BlobRoot, sha256: str, pace: Pace | None = None) -> BlobHealth:
    digest = hashlib.sha256()

    def hash_next() -> int:
        data = file.read(1 << 20)
        digest.update(data)
        return len(data)

    try:
        file = await _open_in_thread(root, sha256)
        try:
            if isinstance(file, io.BufferedReader):  # Read the disk, and not the page cache.
                await in_thread(os.posix_fadvise, file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            while size := await in_thread(hash_next):
                if pace is not None:
                    await pace(size)
        finally:
            await asyncio.shield(asyncio.get_running_loop().run_in_executor(None, file.close))
    except StoreUnavailableError as exc:
        # A bad sector gives EIO, and so does a wrong checksum in Btrfs or ZFS.
        if getattr(exc.__cause__, "errno", None) != errno.EIO:
            raise
        return BlobHealth.DAMAGED
    except IntertieError as exc:
        if exc.reason is not Reason.NOT_FOUND:
            raise
        return BlobHealth.MISSING
    return BlobHealth.INTACT if digest.hexdigest() == sha256 else BlobHealth.DAMAGED


async def in_thread[**P, T](call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Make a blocking call to a blob root. An OSError becomes a StoreUnavailableError."""
    with _translate_os_errors():
        return await asyncio.to_thread(call, *args, **kwargs)


async def _open_in_thread(root: BlobRoot, sha256: str) -> BlobFile:
    """Open a blob. If the caller is cancelled meanwhile, close the file once it is open."""

    def close(opened: asyncio.Future[BlobFile]) -> None:
        if opened.exception() is None:
            opened.result().close()

    opening = asyncio.get_running_loop().run_in_executor(None, root.open, sha256)
    try:
        with _translate_os_errors():
            return await asyncio.shield(opening)
    except asyncio.CancelledError:
        opening.add_done_callback(close)
        raise


@contextmanager
def _translate_os_errors() -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        raise StoreUnavailableError(f"blob root: {exc}") from exc


def check_digests(digests: Iterable[str]) -> None:
    """Raise INVALID_FIELD for a malformed digest. Digests are used as file names."""
    for sha256 in digests:
        if not is_digest(sha256):
            raise invalid("sha256", "is not 64 lower-case hex digits")


def _quota_error(message: str) -> IntertieError:
    return error(
        Reason.QUOTA_EXCEEDED,
        message,
        remedy="Finish some uploads, or wait until old ones expire.",
    )


def _too_large(field: str, size: int, limit: int) -> IntertieError:
    return error(
        Reason.TOO_LARGE,
        f"{field}: {size} bytes are over the limit of {limit}.",
        remedy="Send less at once, or ask the operator for a higher limit.",
        metadata={"size": str(size), "limit": str(limit)},
    )
