"""The methods of RegionService about the guard against mass expiry.

Checks what an administrator sends; the core decides. What the guard knows is not durable, so that a
repeated word after a restart is told that nothing is frozen.
"""

from federation.domain.core import FederationCore
from federation.domain.regions.circuit_breaker import AcknowledgeCircuitBreaker
from federation.server.task.submit import MAX_REASON, check_request_id
from intertie.api.federation.v1 import failure_pb2
from intertie.api.federation.v1 import region_service_pb2 as pb
from intertie.errors import Reason, error, invalid
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.runtime.commit_loop import CommitLoop
from intertie.transport.call import Context, caller
from intertie.wire.failures import guard_to_pb


class GuardMethods:
    """See the module's text; a part of the servicer of RegionService."""

    _pump: CommitLoop

    async def GetCircuitBreaker(
        self, request: pb.GetCircuitBreakerRequest, context: Context
    ) -> failure_pb2.CircuitBreakerStatus:
        """Return whether the circuit breaker is holding back rescheduling."""
        core = self._pump.runtime.core
        if core is None:
            raise error(Reason.STORE_UNAVAILABLE, "The store is away.", remedy="Try again.")
        assert isinstance(core, FederationCore), "the core of a federation"
        return guard_to_pb(core.recovery.guard.status())

    async def AcknowledgeCircuitBreaker(
        self, request: pb.AcknowledgeCircuitBreakerRequest, context: Context
    ) -> failure_pb2.CircuitBreakerStatus:
        """Release the held runs. The breaker is not persisted, so a retry after a restart fails."""
        check_request_id(request.request_id)
        if not 0 < len(request.reason) <= MAX_REASON:
            raise invalid(
                "reason",
                f"must explain how the failure was confirmed, in 1 to {MAX_REASON} characters",
            )
        actor = str(caller())
        answer = await self._pump.call(
            lambda correlation_id: AcknowledgeCircuitBreaker(
                correlation_id=correlation_id, reason=request.reason, actor=actor
            )
        )
        assert isinstance(answer, CircuitBreakerStatus), "expected a circuit breaker status"
        return guard_to_pb(answer)
