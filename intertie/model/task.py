"""Tasks, runs and their events as the federation keeps and shows them."""

from intertie.model.decision import Decision
from intertie.model.failure import Attestation, Failure, Held
from intertie.model.money import Money
from intertie.model.names import TaskName
from intertie.model.spec import TaskSpec
from intertie.model.states import (
    TASK_FINAL,
    FailureClass,
    Outcome,
    RunState,
    TaskState,
    WaitReason,
)
from intertie.model.token import Epoch, Token
from intertie.values import Value

FIRST_EPOCH = Epoch(1, 0)
"""The epoch of a task that was never assigned, in the first generation of a store."""


class Wait(Value, frozen=True, kw_only=True):
    """Why a task waits, since when, and what happens next.

    `next_ms` is the UTC instant in milliseconds of what `next` says, 0 if nothing is scheduled.
    """

    reason: WaitReason
    detail: str = ""
    since_ms: int = 0
    next: str = ""
    next_ms: int = 0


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

    @property
    def snapshots(self) -> tuple[Snapshot, ...]:
        """The retained snapshots, newest first."""
        manifests = (self.manifest, *self.other_ranks)
        newest = Snapshot(step=self.step, manifests=manifests, size=self.size)
        return (newest,) if self.previous is None else (newest, self.previous)

    @property
    def is_inherited(self) -> bool:
        """Whether another task wrote it (`resume_from`): its token then precedes every run."""
        return self.token.epoch == FIRST_EPOCH


class CheckpointOrigin(Value, frozen=True, kw_only=True):
    """The run whose region stores a checkpoint. `task` is a full name."""

    task: str
    run: int
    region: str


class StoredFile(Value, frozen=True, kw_only=True):
    """A file in a blob root: an output (by its path) or a log (by `stdout`, `stderr`).

    `start` is the absolute offset of the first byte kept: a bounded log loses its oldest bytes.
    An output has the fields of `FileRef`, and the `rank` that wrote it.
    """

    path: str
    sha256: str
    size: int
    start: int = 0
    mode: int = 0o644
    mtime_ns: int = 0
    directory: bool = False
    symlink: str = ""
    hardlink: str = ""
    rank: int = 0


class Run(Value, frozen=True, kw_only=True):
    """One attempt of a task at one region. Instants in UTC ms, 0 = not yet.

    `wait`: what it waits for while its node is unreachable, or a gang for its nodes; `nodes` are
    those of a gang, by rank.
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
    grant_sha256: str = ""
    decision: str = ""
    failures: tuple[Failure, ...] = ()
    attestation: Attestation | None = None
    wait: Wait | None = None
    nodes: tuple[str, ...] = ()

    @property
    def ran_ms(self) -> int:
        """From its start to its end."""
        return max(0, self.ended_ms - self.started_ms) if self.started_ms else 0

    @property
    def node_names(self) -> str:
        """Its node, or those of a gang, for people."""
        return ", ".join(filter(None, self.nodes)) or self.node


class Task(Value, frozen=True, kw_only=True):
    """A task. `epoch` is the newest that was given; `group` and `index` belong to arrays.

    The last of `runs` is the one that `state` and `region` tell of.

    Either `spec` is set, or `spec_ref` names a spec row that the tasks of an array share.
    `retried_run`: failures of runs up to this one count no more, for a person had it tried again.
    `relays`: jurisdictions of the replicas that have its payload only because of `allow_relay`.
    """

    project: str
    id: str
    spec: TaskSpec | None
    spec_ref: str = ""
    group: str = ""
    index: int = 0
    principal: str = ""
    request_id: str = ""
    state: TaskState = TaskState.PENDING
    wait: Wait | None = None
    region: str = ""
    epoch: Epoch = FIRST_EPOCH
    attempts: int = 0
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
    held: Held | None = None
    retried_run: int = 0
    relays: tuple[str, ...] = ()
    resumed_from: CheckpointOrigin | None = None
    version: int = 0

    @property
    def name(self) -> TaskName:
        """The full name."""
        return TaskName(self.project, self.id)

    @property
    def is_final(self) -> bool:
        """Whether the task has ended. Only a retry of a FAILED task changes it again."""
        return self.state in TASK_FINAL

    @property
    def run(self) -> Run | None:
        """The run that its state tells of: the newest, or the one that a `duplicate` went on by."""
        return self.runs[-1] if self.runs else None

    @property
    def duplicate_run(self) -> Run | None:
        """The run beside it that may still live and end the task (`duplicate`)."""
        before = self.runs[-2] if len(self.runs) > 1 else None
        return before if before is not None and before.state is not RunState.ENDED else None

    @property
    def regions(self) -> tuple[str, ...]:
        """Where runs of it may live."""
        if not self.region:
            return ()
        other = self.duplicate_run
        return (self.region,) if other is None else (self.region, other.region)

    @property
    def checkpoint_origin(self) -> CheckpointOrigin | None:
        """Where its checkpoint is stored; None without one, or if that is no longer known."""
        ref = self.checkpoint
        if ref is None or ref.is_inherited:
            return self.resumed_from
        for run in self.runs:
            if run.n == ref.token.epoch.n:
                return CheckpointOrigin(task=str(self.name), run=run.n, region=run.region)
        return None

    def run_at(self, region: str) -> Run | None:
        """The run of it that may live at a region."""
        if region == self.region:
            return self.run
        other = self.duplicate_run
        return other if other is not None and other.region == region else None


class TaskEvent(Value, frozen=True, kw_only=True):
    """One change of a task: what `task events` prints. `before` is None for the creation."""

    task: str
    at_ms: int
    before: TaskState | None
    after: TaskState
    reason: str
    actor: str
    run: int = 0
    message: str = ""
    run_state: RunState | None = None


class Verdict(Value, frozen=True, kw_only=True):
    """What a region answers to a task: every filter and every factor (plan, explain).

    `checks` are (name, have, need, holds); `weights` are (factor, value). `success_ms` is the
    expected time to success without the wait; `cost` is the quote for it.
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
    per_hour: Money | None = None
    cost: Money | None = None
    success_ms: int = 0

    def factor(self, name: str) -> float:
        """The value of a factor, 0 if it is not told."""
        return next((weight.value for weight in self.weights if weight.name == name), 0.0)


class Check(Value, frozen=True):
    """One filter: what the task needs, what the region has, whether that is enough."""

    name: str
    need: str
    have: str
    passed: bool


class Weight(Value, frozen=True):
    """One factor of a region's weight, and whether nothing but an assumption gives it."""

    name: str
    value: float
    assumed: bool = False


class Plan(Value, frozen=True, kw_only=True):
    """The answer of plan and explain: a verdict per region, the choice, what would change it.

    With a past `decision`: that one as it was kept, and in `differences` what is not the same when
    it is made again; empty = the same. `changed_inputs` tells which inputs have changed.
    `refusal` says why the task could not be submitted, whatever the verdicts are.
    `progress` compares a running task with its estimate, or says how a task ended.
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
    warnings: tuple[str, ...] = ()
