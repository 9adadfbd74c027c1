"""The PoolService methods for failures: quarantine, force-fencing and the circuit breaker."""

from collections.abc import Awaitable

from intertie.api.federation.v1 import failure_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.errors import invalid
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.model.names import TaskName
from intertie.runtime.commit_loop import CommitLoop
from intertie.runtime.effects import Replayed
from intertie.transport.call import Context, caller
from intertie.wire.canonical import check_request_id, request_digest
from intertie.wire.failures import circuit_breaker_to_pb
from regional.domain import events
from regional.domain.core import RegionCore
from regional.domain.rows import REQUESTS
from regional.server.validation import MAX_REASON, check_reason

MIN_ATTESTATION = 8
"""Minimum length of an attestation, which must explain how the run is known to be dead."""


class FailureMethods:
    """A mixin of `PoolServicer`. It validates requests and submits them to the core."""

    _commit_loop: CommitLoop

    async def QuarantineNode(self, request: pb.QuarantineNodeRequest, context: Context) -> pb.Node:
        """Stop placing runs on a node."""
        del context
        return await self._change_quarantine(request, events.QuarantineNode)

    async def ReleaseNode(self, request: pb.ReleaseNodeRequest, context: Context) -> pb.Node:
        """Release a node from quarantine."""
        del context
        return await self._change_quarantine(request, events.ReleaseNode)

    async def _change_quarantine(
        self,
        request: pb.QuarantineNodeRequest | pb.ReleaseNodeRequest,
        event_type: type[events.QuarantineNode] | type[events.ReleaseNode],
    ) -> pb.Node:
        check_request_id(request.request_id)
        check_reason(request.reason)
        node, actor = node_id(request.name), str(caller())
        digest = request_digest(request)

        def make_event(correlation_id: int) -> events.QuarantineNode | events.ReleaseNode:
            return event_type(
                correlation_id=correlation_id,
                node=node,
                reason=request.reason,
                actor=actor,
                request_id=request.request_id,
                request_digest=digest,
            )

        reply = await self._commit_loop.call(make_event, (REQUESTS, request.request_id, digest))
        name = reply.result if isinstance(reply, Replayed) else reply
        assert isinstance(name, str), f"expected a node ID, got {type(name).__name__}"
        return self._node(name)

    async def FenceRun(self, request: pb.FenceRunRequest, context: Context) -> pb.PoolRun:
        """Attest that all processes of a run are dead."""
        del context
        check_request_id(request.request_id)
        TaskName.parse(request.task, "task")
        attestation = request.attestation.strip()
        if not MIN_ATTESTATION <= len(attestation) <= MAX_REASON or not attestation.isprintable():
            raise invalid(
                "attestation",
                f"must have {MIN_ATTESTATION} to {MAX_REASON} printable characters",
                remedy="Explain how you confirmed that all processes of the run are dead.",
            )
        digest, actor = request_digest(request), str(caller())

        def make_event(correlation_id: int) -> events.FenceRun:
            return events.FenceRun(
                correlation_id=correlation_id,
                task=request.task,
                reason=attestation,
                actor=actor,
                request_id=request.request_id,
                request_digest=digest,
            )

        return await self._run(
            self._commit_loop.call(make_event, (REQUESTS, request.request_id, digest))
        )

    async def GetCircuitBreaker(
        self, request: pb.GetCircuitBreakerRequest, context: Context
    ) -> failure_pb2.CircuitBreakerStatus:
        """Return whether the circuit breaker is holding the runs of unreachable nodes."""
        del request, context
        return circuit_breaker_to_pb(self._core().breaker.status())

    async def AcknowledgeCircuitBreaker(
        self, request: pb.AcknowledgeCircuitBreakerRequest, context: Context
    ) -> failure_pb2.CircuitBreakerStatus:
        """Allow the held runs to be rescheduled."""
        del context
        check_request_id(request.request_id)
        check_reason(request.reason)
        digest, actor = request_digest(request), str(caller())

        def make_event(correlation_id: int) -> events.AcknowledgeCircuitBreaker:
            return events.AcknowledgeCircuitBreaker(
                correlation_id=correlation_id,
                reason=request.reason,
                actor=actor,
                request_id=request.request_id,
                request_digest=digest,
            )

        reply = await self._commit_loop.call(make_event, (REQUESTS, request.request_id, digest))
        status = self._core().breaker.status() if isinstance(reply, Replayed) else reply
        assert isinstance(status, CircuitBreakerStatus), (
            f"expected a circuit breaker status, got {type(status).__name__}"
        )
        return circuit_breaker_to_pb(status)

    def _core(self) -> RegionCore:
        """Return the core. Raises STORE_UNAVAILABLE while it is not loaded."""
        raise NotImplementedError

    def _node(self, name: str) -> pb.Node:
        """Return the current state of a node."""
        raise NotImplementedError

    async def _run(self, reply: Awaitable[object]) -> pb.PoolRun:
        """Wait for the core's reply and return the run in it."""
        raise NotImplementedError


def node_id(name: str) -> str:
    """Return the ID in `nodes/ID`. Raises INVALID_FIELD."""
    collection, _, node = name.partition("/")
    if collection != "nodes" or not node:
        raise invalid("name", f"{name[:80]!r} is not nodes/ID")
    return node
