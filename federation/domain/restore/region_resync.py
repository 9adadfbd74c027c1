"""Resync a region whose own store was restored (ADR 10).

Such a region flags its inventory as restored. The federation resends every run that the inventory
lacks, with its last known state. The region neither starts runs nor stops orphans until it receives
`ResyncDone`, which follows the first complete inventory.
"""

from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRegistry
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.states import RunState
from intertie.model.task import Run
from serverlib.model.federation_session import LastSeenRun, ResyncDone, RunInventory

INVENTORY_INTERVAL_MS = 1_000
"""How often a region is asked for its inventory during a resync."""
MAX_STALLED_ROUNDS = 60
"""Stop after so many inventories without progress, so that one run cannot block all others."""


class RegionResync:
    """Tracks the progress of restored regions and ends their resync."""

    def __init__(
        self, effects: EffectBuffer, timing: Timing, fleet: Fleet, registry: RegionRegistry
    ) -> None:
        self._effects = effects
        self._timing = timing
        self._fleet = fleet
        self._registry = registry
        self._progress: dict[str, tuple[int, int]] = {}
        """By region: the number of absent runs, and how many inventories in a row had it."""

    def on_inventory(self, region: str, last_page: RunInventory, absent: int) -> None:
        """Continue or end a resync after an inventory that lacked `absent` runs."""
        assert last_page.last, "the inventory is incomplete"
        absent_before, rounds = self._progress.pop(region, (0, 0))
        if not last_page.restored:
            return
        rounds = rounds + 1 if absent == absent_before else 1
        if not absent or rounds > MAX_STALLED_ROUNDS:
            record = self._registry.records[region]
            self._registry.write(changed(record, restored_ms=self._effects.now.utc_ms))
            self._effects.send(region, ResyncDone(inventory_id=last_page.id))
            return
        self._progress[region] = (absent, rounds)
        # Backdate the last request, so that the next one is due sooner.
        backdate_ms = max(0, self._timing.inventory_interval_ms - INVENTORY_INTERVAL_MS)
        requested_ns = self._effects.now.boot_ns - backdate_ms * NS_PER_MS
        self._fleet.update(self._fleet.members[region], inventory_requested_ns=requested_ns)

    def is_active(self, region: str) -> bool:
        """Return whether a region is being resynced."""
        return region in self._progress


def last_seen_run(run: Run) -> LastSeenRun:
    """Return the last known state of a live run, for a region that may have lost it."""
    assert run.state is not RunState.ENDED, "ended runs are not resent"
    return LastSeenRun(
        token=run.token,
        accepted=run.state is not RunState.ASSIGNED,
        nodes=run.nodes or ((run.node,) if run.node else ()),
        since_ms=run.started_ms or run.assigned_ms,
    )
