"""Ask the region for the files of a `task:` input."""

import asyncio

import grpc.aio

from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.run_files.progress import report_received
from edge_agent.run_files.steps import StagingContext
from intertie.api.agent.v1.input_service_pb2 import ListInputFilesRequest
from intertie.errors import CallerError, error
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.spec import FileRef
from intertie.wire.tasks import FILE_REF

RETRY_S = 2.0
MAX_RETRIES = 300
"""Attempts without progress. The run holds its resources while it waits, so it gives up in time."""


async def list_input_files(
    connection: RegionConnection, run: StagingContext, field: str, uri: str
) -> tuple[list[FileRef], list[FileRef], list[str]]:
    """Return the entries of an input, and the bundles and chunk lists for some of their content.

    Raises:
        IntertieError: The output does not exist, may not come here, or stays unreachable.
    """
    request = ListInputFilesRequest(task=run.command.task, run=run.command.run, uri=uri)
    retries = ready_bytes = 0
    while True:
        files: list[FileRef] = []
        bundles: list[FileRef] = []
        chunk_lists: list[str] = []
        run.progress(StagingProgress(ProgressStep.FETCHING, field))
        try:
            async for part in connection.input_stub().ListInputFiles(request):
                files += map(FILE_REF.from_pb, part.files)
                bundles += map(FILE_REF.from_pb, part.bundles)
                chunk_lists += part.chunk_lists
                if part.ready_bytes > ready_bytes:
                    ready_bytes = part.ready_bytes
                    retries = 0
                    report_received()
                    run.progress(StagingProgress(ProgressStep.FETCHING, field, ready_bytes))
            return files, bundles, chunk_lists
        except grpc.aio.AioRpcError as failure:
            exc = connection.to_error(failure)
        retries += 1
        if (isinstance(exc, CallerError) and not exc.retry_after_ms) or retries > MAX_RETRIES:
            raise error(exc.reason, f"{field}: {exc.message}", remedy=exc.remedy)
        run.progress(StagingProgress(ProgressStep.WAITING_FOR_REGION, field, detail=exc.reason))
        await asyncio.sleep(RETRY_S)
