"""Converter for a service's status (federation.v1)."""

from intertie.api.federation.v1 import pool_overview_pb2, restore_pb2, status_service_pb2
from intertie.model.condition import ServiceStatus
from intertie.model.pool_overview import DeviceHistory, PoolOverview
from intertie.model.restore import RestorePause
from intertie.model.storage import StorageReport
from intertie.wire.mapping import mapper

STATUS = mapper(ServiceStatus, status_service_pb2.ServiceStatus)
RESTORE_PAUSE = mapper(RestorePause, restore_pb2.RestorePause)
STORAGE = mapper(StorageReport, status_service_pb2.StorageReport)
POOL_OVERVIEW = mapper(PoolOverview, pool_overview_pb2.PoolOverview)
DEVICE_HISTORY = mapper(DeviceHistory, pool_overview_pb2.DeviceHistory)
