"""Access control for metering logs and their entries.

A payer sees only the hashes of other payers' entries. That is enough to verify the log and reveals
nothing about their usage (docs/billing/metering.md).
"""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Any, Protocol

from federation.domain.membership.registry import RegionRecord
from federation.server.region.validation import origin_of
from intertie.billing.metering import canonical
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.log.note import NoteKey
from intertie.billing.metering.log.receipt import Receipt
from intertie.billing.metering.log.trust import Trust, WitnessGroup, format_trust
from intertie.billing.metering.verify import region_of
from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import Identity
from intertie.identity.spiffe import BILLING_READ_ROLES, Role
from serverlib.metering.witness import WitnessDecision, WitnessKeys

WITNESS = "federation"
"""The name of the federation's witness in the trust file."""
_OF_ONE_REGION = frozenset({Role.SCHEDULER, Role.OPERATOR})


class MeteringHead(Protocol):
    """The state of a log. See `federation.adapters.mirror.rows.LogHead`."""

    @property
    def mirrored(self) -> int:
        """Number of stored entries."""
        ...

    @property
    def witnessed(self) -> bytes:
        """The latest cosigned checkpoint."""
        ...

    @property
    def witnessed_size(self) -> int:
        """Number of entries that `witnessed` covers."""
        ...

    @property
    def published(self) -> bytes:
        """The latest cosigned checkpoint whose entries are all stored."""
        ...

    @property
    def published_size(self) -> int:
        """Number of entries that `published` covers."""
        ...

    @property
    def fork(self) -> str:
        """How the region last contradicted its cosigned history, if it ever did."""
        ...

    @property
    def fork_ms(self) -> int:
        """The UTC time of `fork`."""
        ...

    @property
    def archived(self) -> int:
        """Number of entries in the archive."""
        ...

    @property
    def pruned(self) -> int:
        """Number of entries that are only in the archive."""
        ...


class MeteringLogs(Protocol):
    """The mirror. See `federation.adapters.mirror.log.Mirror`."""

    async def head(self, origin: str) -> MeteringHead:
        """Return the current state of a log."""
        ...

    async def wait_for_size(self, origin: str, size: int) -> MeteringHead:
        """Return the state of a log once it has published at least `size` entries."""
        ...

    async def locate(self, origin: str, cursor: bytes) -> int:
        """Return the size of a reader's checkpoint, which must be one of this log."""
        ...

    async def push(self, origin: str, start: int, entries: Sequence[bytes]) -> int:
        """Store entries and return the size of the mirror."""
        ...

    async def add_checkpoint(self, body: bytes) -> WitnessDecision:
        """Handle an add-checkpoint request."""
        ...

    def entries(
        self, origin: str, start: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[bytes]]]:
        """Yield published entries in pages."""
        ...

    def verified_entries(self, origin: str, tree: CompactRange) -> AsyncIterator[Sequence[bytes]]:
        """Yield the published entries after `tree`, checking each page against the signed root."""
        ...

    async def receipt(self, origin: str, seq: int) -> Receipt:
        """Return the inclusion proof of an entry."""
        ...

    async def export(self, origin: str) -> None:
        """Copy the published entries to the archive."""
        ...

    async def prune(self, origin: str, end: int) -> int:
        """Delete archived entries from the store, and return their number."""
        ...


class LogCatalog:
    """Lists the metering logs by origin (log name) and checks access to them.

    Args:
        regions: Returns all regions that have ever connected.
        find_region: Returns one of them by ID, or None.
        trust_domain: The federation's trust domain.
        witness: The keys of the federation's witness.
        successions: Returns the successions of the federation's own keys.
    """

    def __init__(
        self,
        regions: Callable[[], Iterable[RegionRecord]],
        find_region: Callable[[str], RegionRecord | None],
        trust_domain: str,
        witness: WitnessKeys,
        successions: Callable[[], Iterable[str]],
    ) -> None:
        self._successions = successions
        self._witness = witness
        self._regions = regions
        self._find_region = find_region
        self.trust_domain = trust_domain

    @property
    def regions(self) -> frozenset[str]:
        """The IDs of all regions."""
        return frozenset(record.id for record in self._regions())

    def keys(self, origin: str) -> tuple[NoteKey, ...]:
        """Return the trusted keys of a log, newest last, or nothing for an unknown log."""
        record = self._find_region(region_of(origin) or "")
        if record is None or origin_of(self.trust_domain, record.id) != origin:
            return ()
        return tuple(NoteKey.parse(vkey) for vkey in record.log_vkeys)

    def all_origins(self) -> list[str]:
        """Return the origins of all logs, sorted."""
        return sorted(
            origin_of(self.trust_domain, record.id)
            for record in self._regions()
            if record.log_vkeys
        )

    def trust_file(self) -> bytes:
        """Return the trust file (C2SP tlog-policy) with the past and current keys of all logs."""
        logs = [key for origin in self.all_origins() for key in self.keys(origin)]
        witnesses = {WITNESS: self._witness.trusted[0]}
        groups = {}
        if len(self._witness.trusted) > 1:  # The format gives each witness one key.
            witnesses = {f"{WITNESS}-{key.id.hex()}": key for key in self._witness.trusted}
            groups = {WITNESS: WitnessGroup(1, tuple(witnesses))}
        trust = Trust(tuple(logs), witnesses, groups, quorum=WITNESS)
        return format_trust(trust, fingerprints=True).encode()

    def successions(self) -> list[str]:
        """Return the statements that lead to the newest keys of the federation and of all logs."""
        of_logs = (note for record in self._regions() for note in record.log_key_rotations)
        return [*self._successions(), *of_logs]

    def readable(self, origin: str, identity: Identity) -> list[str]:
        """Return `origin` after an access check or, if it is empty, all readable logs."""
        if origin:
            self.check_may_read(origin, identity)
            return [origin]
        return [each for each in self.all_origins() if _may_read(each, identity)]

    def check_may_read(self, origin: str, identity: Identity) -> None:
        """Raise PERMISSION_DENIED for another region's log, and NOT_FOUND for an unknown log."""
        if not _may_read(origin, identity):
            raise _denied(identity, origin)
        if not self.keys(origin):
            raise error(
                Reason.NOT_FOUND,
                f"There is no log {origin[:200]}.",
                remedy="List the regions. A log exists after its region has first connected.",
                metadata={"resource": origin[:200]},
            )

    def own_origin(self, identity: Identity) -> str:
        """Return the origin of the calling region's log."""
        assert identity.region is not None, "only regions may call this method"
        return origin_of(self.trust_domain, identity.region)

    def check_own(self, origin: str, identity: Identity) -> None:
        """Raise PERMISSION_DENIED unless the log belongs to the calling region."""
        if origin != self.own_origin(identity):
            raise _denied(identity, origin)


def is_visible(leaf: bytes, identity: Identity) -> bool:
    """Return whether a caller may read the content of an entry, not only its hash."""
    if identity.role in BILLING_READ_ROLES or identity.role in _OF_ONE_REGION:
        return True  # Access to the log is already checked.
    if identity.role is not Role.PROJECT:
        return False
    record = parse_entry(leaf)
    if record is None:
        return False
    payer = record.get("payer")
    if payer is not None and payer == record.get("region"):
        return False  # Native work belongs to no project, even one that is named like the region.
    return payer is None or identity.project in (payer, record.get("project"))


def parse_entry(leaf: bytes) -> dict[str, Any] | None:
    """Parse an entry, or return None if it is malformed."""
    try:
        return dict(canonical.parse(leaf))
    except MeteringError:
        return None


def _may_read(origin: str, identity: Identity) -> bool:
    return identity.role not in _OF_ONE_REGION or region_of(origin) == identity.region


def _denied(identity: Identity, origin: str) -> IntertieError:
    return error(
        Reason.PERMISSION_DENIED,
        f"{identity} may access only its own region's log, not {origin[:200]!r}.",
        remedy="Use the identity of that region.",
    )
