"""Runs the store contract tests on each backend."""

import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path

import pytest

from devcluster.postgres import (
    LocalPostgres,
    postgres_programs,
)
from serverlib.model.store import Store
from tests.support.postgres import running_postgres
from tests.support.store_contract import (
    BACKENDS,
    Backend,
    PostgresBackend,
)


@pytest.fixture(scope="session")
def postgres() -> Iterator[LocalPostgres]:
    """One server per test worker. Each test starts with an empty database."""
    if postgres_programs() is None:
        pytest.skip("PostgreSQL is not installed")
    with running_postgres() as server:
        yield server


@pytest.fixture
def postgres_url(postgres: LocalPostgres) -> str:
    """An empty database."""
    postgres.empty()
    return postgres.url()


@pytest.fixture(params=sorted([*BACKENDS, "postgres"]))
def backend(request: pytest.FixtureRequest, tmp_path: Path) -> Backend:
    if request.param == "postgres":
        return PostgresBackend(request.getfixturevalue("postgres_url"))
    return BACKENDS[request.param](tmp_path)


@pytest.fixture
async def store(backend: Backend) -> AsyncIterator[Store]:
    opened = backend.open()
    yield opened
    await opened.close()


@pytest.fixture
def reopen(backend: Backend, store: Store) -> Callable[[], Awaitable[Store]]:
    """Close the store and open it again. The test must close the new store."""

    async def close_and_open() -> Store:
        await store.close()
        return backend.open()

    return close_and_open


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 3 MiB."""
    mounted = tmp_path / "disk"
    mounted.mkdir()
    mount = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=3m,mode=0700", "tmpfs", str(mounted)],
        capture_output=True,
        text=True,
        check=False,
    )
    if mount.returncode != 0:
        pytest.skip(f"cannot mount a tmpfs here: {mount.stderr.strip()}")
    yield mounted
    subprocess.run(["umount", str(mounted)], check=True)
