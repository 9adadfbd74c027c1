"""Replicas as real processes over one real PostgreSQL and one real etcd, on loopback with mTLS."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import pytest_asyncio

from intertie.devcluster.postgres import PostgresServer, postgres_programs, running_postgres
from tests.support.etcd_server import EtcdServers, etcd_binary, running_etcd
from tests.support.replicas_harness import Replicas, _make, _pair


@pytest.fixture(scope="module")
def postgres() -> Iterator[PostgresServer]:
    if postgres_programs() is None:
        pytest.skip("PostgreSQL is not installed")
    with running_postgres() as server:
        yield server


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdServers]:
    if etcd_binary() is None:
        pytest.skip("etcd is not installed")
    with running_etcd(tmp_path_factory.mktemp("etcd")) as servers:
        yield servers


@pytest.fixture
async def replicas(
    tmp_path: Path, postgres: PostgresServer, etcd: EtcdServers
) -> AsyncIterator[Replicas]:
    federation = _make(tmp_path, postgres, etcd)
    yield federation
    await federation.close()


@pytest.fixture
async def pair(replicas: Replicas) -> tuple[str, str]:
    """Two replicas: the owner, and the one that stands by."""
    return await _pair(replicas)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def both(
    tmp_path_factory: pytest.TempPathFactory, postgres: PostgresServer, etcd: EtcdServers
) -> AsyncIterator[tuple[Replicas, str, str]]:
    """A federation with its owner and the other, for tests that leave both as they are."""
    federation = _make(tmp_path_factory.mktemp("both"), postgres, etcd)
    owner, other = await _pair(federation)
    yield federation, owner, other
    await federation.close()
