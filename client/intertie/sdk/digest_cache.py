"""Remember the digests of local files between commands, as git's index does. All calls block.

A file counts as unchanged while its inode, size, modification time and change time are the same.
Programs can set the modification time back, but not the change time.
"""

import hashlib
import os
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Self

import msgspec

from intertie.base.clock import SystemClock
from intertie.base.interfaces import NS_PER_MS, NS_PER_S
from intertie.tree.packer import PackMemo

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
        old: What the last command has hashed.
        new: What the next command will find.
        versions: A text for each observed file, except recent ones, that changes with the file.
    """

    def __init__(self, root: Path, field: str) -> None:
        home = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")  # noqa: PTH111 - never raises
        name = hashlib.sha256(os.fsencode(f"{field} {root.absolute()}")).hexdigest()
        self._file = Path(home, "intertie", "digests", name)
        self._now_ns = SystemClock().now().utc_ms * NS_PER_MS
        self.versions: dict[str, str] = {}
        self._bytes = 0
        self.old: PackMemo = {}
        self.new: PackMemo = {}
        # The checksum of zlib also detects a write that was interrupted or concurrent.
        with suppress(OSError, zlib.error, msgspec.DecodeError):
            data = zlib.decompress(self._file.read_bytes())
            self.old = msgspec.msgpack.decode(data, type=PackMemo)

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
            self.versions[path] = f"{status.st_ino} {status.st_size} {mtime_ns} {ctime_ns}"

    def _store(self) -> None:
        self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._file.touch()
        if self.new != self.old:
            self._file.write_bytes(zlib.compress(msgspec.msgpack.encode(self.new), level=0))
            for file in sorted(self._file.parent.iterdir(), key=os.path.getmtime)[:-_MAX_CACHES]:
                file.unlink()
