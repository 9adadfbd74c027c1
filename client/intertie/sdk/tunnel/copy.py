"""Copy files to and from a running task. `edge_agent.sandbox.toolbox` has the other end."""

import asyncio
import errno
import os
import stat
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from intertie.api.federation.v1.debug_service_pb2 import DebugStart, UploadStart
from intertie.base import lookup
from intertie.base.background import wait_all
from intertie.errors import Reason, error, invalid
from intertie.model.debug import TUNNEL_CHUNK_BYTES
from intertie.sdk.calls.upload import OnProgress, Progress
from intertie.sdk.tunnel.archive import CopyResult, pack, unpack, walk
from intertie.sdk.tunnel.stream import TaskDialer, TunnelStream


async def copy_in(
    dialer: TaskDialer, source: str, target: str, on_progress: OnProgress | None
) -> CopyResult:
    """Copy into a task. See `Client.copy_to_task`."""
    result = CopyResult()

    async def send(stream: TunnelStream, pieces: Iterator[bytes]) -> None:
        with suppress(BrokenPipeError):
            while data := await asyncio.to_thread(_next_chunk, pieces):
                await stream.write(data)
                _report(result, on_progress)
            await stream.write_eof()

    with _local_errors("source"):
        path, result.total = await asyncio.to_thread(_measure, source)
        upload = UploadStart(target=target, name=name_of_copy(source), size_bytes=result.total)
        with closing(await dialer.open(DebugStart(upload=upload))) as stream:
            await wait_all(send(stream, pack(path, result)), stream.wait())
    return result


async def copy_out(
    dialer: TaskDialer, source: str, target: str, on_progress: OnProgress | None, force: bool
) -> CopyResult:
    """Copy out of a task. See `Client.copy_from_task`."""
    result = CopyResult()
    loop = asyncio.get_running_loop()

    async def read() -> bytes:
        _report(result, on_progress)
        return await stream.read()

    def receive() -> bytes:
        return asyncio.run_coroutine_threadsafe(read(), loop).result()

    with _local_errors("target"):
        path = _local_target(target, name_of_copy(source))
        with closing(await dialer.open(DebugStart(download=source))) as stream:
            try:
                await asyncio.to_thread(unpack, receive, path, result, force)
            except ValueError as exc:
                message = f"The task's node sent an invalid archive: {str(exc)[:300]}."
                remedy = "Report it to the region's operator."
                raise error(Reason.INTERNAL, message, remedy=remedy) from None
            await stream.wait()
    _report(result, on_progress)
    result.skipped += stream.stderr.splitlines()
    return result


def name_of_copy(source: str) -> str:
    """Return the name of a copy inside a directory. With `.`, only the content is copied."""
    name = source.rstrip("/").rpartition("/")[2]
    return "." if name in ("", "..") or source.rstrip("/") == "~" else name


def _measure(source: str) -> tuple[Path, int]:
    path = _resolved(Path(source))
    return path, sum(status.st_size for _, status in walk(path) if stat.S_ISREG(status.st_mode))


def _local_target(target: str, name: str) -> Path:
    is_directory = target.endswith("/") or lookup.is_dir(Path(target))
    path = _resolved(Path(target, name) if is_directory else Path(target))
    if not lookup.is_dir(path.parent):
        raise OSError(errno.ENOENT, "No such directory", str(path.parent))
    return path


def _resolved(path: Path) -> Path:
    if lookup.exists(path) and not (lookup.is_file(path) or lookup.is_dir(path)):
        raise OSError(errno.EINVAL, "Not a file or directory", str(path))
    return Path(os.path.realpath(path))


def _next_chunk(pieces: Iterator[bytes]) -> bytes:
    """Join small pieces, because each message costs every relay the same time."""
    chunk = bytearray()
    for piece in pieces:
        chunk += piece
        if len(chunk) >= TUNNEL_CHUNK_BYTES // 2:
            break
    return bytes(chunk)


def _report(result: CopyResult, on_progress: OnProgress | None) -> None:
    if on_progress is not None:
        on_progress(Progress(result.size, max(result.size, result.total)))


@contextmanager
def _local_errors(field: str) -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        raise invalid(field, f"{exc.filename or 'the copy'}: {exc.strerror}") from None
