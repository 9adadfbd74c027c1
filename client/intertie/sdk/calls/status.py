"""The calls of StatusService, which federation replicas and regional schedulers both serve."""

from intertie.api.federation.v1.status_service_pb2 import (
    GetPoolOverviewRequest,
    GetStatusRequest,
    GetStorageRequest,
)
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.model.condition import ServiceStatus
from intertie.model.pool_overview import PoolOverview
from intertie.model.storage import StorageReport
from intertie.sdk.connection import Connection
from intertie.wire.status import POOL_OVERVIEW, STATUS, STORAGE


async def get_status(connection: Connection) -> ServiceStatus:
    """Return the health conditions of the server."""
    return STATUS.from_pb(
        await connection.unary(StatusServiceStub, "GetStatus", GetStatusRequest())
    )


async def get_storage(connection: Connection, name: str) -> StorageReport:
    """Return what is stored for a project or a task."""
    request = GetStorageRequest(name=name)
    return STORAGE.from_pb(await connection.unary(StatusServiceStub, "GetStorage", request))


async def get_pool_overview(connection: Connection) -> PoolOverview:
    """Return the overview of the server's region, or of the caller's home."""
    answer = await connection.unary(StatusServiceStub, "GetPoolOverview", GetPoolOverviewRequest())
    return POOL_OVERVIEW.from_pb(answer)
