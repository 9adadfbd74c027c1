"""The grants of a pulled directory, in `<dir>/grants/`.

A pull writes the grants of one call into one file, `<number>-<hash>.jsonl`, so that it syncs once
for all of them. The file appears atomically. Its first line is a `_Header`, and each further line
has the content of a grant file. If several batches have a grant, the last by name counts.

A grant can also be in a file of its own, `<sha256>.json`, as in a federation's archive. Beside it,
an empty `<sha256>.open` marks a run that had not ended. A batch takes precedence over such a file.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Literal

import msgspec

from intertie.base.values import Value
from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.grant_file import open_grant_file
from intertie.billing.metering.observation import RunObservation
from intertie.errors import IntertieError, Reason, error
from intertie.identity.files import write_private
from intertie.sdk.metering.directory import GRANTS, read_file

_BATCHES = "[0-9]" * 10 + "-*.jsonl"
_MAX_GRANT_BYTES = 16 << 20
_REMEDY = "Pull into an empty directory."


class _Header(Value, frozen=True):
    """`sizes` has the length in bytes of each further line, by the digest of its grant."""

    type: Literal["intertie.pulled-grants/v1"]
    ended: bool
    sizes: Mapping[str, Annotated[int, msgspec.Meta(gt=0, le=_MAX_GRANT_BYTES)]]


@dataclass(frozen=True, slots=True)
class _Place:
    """Where a grant is stored. Without a `size`, it fills the file."""

    path: Path
    ended: bool
    offset: int = 0
    size: int | None = None


class GrantFiles:
    """Finds and stores grants by digest. It lists the directory once, when it is created.

    Raises:
        IntertieError: CONFIG_INVALID if a batch is damaged.
    """

    def __init__(self, directory: Path) -> None:
        self._path = directory / GRANTS
        self._batches = sorted(self._path.glob(_BATCHES))
        self._single_files = list(self._path.glob("*.json"))
        unfinished = {path.stem for path in self._path.glob("*.open")}
        self._places = {
            path.stem: _Place(path, ended=path.stem not in unfinished)
            for path in self._single_files
        }
        for path in self._batches:
            self._index(path)

    def __contains__(self, digest: str) -> bool:
        return digest in self._places

    def __iter__(self) -> Iterator[str]:
        return iter(self._places)

    def unfinished(self) -> list[str]:
        """Return the digests of the grants whose runs had not ended."""
        return [digest for digest, place in self._places.items() if not place.ended]

    def load(self, digest: str, keys: Sequence[StatementKey]) -> RunObservation | None:
        """Verify a grant and its observation. Return None if it is missing.

        Raises:
            IntertieError: GRANT_INVALID or CONFIG_INVALID naming the file.
        """
        place = self._places.get(digest)
        if place is None:
            return None
        try:
            return open_grant_file(_read(place), digest, keys)
        except IntertieError as exc:
            which = "" if place.size is None else f", grant {digest[:64]}"
            raise error(exc.reason, f"{place.path}{which}: {exc.message}") from None

    def add(self, contents: Mapping[str, bytes], *, ended: bool) -> None:
        """Store the contents of grant files, by digest, as one batch."""
        if not contents:
            return
        sizes = {digest: len(content) for digest, content in contents.items()}
        header = msgspec.json.encode(_Header("intertie.pulled-grants/v1", ended, sizes))
        number = int(self._batches[-1].name.partition("-")[0]) + 1 if self._batches else 0
        # With the hash, two pulls at the same time do not replace each other's grants.
        path = self._path / f"{number:010d}-{sha256(header).hexdigest()[:16]}.jsonl"
        write_private(path, b"".join((header, b"\n", *contents.values())))
        _sync_directory(self._path)  # The caller may now record that it has these grants.
        self._batches.append(path)
        self._index(path)

    def delete_replaced(self) -> None:
        """Delete the files whose grants are all in newer batches."""
        needed = {place.path for place in self._places.values()}
        for path in {*self._batches, *self._single_files} - needed:
            path.unlink(missing_ok=True)
            path.with_suffix(".open").unlink(missing_ok=True)

    def _index(self, path: Path) -> None:
        try:
            with path.open("rb") as file:
                line = file.readline()
            header: _Header = msgspec.json.decode(line, type=_Header)
        except (OSError, ValueError, RecursionError) as exc:
            message = f"{path} cannot be read as a batch of grants: {exc}."
            raise error(Reason.CONFIG_INVALID, message, remedy=_REMEDY) from None
        offset = len(line)
        for digest, size in header.sizes.items():
            self._places[digest] = _Place(path, header.ended, offset, size)
            offset += size


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        with suppress(OSError):  # Some network file systems cannot sync a directory.
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _read(place: _Place) -> bytes:
    if place.size is None:
        return read_file(place.path)
    try:
        with place.path.open("rb") as file:
            file.seek(place.offset)
            return file.read(place.size)
    except OSError as exc:
        raise error(Reason.CONFIG_INVALID, f"cannot be read: {exc.strerror}.") from None
