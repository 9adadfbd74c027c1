"""Convert the domain's nodes and runs to PoolService messages."""

from google.protobuf.timestamp_pb2 import Timestamp

from intertie.api.federation.v1 import task_pb2, telemetry_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.base.values import changed
from intertie.model.health import Health
from intertie.model.states import RunState, WaitReason
from intertie.model.task import Wait
from intertie.model.telemetry import NodeTelemetry
from intertie.rules.capability.performance import device_performance
from intertie.wire.failures import ATTESTATION, RUN_CONDITION, STAGING_PROGRESS, failure_to_pb
from intertie.wire.mapping import mapper
from intertie.wire.pool import capability_to_pb, checkpoint_to_pb, token_to_pb
from intertie.wire.tasks import OUTPUT_TREE
from regional.domain.core import RegionCore
from regional.domain.overview.availability import node_availability
from regional.domain.pool.named import why_no_node
from regional.domain.pool.nodes import OWNER_USE, PoolNode
from regional.domain.runs.run import RegionRank

_HEALTH = mapper(Health, pb.Health)
_WAIT = mapper(Wait, task_pb2.Wait)
_TELEMETRY = mapper(NodeTelemetry, telemetry_pb2.NodeTelemetry)


def node_to_pb(core: RegionCore, node: PoolNode) -> pb.Node:
    """Convert a node. For an unreachable node, include what will happen next."""
    free, capability = node.available(), node.hardware.capability
    kinds = dict.fromkeys(device_performance(capability, device) for device in capability.devices)
    performance = (*(p for p in capability.performance if p.model == "cpu"), *filter(None, kinds))
    message = pb.Node(
        name=f"nodes/{node.id}",
        reachability=f"REACHABILITY_{node.reachability.value}",
        availability=f"AVAILABILITY_{node_availability(node, core.health.store)}",
        seen_time=_timestamp(node.last_seen_ms),
        capability=capability_to_pb(changed(capability, performance=performance)),
        free_cpu_millis=max(0, free.cpu),
        free_memory_bytes=max(0, free.memory),
        free_disk_bytes=max(0, free.disk),
        free_devices=len(node.free_devices()),
        runs=len(node.allocation.runs),
        version=node.hello.software,
        incarnation=node.hello.incarnation,
        unfenced_runs=len(node.allocation.unfenced),
        device_users=[
            pb.DeviceUser(index=index, task=run.task, share_millis=run.placement.share)
            for run in node.allocation.occupants()
            for index in run.held_devices
        ],
        topology_error=node.topology_error,
        telemetry=_TELEMETRY.to_pb(node.telemetry),
        owner_devices=node.load.owner_devices,
        saturated=node.load.saturated,
        missing_devices=node.missing_devices,
    )
    health, *devices = core.health.store.status(node)
    _HEALTH.fill(health, message.health)
    message.device_health.extend(map(_HEALTH.to_pb, devices))
    if health.quarantine is not None:
        message.quarantine.CopyFrom(message.health.quarantine)
    message.reservation, message.is_reserved = core.pool.describe_reservations(node.id)
    message.next, due_ms = core.monitor.next_action(node.id)
    if due_ms:
        message.next_time.FromMilliseconds(due_ms)
    return message


def missing_node_to_pb(core: RegionCore, node: str) -> pb.Node:
    """Convert a node that has not connected since the scheduler started."""
    next_, due_ms = core.monitor.next_action(node)
    reservation, is_reserved = core.pool.describe_reservations(node)
    return pb.Node(
        reservation=reservation,
        is_reserved=is_reserved,
        name=f"nodes/{node}",
        reachability="REACHABILITY_UNKNOWN",
        availability="AVAILABILITY_UNREACHABLE",
        runs=len(core.pool.allocation(node).runs),
        next=next_,
        next_time=_timestamp(due_ms),
    )


def run_to_pb(core: RegionCore, run: RegionRank) -> pb.PoolRun:
    """Convert a run. For a queued run, include why it is waiting."""
    message = pb.PoolRun(
        task=run.task,
        token=token_to_pb(run.token),
        state=f"RUN_STATE_{run.state.value}",
        outcome=f"OUTCOME_{run.result.outcome.value}" if run.result.outcome is not None else None,
        native=run.native,
        at_home=run.request.at_home,
        reclaimable=run.request.reclaimable,
        user=run.request.user,
        principal=run.request.principal,
        node=run.node,
        queue_time=_timestamp(run.request.queued_ms),
        start_time=_timestamp(run.billing.first_started_ms or run.placement.started_ms),
        end_time=_timestamp(run.result.ended_ms),
        message=run.message,
        outputs=map(OUTPUT_TREE.to_pb, run.result.outputs),
        failures=[failure_to_pb(failure) for failure in run.attempts.failures],
        rank=run.rank,
        conditions=[RUN_CONDITION.to_pb(condition) for condition in run.conditions],
        progress=STAGING_PROGRESS.to_pb(run.progress) if run.progress else None,
    )
    if run.attempts.attestation is not None:
        ATTESTATION.fill(run.attempts.attestation, message.attestation)
    if run.wait is not None:
        _WAIT.fill(run.wait, message.wait)
    elif run.state is RunState.QUEUED:
        _WAIT.fill(_why_queued(core, run), message.wait)
    if run.result.exit_code is not None:
        message.exit_code = run.result.exit_code
    if run.checkpoint is not None:
        message.checkpoint.CopyFrom(checkpoint_to_pb(run.checkpoint))
    return message


def _why_queued(core: RegionCore, run: RegionRank) -> Wait:
    reason, detail = WaitReason.QUEUED_IN_REGION, "waiting for a node"
    if not core.pool.capacity().fits(run.resources):
        reason, detail = WaitReason.NO_CAPACITY, "it fits on no available node, even an idle one"
        if core.pool.is_blocked_by_owner(run.resources):
            detail = f"it fits in this pool, but {OWNER_USE}"
        else:
            detail = why_no_node(core.pool, run.resources) or detail
    return Wait(reason=reason, detail=detail, since_ms=run.request.queued_ms)


def _timestamp(utc_ms: int) -> Timestamp | None:
    """Convert a time to a Timestamp, or to None if it is 0."""
    if not utc_ms:
        return None
    timestamp = Timestamp()
    timestamp.FromMilliseconds(utc_ms)
    return timestamp
