"""Before the scheduler stops, wait until the nodes hold an extended home lease (ADR 53)."""

import asyncio

from intertie.base.logs import logger
from intertie.errors import IntertieError
from regional.domain.events import SchedulerStopping
from serverlib.runtime.commit_loop import CommitLoop

_TIMEOUT_S = 5.0
"""Enough for a node to reconnect, and well within the 90 s that systemd allows for a stop."""
_REPEAT_S = 0.2

_log = logger(__name__)


async def extend_home_leases(commit_loop: CommitLoop) -> None:
    """Extend the leases, so that runs at home continue. Failures are logged, not raised."""
    nodes: object = "all"
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            while True:
                nodes = await commit_loop.call(lambda id_: SchedulerStopping(correlation_id=id_))
                if not nodes:
                    return
                await asyncio.sleep(_REPEAT_S)
    except (TimeoutError, IntertieError) as exc:
        reason = str(exc) or "unreachable"
        _log.warning("leases not extended: runs at home may pause", nodes=nodes, error=reason)
