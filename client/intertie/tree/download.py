"""Write a tree from an untrusted peer into a directory that may hold the user's own files."""

import asyncio
import hashlib
import io
import math
import os
import stat
from collections.abc import AsyncGenerator, Callable, Collection, Container, Sequence
from contextlib import aclosing
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path
from typing import BinaryIO

from intertie.base import lookup
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.chunks import CHUNK_BYTES, ChunkedHash
from intertie.model.manifest import tree_errors
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated
from intertie.model.units import format_size
from intertie.tree.collisions import NameCollisions
from intertie.tree.paths import local_name
from intertie.tree.writer import PARTIAL_FILES, TreeWriter, write_sparse

_SMALL_BYTES = 64 << 10
"""Up to this size, switching to a thread costs more than writing the file."""
REPOSITORIES = frozenset({".git", ".hg", ".svn"})
REPOSITORY_WARNING = "the download contains {}, whose hooks and configuration can run commands"

ReadFile = Callable[[FileRef, int], AsyncGenerator[bytes, None]]
"""Streams the content of one file, from an offset in bytes."""


async def download_tree(
    directory: Path,
    entries: Sequence[FileRef],
    read: ReadFile,
    *,
    force: bool = False,
    declared: Collection[str] = (),
    max_bytes: float = math.inf,
    chunked: Container[str] = (),
    on_plan: Callable[[Sequence[FileRef]], None] = lambda _: None,
) -> list[str]:
    """Download a tree and verify each file against its digest.

    All conflicts are checked before anything is written. Files that are already there with the same
    content are skipped, and a large file continues where an interrupted download has left it.

    Args:
        directory: the target; created if missing.
        entries: the tree, or any subset of it.
        read: called for one non-empty file at a time, in the order of `entries`.
        force: replace existing files, and add hidden names (which shells and editors may execute)
            to directories that are not empty. Never allows a write through a link, in place of a
            directory, or into an existing `.git`.
        declared: the user's paths or globs; hidden names in them do not need `force`.
        max_bytes: the most that the task can have written, which follows from its `resources.disk`.
        chunked: the digests that are a `digest_of_chunks` instead of a SHA-256 of the content.
        on_plan: gets the files that will be written, before the first is read.

    Returns:
        Warnings to show to the user.

    Raises:
        IntertieError: ALREADY_EXISTS for a conflict, DIGEST_MISMATCH for wrong content,
            TOO_LARGE over `max_bytes`, INVALID_FIELD for a malformed entry or a target that cannot
            be written.
    """
    for field, problem in tree_errors(entries):
        raise invalid(f"files{field}", problem)
    root = directory.resolve()
    try:
        needed = await asyncio.to_thread(_plan, root, entries, force, declared, chunked)
        # The peer does not get to make the user's files world-writable.
        safe = [changed(e, mode=e.mode & ~stat.S_IWOTH | stat.S_IRUSR) for e in needed]
        writer = TreeWriter(root, safe)
        check_download_size(sum(entry.size for entry in writer.files), max_bytes)
        root.mkdir(parents=True, exist_ok=True)
        await asyncio.to_thread(_check_collisions, root, entries)
        on_plan(writer.files)
        with writer.parents() as parents:
            for entry in writer.files:
                if entry.size > CHUNK_BYTES:
                    with writer.resume(entry) as file:
                        await _complete(entry, read, file, chunked)
                    continue
                if entry.size > _SMALL_BYTES:
                    with writer.create(entry) as file:
                        await _receive(entry, read, file, chunked)
                    continue
                buffer = io.BytesIO()
                if entry.size:
                    await _receive(entry, read, buffer, chunked)
                writer.put(parents, entry, buffer.getvalue())
        await asyncio.to_thread(writer.finish)
    except OSError as failure:
        raise error(
            Reason.INVALID_FIELD,
            f"Cannot write to {directory}: {failure}.",
            remedy="Choose a writable directory with enough free space.",
        ) from failure
    return _warnings(root, entries)


def _check_collisions(root: Path, entries: Sequence[FileRef]) -> None:
    collisions = NameCollisions(root)
    for entry in entries:
        if other := collisions.add(local_name(entry.path)):
            raise error(
                Reason.ALREADY_EXISTS,
                f"Nothing was written to {root}: its file system treats {other!r} and "
                f"{entry.path!r} as one name.",
                remedy="Download to a case-sensitive disk, or select one of them with --path.",
            )


def check_download_size(size: int, max_bytes: float) -> None:
    """Raise TOO_LARGE if a region lists more bytes than the task can have written."""
    if size > max_bytes:
        raise error(
            Reason.TOO_LARGE,
            f"Nothing was downloaded: the region lists {format_size(size)}, but the task's "
            f"resources.disk allows only {format_size(int(max_bytes))}.",
            remedy="Select fewer files, and report this to the region's operator.",
        )


def _new_hash(entry: FileRef, chunked: Container[str]) -> "ChunkedHash | hashlib._Hash":
    return ChunkedHash() if entry.sha256 in chunked else hashlib.sha256()


async def _complete(
    entry: FileRef, read: ReadFile, file: BinaryIO, chunked: Container[str]
) -> None:
    """Receive the rest of a file. Start again if its beginning may be what is damaged."""
    while True:
        kept = os.fstat(file.fileno()).st_size
        try:
            return await _receive(entry, read, file, chunked, kept)
        except IntertieError as exc:
            if exc.reason is not Reason.DIGEST_MISMATCH:
                raise
            file.seek(0)
            file.truncate()
            if not kept:
                raise


async def _receive(
    entry: FileRef, read: ReadFile, file: BinaryIO, chunked: Container[str], kept: int = 0
) -> None:
    """Append to the `kept` bytes that the file has, and verify all of it."""
    digest, size = _new_hash(entry, chunked), 0
    while size < kept and (data := await asyncio.to_thread(file.read, CHUNK_BYTES)):
        digest.update(data)
        size += len(data)
    async with aclosing(read(entry, min(size, entry.size))) as chunks:
        async for chunk in chunks:
            size += len(chunk)
            if size > entry.size:
                break
            digest.update(chunk)
            if entry.size <= _SMALL_BYTES:
                file.write(chunk)
            else:
                await asyncio.to_thread(write_sparse, file, chunk)
    if size != entry.size or digest.hexdigest() != entry.sha256:
        raise error(
            Reason.DIGEST_MISMATCH,
            f"The content received for {entry.path!r} does not match its size and digest.",
            remedy="Try again. If the error persists, report it to the region's operator.",
        )


def _plan(
    root: Path,
    entries: Sequence[FileRef],
    force: bool,
    declared: Collection[str],
    chunked: Container[str],
) -> list[FileRef]:
    """Return the entries that are not there yet, or raise if one must not be written."""
    in_use = cache(is_in_use)
    if not in_use(root):
        return list(entries)
    needed: list[FileRef] = []
    conflicts: dict[str, None] = {}
    for entry in entries:
        parts = local_name(entry.path).split("/")
        paths = [root.joinpath(*parts[: depth + 1]) for depth in range(len(parts))]
        _check_types(paths, entry)
        if _is_identical(paths[-1], entry, chunked):
            continue
        needed.append(entry)
        if os.path.lexists(paths[-1]):
            conflicts[f"overwrite {entry.path!r}"] = None
        for path in paths:
            if not path.name.startswith(".") or not in_use(path.parent):
                continue
            hidden = str(path.relative_to(root))
            if path.name.lower() in REPOSITORIES:
                raise _blocked(entry, f"it would change the repository data in {hidden!r}")
            if not any(_names_hidden(pattern, hidden) for pattern in declared):
                conflicts[f"write to the hidden path {hidden!r}"] = None
    if conflicts and not force:
        raise error(
            Reason.ALREADY_EXISTS,
            f"Nothing was written to {root}: the download would {abbreviated(list(conflicts))}.",
            remedy="Download into an empty directory, or pass --force (force=True in the SDK).",
        )
    return needed


def is_in_use(path: Path) -> bool:
    """Return whether a path is a directory with files other than unfinished downloads."""
    return lookup.is_dir(path) and not all(child.match(PARTIAL_FILES) for child in path.iterdir())


def _names_hidden(pattern: str, path: str) -> bool:
    """Return whether a pattern spells out the leading dot of a hidden path, as a shell requires."""
    dotted = [part for part in pattern.split("/") if part.startswith(".")]
    return any(fnmatchcase(path.rpartition("/")[2], part) for part in dotted)


def _check_types(paths: Sequence[Path], entry: FileRef) -> None:
    for path in paths:
        if not os.path.lexists(path):
            return
        needs_directory = entry.directory or path != paths[-1]
        if stat.S_ISDIR(path.lstat().st_mode) != needs_directory:
            kind = "symbolic link" if lookup.is_symlink(path) else "file"
            raise _blocked(entry, f"{path} is a {kind if needs_directory else 'directory'}")


def _is_identical(path: Path, entry: FileRef, chunked: Container[str]) -> bool:
    if lookup.is_symlink(path):
        return os.readlink(path) == local_name(entry.symlink)  # noqa: PTH115 - Path normalizes it
    if entry.directory:
        return lookup.is_dir(path)
    if not lookup.is_file(path) or path.stat().st_size != entry.size:
        return False
    digest = _new_hash(entry, chunked)
    with path.open("rb") as file:
        while data := file.read(1 << 20):
            digest.update(data)
    return digest.hexdigest() == entry.sha256


def _blocked(entry: FileRef, reason: str) -> IntertieError:
    return error(
        Reason.ALREADY_EXISTS,
        f"Cannot download {entry.path!r}: {reason}. Nothing was written.",
        remedy="Download into an empty directory.",
    )


def _warnings(root: Path, entries: Sequence[FileRef]) -> list[str]:
    links, repositories = [], set[str]()
    for entry in entries:
        repositories |= REPOSITORIES.intersection(entry.path.lower().split("/"))
        if entry.symlink:
            target = Path(os.path.realpath(root / local_name(entry.path)))
            if not target.is_relative_to(root) or REPOSITORIES.intersection(target.parts):
                links.append(f"{entry.path!r} -> {entry.symlink!r}")
    warnings = [REPOSITORY_WARNING.format(name) for name in sorted(repositories)]
    if links:
        warnings.append(f"symbolic links point outside the download: {abbreviated(links)}")
    return warnings
