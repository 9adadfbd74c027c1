"""The backup file format, and a reader that verifies every digest."""

import hashlib
import json
import tarfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path, PurePosixPath
from typing import IO, Any

import msgspec

from intertie.errors import IntertieError, Reason, error
from serverlib.migrations import JsonStep, Migrations
from serverlib.store.sql.migrations import MIGRATIONS as STORE_MIGRATIONS

MIGRATIONS = Migrations[JsonStep](oldest=5)
"""The steps of the manifest. The store in a backup has its own version."""
_FORMAT_PREFIX = "intertie.backup/v"
FORMAT = f"{_FORMAT_PREFIX}{MIGRATIONS.newest}"
MANIFEST = "manifest.json"
CONFIG = "config.toml"
STATE = "state"
STORE = "store.sqlite"
RESTORED = "restored"
"""Marker file in the state directory. It exists from a restore until the next start."""
LAB = "lab"
"""The service of a backup that has all servers of a lab (servercli/lab/backups.py)."""
MAX_MANIFEST_BYTES = 256 << 20
CHUNK_BYTES = 1 << 20

FileHandler = Callable[["File", Iterator[bytes]], None]
"""Receives each file and its content, in manifest order."""


@dataclass(frozen=True, slots=True)
class File:
    """A file in a backup."""

    path: str
    mode: int
    size: int
    sha256: str


@dataclass(frozen=True, slots=True)
class Shard:
    """A shard's epoch and last sequence number at the time of the backup."""

    shard: int
    epoch: int
    last_seq: int


@dataclass(frozen=True, slots=True)
class BackupOwner:
    """The server that a backup belongs to.

    Attributes:
        service: `federation`, `regional` or `LAB`.
        name: The ID of the replica or region.
        trust_domain: The federation's trust domain, which need not be unique.
        federation_key: The first hex digits of the federation's public key for grants.
    """

    service: str
    name: str = ""
    trust_domain: str = ""
    federation_key: str = ""

    @property
    def series(self) -> str:
        """The start of the names of its backups. All replicas of a federation share it."""
        named = {"regional": f"region-{self.name}", LAB: f"{LAB}-{self.name}"}
        server = named.get(self.service, self.service)
        return f"{server}-{self.federation_key}".removesuffix("-")

    def __str__(self) -> str:
        region = f"region {self.name} of " if self.service == "regional" else ""
        return f"{region}the federation {self.trust_domain} (key {self.federation_key or 'none'})"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupManifest:
    """Describes a backup.

    Attributes:
        schema: The store's version, or 0 if there is no store.
        settings: For each setting that names a file or directory, its path in the backup.
        left_out: What the server uses but the backup lacks.
    """

    owner: BackupOwner
    software: str
    created_ms: int
    schema: int
    shards: tuple[Shard, ...]
    files: tuple[File, ...]
    settings: Mapping[str, str]
    left_out: tuple[str, ...]

    def encode(self) -> bytes:
        """Serialize the manifest, which is the first file in the archive."""
        return json.dumps({"format": FORMAT, **asdict(self)}, indent=1).encode() + b"\n"

    @classmethod
    def decode(cls, data: bytes) -> BackupManifest:
        """Parse a manifest. Raises KeyError, TypeError or ValueError if it is invalid.

        A version that this program cannot open raises STATE_DIR_OLDER or STATE_DIR_NEWER.
        """
        body: dict[str, Any] = dict(json.loads(data))
        format_name = str(body.pop("format"))
        version = format_name.removeprefix(_FORMAT_PREFIX)
        if version == format_name or not version.isdecimal():
            raise ValueError(f"its format is {format_name!r}, not {FORMAT}")
        for step in MIGRATIONS.pending(int(version), "This backup").values():
            step(body)
        manifest = msgspec.convert(body, cls)
        if manifest.schema:
            STORE_MIGRATIONS.check(manifest.schema, "The store in this backup")
        for path in (*manifest.by_path, *manifest.settings.values()):
            _check_path(path)
        return manifest

    @property
    def by_path(self) -> Mapping[str, File]:
        """The files, indexed by path."""
        return {file.path: file for file in self.files}

    @property
    def store(self) -> File | None:
        """The snapshot of the store, unless the server had never started."""
        return self.by_path.get(f"{STATE}/{STORE}")

    @property
    def changes(self) -> int:
        """The number of changes in the store's history."""
        return sum(shard.last_seq for shard in self.shards)


def read_backup(
    tar: IO[bytes], location: str, on_file: FileHandler | None = None
) -> BackupManifest:
    """Read and verify a tar file, passing each file to `on_file`. `location` names it in errors.

    Raises:
        IntertieError: DIGEST_MISMATCH if the backup is corrupt. In that case, discard the files
            already received.
    """
    with _open_archive(tar, location) as archive:
        members = iter(archive)
        manifest = _read_manifest(archive, next(members, None))
        for file in manifest.files:
            member = next(members, None)
            if member is None or member.name != file.path or not member.isreg():
                raise ValueError(f"it is truncated or damaged ({file.path} is missing)")
            body = archive.extractfile(member)
            assert body is not None, "a regular file must have content"
            chunks = _verified_chunks(body, file)
            if on_file is not None:
                on_file(file, chunks)
            for _ in chunks:
                pass
        if next(members, None) is not None:
            raise ValueError("it contains files that are not in its manifest")
    return manifest


def peek_manifest(path: Path, location: str) -> BackupManifest:
    """Read only the manifest of a tar file. Raises DIGEST_MISMATCH."""
    with path.open("rb") as tar, _open_archive(tar, location) as archive:
        return _read_manifest(archive, archive.next())


def digest(file: IO[bytes]) -> tuple[int, str]:
    """Return the size and SHA-256 of the rest of a file."""
    size, sha256 = 0, hashlib.sha256()
    while chunk := file.read(CHUNK_BYTES):
        size += len(chunk)
        sha256.update(chunk)
    return size, sha256.hexdigest()


@contextmanager
def _open_archive(tar: IO[bytes], location: str) -> Iterator[tarfile.TarFile]:
    try:
        with tarfile.open(fileobj=tar, mode="r:") as archive:
            yield archive
    except (tarfile.TarError, EOFError) as exc:
        raise corrupt_backup_error(location, f"it is truncated or damaged ({exc})") from None
    except (ValueError, KeyError, TypeError, msgspec.ValidationError) as exc:
        raise corrupt_backup_error(location, str(exc)) from None


def corrupt_backup_error(location: str, detail: str) -> IntertieError:
    """Return the DIGEST_MISMATCH error for a corrupt backup."""
    return error(
        Reason.DIGEST_MISMATCH,
        f"{location} is not a valid backup: {detail[:200]}.",
        remedy="Copy it again, or use another backup.",
        metadata={"path": location},
    )


def _read_manifest(archive: tarfile.TarFile, member: tarfile.TarInfo | None) -> BackupManifest:
    if member is None or member.name != MANIFEST or member.size > MAX_MANIFEST_BYTES:
        raise ValueError(f"it does not start with {MANIFEST}")
    body = archive.extractfile(member)
    assert body is not None, "a regular file must have content"
    return BackupManifest.decode(body.read())


def _verified_chunks(body: IO[bytes], file: File) -> Iterator[bytes]:
    size, sha256 = 0, hashlib.sha256()
    while chunk := body.read(CHUNK_BYTES):
        size += len(chunk)
        sha256.update(chunk)
        yield chunk
    if (size, sha256.hexdigest()) != (file.size, file.sha256):
        raise ValueError(f"{file.path} does not match its digest in the manifest")


def _check_path(path: str) -> None:
    pure = PurePosixPath(path)
    if pure.is_absolute() or not pure.parts or ".." in pure.parts or str(pure) != path:
        raise ValueError(f"{path!r} is not a path inside the backup")
