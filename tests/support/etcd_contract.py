"""The kinds of membership that the contract runs over. A new kind is one more line in `_KINDS`."""

from collections.abc import Callable

import pytest

from intertie.clock import SystemClock
from intertie.etcd.channels import Limits
from intertie.etcd.client import EtcdClient
from intertie.etcd.model.memory import MemoryEtcd
from intertie.etcd.port import Membership
from tests.support.etcd_server import EtcdServers
from tests.support.realtime_twin import RealTimeEtcd


def _real(request: pytest.FixtureRequest) -> Membership:
    servers: EtcdServers = request.getfixturevalue("servers")
    # Three keys a page, so that every list of more has several pages.
    return EtcdClient(servers.endpoints, limits=Limits(page_keys=3))


def _memory(_: pytest.FixtureRequest) -> Membership:
    return MemoryEtcd(SystemClock())


_KINDS: dict[str, Callable[[pytest.FixtureRequest], Membership]] = {
    "real": _real,
    "memory": _memory,
    "simulated": lambda _: RealTimeEtcd(),
}
