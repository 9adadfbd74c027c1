"""Tasks, runs, task events and plans, as the federation stores and returns them."""

from collections.abc import Mapping
from enum import StrEnum

from intertie.base.values import Value, changed, field
from intertie.model.decision import Decision, Score
from intertie.model.failure import Attestation, Failure, Held
from intertie.model.money import Money
from intertie.model.move_cost import MoveCost, RunInterruption
from intertie.model.names import TaskName
from intertie.model.run_conditions import RunCondition, StagingProgress
from intertie.model.spec import (
    DataItem,
    Kind,
    PayloadRef,
    Placement,
    Resources,
    TaskSpec,
    WorkspaceSpec,
)
from intertie.model.states import (
    TASK_FINAL,
    FailureClass,
    OnDisconnect,
    Outcome,
    Party,
    RunState,
    TaskState,
    WaitReason,
)
from intertie.model.stored_items import ItemKind, StoredItem
from intertie.model.task_updates import TaskUpdate, UpdateSettings
from intertie.model.token import Epoch, Token

FIRST_EPOCH = Epoch(1, 0)
"""The epoch of a task that was never assigned, in the first generation of a store."""


class Wait(Value, frozen=True, kw_only=True):
    """Explains why a task is waiting. `next` describes the next automatic step.

    `next_ms` is the UTC time of that step, or 0 if it is not scheduled. A run in a region's queue
    has a `position` from 1, and its next step is its estimated start.
    """

    reason: WaitReason
    detail: str = ""
    since_ms: int = 0
    next: str = ""
    next_ms: int = 0
    position: int = 0

    @property
    def is_routine(self) -> bool:
        """Whether it is only a normal step of a start or a stop."""
        steps = (WaitReason.QUEUED_IN_REGION, WaitReason.STARTING, WaitReason.STOPPING)
        return self.reason in steps and not self.position


class Snapshot(Value, frozen=True, kw_only=True):
    """The content of a task's checkpoint directories at one time.

    `step` is a sequence number from 1, not a training step. `manifests` holds the digest of each
    rank's file list (`intertie.model.manifest`). `size` is in bytes.
    """

    step: int
    manifests: tuple[str, ...]
    size: int


class CheckpointRef(Value, frozen=True, kw_only=True):
    """The newest committed snapshot and its fallback. Only a newer token or step replaces it.

    `manifest` belongs to rank 0 and `other_ranks` to the ranks from 1 on; see `Snapshot`.
    """

    step: int
    manifest: str
    size: int
    token: Token
    committed_ms: int
    other_ranks: tuple[str, ...] = ()
    previous: Snapshot | None = None
    is_torn: bool = False
    """Whether a save in it is cut off. `previous` is then the last whole snapshot."""
    is_on_trial: bool = False
    """Whether the run has restored a torn snapshot, and has completed no save since."""
    going_back_ms: int = 0
    """The work that returning to the last whole snapshot discards, with earlier returns to it."""
    has_failed_early: bool = False
    """Whether the run has failed at once, or before it completed a save."""
    is_partial: bool = False
    """Whether a part of the disk was left out, so that it is restored only on request."""
    has_uneven_saves: bool = False
    write_ms: int = 0
    """The longest time that a save of the task has taken, or 0 if it is unknown."""

    @property
    def snapshots(self) -> tuple[Snapshot, ...]:
        """The retained snapshots, newest first."""
        manifests = (self.manifest, *self.other_ranks)
        newest = Snapshot(step=self.step, manifests=manifests, size=self.size)
        return (newest,) if self.previous is None else (newest, self.previous)

    def rolled_back(self) -> "CheckpointRef | None":
        """Return the checkpoint without its newest snapshot, or None if it has no other."""
        if self.previous is None:
            return None
        return CheckpointRef(
            step=self.previous.step,
            manifest=self.previous.manifests[0],
            other_ranks=self.previous.manifests[1:],
            size=self.previous.size,
            token=self.token,
            committed_ms=self.committed_ms,
        )

    def restorable(self, nodes: int) -> tuple[Snapshot, ...]:
        """Return the snapshots that a run on this many nodes tries to restore, in order.

        A gang has no fallback, because its ranks could end up with different snapshots.
        """
        return self.snapshots if nodes == 1 else self.snapshots[:1]

    @property
    def is_inherited(self) -> bool:
        """Whether another task wrote it (`resume_from`): its token then precedes every run."""
        return self.token.epoch == FIRST_EPOCH


class KeepSnapshots(Value, frozen=True, kw_only=True):
    """The snapshots below a task's `checkpoint.uri` that a run may still resume from.

    The federation sends it only to the task's current run, `token`, after it has stored the
    checkpoint. `written_by` is the token of that checkpoint. The region passes it on to each rank,
    with the step of that rank's last offer, or 0. A later offer makes the message obsolete.
    """

    task: str
    token: Token
    written_by: Token
    manifests: tuple[str, ...]
    offered_step: int = 0


def manifests_of(*refs: CheckpointRef | None) -> set[str]:
    """Return the manifests of all snapshots and ranks of some checkpoints."""
    snapshots = (snapshot for ref in refs if ref is not None for snapshot in ref.snapshots)
    return {digest for snapshot in snapshots for digest in snapshot.manifests}


class CheckpointOrigin(Value, frozen=True, kw_only=True):
    """The run whose region stores a checkpoint. `task` is a full name.

    `variant` is the variant of the resuming task that corresponds to that run's, or -1. With
    `in_s3`, the snapshots are in S3, so the region is not needed to read them.
    """

    task: str
    run: int
    region: str
    variant: int = -1
    in_s3: bool = False


class CheckpointCopy(Value, frozen=True, kw_only=True):
    """A copy of a task's checkpoint in the region `origin.region`.

    `checkpoint` is None while that region has no complete snapshot. A copy that `is_primary` has
    replaced the region that wrote the snapshot. One that `is_abandoned` is from before the task
    started from the beginning. `is_proven` means that a leaving region confirmed its content.
    """

    origin: CheckpointOrigin
    checkpoint: CheckpointRef | None = None
    is_primary: bool = False
    is_abandoned: bool = False
    is_proven: bool = False

    @property
    def region(self) -> str:
        """The region that holds the copy."""
        return self.origin.region

    def has(self, ref: CheckpointRef) -> bool:
        """Return whether the copy contains the newest snapshot of `ref`."""
        held = self.checkpoint
        return held is not None and held.token == ref.token and ref.snapshots[0] in held.snapshots


class StoredFile(Value, frozen=True, kw_only=True):
    """A contiguous part of the log `stdout` or `stderr` of a rank, in a blob store.

    `start` is the offset of the first retained byte, because a log that exceeds its size limit
    loses its oldest bytes.
    """

    path: str
    sha256: str
    size: int
    start: int = 0
    rank: int = 0


class OutputTree(Value, frozen=True, kw_only=True):
    """Outputs of one rank: the digest of a manifest, and the bytes of its files.

    Attributes:
        is_saved: A later run supersedes these files. A rank has at most one tree for each value.
        is_undeclared: They are from another directory than the output directory, and `outputs`
            does not name them. In new outputs, this marks `_work/`, `_checkpoint/` and `_home/`.
        is_call_results: They are only the results of function calls.
        is_summary: This entry stands for all trees of a run; see `intertie.model.listings`.
    """

    sha256: str
    size: int
    rank: int = 0
    is_saved: bool = False
    is_undeclared: bool = False
    is_call_results: bool = False
    is_summary: bool = False


class Run(Value, frozen=True, kw_only=True):
    """One attempt of a task in one region. Times are UTC, or 0 if not reached yet.

    `wait` is set while the node is unreachable or the run is queued. `nodes` lists a gang's
    nodes in rank order. `placement_reasons` says for each rank why it got its node and devices.
    """

    n: int
    token: Token
    region: str
    state: RunState = RunState.ASSIGNED
    outcome: Outcome | None = None
    node: str = ""
    jurisdiction: str = ""
    variant: int = -1
    placements: int = 0
    assigned_ms: int = 0
    started_ms: int = 0
    ended_ms: int = 0
    exit_code: int | None = None
    signal: int = 0
    failure_class: FailureClass | None = None
    cause: Party | None = None
    message: str = ""
    useful_ms: int = 0
    lost_ms: int = 0
    reclaimed_ms: int = 0
    staging_ms: int = 0
    """How long it held resources without a process. That time is neither useful nor lost."""
    billed_staging_ms: int = 0
    """The part of `staging_ms` that exceeded the region's allowance."""
    device_model: str = ""
    """The model of its devices. It is empty if it has none, or if its ranks have several models."""
    fetch_rates: Mapping[str, int] = field(default_factory=dict)
    """Bytes per second of the large inputs that it has downloaded, by field, such as `data[0]`."""
    resumed_step: int = 0
    image_digest: str = ""
    pins: str = ""
    checkpoint: CheckpointRef | None = None
    outputs: tuple[OutputTree, ...] = ()
    logs: tuple[StoredFile, ...] = ()
    excluded: tuple[str, ...] = ()
    grant_sha256: str = ""
    decision: str = ""
    failures: tuple[Failure, ...] = ()
    attestation: Attestation | None = None
    wait: Wait | None = None
    nodes: tuple[str, ...] = ()
    placement_reasons: tuple[str, ...] = ()
    holders: tuple[str, ...] = ()
    checkpoint_from: str = ""
    """The region that had to deliver the checkpoint with which the run was assigned."""
    inherited_writers: tuple[str, ...] = ()
    """The regions that had written the checkpoint that the run was given."""
    copied_to: tuple[str, ...] = ()
    """Like `holders`, it is derived from `Task.items` for responses, and is not stored."""
    may_be_alive: bool = False
    """Whether a user has fenced the run. Nobody has then verified that it stopped."""
    seen_ms: int = 0
    """The time of the last evidence of a run whose region cannot report it, otherwise 0."""
    move_to: str = ""
    """The faster, cheaper or greener region for which the federation has asked to stop the run."""
    move_reason: str = ""
    prepared_in: tuple[str, ...] = ()
    """The regions that were asked to prepare this run or the next one, in order."""
    max_share: int = 0
    """For a share of a device, the thousandths that count against the project's quota."""
    conditions: tuple[RunCondition, ...] = ()
    progress: StagingProgress | None = None
    is_redacted: bool = False
    """Whether the region has withheld details. `Client.with_details` reads them."""
    last_disk: CheckpointRef | None = None
    """Its newest files, if they are from an unfinished save and so are not restored."""
    save_warning: str = ""
    interruption: RunInterruption | None = None
    move_cost: MoveCost | None = None
    """Set when it starts after an interrupted run."""
    at_home: bool = False
    """Whether the region was the project's home at the time of the assignment."""
    default_on_disconnect: OnDisconnect | None = None
    """The project's default at that time, if the run is at home."""
    reclaimable: bool = False
    """Whether it is a guest that the region may stop for the work of a home project."""
    granted_settings: UpdateSettings | None = None
    """The settings that its grant cites, if the task was updated during the run."""
    update_number: int = 0
    """The latest update that its region has accepted."""

    @property
    def moved_to(self) -> str:
        """`move_to` if the run has ended for that move, otherwise empty."""
        return self.move_to if self.outcome is Outcome.EVICTED else ""

    @property
    def stored_at(self) -> str:
        """The region that serves the logs and outputs: the last that they were handed over to."""
        return self.holders[-1] if self.holders else self.region

    @property
    def ran_ms(self) -> int:
        """The duration of an ended run, as metered. Timestamps come from different clocks."""
        if metered_ms := self.useful_ms + self.lost_ms + self.billed_staging_ms:
            return metered_ms
        until_ms = self.seen_ms or self.ended_ms
        return max(0, until_ms - self.started_ms) if self.started_ms else 0

    @property
    def node_names(self) -> str:
        """The run's node, or the comma-separated nodes of a gang, for display."""
        return ", ".join(filter(None, self.nodes)) or self.node


class ArrayStatus(Value, frozen=True, kw_only=True):
    """Progress of an array: the number of members by state.

    The first `created` members exist as tasks, and so do those with an index in `skipped`, which
    were cancelled before their turn. `pending` includes the members that are still to be created.
    `regions`, `writers` and `output_bytes` describe the outputs of the members that succeeded.
    `image_digests` has the first digest that a member reported for each variant (as text,
    because stored mappings need string keys). `image_regions` has who reported each digest.
    With `has_changed_code`, some members may have run other code than the array's spec has.
    `unneeded` counts those cancelled members that `run_if` has ruled out.
    `started_ranks` sums `Task.started_ranks` of the members that have ended.

    The times of the task `schedule` add members to that task and to the steps after it. Its next
    time is `next_ms` and has `next_index`. `recovered` has later times that ran before a restore.
    """

    size: int
    created: int = 0
    skipped: tuple[int, ...] = ()
    pending: int = 0
    running: int = 0
    held: int = 0
    succeeded: int = 0
    failed: int = 0
    cancelled: int = 0
    regions: tuple[str, ...] = ()
    writers: tuple[str, ...] = ()
    output_bytes: int = 0
    image_digests: Mapping[str, str] = field(default_factory=dict)
    image_regions: Mapping[str, str] = field(default_factory=dict)
    has_changed_code: bool = False
    unneeded: int = 0
    schedule: str = ""
    next_index: int = 0
    next_ms: int = 0
    recovered: tuple[int, ...] = ()
    started_ranks: int = 0

    @property
    def uncreated(self) -> int:
        """The number of members that do not exist as tasks."""
        return self.size - self.created - len(self.skipped)


class Producer(Value, frozen=True, kw_only=True):
    """The ID of an upstream task that has ended, and where its `size` bytes of outputs are.

    With `allow_failed_members`, it can be an array that did not succeed. Only then are `ended_ms`
    (UTC) and `succeeded`, the number of members that had succeeded by that time, set.
    """

    task: str
    regions: tuple[str, ...] = ()
    size: int = 0
    succeeded: int = 0
    ended_ms: int = 0
    writers: tuple[str, ...] = ()
    """The regions that have written its outputs, or anything that they were made from."""
    results_revision: int = 0
    unsuccessful_state: TaskState | None = None
    """FAILED, or CANCELLED by a user. See `run_if`."""
    exit_code: int = 0


class WorkspaceInputs(Value, frozen=True, kw_only=True):
    """New `data` and `run.env` of a workspace, and its new payload if regions store that."""

    data: tuple[DataItem, ...] = ()
    env: Mapping[str, str] = field(default_factory=dict)
    payload: PayloadRef | None = None


class WorkspaceChanges(Value, frozen=True, kw_only=True):
    """The sections of a spec that the start of a workspace can replace. None keeps a section."""

    inputs: WorkspaceInputs | None = None
    resources: Resources | None = None
    placement: Placement | None = None
    workspace: WorkspaceSpec | None = None
    allow_submit: bool | None = None
    submit_limit: Money | None = None
    reclaimable: bool | None = None

    def applied_to(self, spec: TaskSpec) -> TaskSpec:
        """Return the spec with these sections."""
        if self.inputs is not None:
            run = changed(spec.run, env=self.inputs.env)
            spec = changed(spec, run=run, data=self.inputs.data, payload=self.inputs.payload)
        if self.reclaimable is not None:
            spec = changed(spec, tolerance=changed(spec.tolerance, reclaimable=self.reclaimable))
        loses_identity = spec.allow_submit and self.allow_submit is False
        return changed(
            spec,
            resources=self.resources or spec.resources,
            placement=self.placement or spec.placement,
            workspace=self.workspace or spec.workspace,
            allow_submit=spec.allow_submit if self.allow_submit is None else self.allow_submit,
            submit_limit=None if loses_identity else self.submit_limit or spec.submit_limit,
        )


class Lineage(Value, frozen=True, kw_only=True):
    """Where a task comes from that was submitted inside a run (ADR 45).

    Attributes:
        ancestors: Task IDs, from the task that the user submitted to the parent.
        root: ID of the first ancestor, or of its array. Its descendants share one spending limit.
        limit: That limit at the time of the submission.
        writers: The regions whose operators could have written the task's code, sorted.
    """

    ancestors: tuple[str, ...]
    root: str
    limit: Money | None = None
    writers: tuple[str, ...] = ()


class Task(Value, frozen=True, kw_only=True):
    """A task. `state` and `region` describe the last entry of `runs`.

    `epoch` is the latest epoch issued. Failures up to run `retried_run` are ignored because a user
    retried the task. `relays` lists the jurisdictions of replicas that store the payload only
    because of `allow_relay`. `free_attempts` counts the failures that cost no attempt.
    `requeues` counts the runs after which it continued at a time limit.

    An array has `members`; a member has the array's ID in `group`, and its `index`. They share one
    stored spec, so their rows have `spec_ref` instead of `spec`. `waits_for` has the IDs of the
    upstream tasks that have not succeeded yet, and `producers` describes the others. `queued_ms` is
    when a member was created or the last upstream task succeeded; its age in queues starts then.
    A replica of a service runs only in its `pinned_region`. `price_epoch` is the number of price
    increases before the task was submitted; later ones do not apply to it at once.
    `approved_by` is the SPIFFE ID of whoever has let it continue after its `user` was removed.
    """

    project: str
    id: str
    spec: TaskSpec | None
    spec_ref: str = ""
    group: str = ""
    index: int = 0
    principal: str = ""
    user: str = ""
    shared_with: tuple[str, ...] = ()
    approved_by: str = ""
    next_start: WorkspaceChanges | None = None
    update: TaskUpdate | None = None
    results_revision: int = 0
    """0, unless an older version has replaced the results of the task or of a member."""
    code_changed_run: int = 0
    """The runs up to this one had other code than `spec` has now."""
    result_run: int = 0
    """The last run that has started. See `intertie.model.result_runs`."""
    lineage: Lineage | None = None
    request_id: str = ""
    state: TaskState = TaskState.PENDING
    wait: Wait | None = None
    region: str = ""
    epoch: Epoch = FIRST_EPOCH
    attempts: int = 0
    free_attempts: int = 0
    requeues: int = 0
    backoff: int = 0
    excluded: tuple[str, ...] = ()
    checkpoint: CheckpointRef | None = None
    runs: tuple[Run, ...] = ()
    created_ms: int = 0
    updated_ms: int = 0
    ended_ms: int = 0
    exit_code: int | None = None
    failure_class: FailureClass | None = None
    message: str = ""
    cancel_reason: str = ""
    ends_with_target: bool = False
    failed_upstream: str = ""
    held: Held | None = None
    retried_run: int = 0
    relays: tuple[str, ...] = ()
    resumed_from: CheckpointOrigin | None = None
    inherited_writers: tuple[str, ...] = ()
    members: ArrayStatus | None = None
    waits_for: tuple[str, ...] = ()
    producers: tuple[Producer, ...] = ()
    queued_ms: int = 0
    scheduled_ms: int = 0
    """The time of `start_at` or of a schedule's run, or 0. It does not start earlier."""
    is_unneeded: bool = False
    """It is CANCELLED because of its own `run_if`, or of that of an upstream task."""
    pinned_region: str = ""
    price_epoch: int = 0
    copies: tuple[CheckpointCopy, ...] = ()
    moved_payload: PayloadRef | None = None
    """In responses, where the payload is now. The spec cannot change, because grants cite it."""
    asked_for_payload: tuple[str, ...] = ()
    """Regions that may have an unconfirmed copy of the payload. Only old rows have it."""
    items: tuple[StoredItem, ...] = ()
    """What regions store for it. A live task's row has them only once one has moved."""
    version: int = 0

    @property
    def name(self) -> TaskName:
        """The full name."""
        return TaskName(self.project, self.id)

    @property
    def display_name(self) -> str:
        """The name from the spec, with the index appended for a member of an array."""
        name = self.spec.name if self.spec else ""
        return f"{name}[{self.index}]" if self.group else name

    @property
    def begin_ms(self) -> int:
        """The time from which its deadline counts."""
        return max(self.scheduled_ms, self.created_ms)

    @property
    def payload(self) -> PayloadRef | None:
        """The payload and the regions that have it now. For a member, that of its array counts."""
        ref = self.spec.payload if self.spec else None
        moved = self.moved_payload
        return moved if ref and moved and moved.sha256 == ref.sha256 else ref

    @property
    def submit_limit(self) -> Money | None:
        """What its descendants may cost. A new limit of a workspace applies at once."""
        if self.next_start is not None and self.next_start.submit_limit is not None:
            return self.next_start.submit_limit
        return self.spec.submit_limit if self.spec else None

    @property
    def submitted_from(self) -> str:
        """The ID of the task whose run has submitted this one, or empty."""
        return self.lineage.ancestors[-1] if self.lineage else ""

    @property
    def is_workspace(self) -> bool:
        """Whether this is a workspace. One that is HELD is stopped."""
        return self.spec is not None and self.spec.workspace is not None

    @property
    def is_service(self) -> bool:
        """Whether this is a revision of a service, or one of its replicas."""
        return self.spec is not None and self.spec.kind is Kind.SERVICE

    @property
    def is_final(self) -> bool:
        """Whether the task has ended. Only a retry of a failed task reopens it."""
        return self.state in TASK_FINAL

    @property
    def has_failed_work(self) -> bool:
        """Whether it or one of its members is failed or held, so that a retry restarts that."""
        if self.is_workspace or self.is_service:
            return False
        has_members = self.members is not None and self.members.failed + self.members.held > 0
        return has_members or self.state in (TaskState.FAILED, TaskState.HELD)

    @property
    def run(self) -> Run | None:
        """The current run, which is the latest one. All earlier runs have ended."""
        return self.runs[-1] if self.runs else None

    @property
    def runs_with_current_code(self) -> tuple[Run, ...]:
        """The runs since the code was last corrected."""
        return tuple(run for run in self.runs if run.n > self.code_changed_run)

    @property
    def started_ranks(self) -> int:
        """The number of ranks in those of `runs` that got a node. Each leaves an end record."""
        return sum(len(run.nodes) or 1 for run in self.runs if run.node_names)

    @property
    def live_run(self) -> Run | None:
        """The current run, unless it has ended."""
        return self.run if self.run is not None and self.run.state is not RunState.ENDED else None

    @property
    def is_stranded(self) -> bool:
        """Whether the current run is unreachable, and only its return or a fence ends the wait."""
        wait = self.wait
        is_unreachable = wait is not None and wait.reason is WaitReason.STALE and not wait.next_ms
        return is_unreachable and self.live_run is not None

    @property
    def checkpoint_origin(self) -> CheckpointOrigin | None:
        """Where the checkpoint is stored, or None if there is none or its origin is unknown."""
        ref = self.checkpoint
        for copy in self.copies:
            if copy.is_primary and ref is not None and copy.has(ref):
                return copy.origin
        if ref is None or ref.is_inherited:
            return self.resumed_from
        for run in self.runs:
            if run.n == ref.token.epoch.n:
                return CheckpointOrigin(
                    task=str(self.name),
                    run=run.n,
                    region=self._region_with(run, ref),
                    variant=run.variant,
                    in_s3=bool(self.spec and self.spec.checkpoint and self.spec.checkpoint.uri),
                )
        return None

    def _region_with(self, run: Run, ref: CheckpointRef) -> str:
        """Return the region that has a snapshot of a run, which may have been handed over."""
        is_last_disk = run.last_disk is not None and run.last_disk.manifest == ref.manifest
        kind = ItemKind.LAST_DISK if is_last_disk else ItemKind.EARLIER_CHECKPOINT
        items = (item for item in self.items if (item.kind, item.run) == (kind, run.n))
        return next((item.primary_region for item in items), run.region)

    @property
    def writers(self) -> tuple[str, ...]:
        """The regions that have written the checkpoint, or one that it descends from, sorted.

        The federation derives them from its own assignments, so a region cannot remove itself.
        They include the writers of the task's code, if a run has submitted it.
        """
        of_code = self.lineage.writers if self.lineage else ()
        return tuple(sorted({*of_code, *self._checkpoint_writers()}))

    def _checkpoint_writers(self) -> tuple[str, ...]:
        ref = self.checkpoint
        if ref is None:
            return ()
        if ref.is_inherited:
            return self.inherited_writers
        # If its run is no longer listed, the later runs have inherited its writers.
        runs = [run for run in self.runs if run.n == ref.token.epoch.n] or self.runs
        return tuple(w for run in runs for w in (run.region, *run.inherited_writers))

    def run_at(self, region: str) -> Run | None:
        """Return the run that may be active in `region`, or None."""
        return self.run if region == self.region else None


class TaskEvent(Value, frozen=True, kw_only=True):
    """A change of a task, as shown by `task events`.

    `before` is None for the creation. `reason` is an `EventReason`, or a newer one.
    """

    task: str
    at_ms: int
    before: TaskState | None
    after: TaskState
    reason: str
    actor: str
    run: int = 0
    message: str = ""
    run_state: RunState | None = None
    conditions: tuple[RunCondition, ...] = ()
    progress: StagingProgress | None = None


class VariantVerdict(Value, frozen=True, kw_only=True):
    """Evaluation of one variant in one region. `reason` says what keeps it from running there."""

    variant: int
    name: str
    nodes: int = 0
    devices: str = ""
    speed: float = 0.0
    feasible: bool = False
    reason: str = ""
    units_now: int = 0
    success_ms: int = 0
    cost: Money | None = None


class Verdict(Value, frozen=True, kw_only=True):
    """Evaluation of one region for a task, with the result of every filter and weight factor.

    `success_ms` is the expected time until the task succeeds, excluding queueing time. `cost` is
    the quote for that time.
    """

    region: str
    feasible: bool
    checks: tuple["Check", ...] = ()
    weights: tuple["Weight", ...] = ()
    expected_wait_ms: int | None = None
    rtt_p95_ms: float | None = None
    units_now: int = 0
    variant: int = -1
    reason: WaitReason | None = None
    assumed: tuple[str, ...] = ()
    is_duration_assumed: bool = False
    per_hour: Money | None = None
    cost: Money | None = None
    success_ms: int = 0
    position: int = 0
    preempts: int = 0
    saturated: str = ""
    forecast: str = ""
    grid_g_per_kwh: float | None = None
    grid_problem: str = ""
    staging_allowance_ms: int | None = None
    staging_ms: int = 0
    """The expected time to fetch and install what the region lacks. `cost` excludes it."""
    variants: tuple[VariantVerdict, ...] = ()
    score: Score | None = None
    reservation: str = ""

    def factor(self, name: str) -> float:
        """Return the value of a weight factor, or 0 if it is missing."""
        return next((weight.value for weight in self.weights if weight.name == name), 0.0)


class CheckReason(StrEnum):
    """Why a region has failed a filter that has several remedies."""

    ASSUMED_DOWN = "ASSUMED_DOWN"
    ESTIMATED = "ESTIMATED"
    LINK = "LINK"
    LINK_UNMEASURED = "LINK_UNMEASURED"
    UNTRUSTED = "UNTRUSTED"
    UNUSUAL_PRICE = "UNUSUAL_PRICE"
    UNAVAILABLE_NODES = "UNAVAILABLE_NODES"
    STORAGE = "STORAGE"
    ONLY_LENDS = "ONLY_LENDS"


class Check(Value, frozen=True):
    """Result of one filter: what the task needs and what the region has."""

    name: str
    need: str
    have: str
    passed: bool
    reason: CheckReason | None = None


class Weight(Value, frozen=True):
    """One factor of a region's weight. `assumed` marks a value that was not measured."""

    name: str
    value: float
    assumed: bool = False


class Plan(Value, frozen=True, kw_only=True):
    """Result of plan and explain: a verdict for each region, the chosen region, and a remedy.

    If a past `decision` was requested, `differences` lists how its replay differs and
    `changed_inputs` lists the inputs that have changed since. `refusal` explains why submission
    would fail regardless of the verdicts. `progress` compares a running task with its estimate, or
    describes how it ended. `copies` says where snapshots would be copied to, and what that costs.
    `callers` says which regions can call a private service without a key.
    """

    verdicts: tuple[Verdict, ...]
    chosen: str = ""
    remedy: str = ""
    state: TaskState | None = None
    wait: Wait | None = None
    decision: Decision | None = None
    differences: tuple[str, ...] = ()
    changed_inputs: tuple[str, ...] = ()
    refusal: str = ""
    progress: str = ""
    placement_reasons: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    on_disconnect: str = ""
    sizes: tuple[str, ...] = ()
    move_pause: str = ""
    conclusion: str = ""
    length: str = ""
    copies: str = ""
    callers: str = ""
    moves: tuple[str, ...] = ()
