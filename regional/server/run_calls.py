"""Forward the calls of runs to the federation and to gateways, which authorize them (ADR 45)."""

from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import grpc.aio

from intertie.api.federation.v1.debug_service_pb2 import (
    CallStart,
    DebugRequest,
    DebugResponse,
    DebugStart,
)
from intertie.api.federation.v1.gateway_pb2 import GatewayAccess
from intertie.api.federation.v1.task_service_pb2 import IssueCapabilityRequest
from intertie.errors import Reason, error
from intertie.model.gateway import Scope
from intertie.model.partners import tenant_of
from intertie.transport.gateways import Target
from intertie.transport.rpc_errors import error_from_rpc, preserve_status
from regional.config import Config
from regional.server.memberships import MembershipFinder, MembershipView
from regional.server.secrets import Ranks
from serverlib.rpc.call_budget import CallBudget
from serverlib.rpc.layers.authorization import denied_to_run
from serverlib.rpc.links import call_requests, forward_link
from serverlib.rpc.methods import RUN_GATEWAY_METHODS
from serverlib.rpc.tunnels import Requests, Responses, Tunnels

_ISSUE_CAPABILITY = "/intertie.api.federation.v1.TaskService/IssueCapability"


@dataclass(frozen=True, slots=True)
class RunCallForwarder:
    """Serves the API calls that nodes forward with OpenLink."""

    config: Config
    ranks: Ranks
    tunnels: Tunnels
    memberships: MembershipFinder
    budget: CallBudget = field(default_factory=CallBudget)

    async def serve(self, node: str, start: CallStart, requests: Requests) -> Responses:
        """Forward one call, for as long as the node has the run."""
        project = self._project(node, start)
        forward = self._to_gateway if start.gateway else self._to_federation
        reserve = self.tunnels.reserve_stream
        membership = self.memberships.of(project)
        with reserve(node, project), reserve(membership.federation or "the federation", project):
            serve = partial(forward, membership, start)
            responses = self.budget.carry(tenant_of(project), serve, requests)
            async with aclosing(responses):
                async for response in responses:
                    self._project(node, start)
                    yield response

    def _project(self, node: str, start: CallStart) -> str:
        for rank in self.ranks(start.source.task, start.source.run):
            if rank.is_live and rank.node == node and rank.request.submit_user:
                return rank.project
        message = f"Node {node} has no such run with allow_submit. An identity ends with its run."
        raise error(Reason.PERMISSION_DENIED, message, remedy="Call from the task's current run.")

    def _to_federation(
        self, membership: MembershipView, start: CallStart, requests: Requests
    ) -> Responses:
        first = DebugStart(call=CallStart(source=start.source, method=start.method))
        return forward_link(membership.stubs.debug().OpenLink(), first, requests, error_from_rpc)

    async def _to_gateway(
        self, membership: MembershipView, start: CallStart, requests: Requests
    ) -> Responses:
        if start.method not in RUN_GATEWAY_METHODS:
            raise denied_to_run(f"call {start.method[:200].rpartition('.')[2]}")
        access = await self._access(membership, start)
        gateways = membership.peers.gateways
        wanted = IssueCapabilityRequest.FromString(start.gateway)  # The federation has parsed it.
        listen = self.config.gateway.listen
        is_here = not membership.federation and wanted.region == membership.region
        if is_here and not listen.endswith(":0"):
            access.gateway.address = listen  # Behind NAT, its public address may not lead back.
        channel, metadata = gateways.stub(wanted.region, access, _channel_itself)
        yield DebugResponse(connected=True)
        call = channel.stream_stream(start.method)(call_requests(requests), metadata=metadata)
        try:
            async for data in preserve_status(call):
                yield DebugResponse(call_response=data)
        except grpc.aio.AioRpcError as failure:
            target = Target(wanted.region, Scope(wanted.scope), wanted.name)
            raise gateways.convert_error(target, failure) from failure
        finally:
            call.cancel()
        yield DebugResponse(exit_code=0)

    async def _access(self, membership: MembershipView, start: CallStart) -> GatewayAccess:
        """Ask the federation, because a run must not choose the address that its region dials."""

        async def request() -> Requests:
            yield DebugRequest(call_request=start.gateway)
            yield DebugRequest(call_end={})

        issue = CallStart(source=start.source, method=_ISSUE_CAPABILITY)
        responses = self._to_federation(membership, issue, request())
        parts = [response.call_response async for response in responses]
        return GatewayAccess.FromString(b"".join(parts))


def _channel_itself(channel: object) -> Any:  # noqa: ANN401 - without serializers, it sends bytes
    return channel
