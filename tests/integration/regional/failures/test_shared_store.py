"""A scheduler on PostgreSQL, where another one can take its store while it lives."""

from collections.abc import Iterator

import pytest

from intertie.devcluster.postgres import PostgresServer, postgres_programs, running_postgres
from intertie.model.agent_session import AgentLease
from tests.support.fault_proxy import FaultProxy
from tests.support.regional_harness import Place
from tests.support.waiting import consistently, eventually


@pytest.fixture
def postgres() -> Iterator[PostgresServer]:
    if postgres_programs() is None:
        pytest.skip("PostgreSQL is not installed")
    with running_postgres() as server:
        yield server


async def test_a_scheduler_that_is_cut_off_from_its_database_renews_no_lease(
    postgres: PostgresServer, place: Place
) -> None:
    way = FaultProxy(f"127.0.0.1:{postgres.port}")
    await way.open()
    place.overrides["store"] = f"postgresql://intertie@{way.endpoint}/postgres"
    await place.spawn()
    await place.attached()
    agent = await place.agent()

    def renewed() -> int:
        return max((said.seq for said in agent.received if isinstance(said, AgentLease)), default=0)

    await eventually(lambda: renewed() > 2, what="leases before the cut")
    await way.disconnect()
    asked_before = agent._heartbeats
    await consistently(lambda: renewed() <= asked_before, 1.0)
    await way.open()
    await eventually(lambda: renewed() > asked_before, what="leases when the database is back")
    await way.disconnect()
