"""Serve outputs as single files, in the same way at the federation and at gateways (ADR 43)."""

import asyncio
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Protocol
from weakref import WeakValueDictionary

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.names import project_of
from intertie.model.outputs import BUNDLE_PREFIX, TaskOutput, merge_outputs
from intertie.model.task import StoredFile
from intertie.tree.outputs import ListingBudget, expand_bundle, stored_output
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

    async def stored(self, run: int) -> Sequence[StoredFile]:
        """Return the files and bundles of a run."""
        ...

    def read(
        self, run: int, rank: int, path: str, offset: int, size: int = 0
    ) -> AsyncGenerator[bytes, None]:
        """Stream a stored file or bundle. The caller needs only `size` bytes, unless that is 0."""
        ...

    def read_blob(
        self, run: int, sha256: str, offset: int, size: int = 0
    ) -> AsyncGenerator[bytes, None]:
        """Like `read`, for any blob of a run's results."""
        ...


class OutputFiles:
    """Implements ListTaskOutputs and ReadTaskOutput, and caches the contents of bundles."""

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
        bound = (request.parent, f"{request.run} {request.all_runs} {request.as_stored}")
        after = self._tokens.open_page("outputs", bound, request.page_token)
        runs = await source.runs(request.run, all_runs=request.all_runs or request.as_stored)
        if request.as_stored:
            outputs = sorted(await _stored(source, runs), key=_position)
        else:
            merge = not (request.run or request.all_runs)
            outputs = await self._files(source, request.parent, runs, merge=merge)
        start = bisect_right(outputs, after, key=_position)
        size = min(request.page_size or MAX_PAGE, MAX_PAGE)
        page = take_batch(map(TASK_OUTPUT.to_pb, outputs[start : start + size]))
        end = start + len(page)
        more = _position(outputs[end - 1]) if end < len(outputs) else ""
        token = self._tokens.seal_page("outputs", bound, more)
        return pb.ListTaskOutputsResponse(outputs=page, next_page_token=token)

    async def read(
        self, source: OutputSource, request: pb.ReadTaskOutputRequest
    ) -> AsyncGenerator[pb.ReadTaskOutputResponse, None]:
        """Stream one file, wherever it is stored, or a whole bundle."""
        if not (request.path or request.sha256):
            raise invalid("path", "is required")
        if (offset := request.offset) < 0:
            raise invalid("offset", "must not be negative")
        if request.sha256:
            check_digests([request.sha256])
            async with aclosing(source.read_blob(request.run, request.sha256, offset)) as stream:
                async for data in stream:
                    yield pb.ReadTaskOutputResponse(data=data, offset=offset)
                    offset += len(data)
            return
        if request.run:  # A path that is stored under its own name needs no listing.
            try:
                stream = source.read(request.run, request.rank, request.path, offset)
                async with aclosing(stream):
                    async for data in stream:
                        yield pb.ReadTaskOutputResponse(data=data, offset=offset)
                        offset += len(data)
                return
            except IntertieError as exc:
                if exc.reason is not Reason.NOT_FOUND or request.path.startswith(BUNDLE_PREFIX):
                    raise
        file = await self._find(source, request)
        if offset > file.size:
            raise invalid("offset", f"{offset} is not between 0 and {file.size}")
        start = file.stored_offset + offset
        stream = source.read(file.run, file.rank, file.stored_path, start, file.size - offset)
        async with aclosing(stream):
            while offset < file.size:
                if not (data := (await anext(stream, b""))[: file.size - offset]):
                    raise error(Reason.DIGEST_MISMATCH, f"{file.path!r} is shorter than listed.")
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
        stored = [each for each in await _stored(source, runs) if not (merge and each.is_continued)]
        key = (task, merge, *stored)
        # The lock bounds the memory that one project's listings take while they are built.
        async with self._locks.setdefault(project_of(task), asyncio.Lock()):
            if key not in self._cache:
                budget = ListingBudget(MAX_CACHED_BYTES)
                budget.spend_on(task)
                files = await _expanded(source, stored, budget)
                self._cache[key] = await asyncio.to_thread(_sorted, files, merge), budget.spent
                self._cached_bytes += budget.spent
            self._cache.move_to_end(key)
            while self._cached_bytes > MAX_CACHED_BYTES:
                _, (_, size) = self._cache.popitem(last=False)
                self._cached_bytes -= size
            return self._cache[key][0]


async def _stored(source: OutputSource, runs: Sequence[pb.RunLocation]) -> list[TaskOutput]:
    return [
        stored_output(file, run.n, is_continued=run.is_continued)
        for run in runs
        for file in await source.stored(run.n)
    ]


async def _expanded(
    source: OutputSource, stored: Sequence[TaskOutput], budget: ListingBudget
) -> list[TaskOutput]:
    files = []
    for output in stored:
        budget.spend_on(output.path + output.symlink)
        if output.path.startswith(BUNDLE_PREFIX):
            stream = source.read(output.run, output.rank, output.path, 0)
            files += await expand_bundle(output, stream, budget)
        else:
            files.append(output)
    return files


def _sorted(files: Sequence[TaskOutput], merge: bool) -> list[TaskOutput]:
    return sorted(merge_outputs(files).values() if merge else files, key=_position)


def _position(output: TaskOutput) -> str:
    return f"{output.path}\0{output.rank:04d}{output.run:010d}"
