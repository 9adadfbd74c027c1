"""The calls of StatusService, which federation replicas and regional schedulers both serve."""

from intertie.api.federation.v1.status_service_pb2 import (
    GetPoolOverviewRequest,
    GetStatusRequest,
    GetStorageRequest,
)
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.errors import Reason, error
from intertie.model.condition import ServiceStatus
from intertie.model.pool_overview import PoolOverview
from intertie.model.storage import StorageReport
from intertie.sdk.connection import Connection
from intertie.transport.versions import release_number
from intertie.wire.status import POOL_OVERVIEW, STATUS, STORAGE


async def get_status(connection: Connection) -> ServiceStatus:
    """Return the health conditions of the server."""
    return STATUS.from_pb(
        await connection.unary(StatusServiceStub, "GetStatus", GetStatusRequest())
    )


async def refuse_federation_0_6_0(connection: Connection, action: str) -> None:
    """Raise VERSION_UNSUPPORTED if the federation would ignore the new fields of a request."""
    version = (await get_status(connection)).software
    if release_number(version) <= (0, 6, 0):
        raise error(
            Reason.VERSION_UNSUPPORTED,
            f"The federation has version {version}, which cannot {action}.",
            remedy="Ask an administrator to upgrade it (docs/operate/upgrade.md).",
        )


async def get_storage(connection: Connection, name: str) -> StorageReport:
    """Return what is stored for a project or a task."""
    request = GetStorageRequest(name=name)
    return STORAGE.from_pb(await connection.unary(StatusServiceStub, "GetStorage", request))


async def get_pool_overview(connection: Connection) -> PoolOverview:
    """Return the overview of the server's region, or of the caller's home."""
    answer = await connection.unary(StatusServiceStub, "GetPoolOverview", GetPoolOverviewRequest())
    return POOL_OVERVIEW.from_pb(answer)
