"""Ask the region for the files of a `task:` input."""

import asyncio
import math

import grpc.aio

from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.node_disk.progress import TransferMeter, report_received
from edge_agent.node_disk.steps import StagingContext
from intertie.api.agent.v1.input_service_pb2 import ListInputFilesRequest
from intertie.base.values import changed
from intertie.errors import CallerError, Reason, error
from intertie.model.chunks import Extent
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.spec import FileRef
from intertie.wire.tasks import EXTENT, FILE_REF
from serverlib.model.evidence import Evidence

RETRY_S = 2.0
MAX_RETRIES = 300
"""Attempts without progress. The run holds its resources while it waits, so it gives up in time."""
MAX_UNREACHABLE_S = 15.0
"""After this long without the source, the run ends. Its task then waits without devices."""


async def list_input_files(
    connection: RegionConnection, run: StagingContext, field: str, uri: str
) -> tuple[list[FileRef], list[Extent]]:
    """Return the entries of an input, and the extents of each distinct content in their order.

    Raises:
        IntertieError: The output does not exist, may not come here, or stays unreachable. If its
            region is unreachable, the metadata has the key `Evidence.INPUT`.
    """
    request = ListInputFilesRequest(task=run.command.task, run=run.command.run, uri=uri)
    retries = ready_bytes = 0
    give_up_s = math.inf
    meter = TransferMeter(field)
    run.progress(StagingProgress(ProgressStep.FETCHING, field))
    while True:
        files: list[FileRef] = []
        extents: list[Extent] = []
        try:
            async for part in connection.input_stub().ListInputFiles(request):
                files += map(FILE_REF.from_pb, part.files)
                extents += map(EXTENT.from_pb, part.extents)
                if part.ready_bytes > ready_bytes:
                    ready_bytes = part.ready_bytes
                    retries = 0
                    give_up_s = math.inf
                    report_received()
                    run.progress(changed(meter(ready_bytes, 0), step=ProgressStep.FETCHING))
            # The rest of staging is billed, also if no data has arrived since an outage.
            run.progress(StagingProgress(ProgressStep.FETCHING, field, ready_bytes))
            return files, extents
        except grpc.aio.AioRpcError as failure:
            exc = connection.to_error(failure)
        retries += 1
        if (isinstance(exc, CallerError) and not exc.retry_after_ms) or retries > MAX_RETRIES:
            raise error(exc.reason, f"{field}: {exc.message}", remedy=exc.remedy)
        step = ProgressStep.WAITING_FOR_REGION
        if exc.reason is Reason.REGION_UNREACHABLE:
            step = ProgressStep.WAITING_FOR_INPUT
            now_s = asyncio.get_running_loop().time()
            give_up_s = min(give_up_s, now_s + MAX_UNREACHABLE_S)
            if now_s >= give_up_s:
                raise error(exc.reason, f"{field}: {exc.message}", metadata={Evidence.INPUT: field})
        run.progress(StagingProgress(step, field, detail=exc.reason))
        await asyncio.sleep(RETRY_S)
