"""List and hash the files that become a task's work directory. Uploads nothing.

Everything that is left out is reported as a warning on the logger `intertie.files`.
"""

import hashlib
import logging
import stat
from pathlib import Path

from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.manifest import tree_size
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated
from intertie.model.validate.limits import MAX_FILES, MAX_FILES_BYTES
from intertie.sdk.ignore import IGNORE_FILE, IgnoreRules
from intertie.tree.paths import local_name
from intertie.tree.reader import RefusedError, TreeReader, broken_links

_FIELD = "run.workdir"

_log = logging.getLogger("intertie.files")


def pack_workdir(directory: Path) -> list[tuple[FileRef, Path]]:
    """Return the entries of a directory, sorted by path, each with its local path.

    Raises:
        CallerError: the directory cannot be read, or has too many files or bytes.
    """
    if not directory.is_dir():
        raise invalid(_FIELD, f"{directory} is not a directory")
    tree = TreeReader(directory.resolve())
    try:
        entries = tree.with_digests(_scan(tree))
    except (OSError, RefusedError) as exc:
        raise invalid(_FIELD, str(exc), remedy=f"Exclude it in {IGNORE_FILE}.") from None
    return [(entry, tree.root / local_name(entry.path)) for entry in entries]


def _scan(tree: TreeReader) -> tuple[FileRef, ...]:
    rules = IgnoreRules(tree.root)
    ignored: list[str] = []

    def select(path: str, is_directory: bool) -> bool:
        local = tree.root / local_name(path)
        excluded = rules.excludes(local, is_directory=is_directory)
        if excluded and local.name != "__pycache__":
            ignored.append(repr(f"{path}/" if is_directory else path))
        return not excluded

    try:
        listing = tree.scan(select, MAX_FILES)
    except RefusedError:
        raise _too_large(f"has more than {MAX_FILES} files") from None
    if tree_size(listing.entries) > MAX_FILES_BYTES:
        raise _too_large(f"has more than {MAX_FILES_BYTES >> 30} GiB")
    links = [f"{link.path!r} -> {link.symlink!r}" for link in broken_links(listing.entries)]
    for what, items in (
        (f"ignored (see .gitignore, {IGNORE_FILE})", ignored),
        ("not uploaded", listing.skipped),
        ("links uploaded without their targets", links),
    ):
        if items:
            _log.warning("%s: %s: %s", _FIELD, what, abbreviated(items, 20))
    return listing.entries


def file_ref(path: str, file: Path) -> FileRef:
    """Hash a file that the user named; a link is followed. Raises OSError."""
    status = file.stat()
    with file.open("rb") as stream:
        return FileRef(
            path=path,
            sha256=hashlib.file_digest(stream, "sha256").hexdigest(),
            size=stream.tell(),
            mode=status.st_mode & 0o777 | stat.S_IRUSR,
            mtime_ns=max(status.st_mtime_ns, 1),
        )


def _too_large(why: str) -> IntertieError:
    return error(
        Reason.TOO_LARGE, f"{_FIELD} {why}.", remedy=f"Exclude some files in {IGNORE_FILE}."
    )
