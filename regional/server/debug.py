"""The region's DebugService: check a session, then relay it to the run's node."""

from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from functools import partial

from intertie.api.federation.v1 import debug_service_pb2 as pb
from intertie.api.federation.v1 import debug_service_pb2_grpc as pb_grpc
from intertie.errors import Reason, error, invalid
from intertie.identity.spiffe import Role
from intertie.model.debug import (
    ENTERING_KINDS,
    RUN_KINDS,
    SessionKind,
    not_running_error,
)
from intertie.model.gateway import Scope
from intertie.model.lending import Lending
from regional.domain.runs.run import RegionRank
from regional.server.links.forwarder import LinkForwarder
from regional.server.run_calls import RunCallForwarder
from regional.server.secrets import Ranks
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.call import Context, caller
from serverlib.rpc.layers.authorization import denied
from serverlib.rpc.layers.capability import capability
from serverlib.rpc.tunnels import Requests, Responses, Tunnels, kind_of, port_details, read_start

_EXEC_SCOPE_KINDS = ENTERING_KINDS | {SessionKind.STATS, SessionKind.HISTORY}


class DebugServicer(pb_grpc.DebugServiceServicer):
    """Serves Debug at the gateway, DialBack for nodes, and sessions that the federation relays.

    Args:
        ranks: Finds the run.
        lending: Returns the current lending policy.
        check_reader: Checks residency, as for logs.
        tunnels: Connects to nodes.
        trail: Records each command.
        links: Serves the connections between tasks.
        run_calls: Serves the calls of runs with `allow_submit`.
    """

    def __init__(
        self,
        ranks: Ranks,
        lending: Callable[[], Lending],
        check_reader: Callable[[RegionRank, str, str | None], None],
        tunnels: Tunnels,
        trail: AuditTrail,
        links: LinkForwarder,
        run_calls: RunCallForwarder,
    ) -> None:
        self._ranks = ranks
        self._lending = lending
        self._check_reader = check_reader
        self._tunnels = tunnels
        self._trail = trail
        self._links = links
        self._run_calls = run_calls

    async def Debug(self, request_iterator: Requests, context: Context) -> Responses:
        granted = capability()
        kinds = {SessionKind.WORKER} if granted.scope is Scope.CALL else _EXEC_SCOPE_KINDS
        start = await read_start(request_iterator, kinds)
        if start.task != granted.resource:
            raise denied(f"The capability is for {granted.resource}.")
        start.actor, start.reader = granted.subject, granted.reader
        async with aclosing(self.serve(start, request_iterator, is_relayed=False)) as responses:
            async for response in responses:
                yield response

    async def OpenLink(self, request_iterator: Requests, context: Context) -> Responses:
        is_node = caller().role is Role.NODE
        start = await read_start(request_iterator, RUN_KINDS if is_node else {SessionKind.LINK})
        if start.HasField("call"):
            responses = self._run_calls.serve(caller().name, start.call, request_iterator)
        elif is_node:
            responses = self._links.from_node(caller().name, start, request_iterator)
        else:
            responses = self._links.from_gateway(capability(), start, request_iterator)
        async with aclosing(responses):
            async for response in responses:
                yield response

    async def DialBack(
        self, request_iterator: AsyncIterator[pb.DialBackRequest], context: Context
    ) -> None:
        await self._tunnels.accept(caller().name, request_iterator, context)

    def serve_relayed(self, start: pb.DebugStart, requests: Requests) -> Responses:
        """Serve a session or a link that the federation relays."""
        if start.HasField("link"):
            return self._links.from_relay(start, requests)
        return self.serve(start, requests)

    async def serve(
        self, start: pb.DebugStart, requests: Requests, *, is_relayed: bool = True
    ) -> Responses:
        """Serve a session whose user is authorized for the task."""
        ranks = [rank for rank in self._ranks(start.task, start.run) if not rank.native]
        if ranks and not 0 <= start.rank < len(ranks):
            raise invalid("rank", f"the task has ranks 0 to {len(ranks) - 1}")
        run = next((rank for rank in ranks if rank.rank == start.rank), None)
        if run is None or not (run.is_live and run.node):
            raise not_running_error(start.task, run.state if run else "not in this region")
        check = partial(self._check_policies, run, start, is_relayed=is_relayed)
        check()
        if (kind := kind_of(start)) in ENTERING_KINDS:
            details = {"run": start.run, "rank": start.rank, "node": run.node, "kind": kind.value}
            if kind is SessionKind.EXEC:
                # Arguments are payload and may contain a secret, so only the program is recorded.
                details["program"] = start.exec.command[0][:200]
                details["tty"] = start.exec.HasField("terminal")
            await self._trail.record_exec(start.actor, run.task, details | port_details(start))
        async with aclosing(self._tunnels.open(run.node, start, requests, check)) as responses:
            async for response in responses:
                yield response

    def _check_policies(self, run: RegionRank, start: pb.DebugStart, *, is_relayed: bool) -> None:
        if start.HasField("worker"):
            if is_relayed:
                raise denied("A worker session needs the gateway.")
            self._check_reader(run, start.reader, None)
        elif kind_of(start) in ENTERING_KINDS:
            if run.is_guest and not self._lending().allow_exec:
                raise error(
                    Reason.PERMISSION_DENIED,
                    "The lending policy of the task's region does not allow `task exec`, "
                    "`ssh`, `cp` or `port-forward`.",
                    remedy="Ask its operator to set `allow_exec`, or run the task elsewhere.",
                )
            self._check_reader(run, start.reader, start.relay if is_relayed else None)
