"""Search everything that a federation has written to disk for a planted value."""

import base64
import contextlib
import os
from pathlib import Path


def files_with(root: Path, canary: str) -> list[Path]:
    """Return the files under `root` that contain the canary, in clear or as base64 in JSON."""
    data = canary.encode()
    encoded = [base64.b64encode(data[skip:])[:-4] for skip in range(3)]
    found = []
    for directory, _, names in os.walk(root):
        for path in (Path(directory, name) for name in names):
            with contextlib.suppress(OSError):
                content = path.read_bytes() if path.is_file() and not path.is_symlink() else b""
                if any(each in content for each in (data, *encoded)):
                    found.append(path)
    return found
