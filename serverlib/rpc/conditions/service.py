"""The gRPC StatusService, which collects conditions from a list of sources."""

from collections.abc import Awaitable, Callable, Iterable, Sequence

from intertie.api.federation.v1 import pool_overview_pb2
from intertie.api.federation.v1 import status_service_pb2 as pb
from intertie.api.federation.v1 import status_service_pb2_grpc as pb_grpc
from intertie.base.interfaces import Clock, Now, StoreUnavailableError
from intertie.errors import IntertieError, Reason
from intertie.model.condition import Condition, ServiceStatus
from intertie.model.features import declared_features
from intertie.model.pool_overview import (
    PoolOverview,
)
from intertie.model.storage import StorageReport
from intertie.transport.versions import software
from intertie.wire.status import POOL_OVERVIEW, STATUS, STORAGE
from serverlib.rpc.call import Context

Source = Callable[[Now], Awaitable[Iterable[Condition]]]
"""Returns the current value of some conditions."""


class StatusServicer(pb_grpc.StatusServiceServicer):
    """Implements StatusService. Its creation time is reported as the start time.

    Args:
        service: `federation` or `regional`.
        id_: The replica or region ID.
        clock: The time source.
        sources: The condition sources, in display order.
        storage: Returns the report on what a GetStorageRequest names.
        overview: Returns the overview of the pool that the caller may see.
    """

    def __init__(
        self,
        service: str,
        id_: str,
        clock: Clock,
        sources: Sequence[Source],
        storage: Callable[[str], Awaitable[StorageReport]],
        overview: Callable[[], Awaitable[PoolOverview]],
    ) -> None:
        self._overview = overview
        self._storage = storage
        self._service = service
        self._id = id_
        self._clock = clock
        self._sources = sources
        self._started_ms = clock.now().utc_ms

    async def GetStatus(self, request: pb.GetStatusRequest, context: Context) -> pb.ServiceStatus:
        """Return the status of this process, also while its store is unavailable."""
        now = self._clock.now()
        conditions: list[Condition] = []
        is_complete = True
        for source in self._sources:
            try:
                conditions += await source(now)
            except StoreUnavailableError:
                is_complete = False
            except IntertieError as exc:
                if exc.reason is not Reason.STORE_UNAVAILABLE:
                    raise
                is_complete = False
        if not is_complete:
            conditions.append(_incomplete(self._id))
        status = ServiceStatus(
            service=self._service,
            id=self._id,
            software=software(),
            started_ms=self._started_ms,
            conditions=tuple(conditions),
            features=declared_features(),
        )
        return STATUS.to_pb(status)

    async def GetStorage(self, request: pb.GetStorageRequest, context: Context) -> pb.StorageReport:
        return STORAGE.to_pb(await self._storage(request.name))

    async def GetPoolOverview(
        self, request: pb.GetPoolOverviewRequest, context: Context
    ) -> pool_overview_pb2.PoolOverview:
        return POOL_OVERVIEW.to_pb(await self._overview())


def _incomplete(id_: str) -> Condition:
    return Condition(
        subject=id_,
        name="other conditions",
        need="known",
        have="unknown while the store is unavailable",
        passed=False,
        runbook="Store unavailable",
    )
