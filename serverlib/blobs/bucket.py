"""A blob root in an S3 bucket, which several replicas can share.

PREFIX/intertie-owner       the service that uses this root
PREFIX/XX/DIGEST            a blob; XX are the first two digits of its digest
PREFIX/unverified/DIGEST    the project that a node wrote this blob for (see `direct`)
PREFIX/scratch/NAME         a node's upload that is not yet committed
"""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

import obstore
from obstore.exceptions import BaseError
from typing_extensions import override

from intertie.tree.s3 import open_bucket
from serverlib.blobs.root import PREFIXES, BlobFile, BlobRoot, blob_not_found, is_digest
from serverlib.blobs.upload_urls import forbid_copy, only_uploads
from serverlib.store.ownership import OWNER_FILE, check_claim

if TYPE_CHECKING:
    from obstore import ReadableFile

_MAX_COPY_BYTES = 5 * 10**9
"""The limit of S3's CopyObject."""
_MIN_PART_BYTES, _MAX_PARTS = 8 << 20, 10_000
_READ_AHEAD_BYTES = 8 << 20


class BucketRoot(BlobRoot):
    """A `BlobRoot` at `s3://BUCKET/PREFIX`. The AWS_* variables give the server and the key."""

    def __init__(self, url: str) -> None:
        bucket, _, self._prefix = url.removeprefix("s3://").rstrip("/").partition("/")
        self._store = open_bucket(bucket, os.environ)
        self._name = bucket
        self._secret_key = os.environ.get("AWS_SECRET_ACCESS_KEY", "")
        self.pending_owner = ""

    @override
    def claim(self, owner: str) -> None:
        self.pending_owner = owner
        with suppress(OSError):  # The service starts while S3 is down, and claims before it writes.
            self._finish_claim()

    def _finish_claim(self) -> None:
        if not (owner := self.pending_owner):
            return
        key, recorded = f"{self._prefix}/{OWNER_FILE}".lstrip("/"), ""
        with _as_os_error():
            found = self._store.list_with_delimiter(self._prefix)["common_prefixes"]
            with suppress(FileNotFoundError):
                recorded = bytes(self._store.get(key).bytes()).decode(errors="replace").strip()
            used = {Path(each).name for each in found} & {*PREFIXES, "scratch", "unverified"}
            check_claim(f"blobs: s3://{self._name}/{self._prefix}", owner, recorded, used)
            if not recorded:
                self._store.put(key, f"{owner}\n".encode())
        self.pending_owner = ""

    @override
    def stat(self, sha256: str) -> tuple[int, int] | None:
        with _as_os_error(), suppress(FileNotFoundError):
            meta = self._store.head(self._key(sha256))
            return meta["size"], int(meta["last_modified"].timestamp() * 1000)
        return None

    @override
    def written_for(self, sha256: str) -> str:
        with _as_os_error(), suppress(FileNotFoundError):
            return bytes(self._store.get(self._mark_key(sha256)).bytes()).decode()
        return ""

    @override
    def open(self, sha256: str) -> BlobFile:
        with _as_os_error(), suppress(FileNotFoundError):
            key = self._key(sha256)
            return _Reader(obstore.open_reader(self._store, key, buffer_size=_READ_AHEAD_BYTES))
        raise blob_not_found(sha256)

    @override
    def adopt(self, staged: Path, sha256: str) -> None:
        self._finish_claim()
        with _as_os_error():
            self._store.put(self._key(sha256), staged, chunk_size=_part(staged.stat().st_size))
            self._store.delete(self._mark_key(sha256))
        staged.unlink()

    def sign_read(self, sha256: str, lifetime: timedelta) -> str:
        """Return a presigned URL that reads a blob."""
        with _as_os_error():
            return obstore.sign(self._store, "GET", self._key(sha256), lifetime)

    def sign_scratch(self, name: str, lifetime: timedelta, *, forbids_copy: bool) -> str:
        """Return a presigned URL that writes a scratch object; see `upload_urls`."""
        self._finish_claim()
        with _as_os_error():
            url = obstore.sign(self._store, "PUT", self._scratch_key(name), lifetime)
        return forbid_copy(url, self._secret_key) if forbids_copy else url

    def has_safe_urls(self, *, forbids_copy: bool) -> bool:
        """Try whether the URLs of `sign_scratch` can upload, and cannot copy another object."""
        if not self._secret_key:
            return False
        name = f"probe-{secrets.token_hex(8)}"
        source = self._scratch_key(f"{name}.source")
        url = self.sign_scratch(name, timedelta(minutes=5), forbids_copy=forbids_copy)
        with _as_os_error():
            self._store.put(source, b"probe")
            is_safe = only_uploads(url, f"{self._name}/{source}")
            self._store.delete(source)
            self._store.delete(self._scratch_key(name))
        return is_safe

    def adopt_scratch(self, name: str, sha256: str, size: int, project: str) -> bool:
        """Move a scratch object into place, unverified. It never replaces a blob.

        Returns:
            Whether the blob now exists with this size, and the project can use it.
        """
        scratch, is_usable = self._scratch_key(name), False
        with _as_os_error():
            if stat := self.stat(sha256):
                is_usable = stat[0] == size and self.written_for(sha256) in ("", project)
            else:
                with suppress(FileNotFoundError):
                    if self._store.head(scratch)["size"] == size:
                        self._store.put(self._mark_key(sha256), project.encode())
                        self._store.copy(scratch, self._key(sha256))
                        is_usable = True
            self._store.delete(scratch)
        return is_usable

    def collect_scratch(self, before_utc_ms: int) -> int:
        """Delete the scratch objects that were written before a time. Return their number."""
        paths = self._older_than("scratch", before_utc_ms)
        with _as_os_error():
            for path in paths:
                self._store.delete(path)
        return len(paths)

    @override
    def delete(self, sha256: str) -> bool:
        self._finish_claim()
        existed = self.stat(sha256) is not None
        with _as_os_error():
            self._store.delete(self._key(sha256))
            self._store.delete(self._mark_key(sha256))
        return existed

    @override
    def touch(self, sha256: str) -> None:
        # S3 cannot set the time, and refuses to copy an object onto itself.
        key, stat = self._key(sha256), self.stat(sha256)
        with _as_os_error(), suppress(FileNotFoundError):
            if stat and stat[0] > _MAX_COPY_BYTES:
                self._store.put(key, iter(self._store.get(key)), chunk_size=_part(stat[0]))
            elif stat:
                self._store.copy(key, f"{key}.part")
                self._store.rename(f"{key}.part", key)

    @override
    def list_older_than(self, prefix: str, before_utc_ms: int) -> list[str]:
        paths = self._older_than(prefix, before_utc_ms)
        return list(filter(is_digest, (path.rpartition("/")[2] for path in paths)))

    def _older_than(self, prefix: str, before_utc_ms: int) -> list[str]:
        self._finish_claim()
        with _as_os_error():
            found = self._store.list(f"{self._prefix}/{prefix}".lstrip("/")).collect()
        old = (meta for meta in found if meta["last_modified"].timestamp() * 1000 < before_utc_ms)
        return [meta["path"] for meta in old]

    def _mark_key(self, sha256: str) -> str:
        return f"{self._prefix}/unverified/{sha256}".lstrip("/")

    def _scratch_key(self, name: str) -> str:
        return f"{self._prefix}/scratch/{name}".lstrip("/")

    def _key(self, sha256: str) -> str:
        return f"{self._prefix}/{sha256[:2]}/{sha256}".lstrip("/")


class _Reader:
    """Implements `BlobFile` with range requests."""

    def __init__(self, file: "ReadableFile") -> None:
        self._file = file
        self.close = file.close

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        return self._file.seek(offset, whence)

    def read(self, size: int, /) -> bytes:
        with _as_os_error():
            return bytes(self._file.read(size))


def _part(size: int) -> int:
    """Return the size of the parts in which an object of `size` bytes is uploaded."""
    return max(_MIN_PART_BYTES, -(-size // _MAX_PARTS))


@contextmanager
def _as_os_error() -> Iterator[None]:
    try:
        yield
    except BaseError as exc:
        raise OSError(str(exc).partition("\n")[0]) from exc
