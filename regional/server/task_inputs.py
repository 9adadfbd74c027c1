"""Serve `task:` inputs to nodes: find an upstream task's outputs and copy them into this region."""

import asyncio
import hashlib
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Iterable,
)
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Protocol

from intertie.api.agent.v1 import input_service_pb2 as pb
from intertie.api.agent.v1.input_service_pb2_grpc import InputServiceServicer
from intertie.api.federation.v1.task_service_pb2 import (
    ListProducersResponse,
    ProducerRuns,
    RunLocation,
)
from intertie.errors import IntertieError, Reason, error
from intertie.model.dependencies import INPUT_ROOT, select_output, split_task_uri, without_consumer
from intertie.model.listings import check_listing
from intertie.model.manifest import MAX_FILES
from intertie.model.outputs import TaskOutput, merge_outputs
from intertie.model.run_update import RunUpdate
from intertie.model.task import CheckpointOrigin
from intertie.rules.residency import Constraints, constraints_of
from intertie.tree.outputs import ListingBudget, list_tree
from intertie.wire.tasks import EXTENT, FILE_REF
from regional.domain.runs.run import RegionRank
from regional.server.secrets import Ranks
from regional.storage.pull import Puller, PullSource
from regional.storage.task_data import (
    INPUT,
    RESULTS,
    id_of,
)
from serverlib.blobs.progress import progress_of
from serverlib.rpc.call import Context, caller

FILES_PER_MESSAGE = 200
MAX_LISTING_BYTES = 384 << 20
"""Enough for 100,000 files with paths of 200 bytes that are 12 directories deep."""


class LocalResults(Protocol):
    """The runs whose results this region has. See `regional.adapters.run_reader`."""

    async def report(self, task: str, n: int) -> RunUpdate:
        """Return the report of a run, which lists its outputs."""
        ...

    def result(self, task: str, n: int, sha256: str, offset: int) -> AsyncGenerator[bytes]:
        """Stream a blob of its results."""
        ...


class InputPeers(Protocol):
    """The federation and other regions. See `regional.storage.peers`."""

    async def producers(self, run: RegionRank, name: str, token: str) -> ListProducersResponse:
        """Return one page of the runs that hold an upstream task's outputs."""
        ...

    async def report(self, run: RegionRank, origin: CheckpointOrigin) -> RunUpdate:
        """Return the report of one of those runs, which lists its outputs."""
        ...

    def source(
        self, origin: CheckpointOrigin, consumer: str, constraints: Constraints, *, results: bool
    ) -> PullSource:
        """Return the source of the blobs of a run in another region."""
        ...


class InputServicer(InputServiceServicer):
    """Implements InputService.

    Args:
        region: This region's ID in its own federation.
        ranks: Finds the run that needs an input.
        local: Reads the outputs of this region's runs.
        peers: Returns the client of a project's federation and of its other regions.
        puller: Writes to the region's store, from which the node then downloads the files.
        grant: Allows a node to download some blobs.
    """

    def __init__(
        self,
        region: str,
        ranks: Ranks,
        local: LocalResults,
        peers: Callable[[str], InputPeers],
        puller: Puller,
        grant: Callable[[str, Iterable[str]], None] = lambda _node, _digests: None,
    ) -> None:
        self._region = region
        self._ranks = ranks
        self._local = local
        self._peers = peers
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
        self, run: RegionRank, uri: str
    ) -> AsyncGenerator[pb.ListInputFilesResponse]:
        upstream, path = split_task_uri(uri)
        count = ready_bytes = 0
        sent: set[tuple[str, int]] = set()
        async for producer, is_array in self._producers(run, without_consumer(upstream)):
            root = f"{INPUT_ROOT}/{producer.index}/{path}".rstrip("/") if is_array else INPUT_ROOT
            name = producer.display_name or producer.task
            try:
                tree = await self._outputs(run, producer)
            except IntertieError as exc:
                raise _deleted(name) if exc.reason is Reason.NOT_FOUND else exc from None
            entries = await asyncio.to_thread(select_output, tree, path, root, name)
            if (count := count + len(entries)) > MAX_FILES:
                message = f"The input has more than {MAX_FILES} files."
                raise error(Reason.TOO_LARGE, message, remedy="Select fewer with task:NAME/PATH.")
            files: list[TaskOutput] = []
            for entry in entries:
                if isinstance(entry, TaskOutput) and (entry.sha256, entry.size) not in sent:
                    sent.add((entry.sha256, entry.size))
                    files.append(entry)
            for location in producer.runs:
                blobs = {e.sha256: e.size for f in files if f.run == location.n for e in f.extents}
                if blobs and location.region != run.region_id(self._region):
                    async with aclosing(self._pull(run, producer, location, blobs)) as offsets:
                        async for offset in offsets:
                            yield pb.ListInputFilesResponse(ready_bytes=ready_bytes + offset)
                self._grant(run.node, blobs)
                ready_bytes += sum(blobs.values())
            extents = [extent for file in files for extent in file.extents]
            for start in range(0, max(len(entries), len(extents)), FILES_PER_MESSAGE):
                part = slice(start, start + FILES_PER_MESSAGE)
                yield pb.ListInputFilesResponse(
                    files=map(FILE_REF.to_pb, entries[part]),
                    extents=map(EXTENT.to_pb, extents[part]),
                    ready_bytes=ready_bytes,
                )

    async def _producers(
        self, run: RegionRank, upstream: str
    ) -> AsyncIterator[tuple[ProducerRuns, bool]]:
        """Yield the upstream task, or each of its members, and whether it is an array."""
        name = f"projects/{run.project}/tasks/{upstream}"
        token = ""
        count = 0
        while True:
            try:
                page = await self._peers(run.project).producers(run, name, token)
            except IntertieError as exc:
                raise _deleted(name) if exc.reason is Reason.NOT_FOUND else exc from None
            for producer in page.producers:
                yield producer, page.array_size > 0
            count += len(page.producers)
            if not (token := page.next_page_token):
                break
        if count < page.array_size:
            raise _deleted(f"{page.array_size - count} members of {name}")

    async def _outputs(self, run: RegionRank, producer: ProducerRuns) -> dict[str, TaskOutput]:
        """Return the same tree as `intertie task outputs`, by path."""
        outputs, budget = list[TaskOutput](), ListingBudget(MAX_LISTING_BYTES)
        for location in producer.runs:
            origin = _origin(producer, location)
            if origin.region == run.region_id(self._region):
                report = await self._local.report(origin.task, origin.run)
            else:
                report = await self._peers(run.project).report(run, origin)
            if location.listing_sha256:
                check_listing(report, location.listing_sha256, origin.region)
            read = partial(self._read, run, origin)
            for tree in report.outputs:
                if not (tree.is_saved and location.is_continued):
                    outputs += await list_tree(tree, origin.run, read, budget, is_continued=False)
        return await asyncio.to_thread(merge_outputs, outputs)

    def _read(
        self, run: RegionRank, origin: CheckpointOrigin, sha256: str, offset: int, _size: int = 0
    ) -> AsyncGenerator[bytes]:
        if origin.region == run.region_id(self._region):
            return self._local.result(origin.task, origin.run, sha256, offset)
        source = self._peers(run.project).source(
            origin, run.task, constraints_of(run.spec), results=True
        )
        return source.read(sha256, offset)

    def _pull(
        self, run: RegionRank, producer: ProducerRuns, location: RunLocation, blobs: dict[str, int]
    ) -> AsyncGenerator[int]:
        """Copy some blobs of a run from another region, and yield how many bytes have arrived."""
        origin = _origin(producer, location)
        if 0 < producer.max_run_bytes < sum(blobs.values()):
            raise error(
                Reason.TOO_LARGE,
                f"{origin.region} lists more outputs of {origin.task} than its resources.disk "
                "allows.",
                remedy="Report this to the operator of that region.",
            )
        # The upstream task owns them, so its readers share them. After an hour they become a cache.
        selection = hashlib.sha256("".join(blobs).encode()).hexdigest()
        name = f"{RESULTS}{origin.run}{INPUT}{selection}"
        reference = self._puller.references.new(run.project, id_of(origin.task), name)
        source = self._peers(run.project).source(
            origin, run.task, constraints_of(run.spec), results=True
        )
        source = replace(source, blobs=blobs, tasks=[reference.owner])
        progress = self._puller.progress(reference)
        return progress_of(self._puller.pull(reference, source), lambda: progress.done_bytes)


def _origin(producer: ProducerRuns, location: RunLocation) -> CheckpointOrigin:
    return CheckpointOrigin(task=producer.task, run=location.n, region=location.region)


def _deleted(name: str) -> IntertieError:
    message = f"The outputs of {name} have expired or were deleted."
    return error(Reason.NOT_FOUND, message, remedy="Submit the upstream task and this task again.")
