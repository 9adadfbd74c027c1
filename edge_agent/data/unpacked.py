"""Recover the blobs of an uploaded directory from a version that the node has unpacked.

A directory may be much larger than the blob cache. Its entry in the directory cache has the files
in `TREE`, and in `_INDEX` a manifest for each blob, which lists the files that came from it.
All calls block.
"""

import hashlib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from edge_agent.run_files.cache import BlobCache
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.manifest import MAX_BYTES, Manifest, decode_manifest, encode_manifest
from intertie.model.outputs import bundle_layout
from intertie.model.spec import FileRef
from intertie.tree.bundle import is_bundle
from intertie.tree.reader import RefusedError, TreeReader

TREE = "tree"
_INDEX = "index"
_READ_BYTES = 1 << 20


def write_index(entry: Path, refs: Sequence[FileRef], blobs: BlobCache) -> None:
    """Record the blobs that a cache entry was made from. The bundles must be pinned."""
    (entry / _INDEX).mkdir(mode=0o700)
    for ref in refs:
        if is_bundle(ref):
            with blobs.path(ref.sha256).open("rb") as file:
                (entry / _INDEX / ref.sha256).write_bytes(file.readline(MAX_BYTES))
        elif ref.is_file:
            (entry / _INDEX / ref.sha256).write_bytes(encode_manifest(Manifest(files=(ref,))))


def recover_blob(entries: Iterable[Path], sha256: str, size: int, target: Path) -> bool:
    """Write a verified blob to `target`. Return False if no cache entry has it intact."""
    for entry in entries:
        with suppress(OSError, RefusedError, IntertieError):
            line = (entry / _INDEX / sha256).read_bytes()
            header = line if line.endswith(b"\n") else b""  # A single file has none.
            files = [ref for _, ref in bundle_layout(decode_manifest(line).files, 0)]
            if len(header) + sum(ref.size for ref in files) != size:
                continue
            ranges = (
                (changed(ref, hardlink=""), offset, _READ_BYTES)
                for ref in files
                for offset in range(0, ref.size, _READ_BYTES)
            )
            with target.open("w+b") as file:
                file.write(header)
                file.writelines(TreeReader(entry / TREE).read_ranges(ranges))
                file.seek(0)
                if hashlib.file_digest(file, "sha256").hexdigest() == sha256:
                    return True
            target.unlink()
    return False
