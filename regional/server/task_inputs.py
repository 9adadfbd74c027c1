"""Serve `task:` inputs to nodes: find an upstream task's outputs and copy them into this region."""

import asyncio
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Sequence,
)
from contextlib import aclosing
from functools import partial
from typing import Any, Protocol

from intertie.api.agent.v1 import input_service_pb2 as pb
from intertie.api.agent.v1.input_service_pb2_grpc import InputServiceServicer
from intertie.api.federation.v1.task_service_pb2 import ListProducersResponse, ProducerRuns
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.dependencies import INPUT_ROOT, select_output, split_task_uri, without_consumer
from intertie.model.federation_session import RunUpdate
from intertie.model.listings import check_listing
from intertie.model.manifest import MAX_BYTES, MAX_FILES
from intertie.model.outputs import merge_cost, merge_outputs, stored_roots
from intertie.model.spec import FileRef
from intertie.model.task import CheckpointOrigin, StoredFile
from intertie.rules.residency import Constraints, constraints_of
from intertie.tree.bundle import is_bundle, read_bundle_header
from intertie.wire.tasks import FILE_REF
from regional.adapters.pull import Puller, PullSource, ReadBlob
from regional.adapters.task_data import (
    INPUT,
    RESULTS,
    id_of,
)
from regional.domain.runs.run import RegionRun
from regional.server.secrets import Ranks
from serverlib.blobs.progress import progress_of
from serverlib.blobs.references import Reference
from serverlib.rpc.call import Context, caller
from serverlib.rpc.slices import Slices

FILES_PER_MESSAGE = 200
MAX_MERGE_BYTES = 256 << 20
"""Enough for 100,000 files with paths of 200 bytes that are 12 directories deep."""

LocalReport = Callable[[str, int], Awaitable[RunUpdate]]
"""Returns the report of a run of this region, given its task and number."""


class InputPeers(Protocol):
    """The federation and other regions. See `regional.adapters.peers`."""

    async def producers(self, run: RegionRun, name: str, token: str) -> ListProducersResponse:
        """Return one page of the runs that hold an upstream task's outputs."""
        ...

    async def report(self, run: RegionRun, origin: CheckpointOrigin) -> RunUpdate:
        """Return the report of one of those runs, which lists its outputs."""
        ...

    def reader(
        self, origin: CheckpointOrigin, consumer: str, constraints: Constraints, *, results: bool
    ) -> ReadBlob:
        """Return a function that reads the blobs of a run in another region."""
        ...


class _Output(FileRef, frozen=True, kw_only=True):
    """An entry of a producer's outputs. `stored` is its blob, or the bundle that contains it."""

    run: int
    rank: int
    origin: CheckpointOrigin
    stored: StoredFile
    is_undeclared: bool


class InputServicer(InputServiceServicer):
    """Implements InputService.

    Args:
        region: This region's ID.
        ranks: Finds the run that needs an input.
        local: Lists the outputs of this region's runs.
        peers: Asks the federation, and copies from other regions.
        puller: Writes to the region's store, from which the node then downloads the files.
        grant: Allows a node to download some blobs.
    """

    def __init__(
        self,
        region: str,
        ranks: Ranks,
        local: LocalReport,
        peers: InputPeers,
        puller: Puller,
        grant: Callable[[str, Iterable[str]], None] = lambda _node, _digests: None,
    ) -> None:
        self._region = region
        self._ranks = ranks
        self._local = local
        self._peers = peers
        self._blobs = puller.references.blobs
        self._puller = puller
        self._grant = grant

    async def ListInputFiles(
        self, request: pb.ListInputFilesRequest, context: Context
    ) -> AsyncIterator[pb.ListInputFilesResponse]:
        node = caller().name
        run = next((r for r in self._ranks(request.task, request.run) if r.node == node), None)
        if run is None:
            raise error(Reason.NOT_FOUND, f"Node {node} holds no such run.")
        try:
            async with aclosing(self._list_files(run, request.uri)) as responses:
                async for response in responses:
                    yield response
        except IntertieError as exc:
            if exc.entry.code not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
                raise
            # The node must tell an outage of the source from one of its own region.
            raise error(Reason.REGION_UNREACHABLE, exc.message) from exc

    async def _list_files(
        self, run: RegionRun, uri: str
    ) -> AsyncGenerator[pb.ListInputFilesResponse, None]:
        upstream, path = split_task_uri(uri)
        count = ready_bytes = 0
        async for producer, is_array in self._producers(run, without_consumer(upstream)):
            root = f"{INPUT_ROOT}/{producer.index}/{path}".rstrip("/") if is_array else INPUT_ROOT
            name = producer.display_name or producer.task
            tree = await self._outputs(run, producer)
            entries = await asyncio.to_thread(select_output, tree, path, root, name)
            if (count := count + len(entries)) > MAX_FILES:
                message = f"The input has more than {MAX_FILES} files."
                raise error(Reason.TOO_LARGE, message, remedy="Select fewer with task:NAME/PATH.")
            blobs = {e.stored.sha256: e for e in entries if isinstance(e, _Output) and e.is_file}
            for entry in blobs.values():
                progress = self._puller.progress(self._reference(run, entry.origin, entry.stored))
                copy = self._copy(run, name, entry.origin, entry.stored)
                async with aclosing(
                    progress_of(copy, partial(getattr, progress, "done_bytes"))
                ) as offsets:
                    async for offset in offsets:
                        yield pb.ListInputFilesResponse(ready_bytes=ready_bytes + offset)
                lists, sizes = stored_roots([entry.stored])
                self._grant(run.node, sizes or await self._blobs.of(run.project).tree(lists[0]))
                ready_bytes += entry.stored.size
                yield pb.ListInputFilesResponse(ready_bytes=ready_bytes, chunk_lists=lists)
            bundles = filter(is_bundle, (_file_ref(entry.stored) for entry in blobs.values()))
            yield pb.ListInputFilesResponse(bundles=map(FILE_REF.to_pb, bundles))
            for start in range(0, len(entries), FILES_PER_MESSAGE):
                part = map(_file_ref, entries[start : start + FILES_PER_MESSAGE])
                yield pb.ListInputFilesResponse(files=map(FILE_REF.to_pb, part))

    async def _producers(
        self, run: RegionRun, upstream: str
    ) -> AsyncIterator[tuple[ProducerRuns, bool]]:
        """Yield the upstream task, or each of its members, and whether it is an array."""
        name = f"projects/{run.project}/tasks/{upstream}"
        token = ""
        count = 0
        while True:
            try:
                page = await self._peers.producers(run, name, token)
            except IntertieError as exc:
                raise _deleted(name) if exc.reason is Reason.NOT_FOUND else exc from None
            for producer in page.producers:
                yield producer, page.array_size > 0
            count += len(page.producers)
            if not (token := page.next_page_token):
                break
        if count < page.array_size:
            raise _deleted(f"{page.array_size - count} members of {name}")

    async def _outputs(self, run: RegionRun, producer: ProducerRuns) -> dict[str, _Output]:
        """Return the same tree as `intertie task outputs`, by path."""
        name, outputs = producer.display_name or producer.task, list[_Output]()
        slices, cost = Slices(), 0
        for location in producer.runs:
            origin = CheckpointOrigin(task=producer.task, run=location.n, region=location.region)
            report = await self._report(run, name, origin)
            if location.listing_sha256:
                check_listing(report, location.listing_sha256, origin.region)
            _check_size(report.outputs, producer, origin)
            for stored in report.outputs:
                if stored.is_saved and location.is_continued:
                    continue
                entries: Sequence[FileRef] = [_file_ref(stored)]
                if is_bundle(entries[0]):
                    await self._copy(run, name, origin, stored)
                    stream = self._blobs.of(run.project).read(stored.sha256)
                    entries, _ = await read_bundle_header(stream, stored.path, stored.sha256)
                where = {"run": origin.run, "rank": stored.rank, "origin": origin, "stored": stored}
                for entry in entries:
                    outputs.append(
                        _Output(**_fields(entry) | where, is_undeclared=stored.is_undeclared)
                    )
                    cost += merge_cost(entry.path)
                    await slices.pause()
                if len(outputs) > 2 * MAX_FILES:  # A task can write bundles of its own making.
                    raise error(Reason.TOO_LARGE, f"{name} has over {2 * MAX_FILES} output files.")
        if cost > MAX_MERGE_BYTES:
            message = f"{name} has too many output files in deeply nested directories."
            raise error(Reason.TOO_LARGE, message, remedy="Pack them into an archive.")
        return await asyncio.to_thread(merge_outputs, outputs)

    async def _report(self, run: RegionRun, name: str, origin: CheckpointOrigin) -> RunUpdate:
        try:
            if origin.region == self._region:
                return await self._local(origin.task, origin.run)
            return await self._peers.report(run, origin)
        except IntertieError as exc:
            raise _deleted(name) if exc.reason is Reason.NOT_FOUND else exc from None

    def _reference(self, run: RegionRun, origin: CheckpointOrigin, file: StoredFile) -> Reference:
        """The upstream task owns it, so its readers share it. After an hour it becomes a cache."""
        name = f"{RESULTS}{origin.run}{INPUT}{file.sha256}"
        return self._puller.references.new(run.project, id_of(origin.task), name)

    async def _copy(
        self, run: RegionRun, name: str, origin: CheckpointOrigin, file: StoredFile
    ) -> None:
        trees, sizes = stored_roots([file])
        if origin.region != self._region:
            read = self._peers.reader(origin, run.task, constraints_of(run.spec), results=True)
            reference = changed(self._reference(run, origin, file), trees=(trees,))
            await self._puller.pull(
                reference, PullSource(read=read, blobs=sizes, tasks=[reference.owner])
            )
        elif not (await self._blobs.of(run.project).stat([*trees, *sizes]))[0].exists:
            raise _deleted(name)


def _check_size(
    listing: Sequence[StoredFile], producer: ProducerRuns, origin: CheckpointOrigin
) -> None:
    """Refuse to store more than the upstream task can have written."""
    blobs = {(file.sha256, file.size) for file in listing}
    headers = MAX_BYTES * sum(is_bundle(_file_ref(file)) for file in listing)
    content_bytes = sum(size for _, size in blobs) - headers
    if producer.max_run_bytes and content_bytes > producer.max_run_bytes:
        raise error(
            Reason.TOO_LARGE,
            f"{origin.region} lists more outputs of {origin.task} than its resources.disk allows.",
            remedy="Report this to the operator of that region.",
        )


def _fields(entry: FileRef | StoredFile) -> dict[str, Any]:
    return {name: getattr(entry, name) for name in FileRef.__struct_fields__}


def _file_ref(entry: FileRef | StoredFile) -> FileRef:
    return FileRef(**_fields(entry))


def _deleted(name: str) -> IntertieError:
    message = f"The outputs of {name} have expired or were deleted."
    return error(Reason.NOT_FOUND, message, remedy="Submit the upstream task and this task again.")
