"""Backup and restore faults. A backup is taken when the fault starts, and restored at its end."""

import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from federation.domain.events import ConfirmFederationRestore, RetryTask
from federation.domain.restore.generation import (
    GENERATION,
    GENERATION_KEY,
    Generation,
    next_generation,
)
from federation.domain.rows import LIVE, REGION
from intertie.base.values import changed
from intertie.model.codes import HoldCode
from intertie.model.partners import OWN_FEDERATION
from intertie.model.restore import RestorePause
from intertie.model.spec import Residency, Resources, RunSpec, TaskSpec
from intertie.model.task import Task
from regional.domain.events import ConfirmRegionRestore
from regional.domain.rows import (
    METERED,
    PARTNER,
    PAUSE,
    PENDING,
    REMOVED,
    RESTORED,
    RUN,
    SINGLETON_KEY,
    federation_key,
)
from regional.domain.runs.restore_status import RestoreMarker
from regional.domain.runs.run import RegionRank
from tests.simulator.engine.history import StoreRestored
from tests.simulator.engine.host import EventFactory
from tests.simulator.services.federation import FEDERATION
from tests.simulator.swarm.cluster import Cluster
from tests.simulator.swarm.plan import ClientRequest, Fault, Plan, RegionPlan

_DOWN_MS = 100
"""Database downtime during a restore. It keeps writes of crashed replicas out of the restored data.
"""
_REPEAT_MS = 1_500
_PAUSES_MS = (0, 500, 3_000, 12_000)


def _attend(cluster: Cluster, fault: Fault, step: Callable[[], bool]) -> None:
    """Call `step` some time after a restore, and repeat it for as long as it returns True."""

    def repeat() -> None:
        if step():
            cluster.loop.after(_REPEAT_MS, repeat)

    cluster.loop.after(_PAUSES_MS[fault.for_ms % len(_PAUSES_MS)], repeat)


def _attend_federation(cluster: Cluster) -> bool:
    """The administrator confirms the restore, and users retry the tasks that it holds."""
    disk = cluster.hosts[FEDERATION].disk
    generation = disk.get(GENERATION, GENERATION_KEY)
    if isinstance(generation, Generation) and generation.is_paused:
        pause = generation.pause
        _send(
            cluster,
            FEDERATION,
            lambda id_: ConfirmFederationRestore(correlation_id=id_, pause=pause),
        )
    for task in list(disk.rows.get(LIVE, {}).values()):
        if isinstance(task, Task) and task.held and task.held.code is HoldCode.RESTORED:
            _send(cluster, FEDERATION, partial(_retry, task))
    return True


def _retry(task: Task, correlation_id: int) -> RetryTask:
    name = f"retry {task.id} after a restore, {task.version}/{correlation_id}"
    return RetryTask(
        correlation_id=correlation_id,
        id=task.id,
        project=task.project,
        reason="restored",
        actor="p",
        request_id=name,
        request_digest=name,
    )


def _attend_region(cluster: Cluster, region: str) -> bool:
    pause = cluster.hosts[region].disk.get(PAUSE, SINGLETON_KEY)
    if not isinstance(pause, RestorePause):
        return False
    _send(cluster, region, lambda id_: ConfirmRegionRestore(correlation_id=id_, pause=pause))
    return True


def _send(cluster: Cluster, server: str, make_event: EventFactory) -> None:
    cluster.request(server, cluster.loop.now_ms // _REPEAT_MS, make_event, lambda _: None, None)


def federation_restore(cluster: Cluster, fault: Fault) -> Callable[[], None]:
    """Follow the runbook: stop all replicas, restore the backup and start a new generation."""
    hosts = [cluster.hosts[name] for name in cluster.plan.federations]
    disk = hosts[0].disk
    backup = disk.copy()

    def restore() -> None:
        if backup.rows.get(REGION, {}).keys() != cluster.memberships.keys():
            # Simulated regions do not enroll, so etcd would not list the missing ones (ADR 10).
            return
        for host in hosts:
            host.crash()
        if cluster.replica_set is not None:
            cluster.replica_set.database.crash_primary()
            cluster.loop.after(_DOWN_MS, cluster.replica_set.database.promote_standby)
        before = backup.get(GENERATION, GENERATION_KEY)
        assert isinstance(before, Generation | None), "unexpected row type"
        generation = next_generation(before, hosts[0].clock.now().utc_ms, "op", "restored")
        backup.rows[GENERATION] = {GENERATION_KEY: generation}
        cluster.recorder.add(StoreRestored(cluster.loop.now_ms, FEDERATION, disk.restore(backup)))
        for host in hosts:
            host.start()
        _attend(cluster, fault, partial(_attend_federation, cluster))

    return restore


def add_federation_restore(rng: random.Random, plan: Plan) -> Plan:
    """Add a federation restore after which some regions resync late.

    Permanent region faults become temporary, because tasks would wait until the region is removed.
    """
    at_ms = rng.randint(1_000, plan.safety_ms // 3)
    for_ms = rng.randint(1_000, plan.safety_ms * 2 // 3)
    late, late_ms = [rng.choice(plan.regions).id], rng.randint(1_000, 25_000)
    fence = next((request for request in plan.requests if request.kind == "fence"), None)
    # The restore loses a force-fence, and the fenced region resyncs first.
    if fence is not None and rng.random() < 0.5:
        at_ms, for_ms = fence.at_ms - 1_000, rng.randint(2_000, 5_000)
        late, late_ms = [each.id for each in plan.regions if each.id != fence.region], 25_000
    restore = Fault(kind="federation_restore", at_ms=at_ms, for_ms=for_ms, target=FEDERATION)
    outage = Fault(kind=rng.choice(("crash", "pause")), at_ms=at_ms + for_ms - 500, for_ms=late_ms)
    outages = (replace(outage, target=region) for region in late)
    faults = (f if f.kind == "power_loss" else replace(f, is_permanent=False) for f in plan.faults)
    return replace(plan, faults=(*faults, restore, *outages))


def region_restore(cluster: Cluster, fault: Fault) -> Callable[[], None]:
    """Simulate `intertie server backup restore`. Metering records in the mirror are not lost."""
    region = cluster.regions[fault.target]
    host, backup = region.host, region.host.disk.copy()

    def restore() -> None:
        nodes = {name for name, m in cluster.machines.items() if m.region == region.region}
        if nodes != backup.rows.get(METERED, {}).keys() - backup.rows.get(REMOVED, {}).keys():
            return  # The region only waits for nodes that are active in the backup (ADR 10).
        was_up = host.is_up
        host.crash()
        for membership in region.memberships.values():
            membership.files.on_restore()
            in_backup = len(membership.records(backup))
            newer = membership.records(host.disk)[in_backup : membership.mirrored]
            backup.rows.setdefault(PENDING, {}).update(newer)
            membership.fetched = [body for _, body in newer if isinstance(body, bytes)]
        marker = RestoreMarker(detected_ms=host.clock.now().utc_ms)
        backup.rows[PAUSE] = {SINGLETON_KEY: RestorePause(since_ms=marker.detected_ms)}
        federations = (OWN_FEDERATION, *backup.rows.get(PARTNER, {}))
        backup.rows[RESTORED] = dict.fromkeys(map(federation_key, federations), marker)
        runs = backup.rows.get(RUN, {}).values()
        natives = frozenset(run.key for run in runs if isinstance(run, RegionRank) and run.native)
        backup.rows[RESTORED][federation_key(OWN_FEDERATION)] = changed(marker, native_keys=natives)
        cluster.recorder.add(
            StoreRestored(cluster.loop.now_ms, host.name, host.disk.restore(backup))
        )
        if was_up:
            host.start()
        _attend(cluster, fault, partial(_attend_region, cluster, fault.target))

    return restore


def add_region_restore(rng: random.Random, plan: Plan) -> Plan:
    """Add a region restore, often with a partition before it and a node that reconnects late.

    Permanently failed nodes are removed by the operator.
    """
    if any(fault.kind == "federation_restore" for fault in plan.faults):
        return plan  # Only one side may be restored at a time (ADR 10).
    region = rng.choice(plan.regions)
    nodes = [node.id for node in region.nodes]
    at_ms, for_ms = rng.randint(1_000, plan.safety_ms // 3), rng.randint(1_000, plan.safety_ms // 2)
    faults = [Fault(kind="region_restore", at_ms=at_ms, for_ms=for_ms, target=region.id)]
    partition = Fault(kind="partition", at_ms=at_ms + for_ms, target=region.id)
    requests: list[ClientRequest] = []
    if rng.random() < 0.5:
        partition_ms = rng.randint(1_000, min(for_ms, 15_000))
        before = replace(partition, at_ms=partition.at_ms - partition_ms, for_ms=partition_ms)
        faults += [replace(before, other=replica) for replica in plan.federations]
        submit_ms = max(0, before.at_ms - 1_500)
        requests.append(
            ClientRequest(kind="submit", at_ms=submit_ms, spec=_oversized_array(region))
        )
    if rng.random() < 0.5 or requests:  # The late node may have a run that started unrecorded.
        faults.append(
            replace(partition, for_ms=rng.randint(2_000, 20_000), other=rng.choice(nodes))
        )
    requests += (
        ClientRequest(
            kind="remove", at_ms=plan.safety_ms + 10_000, region=region.id, node=fault.target
        )
        for fault in plan.faults
        if fault.is_permanent and fault.target in nodes
    )
    return replace(plan, faults=(*plan.faults, *faults), requests=(*plan.requests, *requests))


def _oversized_array(region: RegionPlan) -> TaskSpec:
    """Return an array that overfills the region, so that some tasks start during the partition."""
    return TaskSpec(
        run=RunSpec(command=("true",)),
        array=4 * len(region.nodes),
        resources=Resources(cpu=1_000, memory=1 << 27, disk=1 << 20),
        residency=Residency(within=(region.jurisdiction,)),
    )
