"""The calls of StatusService, which federation replicas and regional schedulers both serve."""

from intertie.api.federation.v1.status_service_pb2 import (
    GetPoolOverviewRequest,
    GetStatusRequest,
    GetStorageRequest,
)
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.errors import Reason, error
from intertie.model.condition import ServiceStatus
from intertie.model.features import format_features, missing_features, used_features
from intertie.model.pool_overview import PoolOverview
from intertie.model.spec import TaskSpec
from intertie.model.storage import StorageReport
from intertie.sdk.connection import Connection
from intertie.wire.status import POOL_OVERVIEW, STATUS, STORAGE


async def get_status(connection: Connection) -> ServiceStatus:
    """Return the health conditions of the server."""
    return STATUS.from_pb(
        await connection.unary(StatusServiceStub, "GetStatus", GetStatusRequest())
    )


class ServerFeatures:
    """Checks specs against the features that a server declares. It asks at most once."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._status: ServiceStatus | None = None

    async def check(self, spec: TaskSpec) -> None:
        """Raise VERSION_UNSUPPORTED if the server lacks a feature that a spec uses."""
        used = used_features(spec)
        # A run may not read the status. The server still refuses a field that it does not know.
        if not used or self._connection.is_in_run:
            return
        status = self._status = self._status or await get_status(self._connection)
        if missing := missing_features(used, status.features):
            server = "region" if status.service == "regional" else status.service
            raise error(
                Reason.VERSION_UNSUPPORTED,
                f"The {server} has version {status.software}, which lacks "
                f"{format_features(missing)}.",
                remedy="Leave that out, or ask for an upgrade (docs/operate/upgrade.md).",
            )


async def get_storage(connection: Connection, name: str) -> StorageReport:
    """Return what is stored for a project or a task."""
    request = GetStorageRequest(name=name)
    return STORAGE.from_pb(await connection.unary(StatusServiceStub, "GetStorage", request))


async def get_pool_overview(connection: Connection) -> PoolOverview:
    """Return the overview of the server's region, or of the caller's home."""
    answer = await connection.unary(StatusServiceStub, "GetPoolOverview", GetPoolOverviewRequest())
    return POOL_OVERVIEW.from_pb(answer)
