"""Decide the next step of an agent that drains its node before it exits.

Normally the region stops the runs, because it also stops the other ranks of a gang and takes a
replica out of its gateway first. If the region cannot do that, the agent stops the runs itself.
Whatever it has not reported by then stays in its journal, and is reported after the next start.
"""

from enum import Enum, auto

from intertie.base.values import Value

REGION_TIMEOUT_MS = 10_000
"""How long a drain waits for a region that is unreachable."""


class DrainStep(Enum):
    """What the agent does next."""

    WAIT = auto()
    PREEMPT_RUNS = auto()
    EXIT = auto()


class DrainProgress(Value, frozen=True, kw_only=True):
    """What the agent observes during a drain.

    Attributes:
        live_runs: The runs that are staging, or whose processes have not ended.
        runs: Those, and the runs whose files or end the region has not acknowledged.
        disconnected_ms: For how long the drain has had no session, or None if it has one.
        is_released: Whether the region has closed the session for good.
    """

    live_runs: int
    runs: int
    disconnected_ms: int | None
    is_released: bool


def next_step(state: DrainProgress) -> DrainStep:
    """Return the next step. Uploads get time for as long as the region is connected."""
    is_connected = state.disconnected_ms is None
    if state.is_released or (state.disconnected_ms or 0) >= REGION_TIMEOUT_MS:
        return DrainStep.PREEMPT_RUNS if state.live_runs else DrainStep.EXIT
    if is_connected:
        return DrainStep.WAIT  # Even without runs, because a start command may be on its way.
    return DrainStep.WAIT if state.runs else DrainStep.EXIT
