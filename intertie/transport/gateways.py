"""Call the gateways of regions, as a client or as another region."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from intertie.api.federation.v1.gateway_pb2 import GatewayAccess
from intertie.api.federation.v1.task_service_pb2 import IssueCapabilityRequest
from intertie.model.gateway import Scope
from intertie.pki.spiffe import region_trust_domain
from intertie.ports import NS_PER_MS, Clock
from intertie.transport.channels import Channels
from intertie.transport.client import clock_metadata
from intertie.transport.layers.capability import CAPABILITY_KEY

MAX_CACHED = 1_000

Stub = TypeVar("Stub")
Metadata = tuple[tuple[str, str | bytes], ...]


@dataclass(frozen=True, slots=True)
class Target:
    """A resource at a region's gateway. The fields are those of `IssueCapabilityRequest`."""

    region: str
    scope: Scope
    name: str
    consumer: str = ""


class Gateways:
    """Caches capabilities, and opens channels that accept only the requested region.

    Args:
        channels: Channels with the caller's identity.
        trust_domain: The federation's trust domain.
        issue: Calls the federation's IssueCapability.
        clock: Times the cache.
    """

    def __init__(
        self,
        channels: Channels,
        trust_domain: str,
        issue: Callable[[IssueCapabilityRequest], Awaitable[GatewayAccess]],
        clock: Clock,
    ) -> None:
        self._channels = channels
        self._trust_domain = trust_domain
        self._issue = issue
        self._clock = clock
        self._cache: dict[Target, tuple[GatewayAccess, int]] = {}

    async def open(self, target: Target, stub_class: Callable[..., Stub]) -> tuple[Stub, Metadata]:
        """Return a stub and the metadata for one call. Raises what `issue` raises."""
        access, renew_ns = self._cache.get(target, (None, 0))
        now_ns = self._clock.now().boot_ns
        if access is None or now_ns >= renew_ns:
            access = await self._issue(
                IssueCapabilityRequest(
                    name=target.name,
                    region=target.region,
                    scope=target.scope,
                    consumer=target.consumer,
                )
            )
            if len(self._cache) >= MAX_CACHED:
                self._cache.clear()
            self._cache[target] = access, now_ns + access.ttl_ms * NS_PER_MS // 4
        name = f"scheduler.{region_trust_domain(target.region, self._trust_domain)}"
        gateway = access.gateway
        stub = self._channels.stub(gateway.address, name, stub_class, gateway.trust_pem.encode())
        return stub, (*clock_metadata(self._clock), (CAPABILITY_KEY, access.capability))

    def invalidate(self, target: Target) -> None:
        """Drop a cached capability, because the gateway or the task may have changed."""
        self._cache.pop(target, None)
