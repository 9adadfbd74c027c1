"""The events that the run table handles, and the effects that it returns.

`tag` is an opaque ID of a request. The table copies it into the reply.
"""

from typing import NamedTuple

from edge_agent.supervisor.protocol import Body, ProtocolError
from edge_agent.supervisor.report import StartFailure, Usage
from edge_agent.supervisor.spec import FencingToken, Limits, StartSpec, StopRequest


class PlacementKey(NamedTuple):
    """Identifies one placement of a run: its name and its fencing token."""

    run: str
    token: FencingToken


class AdmittedSpec(NamedTuple):
    """The part of a `StartSpec` that is stored. It omits argv and env, which may hold secrets."""

    key: PlacementKey
    mark: str
    """Random ID of this start. It names the cgroup and marks the run's processes."""
    grace_ms: int
    limits: Limits
    timeout_ms: int | None
    deadline_boot_ns: int | None
    save_ms: int = 0

    @classmethod
    def of(cls, spec: StartSpec, mark: str) -> AdmittedSpec:
        """Extract the admission from a spec."""
        return cls(
            PlacementKey(spec.run, spec.token),
            mark,
            spec.grace_ms,
            spec.limits,
            spec.timeout_ms,
            spec.deadline_boot_ns,
            spec.save_ms,
        )


class StartRequested(NamedTuple):
    """Request to start a run."""

    admission: AdmittedSpec
    tag: int


class StopScheduled(NamedTuple):
    """Preempt a run at these boot-clock times. A `term_at` of 0 withdraws that."""

    key: PlacementKey
    term_at: int
    kill_at: int
    tag: int


class TimeoutChanged(NamedTuple):
    """Replace the timeout of a run, which still counts from its start. 0 removes it."""

    key: PlacementKey
    timeout_ms: int
    tag: int


class Extend(NamedTuple):
    """Request to extend the deadline of the named runs, or of all runs that have one."""

    deadline_boot_ns: int
    boot_id: str
    runs: frozenset[str] | None
    tag: int


class Shorten(NamedTuple):
    """Request to lower the deadlines of runs, by name. A run without a deadline gets none."""

    deadlines_boot_ns: dict[str, int]
    tag: int


class StopRequested(NamedTuple):
    """Request to stop a run."""

    request: StopRequest
    tag: int


class Purge(NamedTuple):
    """Request to delete the record of an ended run."""

    key: PlacementKey
    tag: int


class Shutdown(NamedTuple):
    """Stop all runs and reject new ones. With `at_once`, they get no grace period.

    `is_orderly` means that the host or an operator asked for it, so the runs count as preempted.
    """

    at_once: bool = False
    is_orderly: bool = False


class Preempted(NamedTuple):
    """The scheduler that runs this pilot has sent SIGTERM to all its processes."""

    grace_ms: int


class Spawned(NamedTuple):
    """The process was forked. It may not have executed the program yet."""

    key: PlacementKey
    pid: int
    pid_ticks: int
    """Its start time from /proc. Together with the PID it identifies the process uniquely."""


class SpawnFailed(NamedTuple):
    """No process could be created."""

    key: PlacementKey
    failure: StartFailure


class Executed(NamedTuple):
    """The process executed the program. In a sandbox, `process` has its PID and start time."""

    key: PlacementKey
    process: tuple[int, int] | None = None
    created_at: int = 0
    """When the command started in its sandbox, in ns on the boot clock. 0 means unknown."""


class ExecFailed(NamedTuple):
    """The process failed before or during exec. `Exited` follows."""

    key: PlacementKey
    failure: StartFailure


class Exited(NamedTuple):
    """The run's main process was reaped."""

    key: PlacementKey
    code: int | None
    signal: int | None
    cpu_ns: int
    max_rss_bytes: int


class FinalStats(NamedTuple):
    """The counters of a run after all of its processes have died."""

    usage: Usage
    stdout_bytes: int
    stderr_bytes: int
    disk_error: str = ""
    """Why the disk usage could not be measured."""
    internal_error: str = ""


class Swept(NamedTuple):
    """Result of `Sweep`: `left` processes were found.

    `final` is set once there are none, the pipes are empty, and the disk usage has been measured.
    """

    key: PlacementKey
    left: int
    leftovers: int
    """How many of them were not the main process."""
    final: FinalStats | None


class Polled(NamedTuple):
    """Result of `Poll`: whether any process is still using the grace period."""

    key: PlacementKey
    busy: bool


class DiskUsed(NamedTuple):
    """A measurement of the run's disk usage. `error` says why a scan could not finish."""

    key: PlacementKey
    used_bytes: int
    error: str = ""


class MemoryUsed(NamedTuple):
    """A sample of the resident memory of a run that has no memory cgroup."""

    key: PlacementKey
    used_bytes: int


class WorkFailed(NamedTuple):
    """The work for one run raised an unexpected exception. `FinalStats` will describe it."""

    key: PlacementKey


class TimerDue(NamedTuple):
    """A timer may be due."""


Event = (
    StartRequested
    | Extend
    | Shorten
    | StopScheduled
    | TimeoutChanged
    | StopRequested
    | Purge
    | Shutdown
    | Preempted
    | Spawned
    | SpawnFailed
    | Executed
    | ExecFailed
    | Exited
    | Swept
    | Polled
    | DiskUsed
    | MemoryUsed
    | WorkFailed
    | TimerDue
)


class Save(NamedTuple):
    """Write the run's record to the journal."""

    key: PlacementKey
    durable: bool
    """If set, the record is synced before replies, notifications and spawns are released."""


class Drop(NamedTuple):
    """Delete the run's record but keep its fence."""

    key: PlacementKey
    mark: str


class Notice(NamedTuple):
    """Notify the task that it will be stopped. Like signals, this does not wait for a commit."""

    key: PlacementKey
    by: str
    reason: str
    term_boot_ns: int
    kill_boot_ns: int


class Terminate(NamedTuple):
    """Send SIGTERM to the run's processes."""

    key: PlacementKey


class Poll(NamedTuple):
    """Check for processes that outlive the main one, without signals. Results in `Polled`."""

    key: PlacementKey


class Sweep(NamedTuple):
    """Send SIGKILL to all processes of the run and count them. Results in `Swept`."""

    key: PlacementKey


class Spawn(NamedTuple):
    """Start the process. Results in `Spawned` or `SpawnFailed`."""

    key: PlacementKey


class Release(NamedTuple):
    """Free the cgroup and pipes of an ended run."""

    key: PlacementKey
    mark: str


class Notify(NamedTuple):
    """Send a notification to all connected agents."""

    note: str
    key: PlacementKey


class SendReply(NamedTuple):
    """Send the result of a request."""

    tag: int
    result: Body


class Reject(NamedTuple):
    """Reply to a request with an error."""

    tag: int
    error: ProtocolError


Effect = (
    Save | Drop | Notice | Terminate | Poll | Sweep | Spawn | Release | Notify | SendReply | Reject
)
