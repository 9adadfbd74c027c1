"""The node's end of `task checkpoint --save`, and of the barrier for a gang's snapshots."""

import asyncio
from collections.abc import Callable

import grpc

from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.domain.checkpointing import SnapshotSchedule
from edge_agent.domain.core import AgentCore
from edge_agent.domain.events import EventSink, RunKey, SnapshotWanted
from edge_agent.domain.run import Phase
from edge_agent.domain.snapshot import SnapshotStep
from intertie.api.agent.v1.session_service_pb2 import AwaitRanksRequest
from intertie.api.federation.v1.debug_service_pb2 import DebugResponse, SaveStatus
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.model.debug import not_running_error
from serverlib.model.agent_session import OUT_OF_STEP, UNCHANGED
from serverlib.rpc.tunnels import Responses

_POLL_S = 0.2
_MEET_S = 3.0
"""A frozen task must not wait long."""


async def save_now(
    current_core: Callable[[], AgentCore | None], clock: Clock, post: EventSink, key: RunKey
) -> Responses:
    """Yield the responses of one session. Raises WRONG_STATE if the run stops meanwhile."""
    since_ns = clock.now().boot_ns
    reported_ns = 0
    post(SnapshotWanted(key, is_forced=True))
    while True:
        await asyncio.sleep(_POLL_S)
        if (core := current_core()) is None:
            continue
        run = core.store.runs.get(key)
        if run is None or run.phase is not Phase.RUNNING:
            raise not_running_error(key.task, run.phase if run else "not on its node")
        schedule = core.checkpoints.schedules.get(key, SnapshotSchedule())
        result = schedule.last_forced
        if result is not None and result.started_ns >= since_ns:
            verdict = result.verdict
            if verdict is None:
                yield DebugResponse(save=SaveStatus(is_failing=result.is_failing))
                break
            if verdict.committed or verdict.reason == UNCHANGED:
                status = SaveStatus(step=verdict.step, is_committed=verdict.committed)
                yield DebugResponse(save=status)
                break
            if verdict.reason != OUT_OF_STEP:
                raise not_running_error(key.task, "being replaced")
        if not schedule.must_force and schedule.forced_ns is None:
            # The ranks were out of step, or a reloaded core has lost the request.
            post(SnapshotWanted(key, is_forced=True))
        delay_ms = (schedule.allowed_ns - clock.now().boot_ns) // NS_PER_MS
        if schedule.must_force and delay_ms > 0 and schedule.allowed_ns != reported_ns:
            reported_ns = schedule.allowed_ns
            yield DebugResponse(save=SaveStatus(delay_ms=delay_ms))
    yield DebugResponse(exit_code=0)


async def await_ranks(
    connection: RegionConnection, key: RunKey, step: SnapshotStep, is_wanted: bool
) -> int:
    """Wait for the other ranks. Return their common instant, or 0 if all must begin again."""
    request = AwaitRanksRequest(
        task=key.task, run=key.token.epoch.n, step=f"SNAPSHOT_STEP_{step.name}", is_wanted=is_wanted
    )
    is_brief = step is SnapshotStep.FROZEN
    while True:
        try:
            async with asyncio.timeout(_MEET_S if is_brief else None):
                return int((await connection.session_stub().AwaitRanks(request)).instant_ms)
        except TimeoutError:
            return 0
        except grpc.aio.AioRpcError as failure:
            if is_brief or failure.code() is not grpc.StatusCode.DEADLINE_EXCEEDED:
                return 0
