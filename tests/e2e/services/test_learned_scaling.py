"""The learned scaler in a real federation. Only the hours of earlier load are made up."""

import zlib
from collections.abc import Callable, Mapping
from copy import deepcopy

import pytest

from federation.domain.effects import GLOBAL_SHARD
from federation.domain.scaling_policy import HOUR_STEPS, MAX_IDLE_STEPS
from federation.domain.services.scaling.history import RegionDemand
from federation.domain.services.scaling.store import _SAVE_STEPS
from intertie.base.clock import SystemClock
from intertie.base.codec import encode
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.formats.scaling import format_scaling
from intertie.model.money import Money
from intertie.model.services import ScalingReason, Service
from intertie.model.spec import Budget, Kind, Replicas, ServiceSpec
from intertie.model.units import DAY_MS
from serverlib.model.store import Put, ShardCommit, Store
from serverlib.store.open import open_store
from tests.support.cluster import RealCluster, User, connect
from tests.support.federation import present
from tests.support.scaling import GOAL, PATH, REGION, ScaledService
from tests.support.waiting import eventually

pytestmark = pytest.mark.heavy

LEARNED = None
ONE_REPLICA = Budget(per_hour=Money.parse("EUR", "0.012"))


async def deploy(user: User, name: str, minimum: int, budget: Budget | None) -> ScaledService:
    """Deploy up to two replicas. Return a history with bursts that would need ten."""
    replicas = Replicas(min=minimum, max=2)
    settings = ServiceSpec(port=8123, concurrency=2, scale_down_after=2_000, replicas=replicas)
    script = "exec /usr/bin/python3 -m http.server 8123"
    await user.submit(script, name=name, kind=Kind.SERVICE, service=settings, budget=budget)
    await wait_for(user, name, ScalingReason.NOT_TRAINED, desired=minimum, ready=minimum)
    goal = changed(GOAL, scale_down_after_ms=2_000, min_replicas=minimum, max_replicas=2)
    history = ScaledService(goal)
    history.utc_ms = SystemClock().now().utc_ms + DAY_MS  # A restart then adds no gap.
    history.scaler.starts_ms *= 5
    history.run_sparse(requests=20)
    return history


async def wait_for(
    user: User, name: str, reason: ScalingReason | None, *, desired: int, ready: int
) -> Service:
    async def check() -> Service:
        service = await user.client.get_service(name)
        found = [
            (site.scaling.reason, site.desired, service.count_ready(site.region))
            for site in service.regions
            if site.scaling
        ]
        assert found == [(reason, desired, ready)], (service.replicas, found)
        return service

    return await eventually(check, 120, 0.2, what=f"the scaling of {name}")


async def waits_for_budget(user: User, name: str) -> bool:
    service = await user.client.get_service(name)
    names = [f"projects/{service.project}/tasks/{replica.task}" for replica in service.replicas]
    waits = [(await user.client.get_task(name)).wait for name in names]
    assert "budget.per_hour" in str(waits), waits
    return True


def open_unlocked_store(cluster: RealCluster) -> Store:
    """A killed process holds its lock until its last thread has ended."""
    try:
        return open_store(f"sqlite:///{cluster.layout.process('federation')}/store.sqlite")
    except IntertieError as problem:
        raise AssertionError(problem) from problem


async def restart_with(
    cluster: RealCluster, user: User, histories: Mapping[str, ScaledService]
) -> None:
    """Replace the stored histories. Each ends one step before a training can become due."""
    puts = []
    for name, history in histories.items():
        service = await user.client.get_service(name)
        position = history.scaler.step + zlib.crc32(service.path.encode())
        history.scaler.history.skip((-1 - position) % _SAVE_STEPS)
        history.store._save(PATH, REGION)
        rows = history.rows_for(service.path, service.regions[0].region)
        puts += [Put(kind, key, encode(row)) for (kind, key), row in rows.items()]
    cluster.crash("federation")
    store = await eventually(lambda: open_unlocked_store(cluster), what="the store's lock")
    head = await store.acquire(GLOBAL_SHARD)
    await store.commit([ShardCommit(GLOBAL_SHARD, head.epoch, head.last_seq + 1, tuple(puts))])
    await store.close()
    cluster.up()


async def test_the_learned_rule_acts_within_its_limits_while_it_wins(
    new_cluster: Callable[[], RealCluster],
) -> None:
    cluster = new_cluster()
    del cluster.changes["federation"]["console"]
    cluster.up(1)
    async with connect(cluster) as user:
        histories = {
            "cheap": await deploy(user, "cheap", 0, ONE_REPLICA),
            "warm": await deploy(user, "warm", 1, None),
        }
        await restart_with(cluster, user, histories)
        await wait_for(user, "warm", LEARNED, desired=2, ready=2)
        service = await wait_for(user, "cheap", LEARNED, desired=2, ready=1)
        text = format_scaling(service.regions[0].scaling)
        assert text.startswith("learned: billed time +")
        assert text in cluster.cli("service", "show", "cheap").stdout
        await eventually(lambda: waits_for_budget(user, "cheap"), what="the budget's limit")
        assert text in cluster.console_page(f"projects/{service.project}/services/{service.name}")

        cluster.crash("federation")
        cluster.up()
        restarted = await wait_for(user, "cheap", LEARNED, desired=2, ready=1)
        assert restarted.regions[0].scaling == service.regions[0].scaling

        for history in histories.values():
            history.train()
        steady = deepcopy(histories["cheap"])
        for history in histories.values():
            history.run(MAX_IDLE_STEPS + 1)
            policy = present(history.scaler.policy)
            history.scaler.policy = changed(policy, step=history.scaler.step)  # No new training.
        await restart_with(cluster, user, histories)
        await wait_for(user, "cheap", LEARNED, desired=0, ready=0)
        await wait_for(user, "warm", LEARNED, desired=1, ready=1)

        steady.run(2 * HOUR_STEPS, RegionDemand(4, 0, 12))
        await restart_with(cluster, user, {"cheap": steady})
        await wait_for(user, "cheap", ScalingReason.NO_SAVING, desired=0, ready=0)
        for name in histories:
            await user.client.delete_service(name)
