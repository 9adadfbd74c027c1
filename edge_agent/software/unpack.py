"""Unpack the missing layers of an image. This module runs in the sandbox, without a network.

It reads an `UnpackRequest` as JSON, and prints the bytes that it has written so far, so that the
agent need not scan them. An error goes to standard error.
"""

import errno
import fcntl
import gzip
import hashlib
import io
import os
import sys
import tarfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, cast

import msgspec

from edge_agent.sandbox.image import find_user
from edge_agent.sandbox.layer_writer import LayerWriter

LAYOUT = "/intertie/layout"
LAYERS = "/intertie/layers"
"""Has each layer as a mount, by its index. The lowest is 0."""
NODE_FAILED = 3
"""The exit code for a failure that the image has not caused."""
_CHUNK_BYTES = 256 << 10
_MAX_HEADER_BYTES = 1 << 20
_REPORT_BYTES = 1 << 20


class UnpackRequest(msgspec.Struct, kw_only=True):
    """What to unpack.

    Attributes:
        layers: For each layer, the digests of its blob and of its archive, the lowest first.
        missing: The indexes to write, in order. The one above the image's last gets `directories`.
        directories: Those that the image declares. As in podman, missing ones belong to `user`.
        user: The image's `User`.
        has_owners: Whether files keep their owners.
    """

    layers: list[tuple[str, str]]
    missing: list[int]
    directories: tuple[str, ...]
    user: str
    has_owners: bool


def blob_path(digest: str) -> str:
    """Return where a helper has a downloaded blob (OCI Image Format, image-layout.md)."""
    return f"{LAYOUT}/blobs/{digest.replace(':', '/')}"


class _Counter:
    def __init__(self) -> None:
        self._total = 0
        self._reported = 0

    def add(self, size: int) -> None:
        self._total += size
        if self._total - self._reported >= _REPORT_BYTES:
            self._reported = self._total
            os.write(1, b"%d\n" % self._total)


class _Stream:
    """A pipe as a file for tarfile, whose own stream mode copies all data several times."""

    def __init__(self, pipe: IO[bytes]) -> None:
        self._pipe = pipe
        self._position = 0
        self.last_read = b""
        self.header_start: int | None = 0
        """Where the headers of the next member begin, or None while content is read."""

    def read(self, size: int) -> bytes:
        # tarfile reads a large header in pieces, and keeps all of them.
        earlier = 0 if self.header_start is None else self._position - self.header_start
        if not 0 <= size <= _MAX_HEADER_BYTES - earlier:
            raise ValueError("a header is larger than 1 MiB")
        self._position += size
        self.last_read = self._pipe.read(size)
        return self.last_read

    def tell(self) -> int:
        return self._position

    def seek(self, position: int) -> None:
        while self._position != position:
            if not self.read(min(position - self._position, _CHUNK_BYTES)):
                self._position = position  # Some tools omit the padding of the last file.


def _content(archive: tarfile.TarFile, stream: _Stream, member: tarfile.TarInfo) -> Iterator[bytes]:
    file = archive.extractfile(member) if member.issparse() else stream
    assert file is not None, "it is a regular file"
    remaining = member.size
    while remaining:
        if not (data := file.read(min(remaining, _CHUNK_BYTES))):
            raise ValueError("the archive is truncated")
        remaining -= len(data)
        yield data


def _extract(stream: _Stream, writer: LayerWriter) -> None:
    with tarfile.TarFile(fileobj=cast("IO[bytes]", stream)) as archive:
        while member := archive.next():
            stream.header_start = None
            try:
                writer.add(member, _content(archive, stream, member))
            except (OSError, ValueError) as exc:
                exc.add_note(ascii(member.name[:200]))
                raise
            stream.seek(archive.offset)
            stream.header_start = archive.offset
            archive.members.clear()  # type: ignore[attr-defined]  # It would keep every header.
    if any(stream.last_read):  # tarfile takes an invalid header for the end.
        raise ValueError("the archive has an invalid header")


def _decompress(digest: str, pipe: int, counter: _Counter) -> str:
    """Write a blob's archive to a pipe, and return its digest. Media types are often wrong."""
    found = hashlib.sha256()
    with os.fdopen(pipe, "wb") as output, Path(blob_path(digest)).open("rb") as blob:
        read = blob.read
        if blob.peek().startswith(b"\x1f\x8b"):
            read = gzip.GzipFile(fileobj=blob).read
        elif blob.peek().startswith(b"\x28\xb5\x2f\xfd"):
            import pyarrow as pa  # slow to import

            read = pa.CompressedInputStream(blob, "zstd").read
        for data in iter(partial(read, _CHUNK_BYTES), b""):
            counter.add(len(data))
            found.update(data)
            output.write(data)
    return f"sha256:{found.hexdigest()}"


def _unpack(digest: str, diff_id: str, writer: LayerWriter, counter: _Counter) -> None:
    read_end, write_end = os.pipe()
    with suppress(PermissionError):
        fcntl.fcntl(write_end, fcntl.F_SETPIPE_SZ, 4 * _CHUNK_BYTES)
    with (
        ThreadPoolExecutor(1) as thread,
        io.BufferedReader(io.FileIO(read_end), _CHUNK_BYTES) as pipe,
    ):
        found = thread.submit(_decompress, digest, write_end, counter)
        if pipe.peek():
            _extract(_Stream(pipe), writer)
        while pipe.read(_CHUNK_BYTES):
            pass
    if found.result() != diff_id:
        raise ValueError("its content does not match its diff_id in the image's configuration")


def _is_damaged(digest: str) -> bool:
    """Skopeo does not verify a blob that an earlier attempt has downloaded."""
    algorithm, _, expected = digest.partition(":")
    with Path(blob_path(digest)).open("rb") as blob:
        return hashlib.file_digest(blob, algorithm).hexdigest() != expected


def main() -> int:
    """Answer the request on standard input, and return the exit code."""
    request: UnpackRequest = msgspec.json.decode(sys.stdin.buffer.read(), type=UnpackRequest)
    written = _Counter()
    decompressed = _Counter()  # An archive can be endless without writing anything.
    for index in request.missing:
        lower = tuple(f"{LAYERS}/{each}" for each in reversed(range(index)))
        writer = LayerWriter(f"{LAYERS}/{index}", lower, written.add, has_owners=request.has_owners)
        is_blob = index < len(request.layers)
        try:
            if is_blob:
                _unpack(*request.layers[index], writer, decompressed)
            else:
                user = find_user(lower, request.user)
                for path in request.directories:
                    writer.make_directories(path, Path(LAYOUT).stat().st_mtime, user.uid, user.gid)
            writer.finish()
        except Exception as exc:  # noqa: BLE001 - parsers raise many kinds for hostile input
            if is_blob and _is_damaged(request.layers[index][0]):
                sys.stderr.write(f"the download of layer {index + 1} was damaged on the node")
                return NODE_FAILED
            problem = "its User, WorkingDir or Volumes cannot be used"
            if is_blob:
                problem = f"has a layer that cannot be unpacked: layer {index + 1}"
            detail = getattr(exc, "strerror", None) or str(exc)
            sys.stderr.write(": ".join([problem, *getattr(exc, "__notes__", ()), detail]))
            is_full = getattr(exc, "errno", 0) in (errno.ENOSPC, errno.EDQUOT, errno.EIO)
            return NODE_FAILED if is_full else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
