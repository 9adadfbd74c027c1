"""What happens to an agent: events in, outward effects out. Values only.

Instants end in `_ns` and count on the boot clock; `_ms` are durations, or UTC where it is said.
"""

from collections.abc import Mapping

from edge_agent.domain.lease import LeaseMargin
from edge_agent.domain.snapshot import Exit
from intertie.model.agent_session import CheckpointOffer, FromAgent, FromRegionToAgent, StartRun
from intertie.model.task import StoredFile
from intertie.model.token import Token
from intertie.values import Value, field


class RunKey(Value, frozen=True, order=True):
    """One run under one token."""

    task: str
    token: Token

    def __hash__(self) -> int:
        return hash(self.task)  # kept by the text itself; tokens of one task are few

    def __str__(self) -> str:
        return f"{self.task}@{self.token}"


# --- the region ----------------------------------------------------------------------------------


class RegionUp(Value, frozen=True, kw_only=True):
    """The region said welcome on a link."""

    session: int
    jurisdiction: str
    margin: LeaseMargin
    heartbeat_ms: int


class RegionDown(Value, frozen=True, kw_only=True):
    """The link broke."""

    session: int


class RegionMessage(Value, frozen=True, kw_only=True):
    """A message by a link (welcomes and log reads are the shell's)."""

    session: int
    message: FromRegionToAgent


class HeartbeatSent(Value, frozen=True, kw_only=True):
    """The shell sends heartbeat `seq`; `sent_ns` was read before it left, so no lease counts
    longer.
    """

    seq: int
    sent_ns: int


# --- the supervisor
# ----------------------------------------------------------------------------------


class ProcessEnd(Value, frozen=True, kw_only=True):
    """How a run's processes ended: death is verified. `evidence` is for the region to classify.

    `lost` marks an end that nobody saw: the processes lived no longer than `at_ns`.
    """

    at_ns: int
    exit_code: int | None = None
    signal: int = 0
    evidence: Mapping[str, str] = field(default_factory=dict)
    message: str = ""
    cpu_ms: int = 0
    memory_peak: int = 0
    log_bytes: int = 0
    has_outputs: bool = False
    lost: bool = False


class Process(Value, frozen=True, kw_only=True):
    """What the supervisor says of a run. `started_ns` is None until there was a process."""

    key: RunKey
    n: int
    boot_id: str
    pid: int = 0
    started_ns: int | None = None
    running: bool = False
    unkillable: bool = False
    end: ProcessEnd | None = None
    slot: int | None = None
    """Whose user it runs as; None if that is not known."""


class SupervisorUp(Value, frozen=True, kw_only=True):
    """A supervisor answers; these are all runs that it knows."""

    incarnation: str
    processes: tuple[Process, ...]


class SupervisorDown(Value, frozen=True):
    """The supervisor is gone or does not answer. Its tasks die with it."""


class ProcessUpdated(Value, frozen=True):
    """A reply or a notification of the supervisor."""

    process: Process


class StartRejected(Value, frozen=True, kw_only=True):
    """The supervisor did not start a run. `retry` = it may later; else `evidence` says why never."""

    key: RunKey
    retry: bool
    evidence: Mapping[str, str] = field(default_factory=dict)


class StopTargetMissing(Value, frozen=True):
    """The supervisor has no run to stop under this key."""

    key: RunKey


class UsageMeasured(Value, frozen=True, kw_only=True):
    """What a run has used up to an instant."""

    key: RunKey
    at_ns: int
    cpu_ms: int
    memory_peak: int


# --- files ---------------------------------------------------------------------------------------


class Staged(Value, frozen=True, kw_only=True):
    """Files and checkpoint are in place."""

    key: RunKey
    resumed_step: int


class StagingFailed(Value, frozen=True, kw_only=True):
    """Files or checkpoint cannot be brought here."""

    key: RunKey
    message: str


class SavedCheckpoint(Value, frozen=True, kw_only=True):
    """A complete checkpoint of a run is in the region's blob root; `written_ns` is when it was
    complete.
    """

    step: int
    manifest: str
    size: int
    written_ns: int
    logs_only: bool = False


class SnapshotTaken(Value, frozen=True, kw_only=True):
    """The answer to TakeSnapshot: what was found and uploaded, if anything."""

    key: RunKey
    saved: SavedCheckpoint | None


class Collected(Value, frozen=True, kw_only=True):
    """What an ended run left is in the region's blob root."""

    key: RunKey
    outputs: tuple[StoredFile, ...] = ()
    logs: tuple[StoredFile, ...] = ()
    saved: SavedCheckpoint | None = None
    output_error: str = ""
    """Why an output is missing, empty if none is."""
    warning: str = ""
    """What was left out of the outputs or logs; does not fail the run."""
    tail: str = ""
    """The digest of its last words, for the signature of a failure; empty if it said nothing."""


# --- effects -------------------------------------------------------------------------------------


class ToRegion(Value, frozen=True, kw_only=True):
    """Outward: a message by this link; lost if it is no more."""

    session: int
    message: FromAgent


class Stage(Value, frozen=True):
    """Outward: bring files and checkpoint here. Answered by Staged or StagingFailed."""

    key: RunKey
    command: StartRun
    slot: int


class CancelStaging(Value, frozen=True):
    """Outward: end all work on a run's files; its answers are no longer wanted."""

    key: RunKey


class StartProcess(Value, frozen=True):
    """Outward: start the process, under a deadline for `move` runs. Answered by ProcessUpdated or
    StartRejected.
    """

    key: RunKey
    command: StartRun
    slot: int
    deadline_ns: int | None
    supervisor: str
    """The life that it is for. A later one must not get it: the run is lost by then."""


class StopProcess(Value, frozen=True, kw_only=True):
    """Outward: SIGTERM now, SIGKILL after `notice_ms`. Answered by ProcessUpdated or
    StopTargetMissing.
    """

    key: RunKey
    n: int
    reason: str
    notice_ms: int


class ExtendDeadline(Value, frozen=True):
    """Outward: the deadline of all live `move` runs is now this."""

    deadline_ns: int


class MeasureUsage(Value, frozen=True):
    """Outward: ask what a run has used. Answered by Measured, or not."""

    key: RunKey
    n: int


class TakeSnapshot(Value, frozen=True):
    """Outward: upload the next snapshot, once there is one. Answered by SnapshotTaken.

    `above_step` numbers the last snapshot; `offered` is its manifest, if this run took it.
    """

    key: RunKey
    slot: int
    above_step: int
    command: StartRun
    offered: str


class Collect(Value, frozen=True):
    """Outward: upload outputs, logs and the final snapshot. Answered by Collected."""

    key: RunKey
    command: StartRun
    slot: int
    snapshot: TakeSnapshot
    end: Exit


class PurgeRun(Value, frozen=True):
    """Outward: nothing of the run is needed here any longer: supervisor's record, directories,
    logs.
    """

    key: RunKey
    n: int


def checkpoint_offer(
    key: RunKey, saved: SavedCheckpoint, written_boot_ms: int, *, final: bool
) -> CheckpointOffer:
    """The offer of a saved checkpoint; `written_boot_ms` counts from the run's start."""
    return CheckpointOffer(
        task=key.task,
        token=key.token,
        step=saved.step,
        manifest=saved.manifest,
        size=saved.size,
        written_boot_ms=written_boot_ms,
        final=final,
        logs_only=saved.logs_only,
    )
