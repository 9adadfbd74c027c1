"""Converter for a service's status (federation.v1)."""

from intertie.api.federation.v1 import status_service_pb2
from intertie.model.condition import ServiceStatus
from intertie.model.storage import StorageReport
from intertie.wire.mapping import mapper

STATUS = mapper(ServiceStatus, status_service_pb2.ServiceStatus)
STORAGE = mapper(StorageReport, status_service_pb2.StorageReport)
