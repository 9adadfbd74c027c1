"""Read the listing and the small files of output trees from a blob root. All calls block."""

from collections.abc import Collection, Iterable, Iterator
from contextlib import closing, suppress
from typing import NamedTuple

from intertie.errors import IntertieError
from intertie.model.manifest import bundle_offsets, decode_manifest
from intertie.model.member_outputs import MAX_MEMBER_BYTES, is_metrics_file
from intertie.model.spec import FileRef
from serverlib.blobs.root import BlobRoot
from serverlib.blobs.store import read_blob

_CONTENT_OVERHEAD_BYTES = 8
_MAX_LISTING_BYTES = 2 * MAX_MEMBER_BYTES
"""What is decoded to find the files of one member."""


class WantedFiles(NamedTuple):
    """Files by the SHA-256 of their content. Without any, the listing and perhaps the metrics."""

    digests: Collection[str]
    with_metrics: bool

    def selects(self, entry: FileRef) -> bool:
        """Return whether the content of an entry is wanted."""
        if self.digests:
            return entry.sha256 in self.digests
        return self.with_metrics and is_metrics_file(entry.path)


class _StoredFile(NamedTuple):
    entry: FileRef
    blob: str
    offset: int


class SmallFileReader:
    """Collects the contents for one member, up to `MAX_MEMBER_BYTES`. Its reader verifies them."""

    def __init__(self, root: BlobRoot, wanted: WantedFiles) -> None:
        self._root = root
        self._wanted = wanted
        self._contents: dict[str, bytes] = {}
        self._bytes_left = MAX_MEMBER_BYTES
        self._listing_bytes_left = _MAX_LISTING_BYTES

    def read(self, manifests: Iterable[str]) -> list[bytes]:
        """Return what is wanted of some trees, without what is too large, missing or damaged."""
        # The member's reader asks for the rest alone, and then learns the cause.
        with suppress(IntertieError, OSError):
            files = [file for manifest in manifests for file in self._files(manifest)]
            for file in files:
                if self._wanted.selects(file.entry) and self._fits(
                    file.entry.sha256, file.entry.size
                ):
                    self._contents[file.entry.sha256] = self._content(file)
        return list(self._contents.values())

    def _files(self, sha256: str) -> Iterator[_StoredFile]:
        manifest = decode_manifest(self._listing(sha256))
        for entry in manifest.files:
            yield _StoredFile(entry, entry.sha256, 0)
        for bundle in manifest.bundles:
            index = self._listing(bundle.index)
            if self._wanted.digests or self._wanted.with_metrics:
                entries = decode_manifest(index).files
                offsets = bundle_offsets(entries)
                for entry in entries:
                    yield _StoredFile(
                        entry, bundle.sha256, offsets.get((entry.sha256, entry.size), 0)
                    )

    def _listing(self, sha256: str) -> bytes:
        data = read_blob(self._root, sha256, self._listing_bytes_left)
        self._listing_bytes_left -= len(data)
        if not self._wanted.digests and self._fits(sha256, len(data)):
            self._contents[sha256] = data
        return data

    def _fits(self, sha256: str, size: int) -> bool:
        """Count a content against the limit, unless it is empty, too large or already there."""
        needed = size + _CONTENT_OVERHEAD_BYTES
        if not size or needed > self._bytes_left or sha256 in self._contents:
            return False
        self._bytes_left -= needed
        return True

    def _content(self, file: _StoredFile) -> bytes:
        with closing(self._root.open(file.blob)) as blob:
            blob.seek(file.offset)
            return blob.read(file.entry.size)
