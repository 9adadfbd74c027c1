"""Leave a partner's federation, with the calls of `intertie region drain --leave`."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc.aio

from intertie.api.federation.v1 import region_service_pb2 as pb
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.base.interfaces import Clock, IdSource
from intertie.base.timeouts import scaled
from intertie.errors import IntertieError, Reason
from intertie.identity.ca_files import load_authority
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import federation_dns_name
from intertie.model.states import RegionState
from intertie.sdk.membership.values import DRAIN, Drain, DrainState
from intertie.sdk.resources import REGION
from intertie.transport.channels import Channels
from regional.adapters.partners.directory import PartnerDirectory
from serverlib.setup.region_setup import issue_identities

CALL_TIMEOUT_S = scaled(5.0)
_REASON = "its operator has stopped lending to this federation"
_GONE = (RegionState.LEFT, RegionState.REMOVED)


class Departure:
    """Calls a partner as the operator of the region there. Methods raise IntertieError.

    These calls name no project, so they need no translation.
    """

    def __init__(self, directory: PartnerDirectory, channels: Channels, ids: IdSource) -> None:
        settings = directory.settings(directory.read_record())
        self._target = settings.targets[0]
        self._server_name = federation_dns_name(settings.trust_domain)
        self._region = f"regions/{settings.region}"
        self._channels = channels
        self._ids = ids

    async def has_left(self) -> bool:
        """Return whether the partner no longer counts the region as a member."""
        try:
            region = REGION.from_pb(
                await self._call("GetRegion", pb.GetRegionRequest(name=self._region))
            )
        except IntertieError as exc:
            if exc.reason is Reason.NOT_FOUND or exc.metadata.get("state") in _GONE:
                return True
            raise
        return region.state in _GONE

    async def drain(self, *, discard: bool) -> Drain:
        """Return the running drain, after starting one with which the region leaves if needed.

        If the partner's administrator is draining the region, this one starts after that drain.
        """
        listed = await self._call("ListDrains", pb.ListDrainsRequest(parent=self._region))
        for drain in map(DRAIN.from_pb, listed.drains):
            if drain.state is DrainState.RUNNING and not (discard and drain.leave):
                return drain
        request = pb.CreateDrainRequest(
            parent=self._region,
            reason=_REASON,
            leave=True,
            discard_data=discard,
            request_id=self._ids.uuid7(),
        )
        return DRAIN.from_pb(await self._call("CreateDrain", request))

    async def _call(self, method: str, request: object) -> Any:  # noqa: ANN401 - its response
        stub = self._channels.stub(self._target, self._server_name, RegionServiceStub)
        try:
            return await getattr(stub, method)(request, timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError as failure:
            raise self._channels.convert_error(failure) from failure


@asynccontextmanager
async def open_departure(
    directory: PartnerDirectory, clock: Clock, ids: IdSource
) -> AsyncIterator[Departure]:
    """Issue an operator's identity from the membership's CA, and connect with it."""
    partner = directory.read_record().partner
    ca = await asyncio.to_thread(load_authority, directory.ca, partner.trust_domain, partner.region)
    await asyncio.to_thread(issue_identities, directory.path, ca, (), only="operator")
    channels = Channels(IdentityDirectory(directory.path / "operator", partner.trust_domain), clock)
    try:
        yield Departure(directory, channels, ids)
    finally:
        await channels.close()
