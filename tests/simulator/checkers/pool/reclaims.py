"""I9: reclaimed resources are free of guest runs by the reclaim's deadline.

The guarantee only applies while the region and its nodes are healthy: a partitioned node or an
unkillable process keeps its resources. A reclaim is therefore checked only if its region had no
fault between its creation and its deadline, and its nodes had reconnected after its last crash.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from intertie.model.lending import Reclaim, ReclaimState
from intertie.model.token import Token
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import AgentWelcome, ScheduleStop
from tests.simulator.checkers.base import Checker
from tests.simulator.checkers.pool.region_faults import RegionFaults
from tests.simulator.engine.history import (
    Committed,
    FaultEvent,
    MessageSent,
    NodeJoined,
    ProcessEvent,
)

SLACK_MS = 2_000
"""Time to verify the last kill and commit the result."""


@dataclass(slots=True)
class _OpenReclaim:
    region: str
    due_ms: int
    cpu: int
    is_fault_free: bool = True


class ReclaimChecker(Checker):
    """Compares the CPU used by guests with the CPU that remains after each reclaim."""

    invariants = ("I9",)

    def __init__(self) -> None:
        super().__init__()
        self._faults = RegionFaults()
        self._open: dict[str, _OpenReclaim] = {}
        self._seen: set[str] = set()
        self._at_home: set[tuple[str, Token]] = set()
        self._booked: set[tuple[str, Token]] = set()
        """The guests that have held a reservation of their nodes. No reclaim applies to them."""
        self._cpu: dict[str, int] = {}
        self._guests: dict[str, dict[tuple[str, Token], int]] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            NodeJoined: self._on_node_joined,
            Committed: self._on_commit,
            ScheduleStop: self._on_scheduled_stop,
            AgentWelcome: self._faults.on_welcome,
            FaultEvent: self._on_fault,
            ProcessEvent: self._on_process,
        }

    def _on_scheduled_stop(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, ScheduleStop), "registered for ScheduleStop only"
        if not entry.message.is_withdrawn:
            self.occurrences["delayed stop"] += 1

    def _on_node_joined(self, entry: NodeJoined) -> None:
        self._faults.on_node_joined(entry)
        self._cpu[entry.region] = self._cpu.get(entry.region, 0) + entry.capability.cpu

    def _on_process(self, entry: ProcessEvent) -> None:
        if entry.task.startswith(f"projects/{entry.region}/"):
            return  # Native task.
        guests = self._guests.setdefault(entry.region, {})
        if entry.kind == "start" and (entry.task, entry.token) not in self._at_home:
            guests[entry.task, entry.token] = entry.cpu
        elif entry.kind == "end":
            guests.pop((entry.task, entry.token), None)

    def _on_fault(self, entry: FaultEvent) -> None:
        for region in self._faults.on_fault(entry):
            for reclaim in self._open.values():
                reclaim.is_fault_free = reclaim.is_fault_free and reclaim.region != region

    def _on_commit(self, entry: Committed) -> None:
        for key, reclaim in list(self._open.items()):
            if reclaim.region == entry.store and entry.at_ms > reclaim.due_ms + SLACK_MS:
                del self._open[key]
                self._check(entry.at_ms, key, reclaim)
        for kind, key, value in entry.rows:
            if kind == "reclaim":
                self._update_reclaim(entry, key, value)
            elif isinstance(value, RegionRank) and value.request.at_home:
                self._at_home.add((value.task, value.token))
            elif isinstance(value, RegionRank) and value.placement.is_booked:
                self._booked.add((value.task, value.token))

    def _check(self, at_ms: int, key: str, reclaim: _OpenReclaim) -> None:
        remaining = self._cpu[reclaim.region] - reclaim.cpu
        guests = self._guests.get(reclaim.region, {})
        used = sum(cpu for guest, cpu in guests.items() if guest not in self._booked)
        if reclaim.is_fault_free and used > remaining:
            text = f"{key} of {reclaim.region} was due at {reclaim.due_ms} ms: "
            self.fail(
                "I9", at_ms, f"{text}guests use {used} millicores, but only {remaining} remain"
            )

    def _update_reclaim(self, entry: Committed, key: str, value: object) -> None:
        if not isinstance(value, Reclaim) or value.state is ReclaimState.RETURNED:
            self._open.pop(key, None)
        elif key not in self._seen:
            self._seen.add(key)
            due_ms = entry.at_ms + value.deadline_ms
            is_fault_free = self._faults.is_healthy(entry.store)
            self._open[key] = _OpenReclaim(entry.store, due_ms, value.quantity.cpu, is_fault_free)
