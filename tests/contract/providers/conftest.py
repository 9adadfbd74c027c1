"""Runs the provider tests on each kind of cluster. Fixture `KIND_backend` gives the `Backend`."""

from collections.abc import AsyncIterator

import pytest

from regional.adapters.providers.base import Provider
from tests.support.providers import Backend, new_scope

KINDS: list[object] = []


@pytest.fixture(params=KINDS)
def backend(request: pytest.FixtureRequest) -> Backend:
    found: Backend = request.getfixturevalue(f"{request.param}_backend")
    return found


@pytest.fixture
def scope() -> str:
    return new_scope()


@pytest.fixture
async def provider(backend: Backend, scope: str) -> AsyncIterator[Provider]:
    opened = backend.open(scope)
    yield opened
    for job in await opened.list():
        await opened.cancel(job.name)
    await opened.close()
