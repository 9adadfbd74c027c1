"""Replicas whose PostgreSQL fails over to its standby, or has no connection left."""

import tempfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import asyncpg
import grpc.aio
import pytest

from intertie.devcluster.postgres import postgres_programs, running_postgres
from tests.support.replicas_harness import Replicas
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.timeout(240),
    pytest.mark.skipif(postgres_programs() is None, reason="PostgreSQL is not installed"),
]
MOST = 24
"""Connections that the server has."""


@dataclass(frozen=True)
class Hosts:
    """A database on several servers, of which one takes writes."""

    ports: tuple[int, ...]

    def url(self) -> str:
        hosts = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        return f"postgresql://intertie@{hosts}/postgres"


async def start(replicas: Replicas) -> str:
    """Two replicas; the name of the owner."""
    for name in ("r1", "r2"):
        await replicas.spawn(name)
    return str(await replicas.owner())


async def more(load: Any, count: int, what: str) -> None:
    wanted = len(load.acked) + count
    await eventually(lambda: len(load.acked) >= wanted, what=what)


async def test_a_federation_goes_on_at_the_standby_of_its_database(replicas: Replicas) -> None:
    with (
        running_postgres() as primary,
        tempfile.TemporaryDirectory(prefix="intertie-postgres-") as directory,
    ):
        standby = primary.make_standby(Path(directory))
        try:
            replicas.postgres = Hosts((standby.port, primary.port))
            await start(replicas)
            load = replicas.load()
            await more(load, 50, "tasks before the failover")
            primary.kill()
            standby.sql("SELECT pg_promote()")
            await more(load, 50, "tasks after the failover")
            await load.stop()
            names = await replicas.names(await replicas.owner())
            assert len(names) == len(set(names)), "a repeated request made a second task"
            assert set(load.acked) <= set(names)
        finally:
            await replicas.close()
            standby.stop()


async def test_a_federation_without_a_connection_left_acks_nothing_until_there_is_one(
    replicas: Replicas,
) -> None:
    settings = [f"max_connections = {MOST}", "superuser_reserved_connections = 0"]
    with running_postgres(settings=settings) as server:
        replicas.postgres = server
        owner = await start(replicas)
        load = replicas.load()
        await more(load, 20, "tasks before")
        others: list[asyncpg.Connection] = []

        async def all_taken() -> bool:
            """Whoever ends the sessions of the federation is quicker to open new ones.

            A session is out of the server's list before its place is free: we count our own.
            """
            with suppress(asyncpg.TooManyConnectionsError):
                while True:
                    others.append(await asyncpg.connect(server.url()))
            ours = [other.get_server_pid() for other in others]
            ended = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity"
            foreign = f"{ended} WHERE backend_type = 'client backend' AND pid <> ALL($1::int[])"
            await others[0].fetchval(foreign, ours)
            return len(others) == MOST

        try:
            await eventually(all_taken, what="every connection taken by others")
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await replicas.tasks(owner).CreateTask(replicas.create(10**6), timeout=10)
            assert refused.value.code() in {
                grpc.StatusCode.UNAVAILABLE,
                grpc.StatusCode.DEADLINE_EXCEEDED,
            }
        finally:
            for other in others:
                await other.close()
        await more(load, 20, "tasks afterwards")
        await load.stop()
        assert set(load.acked) <= set(await replicas.names(await replicas.owner()))
        await replicas.close()
