"""List and hash the files of a work directory or an input directory. Uploads nothing.

Ignored and special files are left out, with a warning on the logger `intertie.files`.
"""

import asyncio
import hashlib
import logging
import stat
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from intertie.base import lookup
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.manifest import MAX_FILES, tree_size
from intertie.model.secrets import INPUT_CREDENTIAL_PATHS
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated
from intertie.model.validate.limits import MAX_FILES_BYTES
from intertie.sdk.digest_cache import DigestCache
from intertie.sdk.ignore import IGNORE_FILE, IgnoreRules, local_kind
from intertie.tree.packer import Listed, PackedPart, PackedTree, Packer, plan_tree
from intertie.tree.paths import local_name
from intertie.tree.reader import RefusedError, TreeReader, broken_links

_WORKDIR = "run.workdir"
_INPUT_CREDENTIALS = tuple(f"/{path}" for path in INPUT_CREDENTIAL_PATHS)

_log = logging.getLogger("intertie.files")


@contextmanager
def list_directory(
    directory: Path, field: str, cache: DigestCache
) -> Iterator[tuple[TreeReader, tuple[FileRef, ...]]]:
    """Yield a reader for a directory and its entries, sorted by path.

    Ignore rules apply only to `run.workdir`, because data is usually ignored by git on purpose.
    An input leaves out only credential files.

    Hash the entries inside the block. The warnings follow it, because with `nohup` or `tee` they
    would change a file of this directory.

    Raises:
        CallerError: the directory or a file cannot be read, or there are too many files or bytes.
    """
    if not lookup.is_dir(directory):
        raise invalid(field, f"{directory} is not a directory")
    tree = TreeReader(directory.resolve())
    try:
        entries, omissions = _scan(tree, field, cache)
    except OSError as exc:
        raise invalid(field, str(exc), remedy=_remedy(field)) from None
    yield tree, entries
    for what, items in omissions.items():
        if items:
            _log.warning("%s: %s: %s", field, what, abbreviated(items, 20))


def pack_entries(
    tree: TreeReader, entries: Iterable[FileRef], field: str, cache: DigestCache
) -> PackedTree:
    """Hash those of the listed files that have changed. Raises CallerError if one is unreadable."""
    plan = plan_tree((Listed(e, cache.versions.get(e.path, "")) for e in entries), cache.old)
    cache.new = plan.memo
    thread = ThreadPoolExecutor(1)  # The caller's thread may already have an event loop.
    try:
        return thread.submit(asyncio.run, Packer(tree).pack(plan)).result()
    except (OSError, RefusedError) as exc:
        raise invalid(field, str(exc), remedy=_remedy(field)) from None
    finally:
        thread.shutdown(wait=False)


def _scan(
    tree: TreeReader, field: str, cache: DigestCache
) -> tuple[tuple[FileRef, ...], dict[str, list[str]]]:
    """Return the entries, and the paths that are left out for each reason."""
    rules = IgnoreRules(tree.root) if field == _WORKDIR else None
    ignored: dict[str, list[str]] = {}

    def select(path: str, is_directory: bool) -> bool:
        if rules is None and f"/{path}".endswith(_INPUT_CREDENTIALS):
            why = "ignored credentials (use run.secrets, or name each as its own input)"
            ignored.setdefault(why, []).append(repr(path))
            return False
        local = f"{tree.root}/{local_name(path)}"
        excluded = rules is not None and rules.excludes(local, is_directory=is_directory)
        if excluded and not local.endswith("/__pycache__"):
            why = f"ignored (see .gitignore, {IGNORE_FILE})"
            if kind := local_kind(local, is_directory=is_directory):
                why = f"ignored {kind}"
            ignored.setdefault(why, []).append(repr(f"{path}/" if is_directory else path))
        return not excluded

    try:
        listing = tree.scan(select, MAX_FILES, on_file=cache.observe)
    except RefusedError:
        raise _too_large(field, f"has more than {MAX_FILES} files") from None
    if listing.lost:
        way_out = f"list it in {IGNORE_FILE}" if field == _WORKDIR else "move it elsewhere"
        raise invalid(field, abbreviated(listing.lost), remedy=f"Fix each such file, or {way_out}.")
    if tree_size(listing.entries) > MAX_FILES_BYTES:
        raise _too_large(field, f"has more than {MAX_FILES_BYTES >> 40} TiB")
    links = [f"{link.path!r} -> {link.symlink!r}" for link in broken_links(listing.entries)]
    omissions = {why: sorted(paths) for why, paths in sorted(ignored.items())}
    omissions["not uploaded"] = list(listing.skipped)
    omissions["links uploaded without their targets"] = links
    return listing.entries, omissions


def file_ref(path: str, file: Path) -> FileRef:
    """Hash a file that the user named; a link is followed. Raises OSError."""
    status = file.stat()
    with file.open("rb") as stream, DigestCache(file, "file") as cache:
        cache.observe("", status)
        version = cache.versions.get("", "").encode()
        known = cache.old.get(version)
        sha256 = known.chunks[0] if known else hashlib.file_digest(stream, "sha256").hexdigest()
        if version:
            cache.new[version] = PackedPart(entries=b"", chunks=(sha256,))
        return FileRef(
            path=path,
            sha256=sha256,
            size=stream.tell() or status.st_size,
            mode=status.st_mode & 0o777 | stat.S_IRUSR,
            mtime_ns=max(status.st_mtime_ns, 1),
        )


def _too_large(field: str, why: str) -> IntertieError:
    return error(Reason.TOO_LARGE, f"{field} {why}.", remedy=_remedy(field))


def _remedy(field: str) -> str:
    if field == _WORKDIR:
        return f"Exclude some files in {IGNORE_FILE}."
    return "Put large data on S3 or on a volume (docs/tasks/datasets.md)."
