"""State machines of tasks, runs and regions.

Task:

- PENDING: waiting in the federation.
- ASSIGNED: the epoch and region are stored. Until the region responds, the federation must assume
  that it received the run.
- RUNNING: the region reported that the run started.
- UNKNOWN: the region is unreachable and the task was not restarted. It leaves this state when the
  region responds. A `move` task returns to PENDING after `move_after` and the lease have expired. A
  `stay` task does so only with proof that its run is dead.
- CANCELLING: waiting for the region to confirm that nothing is running.
- HELD: waiting for a user to retry or cancel it, or to accept its cut outputs.
- SUCCEEDED, FAILED, CANCELLED: final. No report or timer changes them (invariant I3). The one
  exception, which the table omits, is `intertie task retry`: it resets a FAILED task to PENDING.

A workspace becomes HELD, which means stopped, wherever another task would become final.

An array has no runs and does not follow the table: its state summarizes those of its members.

Run: one attempt in one region. The normal path is QUEUED -> STAGING -> STARTING -> RUNNING ->
STOPPING -> ENDED. When the region places a run again, it returns to QUEUED with a higher sub-epoch.
It goes back from QUEUED to RUNNING if its unreachable node returns before another is chosen.
ENDED is final and has one outcome.

Region: the administrative state is independent of the observed reachability.

The diagrams in docs/reference/states.md are generated from these tables.
"""

from collections.abc import Mapping
from enum import StrEnum


class TaskState(StrEnum):
    """State of a task."""

    PENDING = "PENDING"
    ASSIGNED = "ASSIGNED"
    RUNNING = "RUNNING"
    UNKNOWN = "UNKNOWN"
    CANCELLING = "CANCELLING"
    HELD = "HELD"
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    CANCELLED = "CANCELLED"


class RunState(StrEnum):
    """State of a run."""

    ASSIGNED = "ASSIGNED"
    QUEUED = "QUEUED"
    STAGING = "STAGING"
    STARTING = "STARTING"
    RUNNING = "RUNNING"
    STOPPING = "STOPPING"
    ENDED = "ENDED"


class Outcome(StrEnum):
    """How a run ended."""

    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    PREEMPTED = "PREEMPTED"
    RECLAIMED = "RECLAIMED"
    EVICTED = "EVICTED"
    LOST = "LOST"
    SUPERSEDED = "SUPERSEDED"
    CANCELLED = "CANCELLED"
    REJECTED = "REJECTED"
    TIMED_OUT = "TIMED_OUT"


class Party(StrEnum):
    """Who ended a run or is stopping it. This decides credits; metering logs store the values."""

    OWNER = "owner"
    REGION = "region"
    FEDERATION = "federation"
    TASK = "task"
    SUBMITTER = "submitter"


class RegionState(StrEnum):
    """Administrative state of a region."""

    REQUESTED = "REQUESTED"
    ACTIVE = "ACTIVE"
    CORDONED = "CORDONED"
    DRAINING = "DRAINING"
    LEFT = "LEFT"
    REMOVED = "REMOVED"


class Reachability(StrEnum):
    """Observed connectivity of a region or node."""

    REACHABLE = "REACHABLE"
    UNREACHABLE = "UNREACHABLE"
    UNKNOWN = "UNKNOWN"


class FailureClass(StrEnum):
    """Cause of a failed run (docs/tasks/failures.md)."""

    OOM_DEVICE = "OOM_DEVICE"
    OOM_HOST = "OOM_HOST"
    COMMUNICATION = "COMMUNICATION"
    IO = "IO"
    HARDWARE = "HARDWARE"
    HANG = "HANG"
    USER = "USER"
    ENVIRONMENT = "ENVIRONMENT"
    TIME_LIMIT = "TIME_LIMIT"
    UNKNOWN = "UNKNOWN"
    BUDGET = "BUDGET"
    UPSTREAM = "UPSTREAM"
    INTERNAL = "INTERNAL"
    CHECKPOINT = "CHECKPOINT"
    DRIVER = "DRIVER"


class WaitReason(StrEnum):
    """Why a task is waiting."""

    NO_CAPACITY = "NO_CAPACITY"
    QUOTA = "QUOTA"
    RESIDENCY = "RESIDENCY"
    BUDGET = "BUDGET"
    LATENCY = "LATENCY"
    STALE = "STALE"
    QUEUED_IN_REGION = "QUEUED_IN_REGION"
    GANG_WAIT = "GANG_WAIT"
    BACKOFF = "BACKOFF"
    NO_MATCHING_REGION = "NO_MATCHING_REGION"
    STARTING = "STARTING"
    STOPPING = "STOPPING"
    DEPENDENCY = "DEPENDENCY"
    ARRAY_LIMIT = "ARRAY_LIMIT"
    OFF_PEAK = "OFF_PEAK"
    CHECKPOINT = "CHECKPOINT"
    STORAGE = "STORAGE"
    START_TIME = "START_TIME"


class OnDisconnect(StrEnum):
    """What happens to a run when its region or node is unreachable.

    See docs/internals/guarantees.md.
    """

    STAY = "stay"
    MOVE = "move"


_T = TaskState
_R = RunState
_G = RegionState

TASK_FINAL = frozenset({_T.SUCCEEDED, _T.FAILED, _T.CANCELLED})
"""States that a task never leaves automatically."""

TASK_TRANSITIONS: Mapping[TaskState, frozenset[TaskState]] = {
    _T.PENDING: frozenset({_T.ASSIGNED, _T.HELD, _T.FAILED, _T.CANCELLED}),
    _T.ASSIGNED: frozenset(
        {_T.PENDING, _T.RUNNING, _T.UNKNOWN, _T.CANCELLING, _T.HELD, _T.SUCCEEDED, _T.FAILED}
    ),
    _T.RUNNING: frozenset(
        {_T.PENDING, _T.ASSIGNED, _T.UNKNOWN, _T.CANCELLING, _T.HELD, _T.SUCCEEDED, _T.FAILED}
    ),
    _T.UNKNOWN: frozenset(
        {_T.PENDING, _T.ASSIGNED, _T.RUNNING, _T.CANCELLING, _T.HELD, _T.SUCCEEDED, _T.FAILED}
    ),
    _T.CANCELLING: frozenset({_T.CANCELLED, _T.SUCCEEDED}),
    _T.HELD: frozenset({_T.PENDING, _T.CANCELLED, _T.SUCCEEDED}),
    _T.SUCCEEDED: frozenset(),
    _T.FAILED: frozenset(),
    _T.CANCELLED: frozenset(),
}

RUN_TRANSITIONS: Mapping[RunState, frozenset[RunState]] = {
    _R.ASSIGNED: frozenset({_R.QUEUED, _R.ENDED}),
    _R.QUEUED: frozenset({_R.STAGING, _R.RUNNING, _R.ENDED}),
    _R.STAGING: frozenset({_R.STARTING, _R.RUNNING, _R.QUEUED, _R.STOPPING, _R.ENDED}),
    _R.STARTING: frozenset({_R.RUNNING, _R.QUEUED, _R.STOPPING, _R.ENDED}),
    _R.RUNNING: frozenset({_R.QUEUED, _R.STOPPING, _R.ENDED}),
    _R.STOPPING: frozenset({_R.QUEUED, _R.ENDED}),
    _R.ENDED: frozenset(),
}

REGION_TRANSITIONS: Mapping[RegionState, frozenset[RegionState]] = {
    _G.REQUESTED: frozenset({_G.ACTIVE}),
    _G.ACTIVE: frozenset({_G.CORDONED, _G.DRAINING, _G.REMOVED}),
    _G.CORDONED: frozenset({_G.ACTIVE, _G.DRAINING, _G.REMOVED}),
    _G.DRAINING: frozenset({_G.ACTIVE, _G.CORDONED, _G.LEFT, _G.REMOVED}),
    _G.LEFT: frozenset({_G.REQUESTED, _G.REMOVED}),
    _G.REMOVED: frozenset(),
}


def check_task(before: TaskState, after: TaskState) -> None:
    """Assert that a task transition is allowed."""
    assert after in TASK_TRANSITIONS[before], f"task {before} -> {after}"


def check_run(before: RunState, after: RunState) -> None:
    """Assert that a run transition is allowed. Staying in the same state always is."""
    assert before is after or after in RUN_TRANSITIONS[before], f"run {before} -> {after}"
