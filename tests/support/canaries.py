"""Search everything that a federation has written to disk for a planted value."""

import base64
import contextlib
import os
from pathlib import Path

from tests.support.waiting import eventually_sync

_ZEROS = bytes(1 << 16)


def _read(path: Path) -> bytes:
    """Shorten each block of zeros to one byte. etcd allocates 128 MB of them for its log."""
    with path.open("rb") as file:
        blocks = iter(lambda: file.read(len(_ZEROS)), b"")
        return b"".join(b"\0" if block == _ZEROS else block for block in blocks)


def files_with(root: Path, canary: str) -> list[Path]:
    """Return the files under `root` that contain the canary, in clear or as base64 in JSON."""
    data = canary.encode()
    encoded = [base64.b64encode(data[skip:])[:-4] for skip in range(3)]
    found = []
    for directory, _, names in os.walk(root):
        for path in (Path(directory, name) for name in names):
            with contextlib.suppress(OSError):
                content = _read(path) if path.is_file() and not path.is_symlink() else b""
                if any(each in content for each in (data, *encoded)):
                    found.append(path)
    return found


def wait_until_gone(root: Path, canary: str) -> None:
    """Wait until no file under `root` contains the canary."""

    def is_gone() -> bool:
        found = files_with(root, canary)
        assert not found, found
        return True

    eventually_sync(is_gone, every_s=0.25, what="the deletion of the canary")
