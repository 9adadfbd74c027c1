"""The events that the region's core handles.

Each federation session and agent session has a `session_id`. The core ignores messages from a
session that has been replaced. The caller waits for an answer under `correlation_id`.
"""

from collections.abc import Mapping

from intertie.base.values import Value, field
from intertie.billing.metering.grant import SignedGrant
from intertie.model.grid import GridData
from intertie.model.lending import Lending, Quantity
from intertie.model.partners import OWN_FEDERATION, Partner
from intertie.model.reservations import NodeReservation
from intertie.model.restore import RestorePause
from intertie.model.spec import TaskSpec
from intertie.model.task import CheckpointRef, Snapshot
from intertie.rules.residency import Policy
from intertie.rules.scheduling.settings import SchedulerSettings
from regional.domain.provider_observation import ProviderObservation
from regional.domain.runs.replay import LoggedRun
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import (
    AgentHello,
    AgentRunUpdate,
    CheckpointOffer,
    FromAgent,
    UsageSample,
)
from serverlib.model.federation_session import Assignment, FromFederation
from serverlib.runtime.effects import Tick


class FederationConnected(Value, frozen=True, kw_only=True):
    """A session with a federation replica has opened. The fields come from its hello."""

    session_id: int
    replica: str
    generation: int = 1
    shard_epoch: int = 0
    refuses_simulated_devices: bool = False
    federation: str = OWN_FEDERATION


class FederationDisconnected(Value, frozen=True, kw_only=True):
    """A federation session has ended."""

    session_id: int


class FederationMessage(Value, frozen=True, kw_only=True):
    """The federation sent a message other than an assignment or a policy."""

    session_id: int
    message: FromFederation
    federation: str = OWN_FEDERATION


class PolicyReceived(Value, frozen=True, kw_only=True):
    """The federation sent its residency policy. The adapter has verified the digest."""

    revision: int
    policy: Policy
    federation: str = OWN_FEDERATION


class Assigned(Value, frozen=True, kw_only=True):
    """The federation assigned a run, whose grant the adapter has verified, or a preparation."""

    session_id: int
    assignment: Assignment
    spec: TaskSpec
    budget_ms: int = 0
    grant_sha256: str = ""
    signed: SignedGrant | None = None
    compute_units: int = 0
    caps: Mapping[str, int] = field(default_factory=dict)
    price_minutes: tuple[int, ...] = ()


class AssignRefused(Value, frozen=True, kw_only=True):
    """The federation assigned a run, but the assignment failed verification."""

    session_id: int
    assignment: Assignment
    reason: str
    message: str


class RenewalSent(Value, frozen=True, kw_only=True):
    """The adapter sent a lease renewal to the federation.

    The lease counts from `sent_ns` (boot clock), which was read before sending. Time that this
    event spends in the queue therefore cannot extend the lease.
    """

    seq: int
    sent_ns: int
    federation: str = OWN_FEDERATION


class SchedulerStopping(Value, frozen=True, kw_only=True):
    """A planned stop has begun. The reply lists the nodes whose runs at home would still pause."""

    correlation_id: int


class RestoreDetected(Value, frozen=True, kw_only=True):
    """The store was restored from a backup. `size` is as in the federation's `RestoreMarker`.

    A size of -1 for the own federation reports the restore itself, so it also marks all partners.
    """

    correlation_id: int
    size: int
    federation: str = OWN_FEDERATION


class ConfirmRegionRestore(Value, frozen=True, kw_only=True):
    """The operator has repeated what the restore of `pause` has undone."""

    correlation_id: int
    pause: RestorePause


class LogReplayed(Value, frozen=True, kw_only=True):
    """The metering log of a federation was fetched and replayed after a restore.

    `known_runs` are in the backup and `unknown_runs` are not. Both are keyed by run key.
    `metered_until_ms` is the end of the last usage interval on each node, in UTC.
    """

    correlation_id: int
    known_runs: Mapping[str, LoggedRun]
    unknown_runs: Mapping[str, LoggedRun] = field(default_factory=dict)
    metered_until_ms: Mapping[str, int] = field(default_factory=dict)
    federation: str = OWN_FEDERATION


class NoFederation(Value, frozen=True, kw_only=True):
    """The region is standalone, so no federation will resync it after a restore."""


class NodeEnrolled(Value, frozen=True, kw_only=True):
    """A node that is not a pilot has redeemed a join token."""

    node: str


class NodeConnected(Value, frozen=True, kw_only=True):
    """An agent session has opened."""

    session_id: int
    hello: AgentHello
    protocol: int = 0
    """The negotiated protocol version, which the welcome repeats."""


class NodeDisconnected(Value, frozen=True, kw_only=True):
    """An agent session has ended."""

    session_id: int
    node: str


class NodeMessage(Value, frozen=True, kw_only=True):
    """An agent sent a message."""

    session_id: int
    node: str
    message: FromAgent


class LinkTrafficCounted(Value, frozen=True, kw_only=True):
    """A rank has sent `size` more bytes over links: to other regions, or within this one."""

    key: str
    size: int
    is_remote: bool


class LinkChanged(Value, frozen=True, kw_only=True):
    """A rank has connected to a port of a target, or has failed to because of `problem`."""

    key: str
    port: int
    problem: str = ""


class ReportFailed(Value, frozen=True, kw_only=True):
    """Replaces a report about a live run that the core could not apply. The run is stopped."""

    session_id: int
    node: str
    report: AgentRunUpdate | UsageSample | CheckpointOffer


class ProviderObserved(Value, frozen=True):
    """A provider was queried. The reply is its `Actions`."""

    correlation_id: int
    provider: str
    observation: ProviderObservation


class ImportProgressed(Value, frozen=True, kw_only=True):
    """The state of the checkpoint import of the run with this key. `problem` interrupts it."""

    key: str
    done_bytes: int = 0
    total_bytes: int = 0
    bytes_per_s: int = 0
    problem: str = ""


class ImportMeasured(Value, frozen=True, kw_only=True):
    """The rate at which a large snapshot, input or copy has arrived from the region `source`."""

    project: str
    source: str
    bytes_per_s: int


class ImportEnded(Value, frozen=True, kw_only=True):
    """The region has fetched `snapshot` for a run, or it cannot because of `problem`."""

    key: str
    snapshot: Snapshot | None = None
    problem: str = ""
    is_too_large: bool = False


class PurgeRuns(Value, frozen=True, kw_only=True):
    """Delete closed runs whose retention has expired. The reply is their count."""

    correlation_id: int
    runs: tuple[RegionRank, ...]


class DropPreviousSnapshot(Value, frozen=True):
    """The store needs the space of the older snapshot of a run. The reply says if it may go."""

    correlation_id: int
    key: str
    checkpoint: CheckpointRef


class StorageChanged(Value, frozen=True):
    """Why some projects get no new runs: their finished tasks keep too much. By project."""

    refusals: Mapping[str, str]


class SiteCacheChanged(Value, frozen=True):
    """The bytes of the remote inputs in the region's blob store, by cache key."""

    cached: Mapping[str, int]


class GridChanged(Value, frozen=True):
    """The grid feed has new values or a new problem. They are not stored."""

    data: GridData


class SchedulerChanged(Value, frozen=True):
    """The scheduler is to use other settings. The core does not store them."""

    settings: SchedulerSettings


class _Request(Value, frozen=True, kw_only=True):
    """An idempotent request: a retry has the same `request_id` and payload digest."""

    correlation_id: int
    request_id: str
    request_digest: str


class CreateNative(_Request, frozen=True, kw_only=True):
    """Submit a native task, which belongs to the pool's owner and bypasses the federation."""

    task: str
    spec: TaskSpec
    principal: str


class EvictRun(_Request, frozen=True, kw_only=True):
    """Stop the active run of a task."""

    task: str
    reason: str


class SetLending(_Request, frozen=True, kw_only=True):
    """Replace the lending policy if it is at `revision`. -1 matches any revision."""

    policy: Lending
    revision: int


class CreateReclaim(_Request, frozen=True, kw_only=True):
    """Take resources back from guests within `deadline_ms`, for `for_ms` (0 = until returned)."""

    name: str
    quantity: Quantity
    deadline_ms: int
    for_ms: int
    immediate: bool = False
    reason: str


class ReturnReclaim(_Request, frozen=True, kw_only=True):
    """End a reclaim and lend its resources again."""

    name: str


class AddPartner(_Request, frozen=True, kw_only=True):
    """Lend to another federation, in which the region has enrolled. The reply is the partner."""

    partner: Partner


class LeavePartner(_Request, frozen=True, kw_only=True):
    """Admit no more runs of a partner, and stop its runs with notice. The reply is the partner."""

    name: str
    discard: bool = False
    """Whether they end after the notice even if their files are not stored."""


class RemovePartner(_Request, frozen=True, kw_only=True):
    """End the session with a partner whose runs have ended. The reply is the partner."""

    name: str


class CreateReservation(_Request, frozen=True, kw_only=True):
    """Reserve nodes. Without `may_interrupt`, fail if that would stop a run."""

    reservation: NodeReservation
    may_interrupt: bool


class DeleteReservation(_Request, frozen=True, kw_only=True):
    """End or withdraw a reservation."""

    name: str


class RemoveNode(_Request, frozen=True, kw_only=True):
    """Declare a node dead. The operator attests that no task process is alive on it."""

    node: str
    reason: str


class AdjustUsage(_Request, frozen=True, kw_only=True):
    """Correct a usage record.

    Attributes:
        original: The record, as the bytes of its log leaf.
        run: The key of the record's run.
        closed: The stored run, if it was already closed when the server read it.
        n: The sequence number of this adjustment of the record.
        quantity: The signed change, in the unit of the record's meter.
    """

    original: bytes
    run: str
    closed: RegionRank | None
    n: int
    quantity: int
    reason: str


class QuarantineNode(_Request, frozen=True, kw_only=True):
    """Stop placing runs on a node, or on its `device` (an index or a UUID)."""

    node: str
    reason: str
    actor: str
    device: str = ""


class ReleaseNode(_Request, frozen=True, kw_only=True):
    """Release a node, or its `device` (an index or a UUID), from quarantine."""

    node: str
    reason: str
    actor: str
    device: str = ""


class FenceRun(_Request, frozen=True, kw_only=True):
    """Force-fence a run. The operator attests that it is dead; `reason` gives the evidence."""

    task: str
    reason: str
    actor: str


class AcknowledgeCircuitBreaker(_Request, frozen=True, kw_only=True):
    """Close the circuit breaker. The operator confirms that the unreachable nodes are down."""

    reason: str
    actor: str


OperatorRequest = (
    CreateNative
    | EvictRun
    | AdjustUsage
    | RemoveNode
    | QuarantineNode
    | ReleaseNode
    | FenceRun
    | AcknowledgeCircuitBreaker
    | SetLending
    | CreateReclaim
    | ReturnReclaim
    | AddPartner
    | LeavePartner
    | RemovePartner
    | CreateReservation
    | DeleteReservation
)
RegionEvent = (
    FederationConnected
    | FederationDisconnected
    | FederationMessage
    | PolicyReceived
    | Assigned
    | AssignRefused
    | RenewalSent
    | SchedulerStopping
    | RestoreDetected
    | ConfirmRegionRestore
    | LogReplayed
    | NoFederation
    | NodeEnrolled
    | NodeConnected
    | NodeDisconnected
    | NodeMessage
    | ReportFailed
    | LinkTrafficCounted
    | LinkChanged
    | ProviderObserved
    | ImportProgressed
    | ImportEnded
    | ImportMeasured
    | PurgeRuns
    | SchedulerChanged
    | GridChanged
    | SiteCacheChanged
    | StorageChanged
    | DropPreviousSnapshot
    | OperatorRequest
    | Tick
)
