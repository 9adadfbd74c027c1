"""What is decided about regions: admitted, cordoned, draining, left, removed.

The table is in `intertie.model.states`. A decision is durable before it is answered, and counts at
once: a region that is not ACTIVE gets no new task; one that LEFT or was REMOVED loses its link and
may not attach again, whatever it says and however late its words arrive. REMOVED is for good; LEFT
may be admitted again. What runs there is the drains' business, or that of silence.
"""

from typing import TYPE_CHECKING

from federation.domain.events import SessionClosed
from federation.domain.payers import region_name_error
from federation.domain.regions.drains import CancelDrain, CreateDrain, Drain, Drains
from federation.domain.regions.fleet import MS
from federation.domain.regions.registry import (
    RegionRecord,
    region_not_found,
    restricting_admin,
    restriction_error,
)
from intertie.errors import IntertieError, Reason, error
from intertie.model.states import REGION_TRANSITIONS, RegionState
from intertie.runtime.effects import Fail, Reply
from intertie.runtime.timers import earliest
from intertie.values import Value, changed

if TYPE_CHECKING:
    from federation.domain.core import FederationCore

_GONE = frozenset({RegionState.LEFT, RegionState.REMOVED})


class AdmitRegion(Value, frozen=True, kw_only=True):
    """An administrator approved a region; it may attach from now on."""

    correlation_id: int
    region: str
    jurisdiction: str
    actor: str


class ChangeRegion(Value, frozen=True, kw_only=True):
    """Somebody decides about a region: ACTIVE, CORDONED or REMOVED.

    `for_ms`: a cordon ends by itself after so long, 0 = never.
    """

    correlation_id: int
    region: str
    to: RegionState
    reason: str
    actor: str
    for_ms: int = 0


class CloseSession(Value, frozen=True, gc=True, kw_only=True):
    """Outward: end the region's link, for it may not be here any more."""

    region: str
    error: IntertieError


class States:
    """See the module's text."""

    def __init__(self, core: "FederationCore") -> None:
        self._core = core
        self.drains = Drains(core)
        self._due_ns: int | None = None

    def handle(self, event: object) -> bool:
        """Apply an event of this module; False if it is none."""
        match event:
            case AdmitRegion():
                self._admit(event)
            case ChangeRegion():
                self._change(event)
            case CreateDrain():
                self.drains.create(event)
            case CancelDrain():
                self.drains.cancel(event)
            case _:
                return False
        return True

    @property
    def deadline(self) -> int | None:
        """When there is something to look at, as boot_ns."""
        return earliest(self.drains.deadline, self._due_ns)

    def tick(self) -> None:
        """Look."""
        self.drains.tick()
        if self._due_ns is not None and self._due_ns <= self._core.now.boot_ns:
            self._end_cordons()
            self._schedule()

    def _end_cordons(self) -> None:
        """Let regions have tasks again whose cordon was for a time that is over."""
        core = self._core
        for record in list(core.records.values()):
            if _is_for_a_time(record) and record.until_ms <= core.now.utc_ms:
                self.set(record, RegionState.ACTIVE, "the cordon is over", core.replica)

    def _schedule(self) -> None:
        core = self._core
        dues = [r.until_ms for r in core.records.values() if _is_for_a_time(r)]
        left_ms = min(dues, default=0) - core.now.utc_ms
        self._due_ns = core.now.boot_ns + max(1, left_ms) * MS if dues else None

    def load(self, value: object) -> None:
        """Take over a stored value, if it is ours."""
        if isinstance(value, RegionRecord):
            self._schedule()
        if isinstance(value, Drain):
            self.drains.load(value)

    def _admit(self, event: AdmitRegion) -> None:
        """Make a region known; again is no harm."""
        core = self._core
        record = core.records.get(event.region)
        refused = (
            membership_error(record) if record and record.state is RegionState.REMOVED else None
        )
        refused = refused or self._elsewhere(record, event)
        refused = refused or region_name_error(event.region, core.projects | core.open.keys())
        if refused is not None:
            core.emit(Fail(event.correlation_id, refused))
            return
        if record is None:
            record = RegionRecord(
                id=event.region,
                jurisdiction=event.jurisdiction,
                joined_ms=core.now.utc_ms,
                admitted_generation=core.recovery.generations.current.number,
            )
            core.write_region(changed(record, state_actor=event.actor, state_reason="approved"))
        elif record.state is RegionState.LEFT:
            self.set(record, RegionState.REQUESTED, "asks to join again", event.actor)
            record = core.records[event.region]
            self.set(record, RegionState.ACTIVE, "approved", event.actor)
        core.emit(Reply(event.correlation_id, core.records[event.region]))

    def _change(self, event: ChangeRegion) -> None:
        """Decide; the same decision again is no harm."""
        core = self._core
        record = core.records.get(event.region)
        if record is None:
            core.emit(Fail(event.correlation_id, region_not_found(event.region, core.records)))
            return
        if refused := restriction_error(record, event.actor):
            core.emit(Fail(event.correlation_id, refused))
            return
        if record.state is not event.to:
            if event.to not in REGION_TRANSITIONS[record.state]:
                core.emit(Fail(event.correlation_id, _wrong(record, event.to)))
                return
            self.set(record, event.to, event.reason, event.actor)
        if event.to is RegionState.CORDONED:
            until_ms = core.now.utc_ms + event.for_ms if event.for_ms else 0
            restricted_by = restricting_admin(record, event.actor)
            core.write_region(
                changed(core.records[event.region], until_ms=until_ms, restricted_by=restricted_by)
            )
            self._schedule()
        core.emit(Reply(event.correlation_id, core.records[event.region]))

    def set(self, record: RegionRecord, to: RegionState, reason: str, actor: str) -> None:
        """Move a region to a state, with all that follows at once."""
        core = self._core
        assert self._core.records.get(record.id) is record, "a change of an outdated record"
        assert to in REGION_TRANSITIONS[record.state], f"region {record.state} -> {to}"
        after = changed(
            record,
            state=to,
            state_reason=reason,
            state_actor=actor,
            state_ms=core.now.utc_ms,
            until_ms=0,
            restricted_by="" if to is RegionState.ACTIVE else restricting_admin(record, actor),
        )
        core.write_region(after)
        if record.state is RegionState.DRAINING:
            self.drains.overtaken(record.id)
        member = core.fleet.members.get(record.id)
        if member is not None:
            core.fleet.update(member, state=to, state_reason=reason)
        if to in _GONE:
            why = membership_error(after)
            assert why is not None, "a region that is gone"
            self._shut_out(record.id)
            core.emit(CloseSession(region=record.id, error=why))
            left = core.fleet.members.get(record.id)
            assert left is None or not left.session, "a region that is gone is heard no more"
        elif to is RegionState.ACTIVE:
            core.queue.wake(core.now.boot_ns)

    def mark(self, region: str) -> None:
        """Tell the fleet what was decided about a region that just attached."""
        member, record = self._core.fleet.members[region], self._core.records[region]
        assert member.session, "only a region that has a link is marked"
        assert membership_error(record) is None, "a region that is gone has attached"
        self._core.fleet.update(member, state=record.state, state_reason=record.state_reason)

    def _shut_out(self, region: str) -> None:
        """Hear nothing more by the link that stands, whatever is on its way."""
        member = self._core.fleet.members.get(region)
        if member is not None and member.session:
            self._core.regions.down(SessionClosed(session=member.session, region=region))

    def _elsewhere(self, record: RegionRecord | None, event: AdmitRegion) -> IntertieError | None:
        if record is None or record.jurisdiction in ("", event.jurisdiction):
            return None
        return error(
            Reason.PERMISSION_DENIED,
            f"{event.region} asks to join in {event.jurisdiction}; it was in "
            f"{record.jurisdiction}.",
            remedy="A region is one site: another site joins under another id.",
            metadata={"region": event.region},
        )


def _is_for_a_time(record: RegionRecord) -> bool:
    return record.state is RegionState.CORDONED and record.until_ms > 0


def membership_error(record: RegionRecord | None) -> IntertieError | None:
    """Why a region may not attach: it left, or was removed."""
    if record is None or record.state not in _GONE:
        return None
    left = record.state is RegionState.LEFT
    return error(
        Reason.PERMISSION_DENIED,
        f"{record.id} {'left' if left else 'was removed from'} the federation"
        f" ({record.state_reason}).",
        remedy="Join again with a new token." if left else "Join under another region id.",
        metadata={"region": record.id, "state": record.state},
    )


def _wrong(record: RegionRecord, to: RegionState) -> IntertieError:
    allowed = ", ".join(sorted(REGION_TRANSITIONS[record.state])) or "nothing"
    return error(
        Reason.WRONG_STATE,
        f"regions/{record.id} is {record.state}; it cannot become {to}.",
        remedy=f"From {record.state} it can become: {allowed}.",
        metadata={"state": record.state},
    )
