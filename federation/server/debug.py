"""The federation's DebugService: authorize a session, then relay it to the run's region."""

from collections.abc import AsyncIterator
from contextlib import aclosing

from federation.domain.ownership import AccessKind
from federation.server.links import LinkBroker
from federation.server.ownership import (
    Ownership,
)
from federation.server.policy.egress import FederationEgress
from federation.server.run_calls import RunCalls
from federation.server.task.reader import TaskReader
from intertie.api.federation.v1 import debug_service_pb2 as pb
from intertie.api.federation.v1 import debug_service_pb2_grpc as pb_grpc
from intertie.identity.spiffe import Role
from intertie.model.debug import (
    ENTERING_KINDS,
    RUN_KINDS,
    USER_KINDS,
    SessionKind,
    not_running_error,
)
from intertie.model.names import TaskName
from intertie.model.states import RunState
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.call import Context, caller
from serverlib.rpc.layers.authorization import check_relation, denied
from serverlib.rpc.tunnels import Requests, Responses, Tunnels, kind_of, port_details, read_start


class DebugServicer(pb_grpc.DebugServiceServicer):
    """Implements DebugService. Statistics are not payload, so residency applies only to exec."""

    def __init__(
        self,
        tasks: TaskReader,
        egress: FederationEgress,
        tunnels: Tunnels,
        trail: AuditTrail,
        links: LinkBroker,
        run_calls: RunCalls,
    ) -> None:
        self._tasks = tasks
        self._ownership = Ownership(tasks, trail)
        self._egress = egress
        self._tunnels = tunnels
        self._trail = trail
        self._links = links
        self._run_calls = run_calls

    async def Debug(self, request_iterator: Requests, context: Context) -> Responses:
        start, identity = await read_start(request_iterator, USER_KINDS), caller()
        name = TaskName.parse(start.task, "task")
        check_relation(identity, str(name))
        kind = kind_of(start)
        if kind is SessionKind.WORKER:
            raise denied("The federation relays no function calls. Use the region's gateway.")
        task = await self._tasks.get(name)
        run = next((run for run in task.runs if run.n == start.run), None)
        if run is None or run.state is RunState.ENDED:
            raise not_running_error(str(name), task.state)
        start.actor, start.reader = str(identity), self._egress.reader(identity)
        start.relay = self._egress.relays()[-1].path
        details = {"run": run.n, "rank": start.rank, "region": run.region}
        if kind is SessionKind.SAVE:
            await self._ownership.check(AccessKind.CHANGE, task)
            await self._trail.record_save(start.actor, str(name), details)
        if kind in ENTERING_KINDS:
            if identity.role is not Role.PROJECT:
                raise denied(f"Only project {name.project} may run commands in its tasks.")
            await self._ownership.check(AccessKind.ENTER, task)
            self._egress.check(task, run.region, identity)
            self._tasks.check_trusted(task.project, run.region)
            await self._trail.record_exec(start.actor, str(name), details | port_details(start))
        async with aclosing(self._tunnels.open(run.region, start, request_iterator)) as responses:
            async for response in responses:
                yield response

    async def OpenLink(self, request_iterator: Requests, context: Context) -> Responses:
        start = await read_start(request_iterator, RUN_KINDS)
        if start.HasField("call"):
            responses = self._run_calls.serve(start.call, request_iterator, context)
        else:
            responses = self._links.relay(start, request_iterator, caller())
        async with aclosing(responses):
            async for response in responses:
                yield response

    async def GetLinkRoute(self, request: pb.GetLinkRouteRequest, context: Context) -> pb.LinkRoute:
        return await self._links.route(request, caller())

    async def DialBack(
        self, request_iterator: AsyncIterator[pb.DialBackRequest], context: Context
    ) -> None:
        await self._tunnels.accept(caller().region or "", request_iterator, context)
