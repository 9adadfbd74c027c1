"""The region's side of one federation session: leader check, lease, summaries and run updates.

A `RunUpdate` is sent only after the change that it reports is committed. The end of a run is
reported again on every new session until the federation answers with `RunClosed`.
"""

import zlib
from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value
from intertie.model.pool import Summary
from intertie.model.report_limits import within_limits
from intertie.model.states import Outcome
from intertie.model.token import Epoch
from regional.domain.effects import Alarm, CloseFederationSession, EffectBuffer, ToFederation
from regional.domain.events import FederationConnected, RenewalSent
from regional.domain.pool.run_store import RunStore
from regional.domain.rows import HIGH_WATER, LEADER, SHARD, federation_key
from regional.domain.runs.commands import grace_ms
from regional.domain.runs.gangs import inventory_entry
from regional.domain.runs.redaction import redacted_update
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Site, Timing
from serverlib.model.federation_session import FromRegion, HighWater, LeaseGrant, RunInventory
from serverlib.runtime.effects import Erase, Write

_INVENTORY_PAGE_SIZE = 500
_SUMMARY_SOON_MS = 200


class Leader(Value, frozen=True, kw_only=True):
    """A federation leader, identified by the epoch at which it acquired the shards."""

    generation: int
    shard_epoch: int
    replica: str
    """Used only in messages."""

    def is_after(self, other: Leader) -> bool:
        """Return whether this leader is newer. A new generation outranks all earlier epochs."""
        return (self.generation, self.shard_epoch) > (other.generation, other.shard_epoch)

    def __str__(self) -> str:
        return f"{self.replica} (epoch {self.generation}/{self.shard_epoch})"


@dataclass(eq=False)
class FederationSession:
    """Tracks the session with one federation and its lease, and sends messages to it."""

    federation: str
    """The name of a partner, or `OWN_FEDERATION`."""
    site: Site
    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    restore: RestoreStatus
    build_summary: Callable[[FederationSession, int], Summary]
    on_lease_change: Callable[[], None]

    def __post_init__(self) -> None:
        self.id = 0
        """The current session, or 0 while disconnected."""
        self.min_generation = 0
        """Guest runs of an older generation may not start. Set by the newest lease."""
        self.high_water: HighWater | None = None
        self._leader: Leader | None = None
        self._renewals_sent_ns: dict[int, int] = {}
        self._lease_expiry_ns = 0
        self._granted_ms = 0
        self._seen_alive: set[tuple[str, Epoch]] = set()
        self._last_outage_ns: tuple[int, int] | None = None
        self._summary_revision = 0
        self._summary_due_ns = 0

    def load(self, row: HighWater | Leader) -> None:
        """Load a stored row."""
        if isinstance(row, Leader):
            self._leader = row
        else:
            self.high_water = row

    def erase(self) -> None:
        """Close the session for good, and delete its rows."""
        if self.id:
            reason = "The region has left this federation."
            self.effects.emit(CloseFederationSession(session_id=self.id, reason=reason))
        for kind in (LEADER, HIGH_WATER):
            self.effects.emit(Erase(SHARD, kind, federation_key(self.federation)))

    @property
    def generation(self) -> int:
        """The generation of the newest leader that the region has seen, or 0."""
        return self._leader.generation if self._leader is not None else 0

    @property
    def awaits_resync(self) -> bool:
        """Whether the federation may still resend runs that were lost in a restore."""
        return self.restore.is_restoring(self.federation)

    # --- connection ------------------------------------------------------------------------------

    def on_connect(self, event: FederationConnected) -> None:
        """Adopt a new session and report all guest runs, unless its leader is stale."""
        if not self._accept_leader(event):
            return
        self.id = event.session_id
        self._renewals_sent_ns.clear()
        for run in self._guest_runs():
            self.report(run)
        self._send_summary()

    def on_disconnect(self) -> None:
        """Drop the session. The lease stays valid."""
        self.id = 0

    def _accept_leader(self, event: FederationConnected) -> bool:
        """Store a newer leader. Close the session of a stale one and return False.

        The federation's store normally fences a replaced leader. This check covers an old or copied
        database that still accepts its commits. A hello without an epoch is not checked.
        """
        if not event.shard_epoch:
            return True
        newest = self._leader
        leader = Leader(
            generation=event.generation, shard_epoch=event.shard_epoch, replica=event.replica
        )
        if newest is not None and newest.is_after(leader):
            reason = f"{leader} is a stale leader: this region has already seen {newest}"
            self.effects.emit(Alarm(kind="stale_leader", message=reason))
            self.effects.emit(CloseFederationSession(session_id=event.session_id, reason=reason))
            return False
        if newest is None or leader.is_after(newest):
            self._leader = leader
            self.effects.emit(Write(SHARD, LEADER, federation_key(self.federation), leader))
        return True

    def send(self, message: FromRegion) -> None:
        """Send a message, or drop it while disconnected. Run inventories repair such losses."""
        if self.id:
            self.effects.emit(ToFederation(session_id=self.id, message=message))

    # --- lease -----------------------------------------------------------------------------------

    def on_renewal_sent(self, event: RenewalSent) -> None:
        """Remember when a renewal was sent. Its lease will count from that time."""
        self._renewals_sent_ns[event.seq] = event.sent_ns

    def on_lease_grant(self, grant: LeaseGrant) -> None:
        """Extend the lease. A grant never shortens it."""
        self._store_high_water(grant.high_water)
        sent_ns = self._renewals_sent_ns.get(grant.seq)
        if sent_ns is None:
            return
        # Keep this renewal too: before a planned stop, it is answered again with a longer lease.
        self._renewals_sent_ns = {
            seq: at_ns for seq, at_ns in self._renewals_sent_ns.items() if seq >= grant.seq
        }
        assert sent_ns <= self.effects.now.boot_ns, "a renewal is sent before it is answered"
        self._granted_ms = grant.lease_ms
        expiry_ns = sent_ns + grant.lease_ms * NS_PER_MS
        if expiry_ns > self._lease_expiry_ns or grant.min_generation != self.min_generation:
            self._last_outage_ns = self._current_outage() or self._last_outage_ns
            self._lease_expiry_ns = max(expiry_ns, self._lease_expiry_ns)
            self.min_generation = grant.min_generation
            self.on_lease_change()

    def lease_left_ms(self) -> int:
        """Return the remaining time of the federation's lease, minus the safety margin."""
        left_ns = self._lease_expiry_ns - self.effects.now.boot_ns
        return max(0, left_ns // NS_PER_MS - self.timing.delta_ms)

    def node_lease_ms(self) -> int:
        """Return the lease that a node gets for the runs of this federation.

        It never outlasts the region's own. See docs/internals/guarantees.md.
        """
        return min(self.timing.agent_lease_ms, self.lease_left_ms())

    def long_lease_ms(self) -> int:
        """Like `node_lease_ms`, for the node's resumable runs."""
        return min(self.timing.long_lease_ms, self.lease_left_ms())

    def has_lacked_lease_since(self, at_ns: int) -> bool:
        """Return whether the lease had expired by that time (boot_ns), and was not renewed."""
        return self._lease_expiry_ns <= at_ns

    def save_ms(self, run: RegionRank) -> int:
        """Return how long before the deadline of its lease a run is asked to save and exit."""
        write_ms = run.spec.checkpoint.write_time if run.spec.checkpoint else 0
        limit_ms = self._max_save_ms(run.long_lease_ms(self.timing.long_lease_ms))
        return min(grace_ms(write_ms, self.timing.notice_ms), limit_ms)

    def _max_save_ms(self, long_lease_ms: int) -> int:
        """Saving gets a quarter of what the long lease adds. The rest is for outages."""
        if self._granted_ms:  # A run at home can start before the first grant.
            renewed_ms = self._granted_ms * 5 // 6  # What is left of our lease at each renewal.
            long_lease_ms = min(long_lease_ms, renewed_ms)
        return max(0, long_lease_ms - self.timing.agent_lease_ms) // 4

    def may_start(self, run: RegionRank) -> bool:
        """Return whether a run may start a process now.

        A run at home needs no current lease. But it may have been fenced while the scheduler was
        off, so since its start the scheduler must have had a lease, or have seen the run alive.
        """
        if self.restore.pause.is_paused:
            return False
        if not run.is_autonomous:
            return self.has_lease_for(run)
        is_wanted = self._granted_ms > 0 or (run.task, run.token.epoch) in self._seen_alive
        return is_wanted and run.token.epoch.generation >= self.min_generation

    def on_run_alive(self, run: RegionRank) -> None:
        """Note that a run has outlived the previous scheduler, so nobody has found it dead."""
        if run.is_autonomous and not self._granted_ms:
            self._seen_alive.add((run.task, run.token.epoch))

    def has_lease_for(self, run: RegionRank) -> bool:
        """Return whether the region's lease allows a run to start now.

        A guest run needs a valid lease to start, even if it needs none to keep running. While the
        region was disconnected, an operator may have force-fenced the run because it had no
        process. A restored federation may have lost that fact, hence the generation check.
        """
        is_current = run.token.epoch.generation >= self.min_generation
        return run.native or (is_current and self.lease_left_ms() > 0)

    def had_outage_at(self, utc_ms: int) -> bool:
        """Return whether the lease was too short at that time to grant nodes a full lease.

        Nodes stop `move` runs before the region's own lease expires, so an outage starts early. The
        time before a new scheduler's first lease is not an outage of the federation.
        """
        now = self.effects.now
        at_ns = now.boot_ns - (now.utc_ms - utc_ms) * NS_PER_MS
        outages = (self._last_outage_ns, self._current_outage())
        return any(span is not None and span[0] <= at_ns <= span[1] for span in outages)

    def _current_outage(self) -> tuple[int, int] | None:
        lead_ms = self.timing.agent_lease_ms + self._max_save_ms(self.timing.long_lease_ms)
        start_ns = self._lease_expiry_ns - lead_ms * NS_PER_MS
        now_ns = self.effects.now.boot_ns
        return (start_ns, now_ns) if self._lease_expiry_ns and start_ns < now_ns else None

    def _store_high_water(self, mark: HighWater | None) -> None:
        """Store the mark for the next hello, where it lets the federation detect a restore."""
        if mark is not None and (self.high_water is None or mark.is_newer_than(self.high_water)):
            self.high_water = mark
            self.effects.emit(Write(SHARD, HIGH_WATER, federation_key(self.federation), mark))

    # --- summaries -------------------------------------------------------------------------------

    @property
    def deadline(self) -> int | None:
        """When the next summary is due (boot_ns)."""
        return self._summary_due_ns if self.id else None

    def tick(self) -> None:
        """Send a summary if one is due."""
        if self.id and self.effects.now.boot_ns >= self._summary_due_ns:
            self._send_summary()

    def send_summary_soon(self) -> None:
        """Send the next summary early, because the available resources have changed."""
        soon_ns = self.effects.now.boot_ns + _SUMMARY_SOON_MS * NS_PER_MS
        self._summary_due_ns = min(self._summary_due_ns, soon_ns)

    def _send_summary(self) -> None:
        self._summary_revision += 1
        self._summary_due_ns = self.effects.now.boot_ns + self._summary_delay_ms() * NS_PER_MS
        self.send(self.build_summary(self, self._summary_revision))

    def _summary_delay_ms(self) -> int:
        """Return 75% to 100% of the period, with deterministic jitter.

        Without jitter, regions that started together would all look stale to the router at once.
        """
        period_ms = self.timing.summary_every_ms
        seed = f"{self.site.region}/{self._summary_revision}".encode()
        return period_ms - period_ms * zlib.crc32(seed) // (4 << 32)

    # --- runs ------------------------------------------------------------------------------------

    def report(self, run: RegionRank, *, is_given_up: bool = False) -> None:
        """Send the full state of a guest run.

        After a restore the run may be alive on another node, so any end other than success is
        withheld until the run is no longer held, or the federation has given it up.
        """
        if run.native:
            return
        ranks = self.runs.ranks(run)
        update = within_limits(redacted_update(ranks))
        may_be_alive = any(map(self.restore.is_unconfirmed, ranks))
        if is_given_up or not may_be_alive or update.outcome in (None, Outcome.SUCCEEDED):
            self.send(update)

    def send_inventory(self, request_id: int) -> None:
        """List all guest runs for the federation, in pages."""
        restored = self.restore.is_replayed(self.federation)
        if self.awaits_resync and not restored:
            # The federation would abandon the missing runs while they still run under our leases.
            return
        entries = [inventory_entry(self.runs.ranks(run)) for run in self._guest_runs()]
        size = _INVENTORY_PAGE_SIZE
        for start in range(0, max(1, len(entries)), size):
            page, last = tuple(entries[start : start + size]), start + size >= len(entries)
            self.send(RunInventory(id=request_id, entries=page, last=last, restored=restored))

    def _guest_runs(self) -> list[RegionRank]:
        """Return rank 0 of every run that this federation has assigned."""
        heads = (run for run in self.runs.values() if not run.native and not run.rank)
        return [run for run in heads if run.federation == self.federation]
