"""List and download the outputs of an array's members, with one call for each region."""

import logging
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import NamedTuple, TypeVar

from intertie.base.background import in_order_of_stream
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.manifest import tree_size
from intertie.model.member_outputs import MAX_MEMBER_BYTES, MAX_MEMBER_FILES, MemberRead
from intertie.model.outputs import TaskOutput
from intertie.model.result_runs import result_runs
from intertie.model.spec import FileRef
from intertie.model.task import Task
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.download import counting_progress
from intertie.sdk.calls.outputs import (
    list_outputs,
    max_output_bytes,
    output_contents,
    output_patterns,
    stream_of,
)
from intertie.sdk.calls.payloads import read_spec
from intertie.sdk.calls.prefetch import NOTHING, Prefetched, prefetch
from intertie.sdk.calls.upload import OnProgress
from intertie.sdk.connection import Connection
from intertie.tree.contents import TreeContents
from intertie.tree.download import check_download_size, download_tree
from intertie.tree.paths import local_name

MAX_CONCURRENT = 8
"""The members of one region for which calls of their own can be under way."""

T = TypeVar("T")
_log = logging.getLogger("intertie.files")


async def map_listings(
    connection: Connection,
    array: Task,
    members: Sequence[Task],
    read: Callable[[Task, Prefetched], Awaitable[T]],
    *,
    with_metrics: bool = False,
) -> dict[int, T]:
    """Call `read` for each member that has outputs, and return its results by index."""
    by_region = defaultdict[str, dict[int, Task]](dict)
    for member in members:
        if runs := result_runs(member):
            # A stored result that combines several runs has no single region.
            by_region[runs[0].stored_at if len(runs) == 1 else ""][member.index] = member
    results: dict[int, T] = {}

    async def read_one(member: Task, prefetched: Prefetched) -> None:
        results[member.index] = await read(member, prefetched)

    async def jobs(region: str) -> AsyncGenerator[Awaitable[None], None]:
        own = [member for _, member in sorted(by_region[region].items())]
        reads = [MemberRead(index=each.index, run=result_runs(each)[0].n) for each in own]
        arrivals = prefetch(connection, array, region, reads, with_metrics=with_metrics)
        async with aclosing(arrivals):
            for member in own:
                yield read_one(member, await anext(arrivals) if region else NOTHING)

    async def read_region(region: str) -> None:
        async with aclosing(in_order_of_stream(jobs(region), MAX_CONCURRENT)) as done:
            async for _ in done:
                pass

    await run_concurrently(map(read_region, by_region))
    return results


async def _with_payload(connection: Connection, array: Task, members: Sequence[Task]) -> list[Task]:
    """Give members the payload of their array, so that it is read only once."""
    if array.payload is None or not members:
        return list(members)
    spec = await read_spec(connection, array)
    return [changed(each, spec=spec) if each.spec == array.spec else each for each in members]


async def list_array_outputs(
    connection: Connection, array: Task, members: Sequence[Task]
) -> list[TaskOutput]:
    """Return the outputs of some members, each below a directory that is named by its index."""

    async def read(member: Task, prefetched: Prefetched) -> list[TaskOutput]:
        return await list_outputs(connection, member, prefetched=prefetched)

    members = await _with_payload(connection, array, [m for m in members if result_runs(m)])
    listings = await map_listings(connection, array, members, read)
    return [
        changed(output, path=f"{index}/{output.path}")
        for index in sorted(listings)
        for output in listings[index]
    ]


def index_of_output(output: FileRef) -> int:
    """Return the member of an entry of `list_array_outputs`. Raises NOT_FOUND."""
    name = output.path.partition("/")[0]
    if not (name.isascii() and name.isdigit()):
        raise error(Reason.NOT_FOUND, f"{output.path[:200]!r} is in no member's directory.")
    return int(name)


async def download_array_outputs(
    connection: Connection,
    array: Task,
    members: Mapping[int, Task],
    outputs: Sequence[TaskOutput],
    directory: Path,
    on_progress: OnProgress | None,
    *,
    force: bool,
) -> list[Path]:
    """Write entries of `list_array_outputs` as one tree. `members` has their tasks, by index."""
    by_member = defaultdict[int, list[TaskOutput]](list)
    for output in outputs:
        index = index_of_output(output)
        hardlink = output.hardlink and f"{index}/{output.hardlink}"
        by_member[index].append(changed(output, hardlink=hardlink) if hardlink else output)
    for index, own in by_member.items():
        check_download_size(tree_size(own), max_output_bytes(members[index], own))

    entries = [
        output
        for index in sorted(by_member, key=lambda index: (_region_of(members[index]), index))
        for output in sorted(by_member[index], key=_first_blob)
    ]
    async with aclosing(_ArrayFiles(connection, array, members)) as files:
        warnings = await download_tree(
            directory,
            entries,
            counting_progress(files.read, tree_size(entries), on_progress),
            force=force,
            declared=await output_patterns(connection, array) if entries else (),
            on_plan=files.expect,
        )
    for warning in warnings:
        _log.warning("%s", warning)
    return [directory / local_name(output.path) for output in outputs]


def _region_of(member: Task) -> str:
    """Return the region to ask first. It has all outputs, unless a result combines several runs."""
    runs = result_runs(member)
    return runs[-1].stored_at if runs else member.region


def _first_blob(output: TaskOutput) -> str:
    """In this order, each bundle is fetched once."""
    return output.extents[0].sha256 if output.extents else ""


class _MemberFiles(NamedTuple):
    """The files of a member that are in memory, by their SHA-256, and a reader for the others."""

    member: int
    loaded: Mapping[str, bytes]
    others: TreeContents


class _ArrayFiles:
    """Reads files in the order that `expect` has announced, a few members ahead of the writer."""

    def __init__(self, connection: Connection, array: Task, members: Mapping[int, Task]) -> None:
        self._connection = connection
        self._array = array
        self._members = members
        self._needed = defaultdict[int, list[TaskOutput]](list)
        self._loads = in_order_of_stream(self._jobs(), MAX_CONCURRENT)
        self._current = _MemberFiles(-1, {}, TreeContents())

    def expect(self, files: Sequence[FileRef]) -> None:
        for file in files:
            assert isinstance(file, TaskOutput), "a download keeps the class of its entries"
            if file.size:
                self._needed[index_of_output(file)].append(file)

    def read(self, entry: FileRef, offset: int) -> AsyncGenerator[bytes, None]:
        return self._read(index_of_output(entry), entry, offset)

    async def aclose(self) -> None:
        await self._loads.aclose()

    async def _read(self, index: int, entry: FileRef, offset: int) -> AsyncGenerator[bytes, None]:
        while self._current.member != index:
            self._current = await anext(self._loads)
        if entry.sha256 in self._current.loaded:
            stream = stream_of(self._current.loaded[entry.sha256][offset:])
        else:
            stream = self._current.others.read(entry, offset)
        async with aclosing(stream):
            async for data in stream:
                yield data

    async def _jobs(self) -> AsyncGenerator[Awaitable[_MemberFiles], None]:
        by_region = defaultdict[str, list[MemberRead]](list)
        for index, files in self._needed.items():
            read = MemberRead(index=index, run=files[0].run, files=_small_digests(files))
            by_region[_region_of(self._members[index])].append(read)
        for region, reads in by_region.items():
            small = [read for read in reads if read.files]
            async with aclosing(prefetch(self._connection, self._array, region, small)) as arrivals:
                for read in reads:
                    yield self._load(read.index, await anext(arrivals) if read.files else NOTHING)

    async def _load(self, index: int, prefetched: Prefetched) -> _MemberFiles:
        """Also read the member's other files, if all of them fit into a little memory."""
        loaded = dict(prefetched.contents)
        missing = [file for file in self._needed[index] if file.sha256 not in loaded]
        others = output_contents(self._connection, self._members[index], missing)
        if sum(file.size for file in missing) <= CHUNK_BYTES:
            for file in missing:
                loaded[file.sha256] = b"".join([data async for data in others.read(file)])
        return _MemberFiles(index, loaded, others)


def _small_digests(files: Sequence[TaskOutput]) -> tuple[str, ...]:
    """Many small files are quicker to read with their bundle, so then name none."""
    sizes = {file.sha256: file.size for file in files if file.size <= MAX_MEMBER_BYTES}
    if len(sizes) > MAX_MEMBER_FILES or sum(sizes.values()) > MAX_MEMBER_BYTES:
        return ()
    return tuple(sizes)
