"""Carry out one job, with retries that resume. All calls block."""

import errno
import hashlib
import os
import re
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from threading import Lock, Semaphore, get_ident
from typing import assert_never

from obstore import exceptions
from obstore.store import S3Store

from edge_agent.run_files.transfer.jobs import (
    BLOB_INDEX_BYTES,
    CheckMount,
    Download,
    ExportWriter,
    GetObjects,
    Job,
    Object,
    PruneSnapshots,
    PutObjects,
    Resolve,
    SourceVersion,
)
from edge_agent.run_files.transfer.listing import FILES, ListedFile, read_listing, write_listing
from edge_agent.run_files.transfer.worker import exports
from edge_agent.run_files.transfer.worker.errors import (
    WRONG_REGION_REMEDY,
    name_error,
    response_error,
    status_error,
)
from edge_agent.run_files.transfer.worker.mounts import check_mount
from edge_agent.run_files.transfer.worker.prune import superseded_keys
from edge_agent.run_files.transfer.worker.sources import CHUNK_BYTES, RemoteFile, Sources
from intertie.base import lookup
from intertie.base.backoff import Backoff
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError, Reason, error
from intertie.model.inputs import HTTPS, S3
from intertie.model.units import format_size
from intertie.tree.reader import RefusedError, TreeReader

THREADS = 8
S3_THREADS = 128
"""For small objects, whose time is that of a round trip. Web servers limit clients far earlier."""
SMALL_BYTES = 256 << 10
MAX_STREAMS = 16
"""Larger files that are read at once. Each needs megabytes of buffers."""
RANGE_BYTES = 16 << 20
"""A larger file is read in ranges of this size. At most `THREADS` of them are in memory."""
RATE_LIMIT_STALLS = 10
"""A rate limit may last this many times `stall_ms`. Those of Hugging Face last five minutes."""
_MAX_PARTS = 9_000
"""S3 allows 10,000 parts in one upload."""
_S3_STATUS = re.compile(r"status code: (\d{3})")
_S3_CODE = re.compile(r"<Code>(\w{1,60})</Code>")


class Transfer:
    """Runs a job. Another thread may read `done` and `total`, which are in bytes.

    It may also read `rate_limited`, which has the threads that wait after a 429.
    """

    def __init__(self, sources: Sources, stall_ms: int, clock: Clock) -> None:
        self.done = self.total = 0
        self.rate_limited: set[int] = set()
        self._sources = sources
        self._stall_ms = stall_ms
        self._clock = clock
        self._max_bytes = 1 << 62
        self._lock = Lock()
        self._stdin_lock = Lock()
        self._streams = Semaphore(MAX_STREAMS)
        self._range_pool = ThreadPoolExecutor(THREADS)
        self._range_slots = Semaphore(THREADS)

    def run(self, job: Job) -> SourceVersion:
        """Return the version for `Resolve`, and otherwise an empty one. Raises IntertieError."""
        match job:
            case Resolve():
                listing = self._retry(partial(self._sources.list, job.uri, job.pin))
                if job.target:
                    write_listing(Path(job.target), listing.files)
                size = sum(file.size or 0 for file in listing.files)
                return SourceVersion(
                    id=listing.version,
                    pin=listing.pin,
                    size=size,
                    is_file=listing.is_file,
                    is_checked=listing.is_checked,
                )
            case Download() if job.uri.startswith(HTTPS) and not job.version:
                self._max_bytes = job.max_bytes
                self._download(Path(job.target, FILES), self._sources.stream(job.uri))
            case Download():
                self._download_listing(job)
            case GetObjects():
                self.total = self._max_bytes = sum(each.size for each in job.objects)
                _each(partial(self._download, Path(job.target)), map(self._file, job.objects))
            case CheckMount():
                return self._retry(partial(check_mount, self._sources, job.uri))
            case PutObjects():
                listable = self._prepare_export(job, job.writer) if job.writer else []
                _each(lambda each: self._retry(partial(self._put, job, each)), job.objects)
                if job.writer is not None and not job.writer.is_first:
                    self._delete_earlier_exports(job, job.writer, listable)
                with suppress(exceptions.BaseError, OSError):  # The key may lack that permission.
                    for store, key in map(self._sources.locate, job.delete):
                        store.delete(key)
            case PruneSnapshots():
                store, prefix = self._sources.locate(job.prefix)
                for keys in self._retry(partial(superseded_keys, store, prefix, job)):
                    _each(lambda key: self._retry(partial(store.delete, key)), keys)
            case _:
                assert_never(job)
        return SourceVersion()

    def _file(self, each: Object) -> RemoteFile:
        read = partial(self._sources.read_object, each.uri, None)
        size = each.size if each.sha256 else None
        return RemoteFile(each.uri.rpartition("/")[2], size, read, each.sha256)

    def _download_listing(self, job: Download) -> None:
        root = Path(job.target)
        self._max_bytes = job.max_bytes
        count = 0
        for file in read_listing(root):
            self.total += file.size or 0
            count += 1
        open_file = self._retry(partial(self._sources.opener, job.uri, job.version))
        threads = min(count, S3_THREADS if job.uri.startswith(S3) else THREADS)
        _each(partial(self._complete, root / FILES, open_file), read_listing(root), threads)

    def _complete(
        self, target: Path, open_file: Callable[[ListedFile], RemoteFile], listed: ListedFile
    ) -> None:
        """Fetch what a file lacks, verify it, and mark it as complete."""
        path = target / listed.path
        found_bytes = 0
        with suppress(FileNotFoundError):
            status = path.lstat()
            found_bytes = status.st_size
            if listed.is_complete(status):
                self._count(found_bytes)
                return
            if status.st_nlink > 1:  # It came complete from another version, and was changed.
                path.unlink()
        file = open_file(listed)
        if self._retry(file.is_marker):
            return
        is_small = file.size is not None and file.size <= SMALL_BYTES
        with nullcontext() if is_small else self._streams:
            try:
                self._download(target, file)
            except IntertieError as exc:
                if exc.reason is not Reason.DIGEST_MISMATCH or not found_bytes:
                    raise
                self._download(target, file)  # The wrong bytes may have come from a cache.
        mtime_ns = listed.mtime_ns
        os.utime(path, ns=(mtime_ns, mtime_ns))

    def _download(self, target: Path, file: RemoteFile) -> None:
        path = target / file.path
        if not lookup.is_dir(path.parent):  # mkdir would lock the directory above for all threads.
            path.parent.mkdir(parents=True, exist_ok=True)
        digest = hashlib.sha256()
        with path.open("a+b", buffering=0) as local:
            if file.sha256:  # An earlier attempt may have left the beginning.
                local.seek(0)
                while data := local.read(CHUNK_BYTES):
                    digest.update(data)
                    self._count(len(data))
            else:
                self._count(local.tell())

            def write(data: bytes) -> None:
                if file.sha256:
                    digest.update(data)
                while data:
                    data = data[local.write(data) :]

            def attempt() -> None:
                if local.tell() != file.size:
                    for data in file.read(local.tell(), None):
                        self._count(len(data))
                        write(data)

            rest = range(local.tell(), file.size or 0, RANGE_BYTES)
            if len(rest) > 1 and self._retry(file.has_ranges):
                self._download_ranges(file, rest, write)
            else:
                self._retry(attempt, local.tell)
            is_intact = file.size in (None, local.tell()) and file.sha256 in (
                "",
                digest.hexdigest(),
            )
        if not is_intact:
            self._count(-path.stat().st_size)
            path.unlink()
            message = "a downloaded file does not have the expected size or SHA-256 digest."
            raise error(Reason.DIGEST_MISMATCH, message)

    def _download_ranges(
        self, file: RemoteFile, starts: range, write: Callable[[bytes], None]
    ) -> None:
        """Read ranges in parallel and write them in order, so the file's size is its progress."""
        reading: deque[Future[list[bytes]]] = deque()

        def write_first() -> None:
            try:
                for data in reading.popleft().result():
                    write(data)
            finally:
                self._range_slots.release()

        try:
            for start in starts:
                # Waiting for a slot while holding others could deadlock with other files.
                while not self._range_slots.acquire(blocking=not reading):
                    write_first()
                end = min(start + starts.step, starts.stop)
                reading.append(self._range_pool.submit(self._read_range, file, start, end))
            while reading:
                write_first()
        finally:
            for _ in reading:
                self._range_slots.release()

    def _read_range(self, file: RemoteFile, start: int, end: int) -> list[bytes]:
        pieces: list[bytes] = []

        def attempt() -> None:
            offset = start + sum(map(len, pieces))
            if offset < end:
                for data in file.read(offset, end):
                    self._count(len(data))
                    pieces.append(data)

        # A server may refuse some connections while the others make progress.
        self._retry(attempt, lambda: self.done)
        return pieces

    def _count(self, size: int) -> None:
        with self._lock:
            self.done += size
        if self.done > self._max_bytes:
            limit = format_size(self._max_bytes)
            raise error(Reason.CACHE_FULL, f"it is larger than the {limit} that the node has left.")

    def _counted(self, data: bytes) -> bytes:
        self._count(len(data))
        return data

    def _put(self, job: PutObjects, each: Object) -> None:
        store, key = self._sources.locate(each.uri)
        if job.skip_existing and each.sha256:
            # Without the permission to list, S3 answers 403 for a missing key.
            with suppress(FileNotFoundError, exceptions.PermissionDeniedError):
                if store.head(key)["size"] == each.size:
                    return
        content: Iterable[bytes] = ()
        if each.file is not None:
            tree = TreeReader(Path(job.root), job.uid)
            content = _verified(each, partial(tree.read, each.file))
        elif each.blob is not None:
            data = self._request_blob(each.blob, each.size)
            content = _verified(each, lambda offset, size: data[offset : offset + size])
        chunks = map(self._counted, content)
        part_bytes = max(8 * CHUNK_BYTES, each.size // _MAX_PARTS)
        is_small = each.size <= part_bytes
        sha256 = ""
        if job.writer is not None and job.writer.has_peers:
            data = b"".join(chunks) if is_small else b""
            sha256 = hashlib.sha256(data).hexdigest() if is_small else _sha256_of(job, each)
            # An upload in parts has no condition, so an empty object takes its name first.
            exports.put_unless_taken(store, key, data, job.writer, sha256)
            if is_small:
                return
        attributes = None if job.writer is None else exports.writer_metadata(job.writer, sha256)
        put = partial(store.put, key, attributes=attributes)
        if is_small:
            put(b"".join(chunks), use_multipart=False)
        else:
            put(chunks, chunk_size=part_bytes, max_concurrency=2)

    def _prepare_export(self, job: PutObjects, writer: ExportWriter) -> list[str]:
        """Return the URIs of the writer's directories that the key may list. Mark the others."""
        listable = []
        single_files = {each.uri for each in job.objects}
        for uri in sorted(set(writer.directories) - single_files):
            store, directory = self._sources.locate(uri)
            list_page = partial(exports.list_first_page, store, directory)
            if exports.is_denied(partial(self._retry, list_page)):
                self._retry(partial(exports.mark_first_export, store, directory, writer))
            else:
                listable.append(uri)
        return listable

    def _delete_earlier_exports(
        self, job: PutObjects, writer: ExportWriter, directories: Iterable[str]
    ) -> None:
        """Parts with random names would otherwise be in the bucket once for each run."""

        def delete_if_earlier(store: S3Store, key: str) -> None:
            if self._retry(partial(exports.is_from_other_run, store, key, writer)):
                self._retry(partial(store.delete, key))

        for store, directory in map(self._sources.locate, directories):
            located = (self._sources.locate(each.uri) for each in job.objects)
            own = {key for bucket, key in located if bucket is store}
            keys = self._retry(partial(exports.recent_keys, store, directory, writer.since_ms, own))
            if exports.is_denied(partial(_each, partial(delete_if_earlier, store), keys)):
                raise exports.earlier_exports_error(directory)

    def _request_blob(self, index: int, size: int) -> bytes:
        """Get a blob from the agent. The module `blob_stream` has the protocol."""
        with self._stdin_lock:
            os.write(sys.stdin.fileno(), index.to_bytes(BLOB_INDEX_BYTES))
            data = sys.stdin.buffer.read(size)
        if len(data) != size:
            raise error(Reason.INTERNAL, "the agent has stopped sending.")
        return data

    def _retry[T](self, attempt: Callable[[], T], position: Callable[[], int] = lambda: 0) -> T:
        """Repeat a call while its server is unreachable, until `position` has stalled too long."""
        backoff = Backoff()
        rate_limit = Backoff(max_s=60)
        while True:
            try:
                return attempt()
            except Exception as exc:
                problem = explain(exc)
                if problem.retry_after_ms is not None:
                    self._wait_for_rate_limit(problem, rate_limit)
                    backoff.reset()
                    continue
                is_stalled = 1000 * backoff.stalled_s(self._clock, position()) >= self._stall_ms
                if problem.reason is not Reason.UNREACHABLE or is_stalled:
                    raise problem from exc
            time.sleep(backoff.next_delay_s())

    def _wait_for_rate_limit(self, problem: IntertieError, backoff: Backoff) -> None:
        """Wait as long as the server asks. Raise `problem` if the job has stalled too long."""
        limit_s = RATE_LIMIT_STALLS * self._stall_ms / 1000
        left_s = limit_s - backoff.stalled_s(self._clock, self.done)
        if left_s <= 0:
            raise problem
        self.rate_limited.add(get_ident())
        time.sleep(min(left_s, (problem.retry_after_ms or 0) / 1000 + backoff.next_delay_s()))
        self.rate_limited.remove(get_ident())


def _each[T](work: Callable[[T], None], items: Iterable[T], threads: int = THREADS) -> None:
    """Work in threads and raise the first error. The process then exits, which ends the threads."""
    pending = iter(items)
    lock = Lock()

    def take() -> T | None:
        with lock:
            return next(pending, None)

    def drain() -> None:
        while (item := take()) is not None:
            work(item)

    pool = ThreadPoolExecutor(threads)
    for worker in as_completed([pool.submit(drain) for _ in range(threads)]):
        worker.result()


def _sha256_of(job: PutObjects, each: Object) -> str:
    assert each.file is not None, "an export sends files"
    digest = hashlib.sha256()
    for data in _verified(each, partial(TreeReader(Path(job.root), job.uid).read, each.file)):
        digest.update(data)
    return digest.hexdigest()


def _verified(each: Object, read: Callable[[int, int], bytes]) -> Iterator[bytes]:
    """Yield the content, and fail before the upload completes if it differs from its digest."""
    digest = hashlib.sha256()
    for offset in range(0, each.size, CHUNK_BYTES):
        data = read(offset, min(CHUNK_BYTES, each.size - offset))
        if each.sha256:
            digest.update(data)
        yield data
    if each.sha256 and digest.hexdigest() != each.sha256:
        raise RefusedError("a file changed while it was read")


def explain(exc: Exception) -> IntertieError:
    """Translate an error of a client library. URLs are left out, because they may hold tokens."""
    text = str(exc)
    response = getattr(exc, "response", None)
    if isinstance(exc, IntertieError):
        return exc
    if response is not None:  # huggingface_hub
        return response_error(response, type(exc).__name__.removesuffix("Error"))
    if found := _S3_STATUS.search(text):
        code = _S3_CODE.search(text)
        return status_error(int(found[1]), f" ({code[1]})" if code else "")
    line = re.sub(r"\b\w+://\S+", "the server", text.partition("\n")[0])[:300]
    if isinstance(exc, OSError) and exc.errno in (errno.ENOSPC, errno.EDQUOT):
        return error(Reason.CACHE_FULL, "the node's disk is full.")
    if isinstance(exc, exceptions.InvalidPathError):
        return name_error(line)
    if "incorrectly configured region" in text:
        remedy = WRONG_REGION_REMEDY
        return error(Reason.INVALID_FIELD, "the bucket is in another region.", remedy=remedy)
    if type(exc).__name__ == "TooManyRedirects":  # S3 jobs do not import httpx.
        return error(Reason.INVALID_FIELD, "the server redirects in a loop.")
    if isinstance(exc, TypeError | LookupError | AttributeError):
        return error(Reason.INTERNAL, f"unexpected {type(exc).__name__}: {line}.")
    is_permanent = isinstance(exc, ValueError | RefusedError | MemoryError | FileNotFoundError)
    if is_permanent or "CERTIFICATE_VERIFY_FAILED" in text:
        return error(Reason.INVALID_FIELD, f"{line or type(exc).__name__}.")
    return error(Reason.UNREACHABLE, f"the server is unreachable: {line or type(exc).__name__}.")
