"""Issue the capabilities with which clients and regions call gateways (ADR 19)."""

from federation.domain.ownership import AccessKind
from federation.server.ownership import (
    Ownership,
)
from federation.server.policy.egress import FederationEgress
from federation.server.region.probes import AddressProbes
from federation.server.task.reader import TaskReader, parse_project
from intertie.api.federation.v1 import gateway_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.billing.metering.dsse import StatementSigner
from intertie.errors import Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.gateway import CAPABILITY_TTL_MS, Capability, Scope
from intertie.model.names import TaskName
from intertie.model.restore import CONFIRM_COMMAND
from intertie.model.states import RegionState
from serverlib.model.copies import PAYLOAD_COPY
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.layers.authorization import denied, denied_to_run
from serverlib.rpc.layers.capability import sign_capability


class Capabilities:
    """Serves IssueCapability. The gateway checks residency, with the location in the capability."""

    def __init__(
        self,
        tasks: TaskReader,
        egress: FederationEgress,
        signer: StatementSigner,
        clock: Clock,
        trail: AuditTrail,
        probes: AddressProbes,
    ) -> None:
        self._probes = probes
        self._trail = trail
        self._tasks = tasks
        self._ownership = Ownership(tasks, trail)
        self._egress = egress
        self._signer = signer
        self._clock = clock

    async def issue(
        self, request: pb.IssueCapabilityRequest, caller: Identity
    ) -> gateway_pb2.GatewayAccess:
        """Return a gateway and a capability. Raises NOT_FOUND if the region has no gateway."""
        if request.scope not in list(Scope):
            raise invalid("scope", f"{request.scope[:40]!r} is not one of {', '.join(Scope)}")
        if request.scope == Scope.LINK:
            raise denied("Only DebugService.GetLinkRoute issues capabilities for links.")
        if caller.run and request.scope not in (Scope.TASK, Scope.UPLOAD):
            raise denied_to_run(f"get a capability of scope {request.scope}")
        capability = Capability(
            subject=caller.run.scheduler if caller.run else str(caller),
            run=caller.run,
            region=request.region,
            scope=Scope(request.scope),
            resource=request.name,
            expires_ms=self._clock.now().utc_ms + CAPABILITY_TTL_MS,
            reader=self._egress.reader(caller),
            consumer=request.consumer if caller.role is Role.SCHEDULER else "",
        )
        if capability.scope is Scope.TASK:
            name = TaskName.parse(request.name)
            task = await self._tasks.get_for(name, caller, request.consumer)
            if await self._ownership.checkpoint_refusal(task, request.consumer):
                capability = changed(capability, hides_checkpoint=True)
                await self._ownership.check(AccessKind.READ, task)
            else:
                await self._ownership.check_checkpoint(task)
            spec = task.spec
            # A region that runs a downstream task needs this task's results, but not its payload.
            is_own = capability.consumer in ("", request.name, PAYLOAD_COPY)
            if spec is not None and spec.payload is not None and is_own:
                capability = changed(capability, payload=spec.payload.sha256)
        elif capability.scope in (Scope.EXEC, Scope.CALL):
            task = await self._tasks.get_for(TaskName.parse(request.name), caller)
            if caller.role is not Role.PROJECT:
                raise denied(f"Only project {task.project} may run commands in its tasks.")
            await self._ownership.check(AccessKind.ENTER, task)
            if capability.scope is Scope.EXEC:
                details = {"gateway": request.region[:60]}
                await self._trail.record_exec(str(caller), request.name, details)
        else:
            await self._check_project(parse_project(request.name), capability, caller)
        if caller.project and capability.scope is not Scope.TASK:  # That scope only reads.
            self._tasks.check_trusted(caller.project, request.region)
            self._check_not_paused(capability.scope)
        return self.access(capability)

    def _check_not_paused(self, scope: Scope) -> None:
        """A restore may have brought back the trust in a region, so no data goes there yet."""
        is_paused = self._tasks.core.generations.current.is_paused
        if is_paused and scope in (Scope.UPLOAD, Scope.SECRETS):
            message = "The federation was restored from a backup, so no region gets uploads yet."
            remedy = f"An administrator must run: {CONFIRM_COMMAND}"
            raise error(Reason.WRONG_STATE, message, remedy=remedy)

    def access(self, capability: Capability) -> gateway_pb2.GatewayAccess:
        """Sign an authorized capability. Raises NOT_FOUND if its region has no gateway."""
        record = self._tasks.core.registry.records.get(capability.region)
        if record is None or record.gateway is None or record.state is RegionState.REMOVED:
            raise error(
                Reason.NOT_FOUND,
                f"Region {capability.region[:60]} has no gateway.",
                remedy="Ask its operator to set `gateway.listen` (docs/operate/run-a-region.md).",
                metadata={"region": capability.region[:60]},
            )
        return gateway_pb2.GatewayAccess(
            gateway=gateway_pb2.Gateway(
                address=record.gateway.address, trust_pem=record.gateway.trust_pem
            ),
            capability=sign_capability(capability, self._signer),
            ttl_ms=CAPABILITY_TTL_MS,
            unreachable=self._probes.is_gateway_down(capability.region),
        )

    async def _check_project(self, project: str, capability: Capability, caller: Identity) -> None:
        """Allow the project's members, and for secrets a region that needs or takes over one."""
        if caller.project == project:
            return
        if caller.role is Role.SCHEDULER and capability.scope is Scope.SECRETS:
            if self._tasks.copy_source(capability.resource, caller, capability.consumer):
                self._tasks.check_trusted(project, caller.region or "")
                return
            consumer = TaskName.parse(capability.consumer, "consumer")
            if (await self._tasks.get_for(consumer, caller)).project == project:
                return
        raise denied(f"{caller} may not access the {capability.scope} of project {project}.")
