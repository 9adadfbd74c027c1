"""Messages between a region and the federation (FederationSessionService.Attach), as both domains
see them.

`federation` and `regional` never import each other; these values are their common language, and
`intertie.wire` maps each to its protobuf message field by field. Durations in ms.
"""

from collections.abc import Mapping

from intertie.model.failure import Attestation, Failure
from intertie.model.pool import ResourceRequest, Summary
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.model.task import CheckpointRef, StoredFile, Wait
from intertie.model.token import Epoch, Token
from intertie.values import Value, field

RESTORES = "restores"
"""The feature by which each side tells the other what its restored store lacks (ADR 10)."""

# --- region -> federation ------------------------------------------------------------------------


class HighWater(Value, frozen=True, kw_only=True):
    """How far the federation's store is: a store behind a mark that it gave was restored.

    `generation` grows when an operator restores the store, `mark_ms` within one; `proof` is the
    federation's own, so that no region can claim a mark that it was never given.
    """

    generation: int
    mark_ms: int
    proof: str = ""

    def is_newer_than(self, other: "HighWater") -> bool:
        """Whether it is newer than another."""
        return (self.generation, self.mark_ms) > (other.generation, other.mark_ms)


class RegionHello(Value, frozen=True, kw_only=True):
    """First message of a link: who speaks, since when, and which software.

    `high_water` is the newest mark of the federation that the region has heard, as it came;
    `coordinates` are `latitude,longitude`.
    """

    region: str
    incarnation: str
    jurisdiction: str
    software: str
    protocol_min: int
    protocol_max: int
    features: tuple[str, ...] = ()
    log_vkey: str = ""
    beacon: str = ""
    high_water: HighWater | None = None
    coordinates: str = ""


class LeaseRenew(Value, frozen=True, kw_only=True):
    """Ask for a lease; `seq` comes back in the grant: the holder knows when it sent this."""

    seq: int


class Offer(Value, frozen=True, kw_only=True):
    """Answer to an OfferRequest: how many units can start, and how soon.

    A `refusal` that names a variant is for now: the region could run that one, and has no room or
    lends no more. One with -1 stands until something else changes than its load.
    """

    id: str
    units: int
    units_now: int
    expected_wait_ms: int
    hold_ms: int
    incarnation: str
    variant: int = -1
    refusal: str = ""


class AssignAck(Value, frozen=True, kw_only=True):
    """The region has durably accepted, or refuses. `excluded` are nodes not to be tried again."""

    task: str
    epoch: Epoch
    accepted: bool
    reason: str = ""
    message: str = ""


class RunUpdate(Value, frozen=True, kw_only=True):
    """The whole state of a run at its region; the newest replaces all earlier ones.

    `revision` grows with each change of the run in the region's store, so that late ones are
    dropped. An ENDED update is sent again until RunClosed answers it. `wait`: what it waits for
    while its node is unreachable, or a gang for its nodes; `nodes` are those of a gang, by rank.
    `run_ms` is the metered run time of the longest rank over all placements.
    """

    task: str
    token: Token
    revision: int
    state: RunState
    outcome: Outcome | None = None
    node: str = ""
    placements: int = 0
    started_ms: int = 0
    ended_ms: int = 0
    exit_code: int | None = None
    signal: int = 0
    failure_class: FailureClass | None = None
    cause: str = ""
    message: str = ""
    useful_ms: int = 0
    lost_ms: int = 0
    reclaimed_ms: int = 0
    resumed_step: int = 0
    checkpoint: CheckpointRef | None = None
    outputs: tuple[StoredFile, ...] = ()
    logs: tuple[StoredFile, ...] = ()
    excluded: tuple[str, ...] = ()
    failures: tuple[Failure, ...] = ()
    attestation: Attestation | None = None
    wait: Wait | None = None
    nodes: tuple[str, ...] = ()
    run_ms: int = 0


class GrantRequest(Value, frozen=True, kw_only=True):
    """Ask for more run time. `needed_ms` is the run time used so far plus the grace period."""

    task: str
    epoch: Epoch
    needed_ms: int


class InventoryEntry(Value, frozen=True, kw_only=True):
    """One run in a digest."""

    task: str
    token: Token
    state: RunState
    revision: int


class RunInventory(Value, frozen=True, kw_only=True):
    """All guest runs that the region has not closed, in parts: `last` ends the digest `id`.

    `restored`: its store is an older copy; it wants the runs that it lacks, and then `ResyncDone`.
    """

    id: int
    entries: tuple[InventoryEntry, ...]
    last: bool
    restored: bool = False


class ResyncRun(Value, frozen=True, kw_only=True):
    """A run, with its grant as it came in `Assign`; that is empty if the region did not keep it."""

    update: RunUpdate
    variant: int = -1
    grant: bytes = b""
    grant_index: int = 0
    proof: tuple[bytes, ...] = ()
    envelope: bytes = b""


class ResyncPage(Value, frozen=True, kw_only=True):
    """Answer to Recall: a page of all guest runs that are kept; the last one has no `next`."""

    page: str = ""
    runs: tuple[ResyncRun, ...] = ()
    next: str = ""


class ByteChunk(Value, frozen=True, kw_only=True):
    """A chunk of a log or output. `next_offset` is where to go on; `final` = nothing follows."""

    id: int
    data: bytes
    offset: int
    next_offset: int
    final: bool
    error: str = ""
    error_message: str = ""


class RoundTrip(Value, frozen=True, kw_only=True):
    """Round trips to the beacon of one region; as `intertie.latency.Stats`."""

    region: str
    p50_us: int
    p95_us: int
    samples: int
    lost: int = 0
    age_ms: int = 0


class RttReport(Value, frozen=True, kw_only=True):
    """Round trips as the region measured them; replaces what it said before."""

    round_trips: tuple[RoundTrip, ...]


class BandwidthReport(Value, frozen=True, kw_only=True):
    """How fast files came from the federation: the median of its newest transfers."""

    bytes_per_s: int
    transfers: int
    age_ms: int = 0


# --- federation -> region ------------------------------------------------------------------------


class FederationHello(Value, frozen=True, kw_only=True):
    """Answer to RegionHello.

    `shard_epoch`: under which the replica owns the shards while this link stands; 0 = not said. A
    region refuses a lower one than it has seen in the same generation.
    """

    replica: str
    software: str
    protocol: int
    generation: int
    features: tuple[str, ...] = ()
    shard_epoch: int = 0


class LeaseGrant(Value, frozen=True, kw_only=True):
    """A lease of `lease_ms` from when renewal `seq` was sent, for all `move` runs of the region.

    Runs of a generation before `min_generation` are given to no node under it (ADR 10).
    """

    seq: int
    lease_ms: int
    high_water: HighWater | None = None
    min_generation: int = 0


class OfferRequest(Value, frozen=True, kw_only=True):
    """Ask what the region can do now for `count` units. `hold_ms` 0 = do not hold (plan).

    `resource_requests` are the variants in order of preference.
    """

    id: str
    resource_requests: tuple[ResourceRequest, ...]
    count: int
    hold_ms: int
    within: tuple[str, ...] = ()
    not_within: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()


class OfferRelease(Value, frozen=True, kw_only=True):
    """Let a hold go."""

    id: str


class LastSeenRun(Value, frozen=True, kw_only=True):
    """What the federation last heard of a run, for a region that has forgotten it.

    `accepted`: the region has told of it. `nodes` had it last, by rank; `since_ms` is when it
    started there, or else was assigned (UTC).
    """

    token: Token
    accepted: bool = False
    nodes: tuple[str, ...] = ()
    since_ms: int = 0


class Assignment(Value, frozen=True, kw_only=True):
    """What is assigned: becomes `Assign` when the shell has signed its grant.

    `places`: jurisdiction paths of the copies of its data, by what the spec calls them; the
    region judges transfers by them. `deadline_ms`: what is left of the task's, 0 = it has none.
    """

    task: str
    epoch: Epoch
    shard: int
    shard_epoch: int
    offer: str
    variant: int
    local_retries: int
    attempts_left: int
    index: int
    spec: bytes
    principal: str
    payer: str
    excluded: tuple[str, ...] = ()
    checkpoint: CheckpointRef | None = None
    places: Mapping[str, str] = field(default_factory=dict)
    deadline_ms: int = 0
    last_seen: LastSeenRun | None = None
    relays: tuple[str, ...] = ()


class Assign(Value, frozen=True, kw_only=True):
    """An assignment with its federation-signed grant (`intertie.metering.grant`).

    `grant` are the canonical bytes; `index`, `proof` and `envelope` prove them under one signature.
    """

    assignment: Assignment
    grant: bytes
    grant_index: int
    proof: tuple[bytes, ...]
    envelope: bytes


class GrantRenewal(Value, frozen=True, kw_only=True):
    """Answer to GrantRequest: the total run time that is paid for. The largest value counts."""

    task: str
    epoch: Epoch
    budget_ms: int


class CancelRun(Value, frozen=True, kw_only=True):
    """Stop a run. `superseded` = a newer run exists; `evict` = the task is to run elsewhere, for
    the region is being drained; else the task was cancelled.
    """

    task: str
    epoch: Epoch
    reason: str
    superseded: bool = False
    evict: bool = False


class RunClosed(Value, frozen=True, kw_only=True):
    """The final update of a run is durable at the federation: no need to resend it."""

    task: str
    token: Token


class InventoryRequest(Value, frozen=True, kw_only=True):
    """Ask for a digest now."""

    id: int


class ResyncDone(Value, frozen=True, kw_only=True):
    """By this digest a restored region lacks no run, and was told which are not its any more."""

    inventory_id: int


class ResyncRequest(Value, frozen=True, kw_only=True):
    """Our store was restored: ask for a page of all that a region was assigned, "" = the first."""

    page: str = ""


class ReadBytes(Value, frozen=True, kw_only=True):
    """Ask for a chunk of a log (`stdout`, `stderr`) or output (`path`). Waits up to `wait_ms`.

    A negative offset counts from the end. `relay` and `reader` are the jurisdiction paths of the
    places that the bytes pass and come to, empty where none is declared.
    """

    id: int
    task: str
    run: int
    rank: int
    stream: str
    path: str
    offset: int
    limit: int
    wait_ms: int
    relay: str = ""
    reader: str = ""
    checkpoint_blob: str = ""
    """Digest of a blob of the run's checkpoint. With `limit` 0, only extend its retention."""


class PolicyUpdate(Value, frozen=True, kw_only=True):
    """The residency policy that holds: `body` is its canonical bytes; the newest counts."""

    revision: int
    sha256: str
    body: bytes


class Beacon(Value, frozen=True, kw_only=True):
    """Where a region echoes probes: host:port over UDP."""

    region: str
    address: str


class Beacons(Value, frozen=True, kw_only=True):
    """Where beacons are, the receiver's own among them; replaces what was said before."""

    beacons: tuple[Beacon, ...]


class BanList(Value, frozen=True, kw_only=True):
    """Who of the region's own may not act any more; replaces what was said before."""

    ids: tuple[str, ...] = ()
    serials: tuple[str, ...] = ()


FromRegion = (
    RegionHello
    | LeaseRenew
    | Summary
    | Offer
    | AssignAck
    | RunUpdate
    | RunInventory
    | ByteChunk
    | RttReport
    | BandwidthReport
    | ResyncPage
    | GrantRequest
)
FromFederation = (
    FederationHello
    | LeaseGrant
    | OfferRequest
    | OfferRelease
    | Assign
    | CancelRun
    | RunClosed
    | InventoryRequest
    | ReadBytes
    | PolicyUpdate
    | Beacons
    | BanList
    | ResyncRequest
    | ResyncDone
    | GrantRenewal
)
