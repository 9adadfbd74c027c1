"""Replicas whose way to the database is cut: that of the owner alone, or that of all."""

from collections.abc import AsyncIterator

import pytest

from intertie.devcluster.postgres import PostgresServer
from tests.support.fault_proxy import FaultProxy
from tests.support.replicas_harness import Replicas
from tests.support.waiting import eventually


class Behind:
    """The database, as a replica behind the proxy reaches it."""

    def __init__(self, proxy: FaultProxy) -> None:
        self._proxy = proxy

    def url(self) -> str:
        return f"postgresql://intertie@{self._proxy.endpoint}/postgres"


@pytest.fixture
async def way(postgres: PostgresServer) -> AsyncIterator[FaultProxy]:
    proxy = FaultProxy(f"127.0.0.1:{postgres.port}")
    await proxy.open()
    yield proxy
    await proxy.disconnect()


def _gave_up(replicas: Replicas, name: str) -> bool:
    return "no owner any more" in replicas.log(name)


@pytest.mark.parametrize("is_silent", [True, False], ids=["silent", "refused"])
async def test_an_owner_that_the_database_does_not_answer_is_followed_by_one_that_it_answers(
    replicas: Replicas, postgres: PostgresServer, way: FaultProxy, is_silent: bool
) -> None:
    replicas.postgres = Behind(way)
    await replicas.spawn("r1")
    assert await replicas.owner() == "r1"
    replicas.postgres = postgres
    await replicas.spawn("r2")
    load = replicas.load()
    await eventually(lambda: len(load.acked) >= 20, what="tasks before the cut")
    if is_silent:
        way.muted = True
    else:
        await way.disconnect()
    assert await replicas.owner(not_="r1") == "r2"
    before = len(load.acked)
    await eventually(lambda: len(load.acked) >= before + 20, what="tasks afterwards")
    await load.stop()
    assert set(load.acked) <= set(await replicas.names("r2"))


async def test_a_database_that_answers_nobody_for_a_while_is_served_again_when_it_is_back(
    replicas: Replicas, way: FaultProxy
) -> None:
    replicas.postgres = Behind(way)
    await replicas.spawn("r1")
    await replicas.spawn("r2")
    load = replicas.load()
    await eventually(lambda: len(load.acked) >= 20, what="tasks before")
    way.muted = True
    await eventually(lambda: _gave_up(replicas, "r1") and _gave_up(replicas, "r2"))
    way.muted = False
    await way.disconnect()
    await way.open()
    before = len(load.acked)
    await eventually(lambda: len(load.acked) >= before + 20, what="tasks afterwards")
    await load.stop()
    assert set(load.acked) <= set(await replicas.names(await replicas.owner()))
