"""Backup and restore faults. The backup is taken when the fault starts and restored when it ends."""

import random
from collections.abc import Callable
from dataclasses import replace

from federation.domain.core import REGION
from federation.domain.restore.generation import (
    GENERATION,
    GENERATION_KEY,
    Generation,
    next_generation,
)
from intertie.model.spec import Residency, Resources, RunSpec, TaskSpec
from intertie.twin.engine.history import PutBack
from intertie.twin.services.federation import FEDERATION
from intertie.twin.swarm.cluster import Cluster
from intertie.twin.swarm.plan import Ask, Fault, Plan, RegionPlan
from regional.domain.core import PENDING
from regional.domain.nodes.pool import METERED
from regional.domain.nodes.removal import REMOVED
from regional.domain.restore import reconciler

_DOWN_MS = 100
"""Database downtime during a restore. It keeps writes of crashed replicas out of the restored data.
"""


def federation_restored(cluster: Cluster, _: Fault) -> Callable[[], None]:
    """Follow the runbook: stop all replicas, restore the backup and start a new generation."""
    hosts = [cluster.hosts[name] for name in cluster.plan.federations]
    disk = hosts[0].disk
    copy = disk.copy()

    def restore() -> None:
        if copy.rows.get(REGION, {}).keys() != cluster.regions.keys():
            # Simulated regions do not enroll, so etcd would not list the missing ones (ADR 10).
            return
        for host in hosts:
            host.crash()
        if cluster.shared is not None:
            cluster.shared.database.fail_over()
            cluster.loop.after(_DOWN_MS, cluster.shared.database.take_over)
        before = copy.get(GENERATION, GENERATION_KEY)
        assert isinstance(before, Generation | None), "unexpected row type"
        began = next_generation(before, hosts[0].clock.now().utc_ms, "op", "restored")
        copy.rows[GENERATION] = {GENERATION_KEY: began}
        cluster.recorder.add(PutBack(cluster.loop.now_ms, FEDERATION, disk.put_back(copy)))
        for host in hosts:
            host.start()

    return restore


def of_the_federation(rng: random.Random, plan: Plan) -> Plan:
    """Add a federation restore after which some regions resync late.

    Permanent region faults become temporary, because tasks would wait until the region is removed.
    """
    at_ms = rng.randint(1_000, plan.safety_ms // 3)
    for_ms = rng.randint(1_000, plan.safety_ms * 2 // 3)
    late, late_ms = [rng.choice(plan.regions).id], rng.randint(1_000, 25_000)
    fence = next((ask for ask in plan.asks if ask.kind == "fence"), None)
    # The restore loses a force-fence, and the fenced region resyncs first.
    if fence is not None and rng.random() < 0.5:
        at_ms, for_ms = fence.at_ms - 1_000, rng.randint(2_000, 5_000)
        late, late_ms = [each.id for each in plan.regions if each.id != fence.region], 25_000
    restore = Fault(kind="federation_restore", at_ms=at_ms, for_ms=for_ms, target=FEDERATION)
    silence = Fault(kind=rng.choice(("crash", "pause")), at_ms=at_ms + for_ms - 500, for_ms=late_ms)
    silences = (replace(silence, target=region) for region in late)
    faults = (f if f.kind == "power_loss" else replace(f, is_permanent=False) for f in plan.faults)
    return replace(plan, faults=(*faults, restore, *silences))


def region_restored(cluster: Cluster, fault: Fault) -> Callable[[], None]:
    """Simulate `intertie backup restore`. Metering records in the mirror are not lost."""
    region = cluster.regions[fault.target]
    host, copy = region.host, region.host.disk.copy()

    def restore() -> None:
        nodes = {name for name, m in cluster.machines.items() if m.region == region.region}
        if nodes != copy.rows.get(METERED, {}).keys() - copy.rows.get(REMOVED, {}).keys():
            return  # The region only waits for nodes that are active in the backup (ADR 10).
        was_up = host.is_up
        host.crash()
        log = copy.rows.setdefault(PENDING, {})
        since = list(host.disk.rows.get(PENDING, {}).items())[len(log) : region.mirrored]
        log.update(since)
        region.fetched = [body for _, body in since if isinstance(body, bytes)]
        copy.rows[reconciler.RESTORED] = {reconciler.ONLY: reconciler.RestoreMarker()}
        cluster.recorder.add(PutBack(cluster.loop.now_ms, host.name, host.disk.put_back(copy)))
        if was_up:
            host.start()

    return restore


def of_a_region(rng: random.Random, plan: Plan) -> Plan:
    """Add a region restore, often with a partition before it and a node that reconnects late.

    Permanently failed nodes are removed by the operator.
    """
    if any(fault.kind == "federation_restore" for fault in plan.faults):
        return plan  # Only one side may be restored at a time (ADR 10).
    region = rng.choice(plan.regions)
    nodes = [node.id for node in region.nodes]
    at_ms, for_ms = rng.randint(1_000, plan.safety_ms // 3), rng.randint(1_000, plan.safety_ms // 2)
    faults = [Fault(kind="region_restore", at_ms=at_ms, for_ms=for_ms, target=region.id)]
    cut = Fault(kind="partition", at_ms=at_ms + for_ms, target=region.id)
    asks: list[Ask] = []
    if rng.random() < 0.5:
        cut_ms = rng.randint(1_000, min(for_ms, 15_000))
        before = replace(cut, at_ms=cut.at_ms - cut_ms, for_ms=cut_ms)
        faults += [replace(before, other=replica) for replica in plan.federations]
        asks.append(Ask(kind="submit", at_ms=before.at_ms - 500, spec=_too_much_for(region)))
    if rng.random() < 0.5:
        faults.append(replace(cut, for_ms=rng.randint(2_000, 20_000), other=rng.choice(nodes)))
    asks += (
        Ask(kind="remove", at_ms=plan.safety_ms + 10_000, region=region.id, node=fault.target)
        for fault in plan.faults
        if fault.is_permanent and fault.target in nodes
    )
    return replace(plan, faults=(*plan.faults, *faults), asks=(*plan.asks, *asks))


def _too_much_for(region: RegionPlan) -> TaskSpec:
    """Return an array that overfills the region, so that some tasks start during the partition."""
    return TaskSpec(
        run=RunSpec(command=("true",)),
        array=4 * len(region.nodes),
        resources=Resources(cpu=1_000, memory=1 << 27, disk=1 << 20),
        residency=Residency(within=(region.jurisdiction,)),
    )
