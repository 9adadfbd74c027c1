"""List and download the outputs of a task. Everything that a region reports is untrusted."""

import logging
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from itertools import accumulate
from pathlib import Path

from msgspec.structs import asdict

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.model.manifest import MAX_BYTES, decode_manifest, tree_size
from intertie.model.outputs import BUNDLE_PREFIX, bundle_layout, is_declared
from intertie.model.spec import FileRef
from intertie.model.task import Task
from intertie.model.texts import abbreviated
from intertie.sdk.calls.upload import OnProgress, Progress
from intertie.sdk.connection import Connection
from intertie.sdk.resources import TASK_OUTPUT, TaskOutput
from intertie.tree.download import download_tree
from intertie.tree.paths import local_name
from intertie.values import changed

_log = logging.getLogger("intertie.files")


async def list_outputs(connection: Connection, task: Task) -> list[TaskOutput]:
    """Return the declared outputs of all runs and ranks as one tree, sorted by path."""
    outputs: list[TaskOutput] = []
    request = pb.ListTaskOutputsRequest(parent=str(task.name))
    async for page in connection.pages(TaskServiceStub, "ListTaskOutputs", request):
        for output in map(TASK_OUTPUT.from_pb, page.outputs):
            is_bundle = output.path.startswith(BUNDLE_PREFIX)
            outputs += await _expand(connection, task, output) if is_bundle else [output]
    patterns = _patterns(task)
    undeclared = {output.path for output in outputs if not is_declared(patterns, output.path)}
    if undeclared:
        names = abbreviated([repr(path) for path in sorted(undeclared)])
        _log.warning("ignored files that the region reports but `outputs` does not name: %s", names)
    return _merge([output for output in outputs if output.path not in undeclared])


async def download_outputs(
    connection: Connection,
    task: Task,
    outputs: Sequence[TaskOutput],
    directory: Path,
    on_progress: OnProgress | None,
    *,
    force: bool,
) -> list[Path]:
    """Write listed outputs below `directory` and return their paths; see `download_tree`."""
    by_path = {output.path: output for output in outputs}
    entries = [FileRef(**{f: getattr(o, f) for f in FileRef.__struct_fields__}) for o in outputs]
    done, total = 0, tree_size(entries)
    # Local path of the first copy of each digest. Duplicates are copied from there, which avoids
    # seeking backward in a bundle.
    written: dict[str, Path] = {}

    async def read(entry: FileRef) -> AsyncGenerator[bytes, None]:
        nonlocal done
        copy = written.get(entry.sha256)
        async with aclosing(_read_file(copy) if copy else reader.read(by_path[entry.path])) as data:
            async for chunk in data:
                yield chunk
                done += len(chunk)
                if on_progress is not None:
                    on_progress(Progress(done, total))
        written[entry.sha256] = directory / local_name(entry.path)

    async with aclosing(_OutputReader(connection, task)) as reader:
        declared = _patterns(task)
        warnings = await download_tree(directory, entries, read, force=force, declared=declared)
    for warning in warnings:
        _log.warning("%s", warning)
    return [directory / local_name(output.path) for output in outputs]


async def _read_file(path: Path) -> AsyncGenerator[bytes, None]:
    with path.open("rb") as file:
        while chunk := file.read(1 << 20):
            yield chunk


def _patterns(task: Task) -> list[str]:
    assert task.spec is not None, "GetTask returns the spec"
    return [output.path for output in task.spec.outputs]


async def _expand(connection: Connection, task: Task, bundle: TaskOutput) -> list[TaskOutput]:
    header = bytearray()
    async with aclosing(_stream(connection, task, bundle)) as chunks:
        async for chunk in chunks:
            line, newline, _ = chunk.partition(b"\n")
            header += line
            if newline or len(header) > MAX_BYTES:
                break
    entries = decode_manifest(bytes(header)).files
    offsets = {entry.sha256: index for index, entry in bundle_layout(entries, len(header) + 1)}
    return [changed(bundle, **asdict(e), stored_offset=offsets.get(e.sha256, 0)) for e in entries]


def _merge(outputs: Sequence[TaskOutput]) -> list[TaskOutput]:
    """Combine runs and ranks into one tree.

    A newer run replaces what an older one left at a path. Within a run the lowest rank keeps the
    path, and a different file of rank N moves to `rank-N/`.
    """
    tree: dict[str, TaskOutput] = {}
    directories: dict[str, TaskOutput] = {}

    def parents(path: str) -> list[str]:
        return list(accumulate(path.split("/")[:-1], "{}/{}".format))

    def obstacle(path: str) -> TaskOutput | None:
        above = (tree[parent] for parent in parents(path) if parent in tree)
        file_above = next((entry for entry in above if not entry.directory), None)
        return tree.get(path) or directories.get(path) or file_above

    for output in sorted(outputs, key=lambda output: (-output.run, output.rank)):
        path = output.path
        if other := obstacle(path):
            is_same = (other.path, other.sha256, other.symlink) == (
                path,
                output.sha256,
                output.symlink,
            )
            if is_same or other.run > output.run or (output.directory and path in directories):
                continue
            path = f"rank-{output.rank}/{path}"
            while obstacle(path):
                path = f"_{path}"
        tree[path] = changed(output, path=path)
        for parent in parents(path):
            directories.setdefault(parent, output)
            tree.pop(parent, None)  # it is no longer an empty directory
    return [tree[path] for path in sorted(tree)]


class _OutputReader:
    """Reads outputs one after another; neighbours in a bundle share one stream."""

    def __init__(self, connection: Connection, task: Task) -> None:
        self._connection = connection
        self._task = task
        self._stream: AsyncGenerator[bytes, None] | None = None
        self._position = ("", 0, 0)
        self._buffer = b""

    async def read(self, output: TaskOutput) -> AsyncGenerator[bytes, None]:
        source = (output.stored_path, output.rank)
        if self._stream is None or self._position != (*source, output.stored_offset):
            await self.aclose()
            self._stream, self._buffer = _stream(self._connection, self._task, output), b""
        self._position = (*source, output.stored_offset + output.size)
        remaining = output.size
        while remaining and (data := self._buffer or await anext(self._stream, b"")):
            chunk, self._buffer = data[:remaining], data[remaining:]
            remaining -= len(chunk)
            yield chunk

    async def aclose(self) -> None:
        if self._stream is not None:
            await self._stream.aclose()


async def _stream(
    connection: Connection, task: Task, output: TaskOutput
) -> AsyncGenerator[bytes, None]:
    """Stream from the output's first byte to the end of its blob, resuming after a disconnect."""
    offset = output.stored_offset

    def reopen() -> AsyncGenerator[pb.ReadTaskOutputResponse, None]:
        request = pb.ReadTaskOutputRequest(
            name=str(task.name), path=output.stored_path, rank=output.rank, offset=offset
        )
        return connection.stream(TaskServiceStub, "ReadTaskOutput", request)

    async with aclosing(connection.resumable_stream(reopen)) as responses:
        async for response in responses:
            offset += len(response.data)
            yield response.data
