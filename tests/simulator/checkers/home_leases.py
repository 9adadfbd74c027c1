"""Invariants of home leases.

I2c: only a run that was assigned at home holds a home lease. Its deadline is within its node's
ordinary lease, unless the region's store has an extension for that node.

I13: an extension is committed before it is sent.
"""

from collections.abc import Callable, Mapping
from types import NoneType
from typing import Any

from intertie.model.states import OnDisconnect
from intertie.model.task import Task
from intertie.model.token import Epoch
from regional.domain.pool.extensions import LeaseExtension
from regional.domain.rows import EXTENDED
from serverlib.model.agent_session import AgentLease, ExtendHomeLease
from serverlib.model.pilots import is_pilot
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, MessageSent, ProcessEvent


class HomeLeaseChecker(Checker):
    """Compares the deadlines of processes with what the stores know.

    It ignores restores, because a restored region must still count on the extensions that it lost.
    """

    invariants = ("I2c", "I13")
    row_types = frozenset({Task, LeaseExtension, NoneType})

    def __init__(self) -> None:
        super().__init__()
        self._entitled: set[tuple[str, Epoch]] = set()
        self._stored: set[str] = set()
        self._lease_end_ms: dict[str, int] = {}
        self._extension_end_ms: dict[str, int] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            AgentLease: self._on_lease,
            ExtendHomeLease: self._on_extension,
            Committed: self._on_commit,
            ProcessEvent: self._on_process,
        }

    def _on_commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if isinstance(value, LeaseExtension):
                self._stored.add(key)
            elif kind == EXTENDED:
                self._stored.discard(key)
            elif isinstance(value, Task) and value.run is not None and value.run.at_home:
                policy = value.spec.tolerance.on_disconnect if value.spec else None
                if policy is not OnDisconnect.MOVE:
                    self._entitled.add((str(value.name), value.run.token.epoch))

    def _on_lease(self, entry: MessageSent) -> None:
        lease = entry.message
        assert isinstance(lease, AgentLease), "registered for AgentLease only"
        lease_ms = max(lease.home_lease_ms, lease.long_home_lease_ms)
        self._lease_end_ms[entry.target] = entry.at_ms + lease_ms

    def _on_extension(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, ExtendHomeLease), "registered for ExtendHomeLease only"
        self.occurrences["extended home lease"] += 1
        self._extension_end_ms[entry.target] = entry.at_ms + entry.message.lease_ms
        if entry.target not in self._stored:
            self.fail("I13", entry.at_ms, f"the extension of {entry.target} is not committed")

    def _on_process(self, entry: ProcessEvent) -> None:
        if not entry.has_home_lease or entry.kind not in ("start", "end"):
            return
        node = entry.node
        if is_pilot(node) or (entry.task, entry.token.epoch) not in self._entitled:
            self.fail("I2c", entry.at_ms, f"{entry.task} has no right to a home lease on {node}")
        known_ms = self._lease_end_ms[node]
        if node in self._stored:
            known_ms = max(known_ms, self._extension_end_ms.get(node, 0))
        if entry.until_ms > max(known_ms, entry.at_ms):
            text = f"{entry.task} may run on {node} {entry.until_ms - known_ms} ms longer"
            self.fail("I2c", entry.at_ms, f"{text} than {entry.region} knows")
