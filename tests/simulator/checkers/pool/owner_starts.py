"""I29: a native task starts within the notice and `SLACK_MS`, whatever guests and stores do.

It is checked if the task fits an empty node, and nothing but guests can be in its way: the region
is healthy, and has no other native task, no reservation and no quarantine.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from intertie.model.pool import NodeCapability
from intertie.model.reservations import NodeReservation
from regional.domain.health.store import Quarantined
from regional.domain.nodes.removal import Removed
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import AgentWelcome, StopRun
from tests.simulator.checkers.base import Checker
from tests.simulator.checkers.pool.region_faults import RegionFaults
from tests.simulator.engine.history import Committed, FaultEvent, MessageSent, NodeJoined

SLACK_MS = 20_000
_STORE_FAULTS = ("stuck_saves", "full_store", "failing_copies")


@dataclass(slots=True)
class _Waiting:
    key: str
    since_ms: int
    notice_ms: int = 0


class OwnerStartChecker(Checker):
    """Times the native task of each region from its submission to its placement."""

    invariants = ("I29",)

    def __init__(self) -> None:
        super().__init__()
        self._faults = RegionFaults()
        self._nodes: dict[str, list[NodeCapability]] = {}
        self._native: dict[str, set[str]] = {}
        self._restricted: set[str] = set()
        self._waiting: dict[str, _Waiting] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            NodeJoined: self._on_node_joined,
            Committed: self._on_commit,
            StopRun: self._on_stop,
            AgentWelcome: self._faults.on_welcome,
            FaultEvent: self._on_fault,
        }

    def _on_node_joined(self, entry: NodeJoined) -> None:
        self._faults.on_node_joined(entry)
        self._nodes.setdefault(entry.region, []).append(entry.capability)

    def _on_fault(self, entry: FaultEvent) -> None:
        if entry.kind not in _STORE_FAULTS:
            for region in self._faults.on_fault(entry):
                self._waiting.pop(region, None)
                self._restricted.add(region)  # A node can back off for long after a fault.

    def _on_stop(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, StopRun), "registered for StopRun only"
        if waiting := self._waiting.get(entry.source):
            waiting.notice_ms = max(waiting.notice_ms, entry.message.notice_ms)

    def _on_commit(self, entry: Committed) -> None:
        for region, waiting in list(self._waiting.items()):
            if entry.at_ms > waiting.since_ms + waiting.notice_ms + SLACK_MS:
                del self._waiting[region]
                self.fail("I29", entry.at_ms, f"{waiting.key} waits since {waiting.since_ms} ms")
        for _, key, row in entry.rows:
            if isinstance(row, NodeReservation | Quarantined | Removed):
                self._restricted.add(entry.store)
                self._waiting.pop(entry.store, None)
            elif isinstance(row, RegionRank) and row.native:
                self._on_native(entry, key, row)
            elif isinstance(row, RegionRank) and "not stored in time" in row.message:
                self.occurrences["files given up for the owner"] += 1

    def _on_native(self, entry: Committed, key: str, run: RegionRank) -> None:
        region = entry.store
        live = self._native.setdefault(region, set())
        is_first = run.is_live and not live
        (live.add if run.is_live else live.discard)(key)
        if run.node or len(live) != 1:
            self._waiting.pop(region, None)
        elif is_first and region not in self._restricted and self._fits(region, run):
            self._waiting[region] = _Waiting(key, entry.at_ms)

    def _fits(self, region: str, run: RegionRank) -> bool:
        needed = run.resources
        is_plain = needed.nodes == 1 and not needed.devices
        return is_plain and any(
            needed.cpu <= node.cpu and needed.disk <= node.disk and not node.devices
            for node in self._nodes[region]
        )
