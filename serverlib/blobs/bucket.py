"""A blob root in an S3 bucket, which several replicas can share.

PREFIX/intertie-owner               the service that uses this root
PREFIX/projects/PROJECT/XX/DIGEST   a blob; XX are the first two digits of its digest
PREFIX/scratch/NAME                 a verified upload that is not yet committed
"""

import hashlib
import os
import secrets
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from copy import copy
from datetime import timedelta
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, override

import obstore
from obstore.exceptions import BaseError

from intertie.tree.s3 import open_bucket, sign_again
from serverlib.blobs.root import (
    PROJECTS,
    BlobFile,
    BlobRoot,
    blob_not_found,
    is_digest,
    quarantine_path,
)
from serverlib.blobs.upload_urls import PROBE, only_uploads, signed_headers
from serverlib.store.ownership import OWNER_FILE, check_claim

if TYPE_CHECKING:
    from obstore import ReadableFile

_MIN_PART_BYTES, _MAX_PARTS = 8 << 20, 10_000
_READ_AHEAD_BYTES = 8 << 20
_MAX_COPY_BYTES = 5 << 30
"""S3 cannot rename an object, and copies at most this much with one request."""


class BucketRoot(BlobRoot):
    """A `BlobRoot` at `s3://BUCKET/PREFIX`. The AWS_* variables give the server and the key."""

    def __init__(self, url: str) -> None:
        bucket, _, self._prefix = url.removeprefix("s3://").rstrip("/").partition("/")
        self._store = open_bucket(bucket, os.environ)
        self._name = bucket
        self._secret_key = os.environ.get("AWS_SECRET_ACCESS_KEY", "")
        self.pending_owner = ""
        self._whole = self
        self._blob_prefix = self._prefix

    @override
    def of(self, project: str) -> BucketRoot:
        part = copy(self)
        part._blob_prefix = f"{self._prefix}/{PROJECTS}/{project}"  # noqa: SLF001 - its own class
        return part

    @override
    def claim(self, owner: str) -> None:
        self.pending_owner = owner
        with suppress(OSError):  # The service starts while S3 is down, and claims before it writes.
            self._finish_claim()

    def _finish_claim(self) -> None:
        if not (owner := self._whole.pending_owner):
            return
        key, recorded = f"{self._prefix}/{OWNER_FILE}".lstrip("/"), ""
        with _as_os_error():
            found = self._store.list_with_delimiter(self._prefix)["common_prefixes"]
            with suppress(FileNotFoundError):
                recorded = bytes(self._store.get(key).bytes()).decode(errors="replace").strip()
            used = {Path(each).name for each in found} & {PROJECTS, "scratch"}
            check_claim(f"blobs: s3://{self._name}/{self._prefix}", owner, recorded, used)
            if not recorded:
                self._store.put(key, f"{owner}\n".encode())
        self._whole.pending_owner = ""

    @override
    def size(self, sha256: str) -> int | None:
        with _as_os_error(), suppress(FileNotFoundError):
            return self._store.head(self._key(sha256))["size"]
        return None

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
        staged.unlink()

    def sign_read(self, sha256: str, lifetime: timedelta) -> str:
        """Return a presigned URL that reads a blob."""
        with _as_os_error():
            return obstore.sign(self._store, "GET", self._key(sha256), lifetime)

    def sign_scratch(
        self, name: str, sha256: str, size: int, lifetime: timedelta, guard: dict[str, str]
    ) -> tuple[str, dict[str, str]]:
        """Return a URL that writes a scratch object, and its headers. See `upload_urls`."""
        self._finish_claim()
        with _as_os_error():
            url = obstore.sign(self._store, "PUT", self._scratch_key(name), lifetime)
        headers = signed_headers(sha256, size, guard)
        return sign_again("PUT", url, self._secret_key, headers), headers

    def has_safe_urls(self, guard: dict[str, str]) -> bool:
        """Try whether the URLs of `sign_scratch` store only the content that they name."""
        if not self._secret_key:
            return False
        name = f"probe-{secrets.token_hex(8)}"
        source = self._scratch_key(f"{name}.source")
        sha256 = hashlib.sha256(PROBE).hexdigest()
        url, headers = self.sign_scratch(name, sha256, len(PROBE), timedelta(minutes=5), guard)
        with _as_os_error():
            self._store.put(source, PROBE)
            is_safe = only_uploads(url, headers, f"{self._name}/{source}")
            is_safe = is_safe and bytes(self._store.get(self._scratch_key(name)).bytes()) == PROBE
            self._store.delete(source)
            self._store.delete(self._scratch_key(name))
        return is_safe

    @override
    def put_scratch(self, staged: Path, name: str) -> None:
        with _as_os_error():
            self._store.put(self._scratch_key(name), staged, use_multipart=False)

    @override
    def scratch_size(self, name: str) -> int | None:
        with _as_os_error(), suppress(FileNotFoundError):
            return self._store.head(self._scratch_key(name))["size"]
        return None

    @override
    def adopt_scratch(self, name: str, sha256: str) -> bool:
        self._finish_claim()
        with _as_os_error(), suppress(FileNotFoundError):
            if self.size(sha256) is None:
                self._store.copy(self._scratch_key(name), self._key(sha256))
            return True
        return False

    @override
    def delete_scratch(self, name: str) -> None:
        with _as_os_error():
            self._store.delete(self._scratch_key(name))

    def collect_scratch(self, before_utc_ms: int) -> int:
        """Delete the scratch objects that were written before a time. Return their number."""
        self._finish_claim()
        with _as_os_error():
            found = self._store.list(self._scratch_key("")).collect()
            old = [
                each for each in found if each["last_modified"].timestamp() * 1000 < before_utc_ms
            ]
            for each in old:
                self._store.delete(each["path"])
        return len(old)

    @override
    def delete(self, sha256: str) -> None:
        self._finish_claim()
        with _as_os_error():
            self._store.delete(self._key(sha256))

    @override
    def quarantine(self, sha256: str) -> None:
        self._finish_claim()
        size = self.size(sha256) or 0
        if size <= _MAX_COPY_BYTES:
            with _as_os_error():
                self._store.copy(self._key(sha256), self._quarantine_key(sha256))
        else:
            with _as_os_error(), closing(self.open(sha256)) as file:
                key = self._quarantine_key(sha256)
                with obstore.open_writer(self._store, key, buffer_size=_part(size)) as kept:
                    while data := file.read(_READ_AHEAD_BYTES):
                        kept.write(data)
        self.delete(sha256)

    @override
    def delete_quarantined(self, sha256: str) -> None:
        with _as_os_error():
            self._store.delete(self._quarantine_key(sha256))

    @override
    def list_all(self) -> Iterator[tuple[str, list[str]]]:
        self._finish_claim()
        prefix = f"{self._prefix}/{PROJECTS}/".lstrip("/")
        with _as_os_error():
            for page in self._store.list(prefix, chunk_size=1000):
                paths = (each["path"].removeprefix(prefix).split("/") for each in page)
                for project, group in groupby(paths, key=lambda parts: parts[0]):
                    yield project, [parts[-1] for parts in group if is_digest(parts[-1])]

    def _scratch_key(self, name: str) -> str:
        return f"{self._prefix}/scratch/{name}".lstrip("/")

    def _quarantine_key(self, sha256: str) -> str:
        return f"{self._blob_prefix}/{quarantine_path(sha256)}".lstrip("/")

    def _key(self, sha256: str) -> str:
        return f"{self._blob_prefix}/{sha256[:2]}/{sha256}".lstrip("/")


class _Reader:
    """Implements `BlobFile` with range requests."""

    def __init__(self, file: ReadableFile) -> None:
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
