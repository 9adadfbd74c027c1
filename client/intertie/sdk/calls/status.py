"""The calls of StatusService, which federation replicas and regional schedulers both serve."""

from intertie.api.federation.v1.status_service_pb2 import GetStatusRequest, GetStorageRequest
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.model.condition import ServiceStatus
from intertie.model.storage import StorageReport
from intertie.sdk.connection import Connection
from intertie.wire.status import STATUS, STORAGE


async def get_status(connection: Connection) -> ServiceStatus:
    """Return the health conditions of the server."""
    return STATUS.from_pb(
        await connection.unary(StatusServiceStub, "GetStatus", GetStatusRequest())
    )


async def get_storage(connection: Connection, name: str) -> StorageReport:
    """Return what is stored for a project or a task."""
    request = GetStorageRequest(name=name)
    return STORAGE.from_pb(await connection.unary(StatusServiceStub, "GetStorage", request))
