"""Idle services exit promptly on SIGTERM."""

import pytest

from intertie.base.clock import SystemClock
from tests.support.cluster import RealCluster, User

pytestmark = [pytest.mark.short_leases, pytest.mark.alone]

MAX_STOP_NS = 1_500_000_000
"""A stop takes tens of milliseconds; the rest is margin for a busy machine."""


@pytest.mark.parametrize("name", ["agent-1", "region", "federation"])
async def test_idle_service_exits_promptly(user: User, cluster: RealCluster, name: str) -> None:
    clock = SystemClock()
    started_ns = clock.now().boot_ns
    cluster.processes.stop(name)
    assert clock.now().boot_ns - started_ns < MAX_STOP_NS
