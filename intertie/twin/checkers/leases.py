"""I2b: a `move` run's deadline is within the lease of its region, and what its region gave up gets
no other one. I13: who grants the lease of a region still had the shards when it was asked.

All are broken long before a second run begins: that takes another region with room for it.
"""

from collections.abc import Callable, Mapping
from types import NoneType
from typing import Any

from intertie.model.agent_session import AgentLease
from intertie.model.federation_session import LeaseGrant, LeaseRenew
from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Committed, Lived, Owned, PutBack, Sent
from regional.domain.runs.run import RegionRun


class Leases(Checker):
    """See the module's text."""

    invariants = ("I2b", "I13")
    of_rows = frozenset({RegionRun, NoneType})

    def __init__(self) -> None:
        super().__init__()
        self._until: dict[str, int] = {}
        self._asked: dict[tuple[str, int], int] = {}
        self._held: dict[str, int] = {}
        self._given_up: dict[tuple[str, str], RegionRun] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        """What is asked and granted, who has the shards, what is given up, processes."""
        return {
            LeaseRenew: self._renewed,
            LeaseGrant: self._granted,
            AgentLease: self._lent,
            Owned: self._owned,
            Committed: self._commit,
            PutBack: lambda entry: self._commit(entry.as_commit),
            Lived: self._lived,
        }

    def _renewed(self, entry: Sent) -> None:
        assert isinstance(entry.message, LeaseRenew), "it watches those"
        self._asked.setdefault((entry.source, entry.message.seq), entry.at_ms)

    def _lent(self, entry: Sent) -> None:
        """To a node."""
        for run in self._given_up.values():
            if run.node == entry.target and run.is_move and not run.unkillable:
                text = f"{run.node} got a lease, and may go on with {run.key}"
                self.fail("I2b", entry.at_ms, f"{text}, which was given up")

    def _commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if kind == "unfenced":
                self._given_up.pop((entry.store, key), None)
                if isinstance(value, RegionRun):
                    self._given_up[entry.store, key] = value

    def _granted(self, entry: Sent) -> None:
        grant = entry.message
        assert isinstance(grant, LeaseGrant), "it watches those"
        region, until_ms = entry.target, entry.at_ms + grant.lease_ms
        self._until[region] = max(until_ms, self._until.get(region, 0))
        held_ms, asked_ms = self._held.get(entry.source), self._asked[region, grant.seq]
        if held_ms is not None and held_ms < asked_ms:
            text = f"{entry.source} granted {region} a lease {entry.at_ms - held_ms} ms after it"
            self.fail("I13", entry.at_ms, f"{text} had the shards for the last time that is known")

    def _owned(self, entry: Owned) -> None:
        """Only who shares its shards is seen here."""
        if entry.shard == 0 and entry.what != "refused to":
            self._held[entry.process.partition("/")[0]] = entry.at_ms

    def _lived(self, entry: Lived) -> None:
        late_ms = entry.until_ms - self._until.get(entry.region, 0)
        if entry.what in ("begin", "end") and entry.until_ms and late_ms > 0:
            text = f"{entry.task} may live on {entry.node} {late_ms} ms longer than the lease"
            self.fail("I2b", entry.at_ms, f"{text} of {entry.region}")
