"""Names under which the region stores its state: row kinds, fixed keys and list scopes."""

SHARD = 0
"""A region keeps all of its state in one shard."""
SINGLETON_KEY = "only"
"""The row key for kinds that have only one row."""

RUN = "run"
"""One rank of a run that is active, or whose end the federation has not acknowledged."""
DONE = "done"
"""One rank of a closed run."""
PREPARATION = "preparation"
"""One rank of an active preparation."""
PREPARED = "prepared"
"""One rank of an ended preparation. It names the data that a deletion must remove."""
GRANT = "grant"
"""The signed grant of a run. A restored federation may need it back."""
PENDING = "pending"
"""A usage record that the sequencer has not yet appended to the metering log."""
PARTNERS_PENDING = "~"
"""Starts the keys of partners' pending records. It sorts after every record ID."""
UNFENCED = "unfenced"
"""An abandoned placement whose processes may still be alive."""

METERED = "metered"
"""A node that has connected at least once (`NodeRecord`)."""
LEASED = "leased"
"""The longest lease that any node may hold (`LeaseDuration`)."""
EXTENDED = "extended"
"""A node that may hold an extended home lease (`LeaseExtension`)."""
REMOVED = "removed"
"""A node that an operator declared dead."""
PILOT = "pilot"
"""A pilot that has connected (`PilotRecord`), by its node ID."""
PROVIDER = "provider"
"""What a provider has learned about its cluster (`ProviderRecord`)."""
QUARANTINED = "quarantined"
"""A quarantined node, or a quarantined device under the key NODE/UUID."""
HEALTH = "health"
"""The incidents of a node (`HealthRecord`)."""

LENDING = "lending"
"""The lending policy."""
RECLAIM = "reclaim"
"""A reclaim."""
RESERVATION = "reservation"
"""A reservation of nodes (`NodeReservation`)."""
USAGE = "usage"
"""The fair-share usage of a project (`ProjectUsage`)."""
HISTORY = "history"
"""The recent steps of a series that is forecast (`History`)."""
POOL = "pool"
"""The last known size of the pool."""
POLICY = "policy"
"""The newest residency policy."""

PARTNER = "partner"
"""Another federation that the region lends to (`Partner`), by its name."""
HIGH_WATER = "high_water"
"""The newest high-water mark of the federation's store."""
LEADER = "leader"
"""The newest federation leader that the region has seen."""
RESTORED = "restored"
"""Present for each federation that has not resynced since a restore (`RestoreMarker`)."""
PAUSE = "pause"
"""Present from a restore until the operator confirms it (`RestorePause`)."""
AWAITED = "awaited"
"""A node that has not reported its runs since the restore."""

LISTED = "runs"
"""The list scope of all runs, ordered by `RegionRank.ord`."""
RECLAIMS = "reclaims"
"""The list scope of all reclaims."""
REQUESTS = "request"
"""The namespace of request IDs."""


def federation_key(federation: str) -> str:
    """Return the row key for kinds that have one row for each federation."""
    return f"{SINGLETON_KEY}.{federation}" if federation else SINGLETON_KEY


def federation_of_key(key: str) -> str:
    """Return the federation in a key that `federation_key` has made."""
    return key.partition(".")[2]


def pending_key(rid: str, federation: str) -> str:
    """Return the key of a pending record. The keys of one federation are adjacent."""
    return f"{PARTNERS_PENDING}{federation}/{rid}" if federation else rid


def federation_of_pending(key: str) -> str:
    """Return the federation in a key that `pending_key` has made."""
    if not key.startswith(PARTNERS_PENDING):
        return ""
    return key.removeprefix(PARTNERS_PENDING).partition("/")[0]
