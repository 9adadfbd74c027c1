"""Messages between a region and the federation (FederationSessionService.Attach).

`federation` and `regional` never import each other and share these values instead. `intertie.wire`
maps them to protobuf, and proto/intertie/api/federation/v1/session.proto documents every field.
"""

from collections.abc import Mapping

from intertie.base.values import Value, field
from intertie.model.debug import DialBack
from intertie.model.gateway import Gateway
from intertie.model.member_outputs import MemberRead
from intertie.model.pool import ResourceRequest, Summary
from intertie.model.queueing import QueueInfo
from intertie.model.run_update import RunUpdate
from intertie.model.states import OnDisconnect, RunState
from intertie.model.task import (
    CheckpointOrigin,
    CheckpointRef,
    KeepSnapshots,
)
from intertie.model.token import Epoch, Token
from intertie.model.workspaces import SetIdleTimeout
from serverlib.model.copies import CopyRequest, CopyStatus, ReleaseCopy
from serverlib.model.service_routes import ServiceLoadReport, ServiceRoutes

# --- region -> federation ------------------------------------------------------------------------


class HighWater(Value, frozen=True, kw_only=True):
    """Position of the federation's store. A store that is behind a mark it issued was restored.

    `generation` increases with each restore, and `mark_ms` increases within a generation. Only the
    federation can compute `proof`, so a region cannot forge a mark.
    """

    generation: int
    mark_ms: int
    proof: str = ""

    def is_newer_than(self, other: HighWater) -> bool:
        """Return whether this mark is later than `other`."""
        return (self.generation, self.mark_ms) > (other.generation, other.mark_ms)


class RegionHello(Value, frozen=True, kw_only=True):
    """First message of a session. Identifies the region and its software.

    `high_water` is the latest mark received from the federation, unmodified. `coordinates` is
    `latitude,longitude`. With `gates_drains`, the federation must rehearse the drains that the
    region's operator starts. With `only_lends`, the region belongs to another federation (ADR 74).
    """

    region: str
    incarnation: str
    jurisdiction: str
    software: str
    protocol_min: int
    protocol_max: int
    gates_drains: bool = False
    log_vkey: str = ""
    log_key_rotations: tuple[str, ...] = ()
    beacon: str = ""
    high_water: HighWater | None = None
    coordinates: str = ""
    gateway: Gateway | None = None
    copy_bytes: int | None = None
    max_project_bytes: int = 0
    features: tuple[str, ...] = ()
    only_lends: bool = False


class LeaseRenew(Value, frozen=True, kw_only=True):
    """Requests a lease. LeaseGrant echoes `seq`, so the lease counts from the time of sending."""

    seq: int


class Offer(Value, frozen=True, kw_only=True):
    """Response to OfferRequest: how many units the region can run, and how soon.

    A `refusal` with a variant is temporary: the region supports that variant but is full or at its
    lending limit. A refusal with variant -1 does not depend on load.
    """

    id: str
    units: int
    units_now: int
    expected_wait_ms: int
    hold_ms: int
    incarnation: str
    variant: int = -1
    refusal: str = ""
    position: int = 0
    preempts: int = 0
    saturated: str = ""
    staging_allowance_ms: int | None = None
    notice_ms: int = 0
    pilot_grace_ms: int = 0
    is_storage_full: bool = False
    known_wait_ms: int = 0
    destroyed_ms: int = 0
    """The victims' unsaved device time, divided by the devices of the units that preempt them."""
    node_warning: str = ""
    reservation: str = ""
    """The reservations that close suitable nodes to it, or may stop it if it starts now."""


class AssignAck(Value, frozen=True, kw_only=True):
    """Response to Assign. An acceptance is sent only after the region has stored the run."""

    task: str
    epoch: Epoch
    accepted: bool
    reason: str = ""
    message: str = ""


class GrantRequest(Value, frozen=True, kw_only=True):
    """Requests more run time. `needed_ms` is the run time used so far plus the grace period."""

    task: str
    epoch: Epoch
    needed_ms: int


class PreparationRequest(Value, frozen=True, kw_only=True):
    """Asks for a preparation of a queued run, or with `for_move` of a running one's next run."""

    task: str
    epoch: Epoch
    for_move: bool = False
    may_stay: bool = False
    snapshot: CheckpointRef | None = None
    """The last snapshot of a run that has stopped, and is still uploading it."""


class PreparationEnded(Value, frozen=True, kw_only=True):
    """The result of a preparation. `is_build_limited` if its project had no build time left."""

    task: str
    epoch: Epoch
    number: int
    is_ready: bool
    is_build_limited: bool = False


class InventoryEntry(Value, frozen=True, kw_only=True):
    """One run in a RunInventory."""

    task: str
    token: Token
    state: RunState
    revision: int


class RunInventory(Value, frozen=True, kw_only=True):
    """Lists the guest runs that the region has not closed. Spans messages until `last` is set.

    `restored` means that the region's store was restored from a backup. The federation then resends
    the missing runs, followed by ResyncDone.
    """

    id: int
    entries: tuple[InventoryEntry, ...]
    last: bool
    restored: bool = False


class ResyncRun(Value, frozen=True, kw_only=True):
    """A run and the grant that it received in Assign. `grant` is empty if it was not kept."""

    update: RunUpdate
    variant: int = -1
    at_home: bool = False
    reclaimable: bool = False
    default_on_disconnect: OnDisconnect | None = None
    grant: bytes = b""
    grant_index: int = 0
    proof: tuple[bytes, ...] = ()
    envelope: bytes = b""


class ResyncPage(Value, frozen=True, kw_only=True):
    """Response to ResyncRequest: a page of stored guest runs. `next` is empty on the last page."""

    page: str = ""
    runs: tuple[ResyncRun, ...] = ()
    next: str = ""


class ByteChunk(Value, frozen=True, kw_only=True):
    """Response to ReadBytes. Continue at `next_offset` unless `final` is set."""

    id: int
    data: bytes
    offset: int
    next_offset: int
    final: bool
    error: str = ""
    error_message: str = ""
    end_offset: int = 0
    """Where the file ends at present, or 0 if that is unknown."""
    index: bytes = b""
    """For a log, the encoded spans of `data`. See `intertie.model.task_logs`."""


class DataDeleted(Value, frozen=True, kw_only=True):
    """Response to DeleteData: everything in it is gone."""

    id: str


class RoundTrip(Value, frozen=True, kw_only=True):
    """Round-trip statistics for the beacon of one region (`intertie.rules.latency.stats`)."""

    region: str
    p50_us: int
    p95_us: int
    samples: int
    lost: int = 0
    age_ms: int = 0
    min_us: int = 0


class RttReport(Value, frozen=True, kw_only=True):
    """Round-trip times that the region measured. Replaces the previous report."""

    round_trips: tuple[RoundTrip, ...]


class BandwidthReport(Value, frozen=True, kw_only=True):
    """Median rate of the region's recent downloads from the federation."""

    bytes_per_s: int
    transfers: int
    age_ms: int = 0


# --- federation -> region ------------------------------------------------------------------------


class FederationHello(Value, frozen=True, kw_only=True):
    """Response to RegionHello.

    `shard_epoch` is the replica's leader epoch, or 0 if not reported. A region rejects an epoch
    lower than one it has seen in the same generation. `regions_trust_pem` certifies all regions.
    """

    replica: str
    software: str
    protocol: int
    generation: int
    shard_epoch: int = 0
    regions_trust_pem: str = ""
    refuses_simulated_devices: bool = False


class LeaseGrant(Value, frozen=True, kw_only=True):
    """A lease for all `move` runs of the region, for `lease_ms` after renewal `seq` was sent.

    Runs from a generation before `min_generation` must not start under this lease (ADR 10).
    `weights` has the current fair-share weights of the projects with runs in the region.
    """

    seq: int
    lease_ms: int
    high_water: HighWater | None = None
    min_generation: int = 0
    weights: Mapping[str, int] = field(default_factory=dict)


class OfferRequest(Value, frozen=True, kw_only=True):
    """Asks how many of `count` units the region can run, and to reserve them for `hold_ms`.

    `resource_requests` has one entry per variant, in order of preference. Plans set `hold_ms` to 0.
    `queue` describes the first of the waiting tasks.
    """

    id: str
    resource_requests: tuple[ResourceRequest, ...]
    count: int
    hold_ms: int
    within: tuple[str, ...] = ()
    not_within: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()
    queue: QueueInfo = QueueInfo()
    interruptible: bool = False
    timeout_ms: int = 0
    write_ms: int = 0
    at_home: bool = False
    wants_known_wait: bool = False
    estimate_ms: int = 0
    checkpoint_ms: int = 0
    user: str = ""


class OfferRelease(Value, frozen=True, kw_only=True):
    """Releases the resources reserved for an offer."""

    id: str


class LastSeenRun(Value, frozen=True, kw_only=True):
    """The federation's last known state of a run, for a region that lost the run in a restore.

    `accepted` means that the region has reported the run before. `nodes` is the latest placement in
    rank order. `since_ms` is the UTC start time on those nodes, or else the assignment time.
    """

    token: Token
    accepted: bool = False
    nodes: tuple[str, ...] = ()
    since_ms: int = 0


class Assignment(Value, frozen=True, kw_only=True):
    """A run assigned to a region. An adapter signs its grant and sends it as Assign.

    `places` maps each source of the task's data to its jurisdiction path, for checking transfer
    rules. `deadline_ms` is the time left until the task's deadline, or 0 if it has none.
    """

    task: str
    epoch: Epoch
    shard: int
    shard_epoch: int
    offer: str
    variant: int
    local_retries: int
    index: int
    spec: bytes
    principal: str
    payer: str
    excluded: tuple[str, ...] = ()
    checkpoint: CheckpointRef | None = None
    places: Mapping[str, str] = field(default_factory=dict)
    deadline_ms: int = 0
    last_seen: LastSeenRun | None = None
    checkpoint_origin: CheckpointOrigin | None = None
    has_other_copy: bool = False
    follows_reclaim: bool = False
    uncounted_runs: int = 0
    inputs_revision: int = 0
    git_commit: str = ""
    variables: Mapping[str, str] = field(default_factory=dict)
    user: str = ""
    submit_user: str = ""
    cache_scope: str = ""
    fenced_runs: tuple[int, ...] = ()
    image_digests: Mapping[int, str] = field(default_factory=dict)
    pins: tuple[str, ...] = ()
    relays: tuple[str, ...] = ()
    queue: QueueInfo = QueueInfo()
    max_share: int = 0
    """See `ResourceRequest.max_share`."""
    preparation: int = 0
    """The number of a preparation. If it is set, the run is only prepared, and has no grant."""
    at_home: bool = False
    reclaimable: bool | None = None
    default_on_disconnect: OnDisconnect | None = None


class Assign(Value, frozen=True, kw_only=True):
    """An assignment with a grant signed by the federation (`intertie.billing.metering.grant`).

    `grant` is canonical JSON. `grant_index` and `proof` locate it in the batch that `envelope`
    signs.
    """

    assignment: Assignment
    grant: bytes
    grant_index: int
    proof: tuple[bytes, ...]
    envelope: bytes


class GrantRenewal(Value, frozen=True, kw_only=True):
    """Response to GrantRequest: the total funded run time. The region keeps the largest value."""

    task: str
    epoch: Epoch
    budget_ms: int


class ChangeRun(Value, frozen=True, kw_only=True):
    """Asks for new settings of a run. It is repeated until a RunUpdate has its `number`."""

    task: str
    epoch: Epoch
    number: int
    timeout_ms: int = 0
    deadline_ms: int = 0
    remaining_ms: int = 0
    queue: QueueInfo = QueueInfo()
    budget_ms: int = 0


class CancelRun(Value, frozen=True, kw_only=True):
    """Stops a run.

    `superseded` means that a newer run exists, and `evict` that the region is being drained. If
    neither is set, the task was cancelled. With `if_queued`, the region ignores the request unless
    the run is still waiting in its queue. `for_task` marks an eviction that the task's own
    settings cause, for which the region owes no credit.
    With `max_unsaved_ms`, it ignores the request unless the run has saved so recently.
    With `discard`, the home of a workspace does not wait for space in a full store.
    """

    task: str
    epoch: Epoch
    reason: str
    superseded: bool = False
    evict: bool = False
    discard: bool = False
    if_queued: bool = False
    or_fetching: bool = False
    """With `if_queued`, also stop a run that is still fetching its inputs, and credit its time."""
    for_task: bool = False
    max_unsaved_ms: int = 0
    prepare_ms: int = 0
    """With `evict`, how long the run may go on while its destination prepares."""
    is_withdrawn: bool = False


class StopPreparation(Value, frozen=True, kw_only=True):
    """Stops a preparation. The run that it prepares is not affected."""

    task: str
    epoch: Epoch
    number: int


class StartMove(Value, frozen=True, kw_only=True):
    """Response to a PreparationRequest for a move: the destination is ready, or there is none."""

    task: str
    epoch: Epoch


class RunClosed(Value, frozen=True, kw_only=True):
    """Confirms that the federation stored the final update of a run."""

    task: str
    token: Token


class InventoryRequest(Value, frozen=True, kw_only=True):
    """Requests a RunInventory."""

    id: int


class ResyncDone(Value, frozen=True, kw_only=True):
    """Completes the resync of a restored region: its inventory now matches the federation's."""

    inventory_id: int


class ResyncRequest(Value, frozen=True, kw_only=True):
    """Requests a page of a region's runs after the federation's store was restored."""

    page: str = ""


class ReadBytes(Value, frozen=True, kw_only=True):
    """Requests a chunk of a log (`stream`) or of a blob, waiting up to `wait_ms` for data.

    A negative offset counts from the end. `relay` and `reader` are the jurisdiction paths of the
    relaying replica and of the reader, or empty if undeclared.
    """

    id: int
    task: str
    run: int
    rank: int
    stream: str
    offset: int
    limit: int
    wait_ms: int
    relay: str = ""
    reader: str = ""
    checkpoint_blob: str = ""
    """Digest of a blob of the run's checkpoint. With `limit` 0, only extend its retention."""
    for_copy: bool = False
    result_blob: str = ""
    reader_region: str = ""
    verify: bool = False
    since: str = ""
    until: str = ""
    since_ms: int = 0
    members: tuple[MemberRead, ...] = ()
    with_metrics: bool = False


class DeleteData(Value, frozen=True, kw_only=True):
    """Deletes a project's tasks (by full name) and ciphertexts. Repeated until it is confirmed."""

    id: str
    project: str
    tasks: tuple[str, ...] = ()
    secret_versions: tuple[str, ...] = ()
    payloads: tuple[str, ...] = ()
    ended_ms: int = 0


class PolicyUpdate(Value, frozen=True, kw_only=True):
    """The current residency policy as canonical JSON. The region keeps the highest revision."""

    revision: int
    sha256: str
    body: bytes


class Beacon(Value, frozen=True, kw_only=True):
    """The UDP `host:port` at which a region echoes latency probes."""

    region: str
    address: str


class Beacons(Value, frozen=True, kw_only=True):
    """All latency beacons, including the receiver's. Replaces the previous list."""

    beacons: tuple[Beacon, ...]


class BanList(Value, frozen=True, kw_only=True):
    """Identities and certificates that the region must reject. Replaces the previous list."""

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
    | DataDeleted
    | RttReport
    | BandwidthReport
    | ResyncPage
    | GrantRequest
    | PreparationRequest
    | PreparationEnded
    | ServiceLoadReport
    | CopyStatus
)
FromFederation = (
    FederationHello
    | LeaseGrant
    | OfferRequest
    | OfferRelease
    | Assign
    | CancelRun
    | ChangeRun
    | StartMove
    | StopPreparation
    | SetIdleTimeout
    | KeepSnapshots
    | RunClosed
    | InventoryRequest
    | ReadBytes
    | DialBack
    | DeleteData
    | PolicyUpdate
    | Beacons
    | BanList
    | ResyncRequest
    | ResyncDone
    | GrantRenewal
    | ServiceRoutes
    | CopyRequest
    | ReleaseCopy
)
