"""Failed runs cause a limited number of self-tests."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

from edge_agent.devices.inventory import NodeDevices
from edge_agent.selftest.result import Support
from edge_agent.selftest.watcher import BURST, NodeState, NodeWatcher
from intertie.base.background import cancel_and_wait


async def test_failures_share_checks_and_cannot_cause_more_than_a_burst(tmp_path: Path) -> None:
    state = NodeState(NodeDevices(), Support())
    check = AsyncMock(return_value=state)
    watcher = NodeWatcher(check, str(tmp_path), ())
    watching = asyncio.create_task(watcher.wait_for_change(state, lambda: False))
    for rounds in range(1, 2 * BURST):
        await asyncio.gather(*(watcher.wait_for_check() for _ in range(10)))
        assert check.await_count == min(rounds, BURST)
    await cancel_and_wait(watching)
