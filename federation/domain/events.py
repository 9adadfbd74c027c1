"""The events that the federation's core handles.

They come from clients, administrators, region sessions and background jobs. An event with a
`correlation_id` is a request: the core answers it with a `Reply` or a `Fail` that has the same ID.
"""

from collections.abc import Mapping
from enum import Enum, auto

from federation.domain.membership.what_if import NO_WHAT_IF, WhatIf
from federation.domain.scaling_policy import ScalingPolicy
from intertie.base.values import Value
from intertie.billing.pricing.prices import SignedPrices
from intertie.model.account import AccountSettings, Package, Spending
from intertie.model.members import ProjectMember
from intertie.model.project import ProjectSettings, ProjectTrust
from intertie.model.restore import RestorePause
from intertie.model.retry import RetryLimits
from intertie.model.run_identity import CallingRun
from intertie.model.secrets import StoredSecret
from intertie.model.services import ServiceKey
from intertie.model.spec import Replicas, RunSpec, TaskSpec
from intertie.model.states import OnDisconnect, RegionState
from intertie.model.stored_items import ItemKind
from intertie.model.task import Producer, Task, WorkspaceChanges
from intertie.model.task_updates import UpdateSettings
from intertie.model.token import Epoch
from intertie.rules.residency import Policy
from intertie.rules.scheduling.settings import RouterWeights
from serverlib.model.federation_session import FederationHello, FromRegion, HighWater, RegionHello

# --- tasks ---------------------------------------------------------------------------------------


class CreateTask(Value, frozen=True, kw_only=True):
    """Submit a task or an array. The reply is the task.

    Attributes:
        id: A new task ID. The ID of an array is derived from it.
        principal: Opaque ID of the submitter, for usage records.
        actor: Identity of the submitter, for the task's events.
        source: The task that `spec.resume_from` names.
        upstream: The tasks that the spec depends on, as the server has read them.
        run: The run that submits the task, if any.
    """

    correlation_id: int
    project: str
    id: str
    spec: TaskSpec
    principal: str
    actor: str
    request_id: str
    request_digest: str
    fail_if_unmatched: bool = False
    relays: tuple[str, ...] = ()
    source: Task | None = None
    run: CallingRun | None = None
    upstream: tuple[Task, ...] = ()


class TaskRequest(Value, frozen=True, kw_only=True):
    """The fields of every request about an existing task. The reply is the changed task.

    If `etag` is set, it must be the task's current version.
    """

    correlation_id: int
    id: str
    project: str
    reason: str
    actor: str
    request_id: str
    request_digest: str
    etag: str = ""


class CancelTask(TaskRequest, frozen=True, kw_only=True):
    """Cancel a task. A workspace only stops; `discard` ends one that has stopped."""

    discard: bool = False


class RetryTask(TaskRequest, frozen=True, kw_only=True):
    """Retry a task, or the failed and held members of an array.

    Final tasks are not in memory, so the server reads their rows.

    Attributes:
        failed: The task, if it is FAILED.
        array: The array that the task is a member of.
        members: FAILED members of the task, if it is an array.
        upstream: The tasks in `waits_for` of a FAILED task, or those of a workspace's new inputs.
        is_dependent: The actor has named only an upstream task, so this approves nothing.
        code: A `run` section with corrected code.
    """

    failed: Task | None = None
    array: Task | None = None
    members: tuple[Task, ...] = ()
    upstream: tuple[Task, ...] = ()
    limits: RetryLimits = RetryLimits()
    previous_checkpoint: bool = False
    from_start: bool = False
    from_older_copy: bool = False
    accept_outputs: bool = False
    is_dependent: bool = False
    code: RunSpec | None = None
    accept_writers: tuple[str, ...] = ()
    workspace: WorkspaceChanges = WorkspaceChanges()


class UpdateTask(TaskRequest, frozen=True, kw_only=True):
    """Change the settings of a live task, or of an array and its live members."""

    settings: UpdateSettings


class FenceRun(TaskRequest, frozen=True, kw_only=True):
    """`actor` attests that no process of the task's current run is alive; `reason` is the proof.

    A request `by_user` proves nothing. The user only accepts that the task may run twice.
    `ended` is the task if it is final, because final tasks are not in memory.
    """

    by_user: bool = False
    ended: Task | None = None


class ShareTask(TaskRequest, frozen=True, kw_only=True):
    """Replace `Task.shared_with`. A repetition is harmless, so the request ID is not used."""

    users: tuple[str, ...]


class PlanTask(Value, frozen=True, kw_only=True):
    """Ask where a spec would run, now or in a what-if scenario. The reply is a `Plan`."""

    correlation_id: int
    spec: TaskSpec
    project: str = ""
    what_if: WhatIf = NO_WHAT_IF
    source_digests: Mapping[str, str] | None = None
    payload_features: tuple[str, ...] = ()
    principal: str = ""
    user: str = ""
    producers: tuple[Producer, ...] = ()


class GrantRead(Value, frozen=True, kw_only=True):
    """The result of `ReadGrant`: the grant of a run, with the same bytes as when first sent."""

    task: str
    epoch: Epoch
    grant: bytes


class CatalogRead(Value, frozen=True, kw_only=True):
    """The result of `ReadCatalog`.

    `next_after` is "" on the last page. `later` is then the first sort key that `before` excluded.
    """

    id: int
    tasks: tuple[Task, ...] = ()
    next_after: str = ""
    later: str = ""
    total: int = 0


class OfferState(Enum):
    """The reply to `DataOffered`."""

    REFUSED = auto()
    UNDER_WAY = auto()
    DONE = auto()


class DataOffered(Value, frozen=True, kw_only=True):
    """A lender needs the space of an item. The reply is an `OfferState`."""

    correlation_id: int = 0
    task: Task
    region: str
    kind: ItemKind
    run: int
    manifest: str = ""


class DataLost(Value, frozen=True, kw_only=True):
    """A region drops an item for space, has found it damaged, or has repaired that damage.

    The reply is False if the task has ended or was deleted since the server read it.
    """

    correlation_id: int = 0
    task: Task
    region: str
    kind: ItemKind
    run: int
    manifest: str = ""
    is_damaged: bool = False
    is_repaired: bool = False


class PurgeTasks(Value, frozen=True, kw_only=True):
    """Delete expired final tasks of a shard, and shared specs that no final task refers to.

    `index_keys` names the index rows of those tasks. The reply is the number of tasks and specs.
    """

    correlation_id: int
    shard: int
    tasks: tuple[str, ...] = ()
    specs: tuple[str, ...] = ()
    index_keys: tuple[str, ...] = ()


class ChangeSecrets(Value, frozen=True, kw_only=True):
    """Delete stored secrets, then store one. The reply is None."""

    correlation_id: int
    put: StoredSecret | None = None
    remove: tuple[StoredSecret, ...] = ()


class ChangeService(Value, frozen=True, kw_only=True):
    """Change the service `PROJECT/NAME`. The reply is the service."""

    correlation_id: int = 0
    path: str
    replicas: Replicas | None = None
    rollback_to: int = 0
    add_key: ServiceKey | None = None
    revoke_key: str | None = None
    delete: bool = False


class DeleteTasks(Value, frozen=True, kw_only=True):
    """Delete final tasks of one project, here and at regions. The reply is None.

    `specs`, `secrets` and `payloads` (digests) are those that no other task uses.
    """

    correlation_id: int = 0
    tasks: tuple[Task, ...]
    specs: tuple[str, ...] = ()
    secrets: tuple[StoredSecret, ...] = ()
    payloads: frozenset[str] = frozenset()


class PurgeDecisions(Value, frozen=True, kw_only=True):
    """Delete expired routing decisions of a shard. The reply is the number of rows."""

    correlation_id: int
    shard: int
    decisions: tuple[str, ...]


# --- regions -------------------------------------------------------------------------------------


class SessionOpened(Value, frozen=True, kw_only=True):
    """A region has connected and waits for the reply.

    Sessions are numbered in increasing order. If the region is accepted, `welcome` is the first
    message that it receives.
    """

    correlation_id: int
    session: int
    hello: RegionHello
    welcome: FederationHello


class SessionClosed(Value, frozen=True, kw_only=True):
    """The session of a region has ended."""

    session: int
    region: str


class MessageReceived(Value, frozen=True, kw_only=True):
    """A region has sent a message."""

    session: int
    region: str
    message: FromRegion


class AdmitRegion(Value, frozen=True, kw_only=True):
    """An administrator has approved a region, so it may connect. The reply is its record."""

    correlation_id: int
    region: str
    jurisdiction: str
    actor: str


class ChangeRegion(Value, frozen=True, kw_only=True):
    """Make a region ACTIVE, CORDONED or REMOVED. The reply is its record.

    A cordon expires after `for_ms`, or never if that is 0.
    """

    correlation_id: int
    region: str
    to: RegionState
    reason: str
    actor: str
    for_ms: int = 0


class CreateDrain(Value, frozen=True, kw_only=True):
    """Drain a region. The reply is the drain.

    Attributes:
        id: Derived from the request ID, so a repeated request finds the same drain.
        wait_ms: How long to wait for runs that may not be interrupted; 0 means no limit.
        leave: Whether the region leaves the federation when it is empty.
        discard_data: Whether it leaves without waiting for the handover of its data.
    """

    correlation_id: int
    region: str
    id: str
    reason: str
    actor: str
    wait_ms: int = 0
    leave: bool = False
    discard_data: bool = False
    immediate: bool = False


class CancelDrain(Value, frozen=True, kw_only=True):
    """Cancel a running drain. The reply is the drain."""

    correlation_id: int
    region: str
    id: str
    reason: str
    actor: str


class ConfirmFederationRestore(Value, frozen=True, kw_only=True):
    """An administrator has repeated what the restore of `pause` has undone."""

    correlation_id: int
    pause: RestorePause


class AcknowledgeCircuitBreaker(Value, frozen=True, kw_only=True):
    """An administrator confirms that the unreachable regions are down, so their runs may move."""

    correlation_id: int
    reason: str
    actor: str


# --- this replica --------------------------------------------------------------------------------


class PolicyChanged(Value, frozen=True, kw_only=True):
    """A new version of the residency policy is in force."""

    policy: Policy


class ScalerTrained(Value, frozen=True):
    """A training for the service `path` in a region has ended."""

    path: str
    region: str
    policy: ScalingPolicy


class WeightsChanged(Value, frozen=True):
    """The router is to use other weights. The core does not store them."""

    weights: RouterWeights


class EtcdObserved(Value, frozen=True, kw_only=True):
    """Whether etcd responds, whether our session exists, and the newest mark stored there."""

    is_reachable: bool = True
    has_session: bool = True
    mark: HighWater | None = None


class SetProject(Value, frozen=True, kw_only=True):
    """Create or update a project. Unset settings keep their value. The reply is the `Project`."""

    correlation_id: int
    id: str
    create: bool
    settings: ProjectSettings = ProjectSettings()


class SetMember(Value, frozen=True, kw_only=True):
    """Store a member. With `force`, the project may lose its last manager. The reply is None."""

    correlation_id: int = 0
    member: ProjectMember
    force: bool = False


class SetProjectTrust(Value, frozen=True, kw_only=True):
    """Set a project's trust. Without `stop_runs`, fail if runs would stop. The reply is None."""

    correlation_id: int
    id: str
    trust: ProjectTrust
    stop_runs: bool = False


class SetProjectHome(Value, frozen=True, kw_only=True):
    """Set a project's home, or "" for none, and its default `on_disconnect`. The reply is None."""

    correlation_id: int
    id: str
    home: str
    on_disconnect: OnDisconnect | None = None


class SetAccount(Value, frozen=True, kw_only=True):
    """Create or update a billing account, or add a package to it. The reply is None."""

    correlation_id: int
    id: str
    create: bool = False
    settings: AccountSettings = AccountSettings()
    package: Package | None = None


class UsageRated(Value, frozen=True, kw_only=True):
    """New sums of the charges, and the run time that they include by grant. The reply is None."""

    correlation_id: int
    spending: Spending
    rated_ms: Mapping[str, int]


class Subscribe(Value, frozen=True, kw_only=True):
    """Set a user's notification target, or delete it if the URL is empty. The reply is None."""

    correlation_id: int = 0
    project: str
    user: str
    sealed_url: bytes = b""
    address: str = ""


class DeliveryEnded(Value, frozen=True):
    """The first `lines` of a subscription were sent, unless `problem` is set. The reply is None."""

    correlation_id: int
    key: str
    sealed_url: bytes
    lines: int
    omitted: int
    problem: str


class NotifyProject(Value, frozen=True):
    """Send a line to each member of a project who has a target. The reply is None."""

    correlation_id: int
    project: str
    line: str


class ReviewWork(Value, frozen=True):
    """Look for low budgets and lasting waits to notify users about. The reply is None."""

    correlation_id: int


class PublishTariff(Value, frozen=True, kw_only=True):
    """Put a tariff in force for a region, or as the default if `region` is empty."""

    correlation_id: int
    region: str
    signed: SignedPrices


class PlannedStop(Value, frozen=True, kw_only=True):
    """The replica is about to stop. The reply is the number of leases that were extended."""

    correlation_id: int


Event = (
    CreateTask
    | CancelTask
    | RetryTask
    | UpdateTask
    | FenceRun
    | ShareTask
    | DataLost
    | DataOffered
    | PlanTask
    | GrantRead
    | CatalogRead
    | PurgeTasks
    | PurgeDecisions
    | ChangeSecrets
    | Subscribe
    | DeliveryEnded
    | ReviewWork
    | NotifyProject
    | ChangeService
    | DeleteTasks
    | SessionOpened
    | SessionClosed
    | MessageReceived
    | AdmitRegion
    | ChangeRegion
    | CreateDrain
    | CancelDrain
    | AcknowledgeCircuitBreaker
    | ConfirmFederationRestore
    | PolicyChanged
    | WeightsChanged
    | ScalerTrained
    | EtcdObserved
    | PlannedStop
    | PublishTariff
    | SetProject
    | SetMember
    | SetProjectTrust
    | SetProjectHome
    | SetAccount
    | UsageRated
)
