"""Change the administrative state of regions: admit, cordon, activate and remove them.

`intertie.model.states` lists the transitions. A change takes effect at once. Only an ACTIVE region
gets new tasks. A region that is LEFT or REMOVED loses its session, and its late messages are
ignored. A LEFT region can be admitted again; REMOVED is permanent. The region's runs are handled by
`drains.py` and `unreachable.py`.
"""

from collections.abc import Callable

from federation.domain.billing.payers import region_name_error
from federation.domain.effects import CloseSession, EffectBuffer
from federation.domain.events import AdmitRegion, ChangeRegion
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import (
    RegionRecord,
    RegionRegistry,
    membership_error,
    region_not_found,
    restricting_admin,
    restriction_error,
)
from federation.domain.restore.generation import Generations
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.states import REGION_TRANSITIONS, RegionState


class RegionStates:
    """Applies state changes to regions and ends cordons that have expired.

    Args:
        effects: Receives replies.
        fleet: The observed state of regions.
        registry: The stored state of regions.
        generations: Provides the generation in which a region is admitted.
        replica: The actor that ends expired cordons.
        is_project: Returns whether a name belongs to a project.
        end_session: Ends the session with a given number of a region.
        wake_queue: Takes a region whose state has changed, so that queued tasks can react.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        fleet: Fleet,
        registry: RegionRegistry,
        generations: Generations,
        *,
        replica: str,
        is_project: Callable[[str], bool],
        end_session: Callable[[str, int], None],
        wake_queue: Callable[[str], None],
    ) -> None:
        self._effects = effects
        self._fleet = fleet
        self._registry = registry
        self._generations = generations
        self._replica = replica
        self._is_project = is_project
        self._end_session = end_session
        self._wake_queue = wake_queue
        self.deadline: int | None = None
        """When the next cordon expires (boot_ns)."""

    def admit(self, event: AdmitRegion) -> None:
        """Admit a new region, or one that has left. This is idempotent."""
        records = self._registry.records
        record = records.get(event.region)
        is_removed = record is not None and record.state is RegionState.REMOVED
        rejection = (
            (membership_error(record) if is_removed else None)
            or _jurisdiction_error(record, event)
            or region_name_error(event.region, self._is_project)
        )
        if rejection is not None:
            self._effects.fail(event.correlation_id, rejection)
            return
        if record is None:
            record = RegionRecord(
                id=event.region,
                jurisdiction=event.jurisdiction,
                joined_ms=self._effects.now.utc_ms,
                admitted_generation=self._generations.current.number,
                state_actor=event.actor,
                state_reason="approved",
            )
            self._registry.write(record)
        elif record.state is RegionState.LEFT:
            self.transition(event.region, RegionState.REQUESTED, "asks to join again", event.actor)
            self.transition(event.region, RegionState.ACTIVE, "approved", event.actor)
        self._effects.reply(event.correlation_id, records[event.region])

    def change(self, event: ChangeRegion) -> None:
        """Apply a requested state. This is idempotent."""
        effects, records = self._effects, self._registry.records
        record = records.get(event.region)
        if record is None:
            effects.fail(event.correlation_id, region_not_found(event.region, records))
            return
        if rejection := restriction_error(record, event.actor):
            effects.fail(event.correlation_id, rejection)
            return
        if record.state is not event.to:
            if event.to not in REGION_TRANSITIONS[record.state]:
                effects.fail(event.correlation_id, _transition_error(record, event.to))
                return
            self.transition(event.region, event.to, event.reason, event.actor)
        if event.to is RegionState.CORDONED:
            until_ms = effects.now.utc_ms + event.for_ms if event.for_ms else 0
            restricted_by = restricting_admin(record, event.actor)
            self._registry.write(
                changed(records[event.region], until_ms=until_ms, restricted_by=restricted_by)
            )
            self.schedule_cordon_expiry()
        effects.reply(event.correlation_id, records[event.region])

    def transition(self, region: str, to: RegionState, reason: str, actor: str) -> None:
        """Store a region's new state, and close its session if it is no longer a member."""
        record, now = self._registry.records[region], self._effects.now
        assert to in REGION_TRANSITIONS[record.state], f"region {record.state} -> {to}"
        after = changed(
            record,
            state=to,
            state_reason=reason,
            state_actor=actor,
            state_ms=now.utc_ms,
            until_ms=0,
            restricted_by="" if to is RegionState.ACTIVE else restricting_admin(record, actor),
        )
        self._registry.write(after)
        member = self._fleet.members.get(region)
        if member is not None:
            self._fleet.update(member, state=to, state_reason=reason)
        if not_a_member := membership_error(after):
            # End the session here first, so that messages already in flight are ignored.
            if session := self._fleet.session_of(region):
                self._end_session(region, session)
            self._effects.emit(CloseSession(region=region, error=not_a_member))
        self._wake_queue(region)

    def tick(self) -> None:
        """Activate the regions whose cordon has expired."""
        now = self._effects.now
        if self.deadline is None or self.deadline > now.boot_ns:
            return
        for record in self._timed_cordons():
            if record.until_ms <= now.utc_ms:
                self.transition(record.id, RegionState.ACTIVE, "the cordon expired", self._replica)
        self.schedule_cordon_expiry()

    def schedule_cordon_expiry(self) -> None:
        """Recompute `deadline` from the stored cordons."""
        now, expiries = self._effects.now, [record.until_ms for record in self._timed_cordons()]
        left_ms = min(expiries, default=0) - now.utc_ms
        self.deadline = now.boot_ns + max(1, left_ms) * NS_PER_MS if expiries else None

    def _timed_cordons(self) -> list[RegionRecord]:
        records = self._registry.records.values()
        return [r for r in records if r.state is RegionState.CORDONED and r.until_ms > 0]


def _jurisdiction_error(record: RegionRecord | None, event: AdmitRegion) -> IntertieError | None:
    if record is None or record.jurisdiction in ("", event.jurisdiction):
        return None
    return error(
        Reason.PERMISSION_DENIED,
        f"{event.region} asks to join in {event.jurisdiction}; it was in {record.jurisdiction}.",
        remedy="A region is one site. Join another site under another region id.",
        metadata={"region": event.region},
    )


def _transition_error(record: RegionRecord, to: RegionState) -> IntertieError:
    allowed = ", ".join(sorted(REGION_TRANSITIONS[record.state])) or "nothing"
    return error(
        Reason.WRONG_STATE,
        f"regions/{record.id} is {record.state}; it cannot become {to}.",
        remedy=f"From {record.state} it can become: {allowed}.",
        metadata={"state": record.state},
    )
