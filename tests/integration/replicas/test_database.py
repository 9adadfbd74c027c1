"""Replicas during a PostgreSQL failover and when connections are exhausted."""

import tempfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import asyncpg
import grpc.aio
import pytest

from devcluster.postgres import LocalPostgres, postgres_programs
from tests.support.postgres import make_standby, running_postgres
from tests.support.replicas_harness import Load, Replicas
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.timeout(240),
    pytest.mark.skipif(postgres_programs() is None, reason="PostgreSQL is not installed"),
]
MAX_CONNECTIONS = 24
"""The server's max_connections."""


@dataclass(frozen=True)
class Hosts:
    """A database on several servers, of which one is the primary."""

    ports: tuple[int, ...]

    def url(self) -> str:
        hosts = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        return f"postgresql://intertie@{hosts}/postgres"


async def start(replicas: Replicas) -> str:
    """Start two replicas and return the name of the leader."""
    for name in ("r1", "r2"):
        await replicas.spawn(name)
    return str(await replicas.leader())


async def wait_for_acks(load: Load, count: int, what: str) -> None:
    target = len(load.acked) + count
    await eventually(lambda: len(load.acked) >= target, what=what)


@pytest.mark.heavy
async def test_federation_survives_a_database_failover(replicas: Replicas) -> None:
    with (
        running_postgres() as primary,
        tempfile.TemporaryDirectory(prefix="intertie-postgres-") as directory,
    ):
        standby = make_standby(primary, Path(directory))
        try:
            replicas.postgres = Hosts((standby.port, primary.port))
            await start(replicas)
            load = replicas.load()
            await wait_for_acks(load, 50, "tasks before the failover")
            primary.kill()
            standby.sql("SELECT pg_promote()")
            await wait_for_acks(load, 50, "tasks after the failover")
            await load.stop()
            names = await replicas.leader_task_names()
            assert len(names) == len(set(names)), "a repeated request made a second task"
            assert set(load.acked) <= set(names)
        finally:
            await replicas.close()
            standby.stop()


@pytest.mark.heavy
async def test_federation_acknowledges_nothing_while_connections_are_exhausted(
    replicas: Replicas,
) -> None:
    settings = [f"max_connections = {MAX_CONNECTIONS}", "superuser_reserved_connections = 0"]
    with running_postgres(settings=settings) as server:
        replicas.postgres = server
        leader = await start(replicas)
        load = replicas.load()
        await wait_for_acks(load, 20, "tasks before")
        others: list[asyncpg.Connection] = []
        direct_url = LocalPostgres.url(server)  # Not through a pooler.

        async def all_taken() -> bool:
            """Terminate the federation's connections and take their slots before it reconnects.

            A backend leaves pg_stat_activity before its slot is free, so count the test's own
            connections.
            """
            with suppress(asyncpg.TooManyConnectionsError):
                while True:
                    others.append(await asyncpg.connect(direct_url))
            own_pids = [standby.get_server_pid() for standby in others]
            ended = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity"
            foreign = f"{ended} WHERE backend_type = 'client backend' AND pid <> ALL($1::int[])"
            await others[0].fetchval(foreign, own_pids)
            return len(others) == MAX_CONNECTIONS

        try:
            await eventually(all_taken, what="every connection taken by others")
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await replicas.tasks(leader).CreateTask(replicas.create(10**6), timeout=10)
            assert refused.value.code() in {
                grpc.StatusCode.UNAVAILABLE,
                grpc.StatusCode.DEADLINE_EXCEEDED,
            }
        finally:
            for connection in others:
                await connection.close()
        await wait_for_acks(load, 20, "tasks afterwards")
        await load.stop()
        assert set(load.acked) <= set(await replicas.leader_task_names())
        await replicas.close()
