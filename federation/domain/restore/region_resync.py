"""A region whose store was restored is sent the runs that it lacks, with what we last heard.

Its digest says that it is one. It begins nothing and disowns nothing until `ResyncDone`, which
follows the first digest that lacks no run (ADR 10). Must not judge what became of a run.
"""

from typing import TYPE_CHECKING

from federation.domain.events import Send
from federation.domain.regions.fleet import MS
from intertie.model.federation_session import LastSeenRun, ResyncDone, RunInventory
from intertie.model.states import RunState
from intertie.model.task import Run

if TYPE_CHECKING:
    from federation.domain.core import FederationCore

AGAIN_MS = 1_000
"""After which such a region is asked for its next digest."""
ROUNDS = 60
"""Digests in a row that lack as many: a run that it cannot take must not hold up all others."""


class Reminders:
    """See the module's text."""

    def __init__(self, core: "FederationCore") -> None:
        self._core = core
        self._lacking: dict[str, tuple[int, int]] = {}
        """By region: how many runs, and in how many digests in a row."""

    def compared(self, region: str, digest: RunInventory, lacking: int) -> None:
        """A digest was answered; it lacked so many runs."""
        assert digest.last, "a digest counts when it is whole"
        core = self._core
        before, rounds = self._lacking.pop(region, (0, 0))
        if not digest.restored:
            return
        rounds = rounds + 1 if lacking == before else 1
        if not lacking or rounds > ROUNDS:
            core.emit(Send(region=region, message=ResyncDone(inventory_id=digest.id)))
            return
        self._lacking[region] = (lacking, rounds)
        asked_ns = core.now.boot_ns - max(0, core.timing.inventory_interval_ms - AGAIN_MS) * MS
        core.fleet.update(core.fleet.members[region], inventory_requested_ns=asked_ns)

    def is_due(self, region: str) -> bool:
        """Whether a region is being reminded."""
        return region in self._lacking


def last_heard(run: Run) -> LastSeenRun:
    """What a region is told of a run that it may have forgotten."""
    assert run.state is not RunState.ENDED, "nobody is reminded of what is over"
    return LastSeenRun(
        token=run.token,
        accepted=run.state is not RunState.ASSIGNED,
        nodes=run.nodes or ((run.node,) if run.node else ()),
        since_ms=run.started_ms or run.assigned_ms,
    )
