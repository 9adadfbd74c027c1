"""The files of a remote input, as the agent and its transfer helper exchange them.

A listing is a file with one line of JSON for each remote file, sorted by name. It is read as a
stream, because it can have a million lines.
"""

import hashlib
import os
import stat
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import msgspec

from intertie.base.interfaces import NS_PER_S
from intertie.base.values import Value

LISTING = "listing"
FILES = "files"
"""The directory beside a listing that its files are downloaded into."""
MAX_FILES = 1_000_000

_YEAR_2000_S = 946_684_800
_TWENTY_YEARS_S = 631_152_000


class ListedFile(Value, frozen=True, kw_only=True, array_like=True):
    """One remote file.

    Attributes:
        name: Its key in the bucket, or its path in the repository.
        path: Its path in the input.
        size: In bytes. None if the server does not state it.
        version: Changes with the content.
        validator: What the server must still report when the file is read, such as an ETag.
        sha256: The digest of the content, if the source has one.
        modified_s: The Unix time of its last change, or 0 if that is unknown.
    """

    name: str
    path: str
    size: int | None
    version: str
    validator: str = ""
    sha256: str = ""
    modified_s: int = 0

    @property
    def mtime_ns(self) -> int:
        """The modification time of a complete copy. Any write to the copy changes it.

        Libraries such as `datasets` identify a file by its path and this time, and different inputs
        can have the same path. So the fraction of the second comes from the name and the version,
        and so does the rest if the source has no time. It is equal on all nodes.
        """
        digest = hashlib.sha256(ascii((self.name, self.version)).encode()).digest()
        number, microseconds = divmod(int.from_bytes(digest[:8]), 1_000_000)
        seconds = self.modified_s or _YEAR_2000_S + number % _TWENTY_YEARS_S
        return seconds * NS_PER_S + microseconds * 1_000

    def is_complete(self, status: os.stat_result) -> bool:
        """Return whether a local copy was verified, and has not been written to since."""
        exact_ns = self.mtime_ns
        rounded_ns = exact_ns - exact_ns % NS_PER_S  # Lustre stores only seconds.
        return (
            stat.S_ISREG(status.st_mode)
            and self.size in (None, status.st_size)
            and status.st_mtime_ns in (exact_ns, rounded_ns)
        )


_decode: Callable[[bytes], ListedFile] = msgspec.json.Decoder(ListedFile).decode


def write_listing(directory: Path, files: Iterable[ListedFile]) -> None:
    """Write the listing of a directory. Blocks."""
    (directory / LISTING).unlink(missing_ok=True)
    with (directory / LISTING).open("xb") as listing:
        os.fchmod(listing.fileno(), 0o644)
        listing.writelines(msgspec.json.encode(file) + b"\n" for file in files)


def read_listing(directory: Path) -> Iterator[ListedFile]:
    """Yield the files of a directory's listing. Blocks. Raises OSError or ValueError."""
    with (directory / LISTING).open("rb") as listing:
        yield from map(_decode, listing)
