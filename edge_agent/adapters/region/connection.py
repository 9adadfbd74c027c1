"""Create authenticated gRPC stubs for the services of the agent's region."""

import random
from collections.abc import Callable

import grpc.aio

from edge_agent.run_files.transfer.blobs import RegionBlobs
from edge_agent.run_files.transfer.direct import DirectStore
from intertie.api.agent.v1.input_service_pb2_grpc import InputServiceStub
from intertie.api.agent.v1.log_service_pb2_grpc import LogServiceStub
from intertie.api.agent.v1.session_service_pb2_grpc import AgentSessionServiceStub
from intertie.api.agent.v1.site_cache_service_pb2_grpc import SiteCacheServiceStub
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.api.federation.v1.secret_service_pb2_grpc import SecretServiceStub
from intertie.api.regional.v1 import enrollment_service_pb2 as enrollment_pb
from intertie.api.regional.v1.enrollment_service_pb2_grpc import EnrollmentServiceStub
from intertie.errors import IntertieError
from intertie.identity.issue import Issued
from intertie.identity.spiffe import parse, region_trust_domain
from intertie.model.site_network import SiteNetwork
from intertie.transport.channels import Channels
from intertie.wire.join import issued_from_pb


class RegionConnection:
    """Provides the region's services on the current channel.

    Args:
        channels: Channels that use the node's certificate.
        scheduler: host:port of the region.
        region: The region's ID, which its certificate must match.
        trust_domain: The federation's trust domain.
    """

    def __init__(
        self, channels: Channels, *, scheduler: str, region: str, trust_domain: str
    ) -> None:
        self._channels = channels
        self._address = scheduler
        domain = region_trust_domain(region, trust_domain)
        self._name = parse(f"spiffe://{domain}/scheduler", trust_domain).dns_name

    def session_stub(self) -> AgentSessionServiceStub:
        """Return the session stub. Call it for each stream, because the channel can change."""
        return self._stub(AgentSessionServiceStub)

    def log_stub(self) -> LogServiceStub:
        """Return the stub for the logs of runs on the current channel."""
        return self._stub(LogServiceStub)

    def secret_stub(self) -> SecretServiceStub:
        """Return the secret stub on the current channel."""
        return self._stub(SecretServiceStub)

    def input_stub(self) -> InputServiceStub:
        """Return the stub for `task:` inputs on the current channel."""
        return self._stub(InputServiceStub)

    def site_cache_stub(self) -> SiteCacheServiceStub:
        """Return the stub of the site cache on the current channel."""
        return self._stub(SiteCacheServiceStub)

    def debug_stub(self) -> DebugServiceStub:
        """Return the debug stub on the current channel."""
        return self._stub(DebugServiceStub)

    def blobs(self, rng: random.Random, network: Callable[[], SiteNetwork]) -> RegionBlobs:
        """Return a client of the region's blob service."""
        direct = DirectStore(self._channels.identity, self._address, self._name, network)
        return RegionBlobs(lambda: self._stub(BlobServiceStub), rng, direct)

    async def renew(self, csr_pem: bytes) -> Issued:
        """Request a new certificate. Raises IntertieError if the call fails."""
        request = enrollment_pb.RenewRequest(csr_pem=csr_pem)
        try:
            return issued_from_pb(await self._stub(EnrollmentServiceStub).Renew(request))
        except grpc.aio.AioRpcError as failure:
            raise self.to_error(failure) from failure

    def to_error(self, failure: grpc.aio.AioRpcError) -> IntertieError:
        """Convert a failed call to an error."""
        return self._channels.convert_error(failure)

    def _stub[Stub](self, make: Callable[..., Stub]) -> Stub:
        return self._channels.stub(self._address, self._name, make)
