"""Serve outputs as single files, in the same way at the federation and at gateways (ADR 43)."""

import asyncio
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from functools import partial
from typing import Protocol
from weakref import WeakValueDictionary

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.model.names import project_of
from intertie.model.outputs import TaskOutput, merge_outputs
from intertie.model.task import OutputTree
from intertie.tree.outputs import (
    ListingBudget,
    list_tree,
    stream_output,
)
from intertie.wire.tasks import TASK_OUTPUT
from serverlib.blobs.store import check_digests
from serverlib.rpc.outbox import take_batch
from serverlib.wire.tokens import Tokens

MAX_PAGE = 1_000
MAX_CACHED_BYTES = 128 << 20
"""For all listings together, and so also for one. 100,000 files take about 80 MiB."""


class OutputSource(Protocol):
    """The stored outputs of one task. Its methods check that the caller may read them."""

    async def runs(self, n: int, *, all_runs: bool) -> Sequence[pb.RunLocation]:
        """Return the runs that this server can read, of those that ListRunLocations selects."""
        ...

    async def stored(self, run: int) -> Sequence[OutputTree]:
        """Return the trees of a run."""
        ...

    def read_blob(self, run: int, sha256: str, offset: int, size: int = 0) -> AsyncGenerator[bytes]:
        """Stream a blob of a run. The caller needs only `size` bytes, unless that is 0."""
        ...


class OutputFiles:
    """Implements ListTaskOutputs and ReadTaskOutput, and caches the listings."""

    def __init__(self, tokens: Tokens) -> None:
        self._tokens = tokens
        self._cache: OrderedDict[object, tuple[list[TaskOutput], int]] = OrderedDict()
        self._cached_bytes = 0
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def page(
        self, source: OutputSource, request: pb.ListTaskOutputsRequest
    ) -> pb.ListTaskOutputsResponse:
        """Return one page of outputs, sorted by path, rank and run."""
        if request.page_size < 0:
            raise invalid("page_size", "must not be negative")
        bound = (request.parent, f"{request.run} {request.all_runs}")
        after = self._tokens.open_page("outputs", bound, request.page_token)
        runs = await source.runs(request.run, all_runs=request.all_runs)
        merge = not (request.run or request.all_runs)
        outputs = await self._files(source, request.parent, runs, merge=merge)
        start = bisect_right(outputs, after, key=_position)
        size = min(request.page_size or MAX_PAGE, MAX_PAGE)
        page = take_batch(map(_to_pb, outputs[start : start + size]))
        end = start + len(page)
        more = _position(outputs[end - 1]) if end < len(outputs) else ""
        token = self._tokens.seal_page("outputs", bound, more)
        return pb.ListTaskOutputsResponse(outputs=page, next_page_token=token)

    async def read(
        self, source: OutputSource, request: pb.ReadTaskOutputRequest
    ) -> AsyncGenerator[pb.ReadTaskOutputResponse]:
        """Stream one file, or one blob."""
        if not (request.path or request.sha256):
            raise invalid("path", "is required")
        if (offset := request.offset) < 0:
            raise invalid("offset", "must not be negative")
        if request.sha256:
            check_digests([request.sha256])
            stream = source.read_blob(request.run, request.sha256, offset)
        else:
            file = await self._find(source, request)
            if offset > file.size:
                raise invalid("offset", f"{offset} is not between 0 and {file.size}")
            stream = stream_output(file, offset, partial(source.read_blob, file.run))
        async with aclosing(stream):
            async for data in stream:
                yield pb.ReadTaskOutputResponse(data=data, offset=offset)
                offset += len(data)

    async def _find(self, source: OutputSource, request: pb.ReadTaskOutputRequest) -> TaskOutput:
        n = request.run
        runs = [pb.RunLocation(n=n)] if n else await source.runs(0, all_runs=False)
        files = await self._files(source, request.name, runs, merge=not n)
        wanted = (request.path, request.rank)
        index = bisect_left(files, wanted, key=lambda file: (file.path, file.rank))
        if index == len(files) or (files[index].path, files[index].rank) != wanted:
            raise error(
                Reason.NOT_FOUND,
                f"{request.name} has no output {request.path[:200]!r} here.",
                remedy="List its outputs, and give the path, rank and run of one.",
            )
        return files[index]

    async def _files(
        self, source: OutputSource, task: str, runs: Sequence[pb.RunLocation], *, merge: bool
    ) -> list[TaskOutput]:
        """Return sorted single files. `merge` leaves out what a later run has replaced."""
        stored = [
            (run.n, run.is_continued, tree)
            for run in runs
            for tree in await source.stored(run.n)
            if not (merge and run.is_continued and tree.is_saved)
        ]
        key = (task, merge, *stored)
        # The lock bounds the memory that one project's listings take while they are built.
        async with self._locks.setdefault(project_of(task), asyncio.Lock()):
            if key not in self._cache:
                budget = ListingBudget(MAX_CACHED_BYTES)
                budget.spend_on(task)
                files = []
                for n, is_continued, tree in stored:
                    read = partial(source.read_blob, n)
                    files += await list_tree(tree, n, read, budget, is_continued=is_continued)
                self._cache[key] = await asyncio.to_thread(_sorted, files, merge), budget.spent
                self._cached_bytes += budget.spent
            self._cache.move_to_end(key)
            while self._cached_bytes > MAX_CACHED_BYTES:
                _, (_, size) = self._cache.popitem(last=False)
                self._cached_bytes -= size
            return self._cache[key][0]


def _to_pb(output: TaskOutput) -> pb.TaskOutput:
    """The chunks of one file could exceed the size of a message."""
    return TASK_OUTPUT.to_pb(changed(output, extents=()) if len(output.extents) > 1 else output)


def _sorted(files: Sequence[TaskOutput], merge: bool) -> list[TaskOutput]:
    return sorted(merge_outputs(files).values() if merge else files, key=_position)


def _position(output: TaskOutput) -> str:
    return f"{output.path}\0{output.rank:04d}{output.run:010d}"
