"""Remember the digests of local files between commands, as git's index does. All calls block.

A file counts as unchanged while its inode, size, modification time and change time are the same.
Programs can set the modification time back, but not the change time.
"""

import hashlib
import os
import zlib
from collections import ChainMap
from contextlib import suppress
from pathlib import Path
from typing import Self

import msgspec

from intertie.base.clock import SystemClock
from intertie.base.interfaces import NS_PER_MS, NS_PER_S

RECENT_NS = 3 * NS_PER_S
"""A file that changed this recently is not remembered. Another write within the same tick of the
file system's clock (2 s on FAT) would leave its times as they are."""
_MIN_BYTES = 4 << 20
"""Less than this is hashed faster than it is remembered."""
_OPEN_COST_BYTES = 16 << 10
_MAX_CACHES = 128


class DigestCache:
    """The digests of one directory or file. They are stored when the context ends.

    Attributes:
        bundles: For `intertie.tree.bundle.Bundle`.
    """

    def __init__(self, root: Path, field: str) -> None:
        home = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")  # noqa: PTH111 - never raises
        name = hashlib.sha256(os.fsencode(f"{field} {root.absolute()}")).hexdigest()
        self._file = Path(home, "intertie", "digests", name)
        self._now_ns = SystemClock().now().utc_ms * NS_PER_MS
        self._stamps: dict[str, str] = {}
        self._bytes = 0
        self._old: dict[str, str] = {}
        self._new: dict[str, str] = {}
        # The checksum of zlib also detects a write that was interrupted or concurrent.
        with suppress(OSError, zlib.error, msgspec.DecodeError):
            data = zlib.decompress(self._file.read_bytes())
            self._old = msgspec.msgpack.decode(data, type=dict[str, str])
        self.bundles = ChainMap(self._new, self._old)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        with suppress(OSError):  # Without a writable home, files are hashed every time.
            if error_type is not None:
                self._file.unlink()  # A stale digest must not fail the next command too.
            elif self._bytes >= _MIN_BYTES and self._file.is_absolute():
                self._store()

    def observe(self, path: str, status: os.stat_result) -> None:
        """Record the status of a file, before it is read."""
        self._bytes += status.st_size + _OPEN_COST_BYTES
        mtime_ns, ctime_ns = status.st_mtime_ns, status.st_ctime_ns
        if min(self._now_ns - ctime_ns, abs(self._now_ns - mtime_ns)) > RECENT_NS:
            self._stamps[path] = f"{status.st_ino} {status.st_size} {mtime_ns} {ctime_ns} {path}"

    def get(self, path: str) -> str:
        """Return the digest of an observed file, or "" if it must be hashed."""
        return self._old.get(self._stamps.get(path, ""), "")

    def put(self, path: str, sha256: str) -> None:
        """Remember the digest of an observed file."""
        if path in self._stamps:
            self._new[self._stamps[path]] = sha256

    def _store(self) -> None:
        self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._file.touch()
        if self._new != self._old:
            self._file.write_bytes(zlib.compress(msgspec.msgpack.encode(self._new), level=0))
            for file in sorted(self._file.parent.iterdir(), key=os.path.getmtime)[:-_MAX_CACHES]:
                file.unlink()
