"""Makes a backup of a state directory, while its service runs or not."""

import io
import os
import sqlite3
import stat
import tarfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from intertie.errors import IntertieError, Reason, error
from intertie.pki.files import PRIVATE, write_private
from intertie.ports import Now
from intertie.store.backup.archive import MANIFEST, RESTORED, STORE, File, Manifest, Shard, digest
from intertie.store.durable import sync_directory
from intertie.store.lock import LOCK_NAME

LAST = "last-backup.json"
"""Written into the state directory after a backup, for `intertie status`."""
MAX_FILE_BYTES = 64 << 20
"""Larger files of a state directory are no keys and no settings: logs, pulled copies."""
_NOT_SAVED = frozenset(
    {
        *(LOCK_NAME, STORE, f"{STORE}-wal", f"{STORE}-shm", LAST, RESTORED),
        *("incarnations.json", "log.jsonl"),
    }
)
_BLOBS = "blobs"


def save(state: Path, target: Path, *, software: str, now: Now) -> Manifest:
    """Write a backup of `state` to `target`, whole or not at all.

    Args:
        state: the state directory; its store is the SQLite file in it.
        target: must not exist.
        software: version, for people.
        now: the time that the backup says.

    Raises:
        IntertieError: NOT_FOUND without a store; ALREADY_EXISTS for the target.
        OSError: the disk refused.
    """
    if not (state / STORE).is_file():
        raise _not_there(state, STORE)
    if target.exists():
        raise error(
            Reason.ALREADY_EXISTS, f"{target} exists.", remedy="Name a file that does not exist."
        )
    snapshot = target.with_name(f".{target.name}.store.{os.getpid()}")
    part = target.with_name(f".{target.name}.part.{os.getpid()}")
    try:
        _create(snapshot)
        schema, shards = _copy_store(state / STORE, snapshot)
        sources = [(STORE, snapshot), *_small_files(state)]
        files = tuple(_describe(path, source) for path, source in sources)
        manifest = Manifest(
            service=_service(state),
            software=software,
            made_ms=now.utc_ms,
            schema=schema,
            shards=shards,
            files=files,
        )
        _create(part)
        _write(part, manifest, dict(sources))
        part.rename(target)
        sync_directory(target.parent)
    finally:
        snapshot.unlink(missing_ok=True)
        part.unlink(missing_ok=True)
    write_private(state / LAST, f'{{"made_ms": {now.utc_ms}}}\n'.encode())
    return manifest


def _service(state: Path) -> str:
    """Whose state it is: each has a key that the other has not."""
    for service, key in (("federation", "grant.key"), ("regional", "log.key")):
        if (state / "keys" / key).is_file():
            return service
    raise _not_there(state, "keys/log.key and no keys/grant.key")


def _not_there(state: Path, what: str) -> IntertieError:
    return error(
        Reason.NOT_FOUND,
        f"{state} holds no {what}.",
        remedy="Name the state_dir of a federation or region that keeps its store in SQLite; a "
        "PostgreSQL database is backed up with its own tools.",
    )


def _copy_store(source: Path, snapshot: Path) -> tuple[int, tuple[Shard, ...]]:
    """One consistent state, whatever its service writes meanwhile."""
    uri = f"{source.absolute().as_uri()}?mode=ro"
    with (
        closing(sqlite3.connect(uri, uri=True)) as live,
        closing(sqlite3.connect(snapshot)) as copy,
    ):
        live.backup(copy)  # in one step: a reader's snapshot, and the writer goes on
        copy.execute("PRAGMA journal_mode=DELETE").fetchall()  # one file, no -wal beside it
        ((schema,),) = copy.execute("SELECT value FROM meta WHERE name = 'schema_version'")
        rows = copy.execute("SELECT shard, epoch, last_seq FROM shards ORDER BY shard").fetchall()
    return int(schema), tuple(Shard(*row) for row in rows)


def _small_files(state: Path) -> Iterator[tuple[str, Path]]:
    """Every other file that belongs to the service: keys, its identity, its settings."""
    for directory, directories, names in os.walk(state):
        here = Path(directory)
        directories[:] = sorted(name for name in directories if here != state or name != _BLOBS)
        for name in sorted(names):
            path = here / name
            is_left = (here == state and name in _NOT_SAVED) or name.startswith(".")
            found = path.lstat()
            if not is_left and stat.S_ISREG(found.st_mode) and found.st_size <= MAX_FILE_BYTES:
                yield path.relative_to(state).as_posix(), path


def _describe(path: str, source: Path) -> File:
    with source.open("rb") as file:
        mode = PRIVATE if path == STORE else stat.S_IMODE(os.fstat(file.fileno()).st_mode)
        return File(path, mode, *digest(file))


def _write(part: Path, manifest: Manifest, sources: dict[str, Path]) -> None:
    with part.open("r+b") as out:
        with tarfile.open(fileobj=out, mode="w", format=tarfile.PAX_FORMAT) as archive:
            body = manifest.encode()
            first = File(MANIFEST, PRIVATE, len(body), "")
            archive.addfile(_member(first, manifest.made_ms), io.BytesIO(body))
            for file in manifest.files:
                with sources[file.path].open("rb") as source:
                    archive.addfile(_member(file, manifest.made_ms), source)
        out.flush()
        os.fsync(out.fileno())


def _member(file: File, made_ms: int) -> tarfile.TarInfo:
    member = tarfile.TarInfo(file.path)
    member.size, member.mode, member.mtime = file.size, file.mode, made_ms // 1000
    return member


def _create(path: Path) -> None:
    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, PRIVATE))
