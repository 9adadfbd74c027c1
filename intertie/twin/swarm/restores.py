"""Stores that are put back to an older copy: made when the fault begins, restored when it ends."""

import random
from collections.abc import Callable
from dataclasses import replace

from federation.domain.core import REGION
from federation.domain.recovery.generation import GENERATION, ONLY, Generation, next_generation
from intertie.twin.engine.history import PutBack
from intertie.twin.parts.federation import FEDERATION
from intertie.twin.swarm.cluster import Cluster
from intertie.twin.swarm.plan import Fault, Plan

_DOWN_MS = 100
"""Of a database that is restored: what dead replicas had sent does not reach the copy."""


def federation_restored(cluster: Cluster, _: Fault) -> Callable[[], None]:
    """As the runbook has it: all replicas end, the copy is put back, a generation is begun."""
    hosts = [cluster.hosts[name] for name in cluster.plan.federations]
    disk = hosts[0].disk
    copy = disk.copy()

    def restore() -> None:
        if copy.rows.get(REGION, {}).keys() != cluster.regions.keys():
            return  # regions do not join here, so etcd would not tell of the others (ADR 10)
        for host in hosts:
            host.crash()
        if cluster.shared is not None:
            cluster.shared.database.fail_over()
            cluster.loop.after(_DOWN_MS, cluster.shared.database.take_over)
        before = copy.get(GENERATION, ONLY)
        assert isinstance(before, Generation | None), "the row is of its kind"
        began = next_generation(before, hosts[0].clock.now().utc_ms, "op", "restored")
        copy.rows[GENERATION] = {ONLY: began}
        cluster.recorder.add(PutBack(cluster.loop.now_ms, FEDERATION, disk.put_back(copy)))
        for host in hosts:
            host.start()

    return restore


def of_the_federation(rng: random.Random, plan: Plan) -> Plan:
    """One region is late to tell. None is away for good: tasks would wait until it is removed."""
    at_ms = rng.randint(1_000, plan.safety_ms // 3)
    for_ms = rng.randint(1_000, plan.safety_ms * 2 // 3)
    fences = [ask.at_ms for ask in plan.asks if ask.kind == "fence"]
    if fences and rng.random() < 0.5:  # the copy lacks them, and what was begun upon them
        at_ms, for_ms = fences[0] - 1_000, rng.randint(2_000, 5_000)
    restore = Fault(kind="federation_restored", at_ms=at_ms, for_ms=for_ms, target=FEDERATION)
    late = Fault(
        kind=rng.choice(("crash", "pause")),
        at_ms=at_ms + for_ms - 500,
        for_ms=rng.randint(1_000, 25_000),
        target=rng.choice(plan.regions).id,
    )
    faults = (f if f.kind == "power" else replace(f, is_permanent=False) for f in plan.faults)
    return replace(plan, faults=(*faults, restore, late))
