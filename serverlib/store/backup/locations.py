"""Where backups are kept: in a directory, or below a prefix of an S3 bucket. All methods block."""

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

from intertie.base import lookup
from intertie.errors import Reason, error, invalid
from intertie.identity.files import PRIVATE, make_private_directory
from intertie.tree.s3 import open_bucket
from serverlib.store.backup.archive import BackupOwner
from serverlib.store.backup.workspace import workspace
from serverlib.store.durable import sync_directory

S3 = "s3://"
_NAME = re.compile(r"(?P<series>.+)-\d{8}T\d{6}\.\d{3}Z\.tar(\.age)?")
_FORMS = "Use a path or s3://BUCKET/PREFIX. Set AWS_ENDPOINT_URL for another S3 service."
_MIN_PART_BYTES, _MAX_PARTS = 8 << 20, 10_000


def backup_name(owner: BackupOwner, created_ms: int, *, is_encrypted: bool) -> str:
    """Return a file name that sorts by time among the backups of the same server."""
    time = datetime.fromtimestamp(created_ms // 1000, UTC)
    suffix = ".tar.age" if is_encrypted else ".tar"
    return f"{owner.series}-{time:%Y%m%dT%H%M%S}.{created_ms % 1000:03}Z{suffix}"


def split_location(location: str) -> tuple[BackupDirectory, str]:
    """Return the directory and the file name. The name is empty if `location` is a directory."""
    if "://" in location and not location.startswith(S3):
        # As a relative path, it would leave the backup on this host.
        raise invalid(location.partition("://")[0] + "://", "is not supported", remedy=_FORMS)
    if location.startswith(S3):
        is_directory = not location.endswith((".tar", ".age")) or location.count("/") < 3
    else:
        is_directory = location.endswith("/") or lookup.is_dir(Path(location))
    if is_directory:
        return BackupDirectory(location), ""
    parent, name = os.path.split(location)
    return BackupDirectory(parent), name


class BackupDirectory:
    """A directory, or `s3://BUCKET/PREFIX` with the key in the AWS_* variables.

    Methods raise OSError for a directory, and STORE_UNAVAILABLE for S3.
    """

    def __init__(self, url: str) -> None:
        self.is_local = not url.startswith(S3)
        self.url = str(Path(url).absolute()) if self.is_local else url.rstrip("/")
        self._bucket, _, self._prefix = self.url.removeprefix(S3).partition("/")

    def names(self) -> list[str]:
        """Return the names of the files, sorted."""
        if self.is_local:
            return sorted(path.name for path in lookup.entries(Path(self.url)))
        with self._s3_errors():
            listing = open_bucket(self._bucket, os.environ).list_with_delimiter(self._prefix)
        return sorted(meta["path"].rpartition("/")[2] for meta in listing["objects"])

    def of_series(self, series: str) -> list[str]:
        """Return the names of one server's backups, newest first."""
        matches = filter(None, map(_NAME.fullmatch, reversed(self.names())))
        return [match[0] for match in matches if match["series"] == series]

    def newest(self, series: str = "") -> str:
        """Return the name of the newest backup.

        Among several servers, it chooses only the one whose names start with `series`.
        """
        found = [match for name in self.names() if (match := _NAME.fullmatch(name))]
        found = [match for match in found if match[0].startswith(series)] or found
        newest = {match["series"]: match[0] for match in found}
        if not newest:
            raise error(Reason.NOT_FOUND, f"{self.url} has no backup.", remedy="Check the path.")
        if len(newest) > 1:
            remedy = f"Name one of them. The newest are: {', '.join(newest.values())}"
            raise invalid(self.url, "has backups of several servers", remedy=remedy)
        return found[-1][0]

    def put(self, file: Path, name: str) -> None:
        """Store a file atomically and durably. A local one may be moved."""
        if not self.is_local:
            part_bytes = max(_MIN_PART_BYTES, -(-file.stat().st_size // _MAX_PARTS))
            with self._s3_errors():
                store = open_bucket(self._bucket, os.environ)
                store.put(self._key(name), file, chunk_size=part_bytes)
            return
        directory = Path(self.url)
        make_private_directory(directory)
        file.chmod(PRIVATE)
        with workspace(directory) as work:
            part = Path(shutil.move(file, work / "part"))
            with part.open("rb") as written:
                os.fsync(written.fileno())
            part.rename(directory / name)
        sync_directory(directory)

    def fetch(self, name: str, scratch: Path) -> Path:
        """Return a local path with the content of a file. A download is written to `scratch`."""
        with self._s3_errors(), suppress(FileNotFoundError):
            if self.is_local:
                return Path(self.url, name).resolve(strict=True)
            with scratch.open("wb") as out:
                out.writelines(open_bucket(self._bucket, os.environ).get(self._key(name)))
            return scratch
        message = f"Backup {self.url}/{name} does not exist."
        raise error(Reason.NOT_FOUND, message, remedy="Check the path.")

    def prune(self, latest: str, keep: int) -> None:
        """Keep `keep` backups of the server that has just written `latest`, and delete the rest."""
        series = latest.rpartition("-")[0]
        others = [name for name in self.of_series(series) if name != latest]
        for name in others[keep - 1 :]:
            if self.is_local:
                Path(self.url, name).unlink(missing_ok=True)
                continue
            with self._s3_errors():
                open_bucket(self._bucket, os.environ).delete(self._key(name))

    def _key(self, name: str) -> str:
        return f"{self._prefix}/{name}".lstrip("/")

    @contextmanager
    def _s3_errors(self) -> Iterator[None]:
        from httpx import HTTPError  # Both are slow to import.
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, HTTPError, OSError) as exc:
            if self.is_local:
                raise
            raise error(
                Reason.STORE_UNAVAILABLE,
                f"{self.url}: " + str(exc).partition("\n")[0][:400],
                remedy="Check that the bucket exists, and the AWS_* variables.",
            ) from exc
