"""Invariants of a region that serves several federations.

I24: a region addresses nothing of one federation to another. Its edge would refuse such a message,
so a refusal is a violation. A run is placed under a residency policy of its own federation.

L3: nothing runs for a federation that is no longer a partner, as after a restore from before it.
"""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from intertie.model.partners import Partner, federation_of_task
from intertie.model.token import Token
from intertie.rules.residency.policy import NO_POLICY
from regional.domain.events import PolicyReceived
from regional.domain.rows import PARTNER, PENDING
from regional.domain.runs.restore_status import RestoreMarker
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import (
    ClusterHealed,
    Committed,
    MessageRefused,
    MessageSent,
    ProcessEvent,
    StoreRestored,
)


class PartnerChecker(Checker):
    """Checks one federation's view for traces of another."""

    invariants = ("I24",)
    row_types = frozenset({bytes, Partner})

    def __init__(self) -> None:
        super().__init__()
        self._published = {NO_POLICY}
        self._shared: set[str] = set()
        """The regions that have had a partner."""

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            MessageRefused: self._on_refusal,
            PolicyReceived: self._on_policy,
            Committed: self._on_commit,
        }

    def _on_refusal(self, entry: MessageRefused) -> None:
        text = f"{entry.region} tried to send {type(entry.message).__name__}: {entry.reason}"
        self.fail("I24", entry.at_ms, text)

    def _on_policy(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, PolicyReceived), "registered for PolicyReceived only"
        self._published.add(entry.message.policy.sha256)

    def _on_commit(self, entry: Committed) -> None:
        for kind, key, row in entry.rows:
            if isinstance(row, Partner):
                self._shared.add(entry.store)
            is_placement = kind == PENDING and key.endswith("/placement")
            if is_placement and entry.store in self._shared and isinstance(row, bytes):
                digest = msgspec.json.decode(row)["policy_sha256"]
                if digest not in self._published:
                    self.fail("I24", entry.at_ms, f"{key} cites the policy of another federation")


class FormerPartnerChecker(Checker):
    """Compares the processes of partners with the partners in the store of a lab's region."""

    invariants = ("L3",)

    def __init__(self) -> None:
        super().__init__()
        self._partners: set[str] = set()
        self._running: dict[tuple[str, str, Token], ProcessEvent] = {}
        self._healthy = frozenset[str]()

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: lambda entry: self._on_commit(entry.as_commit),
            ProcessEvent: self._on_process,
            ClusterHealed: self._on_healed,
        }

    def _on_commit(self, entry: Committed) -> None:
        for kind, key, row in entry.rows:
            if kind == PARTNER and row is None:
                self._partners.discard(key)
                self.occurrences["partner removed, or lost in a restore"] += 1
            elif kind == PARTNER:
                self._partners.add(key)
            elif isinstance(row, RestoreMarker) and row.is_overdue:
                self.occurrences["partner overdue after a restore"] += 1
                self.occurrences["overdue partner returned"] += row.is_replayed

    def _on_process(self, entry: ProcessEvent) -> None:
        if entry.kind == "start" and federation_of_task(entry.task):
            self._running[entry.node, entry.task, entry.token] = entry
            self.occurrences["run of a partner"] += 1
        elif entry.kind == "end":
            self._running.pop((entry.node, entry.task, entry.token), None)

    def _on_healed(self, entry: ClusterHealed) -> None:
        self._healthy = entry.nodes

    def finish(self, at_ms: int) -> None:
        """Check the processes that still run."""
        for node, task, _ in self._running:
            if node in self._healthy and federation_of_task(task) not in self._partners:
                self.fail("L3", at_ms, f"{task} runs on {node}, but its federation is no partner")
