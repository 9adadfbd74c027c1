"""Collect the storage reports of the federation and its regions."""

import asyncio

from google.protobuf.message import DecodeError

from federation.server.projects import resource_id
from federation.server.region.conditions import GONE
from federation.server.services import ServiceDeps
from intertie.api.federation.v1 import status_service_pb2 as pb
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.names import TaskName
from intertie.model.storage import STORAGE_STREAM, StorageReport
from intertie.wire.status import STORAGE
from serverlib.blobs.usage import storage_report
from serverlib.model.federation_session import ReadBytes
from serverlib.rpc.call import caller

_REQUEST = ReadBytes(
    id=0, task="", run=0, rank=0, stream=STORAGE_STREAM, offset=0, limit=1 << 20, wait_ms=1
)
"""With `wait_ms`, the relay does not take the time of the answer for a round trip."""


async def federation_storage(deps: ServiceDeps, name: str) -> StorageReport:
    """Report on a project or a task. The authorization layer limits a user to their project."""
    project = TaskName.parse(name).project if "/tasks/" in name else resource_id(name)
    deps.tasks.check_project(project, caller())
    regions = sorted(r.id for r in deps.tasks.core.registry.records.values() if r.state not in GONE)
    answers = await asyncio.gather(*(_ask(deps, region, name) for region in regions))
    reports = {"": await storage_report(deps.blob_access.references, name)}
    reports |= {region: each for region, each in zip(regions, answers, strict=True) if each}
    return StorageReport(
        totals=tuple(changed(each, region=at) for at in reports for each in reports[at].totals),
        items=tuple(changed(each, region=at) for at in reports for each in reports[at].items),
        is_truncated=any(report.is_truncated for report in reports.values()),
        missing_regions=tuple(region for region in regions if region not in reports),
    )


async def _ask(deps: ServiceDeps, region: str, name: str) -> StorageReport | None:
    try:
        chunk = await deps.relay.read(region, changed(_REQUEST, task=name))
        return STORAGE.from_pb(pb.StorageReport.FromString(chunk.data))
    except IntertieError, DecodeError:
        return None
