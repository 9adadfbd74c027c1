"""I26: during a reservation, no other run is on its nodes.

No such run is ever placed there, by the region's clock. Those that were there have ended when the
period begins, if the region has had no fault since the reservation was made. Losing the federation
is no excuse. The one exception is a run that was promised more notice than the operator left. It
must have received that notice.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from intertie.model.reservations import NodeReservation
from intertie.model.token import Token
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import AgentWelcome
from tests.simulator.checkers.base import Checker
from tests.simulator.checkers.pool.region_faults import RegionFaults
from tests.simulator.engine.history import (
    Committed,
    FaultEvent,
    NodeJoined,
    ProcessEvent,
    StoreRestored,
)

ANNOUNCED_MS = 18_000
"""Every reservation is made this long before its start. That is enough for the default notice."""
_Placement = tuple[str, str, Token]


class StoredReservations:
    """The reservations that the regions have stored, by region and name."""

    def __init__(self) -> None:
        self.by_key: dict[tuple[str, str], NodeReservation] = {}

    def update(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if isinstance(value, NodeReservation):
                self.by_key[entry.store, key] = value
            elif kind == "reservation":
                self.by_key.pop((entry.store, key), None)

    def is_reserved_for_others(self, node: str, project: str) -> bool:
        """Return whether a node has a current or future reservation that a project lacks."""
        return any(
            node in each.nodes and project not in each.projects for each in self.by_key.values()
        )


@dataclass(slots=True)
class _Announced:
    region: str
    reservation: NodeReservation
    start_ms: int
    is_fault_free: bool


class ReservationChecker(Checker):
    """Compares placements and processes with the stored reservations."""

    invariants = ("I26",)

    def __init__(self) -> None:
        super().__init__()
        self._faults = RegionFaults()
        self._stored = StoredReservations()
        self._announced: dict[tuple[str, str], _Announced] = {}
        self._ranks: dict[_Placement, RegionRank] = {}
        self._processes: set[_Placement] = set()
        self._with_long_notice: set[_Placement] = set()
        """Runs that were once given a notice that ends after the reservation's start.

        A time limit can later replace it with a shorter notice, which can also end too late.
        """

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            NodeJoined: self._faults.on_node_joined,
            AgentWelcome: self._faults.on_welcome,
            FaultEvent: self._on_fault,
            Committed: self._on_commit,
            StoreRestored: self._on_restore,
            ProcessEvent: self._on_process,
        }

    def _on_fault(self, entry: FaultEvent) -> None:
        if self._faults.is_between_sites(entry):
            return
        regions = self._faults.on_fault(entry)
        for each in self._announced.values():
            each.is_fault_free &= each.region not in regions

    def _on_restore(self, entry: StoreRestored) -> None:
        self._announced = {key: a for key, a in self._announced.items() if a.region != entry.host}
        self._stored.update(entry.as_commit)

    def _on_process(self, entry: ProcessEvent) -> None:
        self._check_starts(entry.at_ms)
        if entry.kind == "start":
            self._processes.add((entry.node, entry.task, entry.token))
        elif entry.kind == "end":
            self._processes.discard((entry.node, entry.task, entry.token))

    def _on_commit(self, entry: Committed) -> None:
        self._check_starts(entry.at_ms)
        self._stored.update(entry)
        for kind, key, value in entry.rows:
            if kind == "reservation":
                self._announced.pop((entry.store, key), None)
            if isinstance(value, NodeReservation):
                is_fault_free = self._faults.is_healthy(entry.store)
                announced = _Announced(
                    entry.store, value, entry.at_ms + ANNOUNCED_MS, is_fault_free
                )
                self._announced[entry.store, key] = announced
        for kind, _, run in entry.rows:
            if kind == "run" and isinstance(run, RegionRank) and run.node:
                placement = (run.node, run.task, run.token)
                if placement not in self._ranks and not run.is_replayed:
                    self._check_placement(entry, run)
                self._ranks[placement] = run
                if run.stop is not None and run.stop.notice_ms > ANNOUNCED_MS - 5_000:
                    self._with_long_notice.add(placement)

    def _check_placement(self, entry: Committed, run: RegionRank) -> None:
        for (region, name), each in self._stored.by_key.items():
            is_there = region == entry.store and run.node in each.nodes
            if not is_there or not each.is_active(run.placement.created_ms):
                continue
            if run.project in each.projects:
                self.occurrences["start of a holder"] += 1
            else:
                self.fail("I26", entry.at_ms, f"{run.key} was placed on {run.node} during {name}")

    def _check_starts(self, at_ms: int) -> None:
        for key in [key for key, each in self._announced.items() if each.start_ms <= at_ms]:
            announced = self._announced.pop(key)
            if not announced.is_fault_free:
                continue
            self.occurrences["start of a reservation"] += 1
            reservation = announced.reservation
            for placement in sorted(self._processes & self._ranks.keys()):
                run = self._ranks[placement]
                if run.node not in reservation.nodes or run.project in reservation.projects:
                    continue
                if placement not in self._with_long_notice:
                    text = f"{run.key} still ran on {run.node} at the start of {reservation.name}"
                    self.fail("I26", at_ms, text)
