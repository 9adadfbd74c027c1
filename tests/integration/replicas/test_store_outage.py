"""Replicas when the leader, or all replicas, cannot reach the database."""

from collections.abc import AsyncIterator

import pytest

from devcluster.postgres import LocalPostgres
from tests.support.fault_proxy import FaultProxy
from tests.support.replicas_harness import Replicas
from tests.support.waiting import eventually


class ProxiedDatabase:
    """The database, reached through a proxy."""

    def __init__(self, cut_proxy: FaultProxy) -> None:
        self._proxy = cut_proxy

    def url(self) -> str:
        return f"postgresql://intertie@{self._proxy.endpoint}/postgres"


@pytest.fixture
async def proxy(postgres: LocalPostgres) -> AsyncIterator[FaultProxy]:
    cut_proxy = FaultProxy(f"127.0.0.1:{postgres.port}")
    await cut_proxy.open()
    yield cut_proxy
    await cut_proxy.disconnect()


def _gave_up(replicas: Replicas, name: str) -> bool:
    return "lost leadership" in replicas.log(name)


@pytest.mark.parametrize("is_silent", [True, False], ids=["silent", "refused"])
@pytest.mark.heavy
async def test_leader_that_cannot_reach_the_database_is_replaced(
    replicas: Replicas, postgres: LocalPostgres, proxy: FaultProxy, is_silent: bool
) -> None:
    replicas.postgres = ProxiedDatabase(proxy)
    await replicas.spawn("r1")
    assert await replicas.leader() == "r1"
    replicas.postgres = postgres
    await replicas.spawn("r2")
    load = replicas.load()
    await eventually(lambda: len(load.acked) >= 20, what="tasks before the cut")
    if is_silent:
        proxy.muted = True
    else:
        await proxy.disconnect()
    assert await replicas.leader(not_="r1") == "r2"
    before = len(load.acked)
    await eventually(lambda: len(load.acked) >= before + 20, what="tasks afterwards")
    await load.stop()
    assert set(load.acked) <= set(await replicas.names("r2"))


@pytest.mark.heavy
async def test_federation_recovers_after_a_total_database_outage(
    replicas: Replicas, proxy: FaultProxy
) -> None:
    replicas.postgres = ProxiedDatabase(proxy)
    await replicas.spawn("r1")
    await replicas.spawn("r2")
    load = replicas.load()
    await eventually(lambda: len(load.acked) >= 20, what="tasks before")
    proxy.muted = True
    await eventually(lambda: _gave_up(replicas, "r1") and _gave_up(replicas, "r2"))
    proxy.muted = False
    await proxy.disconnect()
    await proxy.open()
    before = len(load.acked)
    await eventually(lambda: len(load.acked) >= before + 20, what="tasks afterwards")
    await load.stop()
    assert set(load.acked) <= set(await replicas.leader_task_names())
