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

from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import AgentLease, ExtendHomeLease
from serverlib.model.federation_session import LeaseGrant, LeaseRenew
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import (
    Committed,
    MessageSent,
    ProcessEvent,
    ShardAccessed,
    StoreRestored,
)


class LeaseChecker(Checker):
    """Checks lease grants against shard ownership, abandoned runs and process deadlines."""

    invariants = ("I2b", "I13")
    row_types = frozenset({RegionRank, NoneType})

    def __init__(self) -> None:
        super().__init__()
        self._lease_end_ms: dict[str, int] = {}
        self._requested_ms: dict[tuple[str, int], int] = {}
        self._last_owned_ms: dict[str, int] = {}
        self._abandoned: dict[tuple[str, str], RegionRank] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            LeaseRenew: self._on_renewal,
            LeaseGrant: self._on_grant,
            AgentLease: self._on_node_lease,
            ExtendHomeLease: self._on_node_lease,
            ShardAccessed: self._on_shard_access,
            Committed: self._on_commit,
            StoreRestored: lambda entry: self._on_commit(entry.as_commit),
            ProcessEvent: self._on_process,
        }

    def _on_renewal(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, LeaseRenew), "registered for LeaseRenew only"
        self._requested_ms.setdefault((entry.source, entry.message.seq), entry.at_ms)

    def _on_node_lease(self, entry: MessageSent) -> None:
        """Check a lease that a region grants to a node."""
        for run in self._abandoned.values():
            if run.node == entry.target and run.has_lease and not run.placement.unkillable:
                text = f"{run.node} received a lease and may continue to run {run.key}"
                self.fail("I2b", entry.at_ms, f"{text}, which the region has abandoned")

    def _on_commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if kind == "unfenced":
                self._abandoned.pop((entry.store, key), None)
                if isinstance(value, RegionRank):
                    self._abandoned[entry.store, key] = value

    def _on_grant(self, entry: MessageSent) -> None:
        grant = entry.message
        assert isinstance(grant, LeaseGrant), "registered for LeaseGrant only"
        region, until_ms = entry.target, entry.at_ms + grant.lease_ms
        self._lease_end_ms[region] = max(until_ms, self._lease_end_ms.get(region, 0))
        owned_ms, requested_ms = (
            self._last_owned_ms.get(entry.source),
            self._requested_ms[region, grant.seq],
        )
        if owned_ms is not None and owned_ms < requested_ms:
            text = f"{entry.source} granted {region} a lease {entry.at_ms - owned_ms} ms after it"
            self.fail("I13", entry.at_ms, f"{text} was last known to own the shards")

    def _on_shard_access(self, entry: ShardAccessed) -> None:
        """Record when a replica last owned the shards. Only replicated federations report this."""
        if entry.shard == 0 and entry.kind != "fenced":
            self._last_owned_ms[entry.process.partition("/")[0]] = entry.at_ms

    def _on_process(self, entry: ProcessEvent) -> None:
        if entry.has_home_lease:
            return  # `HomeLeaseChecker` checks its right to that lease, and its deadline.
        late_ms = entry.until_ms - self._lease_end_ms.get(entry.region, 0)
        if entry.kind in ("start", "end") and entry.is_move and entry.until_ms and late_ms > 0:
            text = f"{entry.task} may run on {entry.node} {late_ms} ms longer than the lease"
            self.fail("I2b", entry.at_ms, f"{text} of {entry.region}")
