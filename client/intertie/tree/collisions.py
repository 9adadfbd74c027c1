"""Find the paths that a local file system cannot tell apart, as those of macOS and Windows do."""

import unicodedata
from pathlib import Path

from intertie.base import lookup
from intertie.base.removal import temporary_directory

_MAX_SPELLINGS = 4


class NameCollisions:
    """Checks the relative paths that will be written below the existing directory `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._similar: dict[str, list[str]] = {}

    def add(self, path: str) -> str | None:
        """Return an earlier path that names the same file, or None. Blocks, and raises OSError."""
        folded = unicodedata.normalize("NFD", path).casefold()
        key = "/".join(name.rstrip(". ") or name for name in folded.split("/"))
        similar = self._similar.setdefault(key, [])
        # A hostile peer can send thousands of spellings, and each test writes to the disk.
        for other in similar[-_MAX_SPELLINGS:]:
            if other != path and _are_one_file(self._root, other, path):
                return other
        similar.append(path)
        return None


def _are_one_file(root: Path, first: str, second: str) -> bool:
    with temporary_directory(root) as directory:
        Path(directory, first).mkdir(parents=True)
        return lookup.exists(Path(directory, second))
