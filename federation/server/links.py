"""Tell regions where the target of a link runs, and relay links to regions without a gateway."""

from collections.abc import Sequence
from contextlib import aclosing

from federation.domain.ownership import AccessKind
from federation.domain.task_state.lifecycle import spec_of
from federation.server.ownership import (
    task_access_error,
)
from federation.server.policy.egress import FederationEgress
from federation.server.task.capabilities import Capabilities
from federation.server.task.reader import TaskReader
from intertie.api.federation.v1 import debug_service_pb2 as pb
from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import Identity
from intertie.model.debug import not_running_error
from intertie.model.gateway import CAPABILITY_TTL_MS, Capability, Scope
from intertie.model.links import declares
from intertie.model.names import TaskName
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.rules.residency import Hop, constraints_of, day_of
from intertie.rules.residency.links import LinkEnd, link_violation
from serverlib.rpc.layers.authorization import denied
from serverlib.rpc.links import link_start
from serverlib.rpc.tunnels import Requests, Responses, Tunnels


class LinkBroker:
    """Serves GetLinkRoute and OpenLink. It believes nothing that a region says about a task."""

    def __init__(
        self,
        tasks: TaskReader,
        egress: FederationEgress,
        capabilities: Capabilities,
        tunnels: Tunnels,
    ) -> None:
        self._tasks = tasks
        self._egress = egress
        self._capabilities = capabilities
        self._tunnels = tunnels

    async def route(self, request: pb.GetLinkRouteRequest, caller: Identity) -> pb.LinkRoute:
        """Return the route of a link. Only the source's region gets a capability."""
        source_region, route = await self._find(request, caller)
        record = self._tasks.core.registry.records.get(route.region)
        if caller.region == source_region and record is not None and record.gateway is not None:
            capability = Capability(
                subject=str(caller),
                region=route.region,
                scope=Scope.LINK,
                resource=request.task,
                expires_ms=self._egress.clock.now().utc_ms + CAPABILITY_TTL_MS,
                reader=self._egress.reader(caller),
                consumer=request.source.task,
                consumer_run=request.source.run,
                port=request.port,
            )
            route.access.CopyFrom(self._capabilities.access(capability))
        return route

    async def relay(self, start: pb.DebugStart, requests: Requests, caller: Identity) -> Responses:
        """Relay one connection from the source's region to the target's."""
        link = start.link
        request = pb.GetLinkRouteRequest(source=link.source, task=start.task, port=link.port)
        source_region, route = await self._find(request, caller)
        if caller.region != source_region:
            raise _no_such_link(caller)
        if route.relay_refusal:
            raise error(Reason.RESIDENCY_VIOLATION, route.relay_refusal)
        forwarded = link_start(start, route.run)
        forwarded.actor = str(caller)
        forwarded.reader = self._egress.reader(caller)
        forwarded.relay = route.relay
        with self._tunnels.reserve_stream(source_region, TaskName.parse(start.task).project):
            async with aclosing(self._tunnels.open(route.region, forwarded, requests)) as responses:
                async for response in responses:
                    yield response

    async def _find(
        self, link: pb.GetLinkRouteRequest, caller: Identity
    ) -> tuple[str, pb.LinkRoute]:
        """Return the source's region and the route, if the caller has one end of the link."""
        try:
            source = await self._tasks.get(TaskName.parse(link.source.task, "source.task"))
            target = await self._tasks.get(TaskName.parse(link.task, "task"))
        except IntertieError as exc:
            if exc.reason is Reason.NOT_FOUND:
                raise _no_such_link(caller) from None
            raise
        run = source.live_run
        region = run.region if run is not None and run.n == link.source.run else ""
        if not region or caller.region not in (region, target.region):
            raise _no_such_link(caller)
        if source.project != target.project or not declares(spec_of(source), target.id, link.port):
            raise _no_such_link(caller)
        if target.is_final:
            raise error(Reason.NOT_FOUND, f"The target has ended: it is {target.state}.")
        if task_access_error(self._tasks, source.user, AccessKind.ENTER, target):
            raise denied("The target is no longer shared with the user of this task.")
        if target.run is None or not target.region:
            raise not_running_error("The target", target.state)
        self._tasks.check_trusted(source.project, region)
        if self._tasks.core.router.refusal(target.project, target.region):
            raise not_running_error("The target", TaskState.PENDING)  # It is being moved.
        if problem := self._violation(source, region, target, ()):
            raise error(Reason.RESIDENCY_VIOLATION, f"Residency forbids the link: {problem}.")
        relays = self._egress.relays()
        if (forwarder := self._egress.session_forwarded_by(target.region)) is not None:
            relays += (Hop("relay", forwarder),)
        problem = self._violation(source, region, target, relays)
        return region, pb.LinkRoute(
            region=target.region,
            run=target.run.n,
            jurisdiction=self._egress.jurisdiction_of(target.region),
            relay=self._egress.relay,
            relay_refusal=problem and f"The federation may not relay the link: {problem}.",
        )

    def _violation(self, source: Task, region: str, target: Task, relays: Sequence[Hop]) -> str:
        egress = self._egress
        return link_violation(
            egress.policy(),
            LinkEnd(constraints_of(spec_of(source)), egress.jurisdiction_of(region)),
            LinkEnd(constraints_of(spec_of(target)), egress.jurisdiction_of(target.region)),
            relays,
            day_of(egress.clock.now().utc_ms),
        )


def _no_such_link(caller: Identity) -> IntertieError:
    return denied(f"{caller} has no live run with this link.")
