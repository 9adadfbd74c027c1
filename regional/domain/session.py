"""The region's side of its link to the federation: lease, summary, digests, and updates of runs.

Commit before ack: a RunUpdate leaves only after the commit that it tells of. An ended run is told
again on every new link until RunClosed answers. Must not decide what is accepted (`assignments`).
"""

import zlib
from typing import TYPE_CHECKING

from intertie.model.federation_session import (
    CancelRun,
    FromRegion,
    GrantRenewal,
    HighWater,
    InventoryRequest,
    LeaseGrant,
    OfferRelease,
    OfferRequest,
    ResyncDone,
    RunClosed,
    RunInventory,
)
from intertie.model.pool import Summary
from intertie.model.states import Outcome
from intertie.runtime.effects import Write
from regional.domain.events import (
    FederationConnected,
    FederationDisconnected,
    FederationMessage,
    RenewalSent,
    ToFederation,
)
from regional.domain.nodes import pool
from regional.domain.runs.gangs import build_update, inventory_entry
from regional.domain.runs.run import RegionRun

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

MS = 1_000_000
HIGH_WATER = "high_water"
"""Kind of the row of the newest mark of the federation."""
_DIGEST_PART = 500
_SUMMARY_SOON_MS = 200


class FederationSession:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self._link = 0
        self._sent_ns: dict[int, int] = {}
        self._lease_until_ns = 0
        self._away_ns: tuple[int, int] | None = None
        self._revision = 0
        self._summary_due_ns = 0
        self.reminds = False
        self.min_generation = 0
        """Of the guests that may begin, by the newest lease."""
        self.high_water: HighWater | None = None

    @property
    def deadline(self) -> int | None:
        """When the next summary is due, as boot_ns."""
        return self._summary_due_ns if self._link else None

    @property
    def id(self) -> int:
        """The present link, 0 = none."""
        return self._link

    def may_begin(self, run: RegionRun) -> bool:
        """Whether a run may get a process: a guest's only under a lease, even if it lives without.

        While we were away somebody may have vouched, and truly, that it had none. A federation that
        was restored may have forgotten that.
        """
        is_known = run.token.epoch.generation >= self.min_generation
        return run.native or (is_known and self.lease_left_ms() > 0)

    def lease_left_ms(self) -> int:
        """What is left of the federation's lease, counted from when its renewal was sent."""
        left_ns = self._lease_until_ns - self._core.now.boot_ns
        return max(0, left_ns // MS - self._core.timing.delta_ms)

    def was_away(self, utc_ms: int) -> bool:
        """Whether too little was left of the federation's lease to pass a whole one on, then.

        Nodes stop what lives on a lease before the region's own is over, so that this counts from
        earlier. A region that has just begun, and has had no lease yet, blames itself.
        """
        core = self._core
        at_ns = core.now.boot_ns - (core.now.utc_ms - utc_ms) * MS
        spans = [self._away_ns, self._away_now()]
        return any(span is not None and span[0] <= at_ns <= span[1] for span in spans)

    def _away_now(self) -> tuple[int, int] | None:
        """Since when the lease has been too short to pass on, and now."""
        short_ns = self._lease_until_ns - self._core.timing.agent_lease_ms * MS
        now_ns = self._core.now.boot_ns
        return (short_ns, now_ns) if self._lease_until_ns and short_ns < now_ns else None

    # --- link ------------------------------------------------------------------------------------

    def link_event(self, event: RenewalSent | FederationConnected | FederationDisconnected) -> None:
        """The link's own events."""
        match event:
            case FederationConnected(session_id=link):
                if not self._core.owner.admits(event):
                    return
                self._link, self.reminds = link, event.supports_resync
                self._sent_ns.clear()
                self._tell_all()
                self._summary()
            case FederationDisconnected(session_id=link):
                if link == self._link:
                    self._link = 0
            case RenewalSent(seq=seq, sent_ns=sent_ns):
                self._sent_ns[seq] = sent_ns

    def heard(self, event: FederationMessage) -> None:
        """A message of the federation."""
        if event.session_id != self._link:
            return
        match event.message:
            case LeaseGrant() as grant:
                self._leased(grant)
            case OfferRequest() as request:
                self.send(self._core.scheduling.offer(request))
            case OfferRelease(id=id_):
                self._core.scheduling.release(id_)
            case CancelRun() as cancel:
                self._core.assignments.cancel(cancel)
            case GrantRenewal() as renewal:
                self._core.assignments.renewed(renewal)
            case RunClosed() as closed:
                self._core.assignments.closed(closed)
            case InventoryRequest(id=id_):
                self._digest(id_)
            case ResyncDone():
                self._core.restore.judged()
            case _:
                raise AssertionError(f"a {type(event.message).__name__} is not for the core")

    def tick(self) -> None:
        """Send the summary that is due."""
        if self._link and self._core.now.boot_ns >= self._summary_due_ns:
            self._summary()

    def summary_soon(self) -> None:
        """Room has changed: tell it within `_SUMMARY_SOON_MS`, not at the next regular summary."""
        soon_ns = self._core.now.boot_ns + _SUMMARY_SOON_MS * MS
        self._summary_due_ns = min(self._summary_due_ns, soon_ns)

    def _leased(self, grant: LeaseGrant) -> None:
        self._keep(grant.high_water)
        sent_ns = self._sent_ns.get(grant.seq)
        if sent_ns is None:
            return
        # The newest that was answered is kept: a planned stop answers it again, with more.
        self._sent_ns = {seq: at for seq, at in self._sent_ns.items() if seq >= grant.seq}
        assert sent_ns <= self._core.now.boot_ns, "a renewal was sent before its answer came"
        until = sent_ns + grant.lease_ms * MS
        if until > self._lease_until_ns or grant.min_generation != self.min_generation:
            self._away_ns = self._away_now() or self._away_ns
            self._lease_until_ns = max(until, self._lease_until_ns)
            self.min_generation = grant.min_generation
            self._core.scheduling.freed()
            self._core.downward.send_unsent()
        if not self.reminds:
            self._core.restore.judged()

    def _keep(self, mark: HighWater | None) -> None:
        """Keep how far the federation's store is, to show it when we attach again."""
        if mark is not None and (self.high_water is None or mark.is_newer_than(self.high_water)):
            self.high_water = mark
            self._core.emit(Write(0, HIGH_WATER, "only", mark))

    def _summary(self) -> None:
        core = self._core
        self._revision += 1
        self._summary_due_ns = core.now.boot_ns + self._pause_ms() * MS
        self.send(
            Summary(
                region=core.site.region,
                incarnation=core.site.incarnation,
                revision=self._revision,
                jurisdiction=core.site.jurisdiction,
                classes=pool.classes(core.nodes.values(), core.site.declared),
                queued=core.scheduling.queued,
                running=core.running,
                lending=core.lender.terms(),
            )
        )

    def _pause_ms(self) -> int:
        """How long until the next summary: 3/4 to all of the period, by region and revision.

        Regions that began together must not go on publishing together, or a router sees all of
        them as old at once, and then all again (routing.md).
        """
        period = self._core.timing.summary_every_ms
        which = f"{self._core.site.region}/{self._revision}".encode()
        return period - period * zlib.crc32(which) // (4 << 32)

    # --- telling ---------------------------------------------------------------------------------

    def tell(self, run: RegionRun) -> None:
        """Send the whole state of a guest run; while it may live, no end but a success."""
        if run.native:
            return
        ranks = self._core.ranks(run)
        update = build_update(ranks)
        may_live = any(map(self._core.restore.holds, ranks))
        if not may_live or update.outcome in (None, Outcome.SUCCEEDED):
            self.send(update)

    def _tell_all(self) -> None:
        for run in self._guests():
            self.tell(run)

    def _guests(self) -> list[RegionRun]:
        """The first ranks of all guest runs."""
        return [run for run in self._core.runs.values() if not run.native and not run.rank]

    def _digest(self, id_: int) -> None:
        if self._core.restore.in_progress and not self._core.restore.is_replayed:
            return  # what it lacks would be given up, while our nodes run it under our leases
        entries = [inventory_entry(self._core.ranks(run)) for run in self._guests()]
        parts = [entries[i : i + _DIGEST_PART] for i in range(0, len(entries), _DIGEST_PART)]
        restored = self._core.restore.is_replayed
        for index, part in enumerate(parts or [[]]):
            last = index >= len(parts) - 1
            self.send(RunInventory(id=id_, entries=tuple(part), last=last, restored=restored))

    def send(self, message: FromRegion) -> None:
        """Send upward; lost if there is no link, repaired by digests."""
        if self._link:
            self._core.emit(ToFederation(session_id=self._link, message=message))
