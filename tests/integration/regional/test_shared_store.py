"""A scheduler on PostgreSQL, where another process can take over its store."""

from collections.abc import Iterator

import pytest

from devcluster.postgres import LocalPostgres, postgres_programs
from serverlib.model.agent_session import AgentLease
from tests.support.fault_proxy import FaultProxy
from tests.support.postgres import running_postgres
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import consistently, eventually


@pytest.fixture
def postgres() -> Iterator[LocalPostgres]:
    if postgres_programs() is None:
        pytest.skip("PostgreSQL is not installed")
    with running_postgres() as server:
        yield server


@pytest.mark.short_leases
async def test_scheduler_renews_no_lease_while_its_database_is_unreachable(
    postgres: LocalPostgres, harness: RegionHarness
) -> None:
    proxy = FaultProxy(f"127.0.0.1:{postgres.port}")
    await proxy.open()
    harness.overrides["store"] = f"postgresql://intertie@{proxy.endpoint}/postgres"
    await harness.spawn()
    await harness.wait_connected()
    agent = await harness.agent()

    def renewed() -> int:
        return max(
            (message.seq for message in agent.received if isinstance(message, AgentLease)),
            default=0,
        )

    await eventually(lambda: renewed() > 2, what="leases before the cut")
    await proxy.disconnect()
    asked_before = agent._heartbeats
    await consistently(lambda: renewed() <= asked_before, 1.0)
    await proxy.open()
    await eventually(lambda: renewed() > asked_before, what="leases when the database is back")
    await proxy.disconnect()
