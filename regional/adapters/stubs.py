"""Stubs for the federation's services, created per call so that renewed certificates are used."""

from collections.abc import Sequence

from intertie.api.federation.v1.audit_service_pb2_grpc import AuditServiceStub
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.api.federation.v1.secret_service_pb2_grpc import SecretServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.api.metering.v1.key_service_pb2_grpc import KeyServiceStub
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.api.metering.v1.report_service_pb2_grpc import ReportServiceStub
from intertie.transport.channels import Channels


class FederationStubs:
    """Creates stubs for the federation's replicas.

    Args:
        channels: Channels that use the region's identity.
        endpoints: The gRPC targets. One target may list several replicas.
        server_name: The DNS name expected in each replica's certificate.
    """

    def __init__(self, channels: Channels, endpoints: Sequence[str], server_name: str) -> None:
        self._channels = channels
        self._endpoints = tuple(endpoints)
        self._server_name = server_name

    @property
    def has_any(self) -> bool:
        """Whether the region belongs to a federation."""
        return bool(self._endpoints)

    def blobs(self) -> list[BlobServiceStub]:
        """Return a BlobService stub for each target, in the order to try them."""
        return [
            self._channels.stub(endpoint, self._server_name, BlobServiceStub)
            for endpoint in self._endpoints
        ]

    def tasks(self) -> TaskServiceStub:
        """Return the TaskService stub of the first target."""
        return self._channels.stub(self._endpoints[0], self._server_name, TaskServiceStub)

    def secrets(self) -> SecretServiceStub:
        """Return the SecretService stub of the first target."""
        return self._channels.stub(self._endpoints[0], self._server_name, SecretServiceStub)

    def debug(self) -> DebugServiceStub:
        """Return the DebugService stub of the first target."""
        return self._channels.stub(self._endpoints[0], self._server_name, DebugServiceStub)

    def audit(self) -> AuditServiceStub:
        """Return the AuditService stub of the first target."""
        return self._channels.stub(self._endpoints[0], self._server_name, AuditServiceStub)

    def keys(self) -> KeyServiceStub:
        """Return the KeyService stub of the first target."""
        return self._channels.stub(self._endpoints[0], self._server_name, KeyServiceStub)

    def reports(self) -> ReportServiceStub:
        """Return the ReportService stub of the first target."""
        return self._channels.stub(self._endpoints[0], self._server_name, ReportServiceStub)

    def metering(self) -> MeteringServiceStub:
        """Return the MeteringService stub of the first target. A log has one witness at a time."""
        assert self._endpoints, "a standalone region has no witness"
        return self._channels.stub(self._endpoints[0], self._server_name, MeteringServiceStub)
