"""The events that the agent's core handles, and the external effects that it returns.

Fields that end in `_ns` are times on the boot clock. Fields that end in `_ms` are durations, unless
they are documented as UTC.
"""

from collections.abc import Callable, Mapping

from edge_agent.domain.lease import LeaseMargin
from edge_agent.domain.snapshot import RunEnding
from intertie.base.values import Value, field
from intertie.model.failure import Diagnosis
from intertie.model.run_conditions import ConditionKind, RunCondition, StagingProgress
from intertie.model.run_record import InstalledSoftware
from intertie.model.task import OutputTree
from intertie.model.telemetry import DiskProblem, NodeTelemetry
from intertie.model.token import Token
from serverlib.model.agent_session import CheckpointOffer, FromAgent, FromRegionToAgent, StartRun
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Erase, Write


class RunKey(Value, frozen=True, order=True):
    """Identifies one placement of a run: its task and its fencing token."""

    task: str
    token: Token

    def __hash__(self) -> int:
        return hash(self.task)  # Strings cache their hash, and a task has few tokens.

    def __str__(self) -> str:
        return f"{self.task}@{self.token}"


# --- events from the region session ---------------------------------------------------------------


class RegionUp(Value, frozen=True, kw_only=True):
    """A session with the region was opened. `session` numbers the sessions of this process."""

    session: int
    jurisdiction: str
    margin: LeaseMargin
    heartbeat_ms: int


class RegionDown(Value, frozen=True, kw_only=True):
    """A session with the region was closed."""

    session: int


class RegionMessage(Value, frozen=True, kw_only=True):
    """A message from the region. The session adapter handles welcomes and log reads itself."""

    session: int
    message: FromRegionToAgent


class StartFailed(Value, frozen=True):
    """Replaces a start command that caused an internal error in the core, or was refused."""

    key: RunKey
    refusal: str = ""


class HeartbeatSent(Value, frozen=True, kw_only=True):
    """Heartbeat `seq` was sent. `sent_ns` is read before sending, so it cannot lengthen a lease."""

    seq: int
    sent_ns: int


# --- events from the task driver ------------------------------------------------------------------


class ProcessEnd(Value, frozen=True, kw_only=True):
    """How the processes of a run ended. Their death has been verified.

    The region classifies the failure from `evidence`. `lost` means that the exit was not observed,
    and `at_ns` is only an upper bound.
    """

    at_ns: int
    exit_code: int | None = None
    signal: int = 0
    evidence: Mapping[Evidence, str] = field(default_factory=dict)
    message: str = ""
    cpu_ms: int = 0
    memory_peak: int = 0
    disk_bytes: int = 0
    egress_bytes: int = 0
    log_bytes: int = 0
    has_outputs: bool = False
    lost: bool = False


class ObservedProcess(Value, frozen=True, kw_only=True):
    """The observed state of a run. `started_ns` is None until a process has been created."""

    key: RunKey
    n: int
    boot_id: str
    pid: int = 0
    started_ns: int | None = None
    running: bool = False
    unkillable: bool = False
    end: ProcessEnd | None = None
    slot: int | None = None
    """The slot whose user ID the run uses, or None if it is unknown."""


class SupervisorUp(Value, frozen=True, kw_only=True):
    """The agent connected to a supervisor. `processes` lists all of its runs."""

    incarnation: str
    processes: tuple[ObservedProcess, ...]


class SupervisorDown(Value, frozen=True):
    """The supervisor exited or stopped responding. If it exited, its tasks are killed."""


class ProcessUpdated(Value, frozen=True):
    """The supervisor reported the state of a run."""

    process: ObservedProcess


class StartRejected(Value, frozen=True, kw_only=True):
    """A run was not started. Either `retry` is set, or `evidence` describes a permanent failure."""

    key: RunKey
    retry: bool
    evidence: Mapping[Evidence, str] = field(default_factory=dict)


class ProcessTimeoutSet(Value, frozen=True):
    """The task driver enforces the timeout of the `SetProcessTimeout` with this number."""

    key: RunKey
    number: int


class DeadlinesShortened(Value, frozen=True):
    """The supervisor has applied the `ShortenDeadlines` of a session with the region."""

    session: int


class StopTargetMissing(Value, frozen=True):
    """A stop request failed because the supervisor has no such run."""

    key: RunKey


class UsageMeasured(Value, frozen=True, kw_only=True):
    """The total usage of a run up to `at_ns`. `memory` is the current use, in bytes."""

    key: RunKey
    at_ns: int
    cpu_ms: int
    memory_peak: int
    memory: int = 0
    disk_bytes: int = 0
    egress_bytes: int = 0


# --- events from file transfers -------------------------------------------------------------------


class Staged(Value, frozen=True, kw_only=True):
    """The run's files and checkpoint are in its directories."""

    key: RunKey
    resumed_step: int
    restore_bytes_per_s: int = 0
    fetch_rates: Mapping[str, int] = field(default_factory=dict)
    pins: Mapping[str, str] = field(default_factory=dict)
    software: InstalledSoftware | None = None


class StagingAdvanced(Value, frozen=True, kw_only=True):
    """What the staging or the last upload of a run is doing, for the user."""

    key: RunKey
    progress: StagingProgress


class ImageResolved(Value, frozen=True, kw_only=True):
    """The digest of the run's image is known. The download may not have started yet."""

    key: RunKey
    digest: str


class StagingFailed(Value, frozen=True, kw_only=True):
    """The run could not be staged. `evidence` names the cause."""

    key: RunKey
    message: str
    evidence: Evidence = Evidence.STAGING
    runtime: str = ""
    build_ms: int = 0


class DeviceMemoryExceeded(Value, frozen=True, kw_only=True):
    """The run uses more memory of its device than its share allows."""

    key: RunKey
    message: str


class InternalErrorRaised(Value, frozen=True, kw_only=True):
    """The work for a live run raised an unexpected exception."""

    key: RunKey
    message: str


class PreemptRuns(Value, frozen=True, kw_only=True):
    """The node is shutting down, and the region cannot stop its runs. It may be repeated."""

    notice_ms: int


class YieldToOwner(Value, frozen=True, kw_only=True):
    """The region is unreachable, so the node acts on its own telemetry. It is repeated."""

    telemetry: NodeTelemetry


class DiskReserveUsed(Value, frozen=True, kw_only=True):
    """A guest writes into the disk's reserve. `is_blamed` if its project caused the shortage."""

    key: RunKey
    is_blamed: bool


class ProgressChanged(Value, frozen=True, kw_only=True):
    """A run has stalled, or it makes progress. `is_overdue` is set after its hang timeout."""

    key: RunKey
    stall: Diagnosis | None
    is_overdue: bool = False


class ConditionChanged(Value, frozen=True, kw_only=True):
    """Sets a condition of a running run, or clears it if `detail` is empty."""

    key: RunKey
    kind: ConditionKind
    detail: str


class IdleChanged(Value, frozen=True, kw_only=True):
    """A workspace will soon reach its idle timeout, has reached it, or is in use again."""

    key: RunKey
    is_idle: bool
    is_overdue: bool = False


class SavedCheckpoint(Value, frozen=True, kw_only=True):
    """A complete checkpoint in the region's blob store. The task finished it at `written_ns`."""

    step: int
    manifest: str
    size: int
    written_ns: int
    logs_only: bool = False
    instant_ms: int = 0
    is_torn: bool = False
    has_cut_save: bool = False
    is_on_trial: bool = False
    going_back_ms: int = 0
    has_failed_early: bool = False
    is_partial: bool = False
    cut_outputs: tuple[str, ...] = ()
    """Outputs of a successful run that an earlier run has left cut."""
    starts_clean: bool = False
    own_saves_checksum: int = 0
    has_shared_save: bool = False
    old_saves_bytes: int = 0
    final_save_ms: int = 0
    write_ms: int = 0
    upload_ms: int = 0
    upload_bytes_per_s: int = 0


class SnapshotWanted(Value, frozen=True):
    """Requests a snapshot ahead of the interval. See `TakeSnapshot` for `is_forced`."""

    key: RunKey
    is_forced: bool = False


class SnapshotBlocked(Value, frozen=True, kw_only=True):
    """A snapshot cannot be uploaded. The attempts go on."""

    key: RunKey
    reason: str


class SnapshotBehind(Value, frozen=True, kw_only=True):
    """The run has files that its last snapshot lacks. An empty `detail` means that it has none."""

    key: RunKey
    detail: str


class SnapshotTaken(Value, frozen=True, kw_only=True):
    """The result of `TakeSnapshot`. `saved` is None if nothing was uploaded."""

    key: RunKey
    saved: SavedCheckpoint | None
    is_final: bool = False
    """Whether it comes from `Collect`, ahead of the outputs and logs."""
    problem: str = ""
    """What the snapshot lacks, or why there is none."""
    is_forced: bool = False
    """As in the request."""


class SnapshotAnnounced(Value, frozen=True, kw_only=True):
    """The last snapshot of an interrupted run is hashed. See `CheckpointOffer.is_announcement`."""

    key: RunKey
    saved: SavedCheckpoint
    is_pinned: bool


class Collected(Value, frozen=True, kw_only=True):
    """The outputs, logs and final snapshot of an ended run are in the region's blob store."""

    key: RunKey
    outputs: tuple[OutputTree, ...] = ()
    unmatched_outputs: tuple[int, ...] = ()
    saved: SavedCheckpoint | None = None
    conditions: tuple[RunCondition, ...] = ()
    software: InstalledSoftware | None = None
    output_error: str = ""
    """Why an output is missing. Empty if all outputs were stored."""
    warning: str = ""
    """What was left out of the outputs or logs; does not fail the run."""
    tail: str = ""
    """Digest of the end of the log, used to recognize repeated failures. Empty without output."""
    diagnosis: Diagnosis | None = None
    internal_error: str = ""
    """Set if a part of the collection raised an unexpected exception. It fails the run."""
    disk_problem: DiskProblem | None = None
    """Set if the run failed while the node's disk did."""
    site_outage: str = ""
    """Why the proxy or a mirror that the failed run used is down."""
    host_fault: str = ""
    """What the failed run used, and the self-test has found broken."""


Event = (
    RegionUp
    | RegionDown
    | RegionMessage
    | StartFailed
    | HeartbeatSent
    | SupervisorUp
    | SupervisorDown
    | ProcessUpdated
    | StartRejected
    | StopTargetMissing
    | DeadlinesShortened
    | ProcessTimeoutSet
    | UsageMeasured
    | DeviceMemoryExceeded
    | InternalErrorRaised
    | PreemptRuns
    | YieldToOwner
    | DiskReserveUsed
    | ProgressChanged
    | IdleChanged
    | ConditionChanged
    | Staged
    | StagingAdvanced
    | ImageResolved
    | StagingFailed
    | SnapshotBlocked
    | SnapshotBehind
    | SnapshotTaken
    | SnapshotAnnounced
    | SnapshotWanted
    | Collected
)
EventSink = Callable[[Event], None]
"""Queues an event for the core."""


# --- external effects -----------------------------------------------------------------------------


class ToRegion(Value, frozen=True, kw_only=True):
    """Send a message in this session. The message is dropped if the session has closed."""

    session: int
    message: FromAgent


class Stage(Value, frozen=True):
    """Download the run's files and checkpoint. Results in `Staged` or `StagingFailed`."""

    key: RunKey
    command: StartRun
    slot: int


class CancelStaging(Value, frozen=True):
    """Cancel the file transfer of a run."""

    key: RunKey
    is_timed_out: bool = False
    """Whether the region has stopped the run because its billed staging used up `run.timeout`."""


class LimitUploads(Value, frozen=True):
    """Limit the remaining time of the uploads of a run that was stopped after its process ended."""

    key: RunKey


class StartProcess(Value, frozen=True):
    """Start a run. Only `move` runs have a deadline. Results in `ProcessUpdated` or
    `StartRejected`.
    """

    key: RunKey
    command: StartRun
    slot: int
    deadline_ns: int | None
    supervisor: str
    """Only this supervisor incarnation may start the run. For a later one, the run counts as lost.
    """
    secrets: Mapping[str, str] = field(default_factory=dict)
    """The values of the run's secrets. The dispatcher adds them, so the core never sees them."""


class StopProcess(Value, frozen=True, kw_only=True):
    """Send SIGTERM now and SIGKILL after `notice_ms`.

    Results in `ProcessUpdated` or `StopTargetMissing`.
    """

    key: RunKey
    n: int
    reason: str
    notice_ms: int
    may_wait: bool = False
    """Whether the task continues elsewhere, so that SIGTERM waits for the end of a save."""


class ScheduleProcessStop(Value, frozen=True):
    """Preempt a run at these boot-clock times, even if the agent has died. 0 withdraws that."""

    key: RunKey
    n: int
    term_at_ns: int
    kill_at_ns: int


class SetProcessTimeout(Value, frozen=True):
    """Replace the timeout of a run, or remove it with 0. `number` identifies the request."""

    key: RunKey
    n: int
    number: int
    timeout_ms: int


class ExtendDeadline(Value, frozen=True):
    """Extend the deadline of some live runs, by task and number."""

    deadline_ns: int
    runs: tuple[tuple[str, int], ...]


class ShortenDeadlines(Value, frozen=True):
    """Lower the deadlines of runs, by task and number. Success results in `DeadlinesShortened`."""

    session: int
    deadlines_ns: Mapping[tuple[str, int], int]


class MeasureUsage(Value, frozen=True):
    """Measure the usage of a run. Results in `UsageMeasured`, or in no event if it fails."""

    key: RunKey
    n: int


class TakeSnapshot(Value, frozen=True):
    """Wait for the next complete snapshot and upload it. Results in `SnapshotTaken`.

    `above_step` is the number of the last snapshot. `offered` is its manifest, if this run took it.
    """

    key: RunKey
    slot: int
    above_step: int
    command: StartRun
    offered: str
    is_forced: bool = False
    """Do not wait for a change. The result has no snapshot only if nothing can be saved.

    It cancels an ordinary request that is in progress, whose result is then never offered.
    """


class Collect(Value, frozen=True):
    """Upload the outputs, logs and final snapshot of a run. Results in `Collected`."""

    key: RunKey
    command: StartRun
    slot: int
    snapshot: TakeSnapshot
    end: RunEnding
    succeeded: bool = False
    started_ms: int = 0
    evidence: Mapping[Evidence, str] = field(default_factory=dict)
    is_evicted: bool = False
    """Whether the run was stopped to free its node, so that the task continues elsewhere."""
    is_moving: bool = False
    """Whether its stop was scheduled, so that this node will not restore its last snapshot."""
    log_bytes: int = 0
    """The bytes that the run wrote to stdout and stderr together, or 0 if that is unknown."""


class PurgeRun(Value, frozen=True):
    """Delete the supervisor's record of a run, its directories and its logs."""

    key: RunKey
    n: int


ExternalEffect = (
    ToRegion
    | Stage
    | CancelStaging
    | LimitUploads
    | StartProcess
    | StopProcess
    | ExtendDeadline
    | ShortenDeadlines
    | ScheduleProcessStop
    | SetProcessTimeout
    | MeasureUsage
    | TakeSnapshot
    | Collect
    | PurgeRun
)
Effect = Write | Erase | ExternalEffect


def checkpoint_offer(
    key: RunKey, saved: SavedCheckpoint, written_boot_ms: int, *, final: bool
) -> CheckpointOffer:
    """Build the offer for a saved checkpoint. `written_boot_ms` counts from the run's start."""
    return CheckpointOffer(
        task=key.task,
        token=key.token,
        step=saved.step,
        manifest=saved.manifest,
        size=saved.size,
        written_boot_ms=written_boot_ms,
        final=final,
        logs_only=saved.logs_only,
        instant_ms=0 if final else saved.instant_ms,
        is_torn=saved.is_torn,
        has_cut_save=saved.has_cut_save,
        is_on_trial=saved.is_on_trial,
        going_back_ms=saved.going_back_ms,
        has_failed_early=saved.has_failed_early,
        is_partial=saved.is_partial,
        starts_clean=saved.starts_clean,
        own_saves_checksum=saved.own_saves_checksum,
        has_shared_save=saved.has_shared_save,
        old_saves_bytes=saved.old_saves_bytes,
        final_save_ms=saved.final_save_ms,
        write_ms=saved.write_ms,
        upload_ms=saved.upload_ms,
        upload_bytes_per_s=saved.upload_bytes_per_s,
    )
