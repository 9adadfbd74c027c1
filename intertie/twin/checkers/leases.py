"""Lease invariants.

I2b: the deadline of a `move` run is within its region's lease, and a node gets no new lease while
it may still have a run that the region has abandoned.

I13: a replica that grants a lease still owned the shards when the region requested it.

These violations appear long before a duplicate run does, because a duplicate also needs another
region with free resources.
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
    """Checks lease grants against shard ownership, abandoned runs and process deadlines."""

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
        assert isinstance(entry.message, LeaseRenew), "registered for LeaseRenew only"
        self._asked.setdefault((entry.source, entry.message.seq), entry.at_ms)

    def _lent(self, entry: Sent) -> None:
        """Check a lease that a region grants to a node."""
        for run in self._given_up.values():
            if run.node == entry.target and run.is_move and not run.unkillable:
                text = f"{run.node} received a lease and may continue to run {run.key}"
                self.fail("I2b", entry.at_ms, f"{text}, which the region has abandoned")

    def _commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if kind == "unfenced":
                self._given_up.pop((entry.store, key), None)
                if isinstance(value, RegionRun):
                    self._given_up[entry.store, key] = value

    def _granted(self, entry: Sent) -> None:
        grant = entry.message
        assert isinstance(grant, LeaseGrant), "registered for LeaseGrant only"
        region, until_ms = entry.target, entry.at_ms + grant.lease_ms
        self._until[region] = max(until_ms, self._until.get(region, 0))
        held_ms, asked_ms = self._held.get(entry.source), self._asked[region, grant.seq]
        if held_ms is not None and held_ms < asked_ms:
            text = f"{entry.source} granted {region} a lease {entry.at_ms - held_ms} ms after it"
            self.fail("I13", entry.at_ms, f"{text} was last known to own the shards")

    def _owned(self, entry: Owned) -> None:
        """Record when a replica last owned the shards. Only replicated federations report this."""
        if entry.shard == 0 and entry.what != "fenced":
            self._held[entry.process.partition("/")[0]] = entry.at_ms

    def _lived(self, entry: Lived) -> None:
        late_ms = entry.until_ms - self._until.get(entry.region, 0)
        if entry.what in ("start", "end") and entry.until_ms and late_ms > 0:
            text = f"{entry.task} may run on {entry.node} {late_ms} ms longer than the lease"
            self.fail("I2b", entry.at_ms, f"{text} of {entry.region}")
