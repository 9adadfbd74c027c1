"""The kinds of membership that the contract runs over. A new kind is one more line in `_KINDS`."""

from collections.abc import AsyncIterator, Iterator

import pytest

from intertie.etcd.port import Membership
from tests.support.etcd_contract import _KINDS
from tests.support.etcd_server import EtcdServers, etcd_binary, running_etcd


@pytest.fixture(scope="session")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdServers]:
    if etcd_binary() is None:
        pytest.skip("no etcd on this machine (Debian: apt-get install etcd-server)")
    with running_etcd(tmp_path_factory.mktemp("etcd")) as servers:
        yield servers


@pytest.fixture(params=sorted(_KINDS))
async def membership(request: pytest.FixtureRequest) -> AsyncIterator[Membership]:
    membership = _KINDS[request.param](request)
    yield membership
    await membership.close()


@pytest.fixture
def root(request: pytest.FixtureRequest) -> str:
    """A prefix of this test's own; the real server is shared by all of them."""
    return f"{request.node.name}/"
