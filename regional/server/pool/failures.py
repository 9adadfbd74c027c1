"""The PoolService methods for failures: quarantine, fencing, the circuit breaker and restores."""

from functools import partial

from intertie.api.federation.v1 import failure_pb2, restore_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.errors import invalid
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.model.names import TaskName
from intertie.wire.canonical import check_request_id
from intertie.wire.failures import circuit_breaker_to_pb
from intertie.wire.status import RESTORE_PAUSE
from regional.domain import events
from regional.domain.core import RegionCore
from regional.server.pool.requests import submit_request
from regional.server.validation import MAX_REASON, check_reason
from serverlib.rpc.call import Context, caller
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.effects import Replayed

MIN_ATTESTATION = 8
"""Minimum length of an attestation, which must explain how the run is known to be dead."""


class FailureMethods:
    """A mixin of `PoolServicer`. It validates requests and submits them to the core."""

    _commit_loop: CommitLoop

    async def QuarantineNode(self, request: pb.QuarantineNodeRequest, context: Context) -> pb.Node:
        """Stop placing runs on a node."""
        return await self._change_quarantine(request, events.QuarantineNode)

    async def ReleaseNode(self, request: pb.ReleaseNodeRequest, context: Context) -> pb.Node:
        """Release a node from quarantine."""
        return await self._change_quarantine(request, events.ReleaseNode)

    async def _change_quarantine(
        self,
        request: pb.QuarantineNodeRequest | pb.ReleaseNodeRequest,
        event_type: type[events.QuarantineNode | events.ReleaseNode],
    ) -> pb.Node:
        check_request_id(request.request_id)
        check_reason(request.reason)
        node, actor = node_id(request.name), str(caller())
        make_event = partial(
            event_type, node=node, device=request.device, reason=request.reason, actor=actor
        )
        reply = await submit_request(self._commit_loop, request, make_event)
        name = reply.result if isinstance(reply, Replayed) else reply
        assert isinstance(name, str), f"expected a node ID, got {type(name).__name__}"
        return self._node(name)

    async def FenceRun(self, request: pb.FenceRunRequest, context: Context) -> pb.PoolRun:
        """Attest that all processes of a run are dead."""
        check_request_id(request.request_id)
        TaskName.parse(request.task, "task")
        attestation = request.attestation.strip()
        if not MIN_ATTESTATION <= len(attestation) <= MAX_REASON or not attestation.isprintable():
            raise invalid(
                "attestation",
                f"must have {MIN_ATTESTATION} to {MAX_REASON} printable characters",
                remedy="Explain how you confirmed that all processes of the run are dead.",
            )
        make_event = partial(
            events.FenceRun, task=request.task, reason=attestation, actor=str(caller())
        )
        return await self._run(await submit_request(self._commit_loop, request, make_event))

    async def GetRestorePause(
        self, request: pb.GetRestorePauseRequest, context: Context
    ) -> restore_pb2.RestorePause:
        """Return whether the region is paused after a restore."""
        return RESTORE_PAUSE.to_pb(self._core().restore.pause)

    async def ConfirmRestore(
        self, request: pb.ConfirmRestoreRequest, context: Context
    ) -> restore_pb2.RestorePause:
        """End the pause after a restore."""
        pause = RESTORE_PAUSE.from_pb(request.pause)
        await self._commit_loop.call(
            lambda id_: events.ConfirmRegionRestore(correlation_id=id_, pause=pause)
        )
        return restore_pb2.RestorePause()

    async def GetCircuitBreaker(
        self, request: pb.GetCircuitBreakerRequest, context: Context
    ) -> failure_pb2.CircuitBreakerStatus:
        """Return whether the circuit breaker is holding the runs of unreachable nodes."""
        return circuit_breaker_to_pb(self._core().breaker.status())

    async def AcknowledgeCircuitBreaker(
        self, request: pb.AcknowledgeCircuitBreakerRequest, context: Context
    ) -> failure_pb2.CircuitBreakerStatus:
        """Allow the held runs to be rescheduled."""
        check_request_id(request.request_id)
        check_reason(request.reason)
        make_event = partial(
            events.AcknowledgeCircuitBreaker, reason=request.reason, actor=str(caller())
        )
        reply = await submit_request(self._commit_loop, request, make_event)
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

    async def _run(self, reply: object) -> pb.PoolRun:
        """Return the run in the core's reply."""
        raise NotImplementedError


def node_id(name: str) -> str:
    """Return the ID in `nodes/ID`. Raises INVALID_FIELD."""
    collection, _, node = name.partition("/")
    if collection != "nodes" or not node:
        raise invalid("name", f"{name[:80]!r} is not nodes/ID")
    return node
