"""The stored state of regions: membership, jurisdiction, log keys and longest lease.

A region is one site. Its jurisdiction cannot change, because runs and data were sent there based on
it.
"""

from collections.abc import Callable, Iterable

from federation.domain.effects import EffectBuffer
from federation.domain.rows import REGION
from intertie.base.values import Value, changed
from intertie.billing.metering.log.rotation import follow_rotations, rotations_of
from intertie.errors import IntertieError, Reason, error
from intertie.model.gateway import Gateway
from intertie.model.states import RegionState
from intertie.model.tags import suggestion
from serverlib.model.federation_session import RegionHello


class RegionRecord(Value, frozen=True, kw_only=True):
    """A region that was admitted or has connected. Times are UTC ms.

    Attributes:
        log_vkeys: The keys of its metering log, newest last. Keys are never removed.
        log_key_rotations: The signed notes that lead from each of these keys to the next.
        lease_ms: The longest lease that it may hold. It grows before such a lease is granted, and
            shrinks after all longer leases have expired.
        until_ms: When its cordon expires, or 0 for never.
        resynced_generation: The newest store generation in which it has completed a resync.
        admitted_generation: The store generation in which it was admitted.
        restricted_by: The administrator whose cordon or drain is in force, if any.
        gateway: The gateway that it last advertised. It stays usable while the session is down.
        gates_drains: Whether its operator has made rehearsal mandatory for their own drains.
        coordinates: The `latitude,longitude` that it last declared, if any.
        reported_state_ms: Equals `state_ms` once every task whose data it took along has an event.
        restored_ms: When it resynced after a restore, or 0 once the catalog has accounted for that.
        only_lends: Whether it belongs to another federation, according to its last hello.
    """

    id: str
    state: RegionState = RegionState.ACTIVE
    jurisdiction: str = ""
    software: str = ""
    log_vkeys: tuple[str, ...] = ()
    joined_ms: int = 0
    seen_ms: int = 0
    lease_ms: int = 0
    state_reason: str = ""
    state_actor: str = ""
    state_ms: int = 0
    until_ms: int = 0
    resynced_generation: int = 1
    admitted_generation: int = 1
    restricted_by: str = ""
    gateway: Gateway | None = None
    gates_drains: bool = False
    coordinates: str = ""
    reported_state_ms: int = 0
    restored_ms: int = 0
    log_key_rotations: tuple[str, ...] = ()
    only_lends: bool = False


RegionWatcher = Callable[[RegionRecord | None, RegionRecord], None]
"""Receives a record before and after a change. `before` is None for a new region."""


class RegionRegistry:
    """Keeps the region records, stores their changes, and notifies watchers."""

    def __init__(self, effects: EffectBuffer) -> None:
        self.records: dict[str, RegionRecord] = {}
        self._effects = effects
        self._watchers: list[RegionWatcher] = []

    def watch(self, watcher: RegionWatcher) -> None:
        """Call `watcher` after every write. Watchers are called in the order of registration."""
        self._watchers.append(watcher)

    def write(self, record: RegionRecord) -> None:
        """Store a new or changed record."""
        before = self.records.get(record.id)
        self.records[record.id] = record
        self._effects.write_global(REGION, record.id, record)
        for watcher in self._watchers:
            watcher(before, record)


def membership_error(record: RegionRecord | None) -> IntertieError | None:
    """Return an error if the region has left the federation or was removed from it."""
    if record is None or record.state not in (RegionState.LEFT, RegionState.REMOVED):
        return None
    has_left = record.state is RegionState.LEFT
    return error(
        Reason.PERMISSION_DENIED,
        f"{record.id} {'left' if has_left else 'was removed from'} the federation"
        f" ({record.state_reason}).",
        remedy="Join again with a new token." if has_left else "Join under another region id.",
        metadata={"region": record.id, "state": record.state},
    )


def region_not_found(region: str, known: Iterable[str], name: str = "") -> IntertieError:
    """Return NOT_FOUND for a region or its resource `name`, suggesting a similar known region."""
    hint = suggestion(region, tuple(known))
    return error(
        Reason.NOT_FOUND,
        f"There is no {name or f'regions/{region}'}{hint}.",
        remedy="List the regions with intertie region list.",
        metadata={"resource": name or f"regions/{region}"},
    )


def identity_error(record: RegionRecord | None, hello: RegionHello) -> IntertieError | None:
    """Return an error if a hello has another log key or jurisdiction than the region's record."""
    if record is None:
        return None
    keys = follow_rotations(record.log_vkeys, hello.log_key_rotations)
    if keys and hello.log_vkey not in ("", keys[-1]):
        return error(
            Reason.PERMISSION_DENIED,
            f"{hello.region} presents a different log key than before.",
            remedy="Restore the region's newest log key. A new log under the same name is a fork.",
            metadata={"region": hello.region},
        )
    if record.jurisdiction and hello.jurisdiction != record.jurisdiction:
        return error(
            Reason.PERMISSION_DENIED,
            (
                f"{hello.region} reports that it is in {hello.jurisdiction}; it joined in "
                f"{record.jurisdiction}."
            ),
            remedy=f"Set its jurisdiction back to {record.jurisdiction}; "
            "another site joins under another region id.",
            metadata={
                "region": hello.region,
                "jurisdiction": hello.jurisdiction,
                "joined_in": record.jurisdiction,
            },
        )
    return None


def record_after_hello(
    before: RegionRecord | None, hello: RegionHello, now_ms: int
) -> RegionRecord:
    """Return the new or updated record of a region whose hello was accepted."""
    assert identity_error(before, hello) is None, "the hello was not validated"
    record = before or RegionRecord(id=hello.region, joined_ms=now_ms)
    assert record.id == hello.region, "the record belongs to another region"
    keys = follow_rotations(record.log_vkeys, hello.log_key_rotations)
    if hello.log_vkey and hello.log_vkey not in keys:
        keys = (*keys, hello.log_vkey)
    return changed(
        record,
        jurisdiction=hello.jurisdiction,
        software=hello.software,
        log_vkeys=keys,
        log_key_rotations=rotations_of(keys, (*record.log_key_rotations, *hello.log_key_rotations)),
        seen_ms=now_ms,
        gateway=hello.gateway,
        coordinates=hello.coordinates,
        gates_drains=hello.gates_drains,
        only_lends=hello.only_lends,
    )


def restricting_admin(record: RegionRecord, actor: str) -> str:
    """Return `restricted_by` after `actor`, a SPIFFE ID, has cordoned or drained the region."""
    return actor if "/admin/" in actor else record.restricted_by


def restriction_error(record: RegionRecord, actor: str) -> IntertieError | None:
    """Refuse an operator who would lift or shorten an administrator's cordon or drain."""
    if not record.restricted_by or "/operator/" not in actor:
        return None
    return error(
        Reason.PERMISSION_DENIED,
        f"{record.id} was cordoned or drained by {record.restricted_by}.",
        remedy=f"Ask an administrator to run: intertie region uncordon {record.id}",
    )
