"""The supervisor's record of one run.

    STARTING --program runs--> RUNNING --stop, timeout, deadline, disk--> STOPPING --> ENDED
        |                         |                                          ^
        |                         +-------------- main process exits --------+
        +--- stop, exec failure -----------------------------------------> STOPPING
        +--- never had a process -----------------------------------------------> ENDED

A run stays in STOPPING until its main process is reaped *and* a sweep finds no live process, so
ENDED always means verified death. Processes that outlive the main one are killed. If the run was
already being stopped, they first get the rest of the grace period.
"""

from typing import Any, Final, NamedTuple

from edge_agent.supervisor.domain.events import AdmittedSpec, PlacementKey
from edge_agent.supervisor.report import (
    ENDED,
    RUNNING,
    STARTING,
    STOPPING,
    Ended,
    RunView,
    StartFailure,
)
from edge_agent.supervisor.spec import FencingToken, Limits

MS: Final = 1_000_000
SLOW_EXIT_MS: Final = 120_000
"""How long a killed process may take to exit before anything is given up for it.

A GPU's driver can need over 30 s to release a process's memory. The process runs no code of its own
in that time, so leases allow only for T_kill.
"""

NEXT: Final[dict[str, tuple[str, ...]]] = {
    STARTING: (RUNNING, STOPPING, ENDED),
    RUNNING: (STOPPING,),
    STOPPING: (ENDED,),
    ENDED: (),
}


class ProcessExit(NamedTuple):
    """How the main process of a run exited, from wait4(2)."""

    code: int | None
    signal: int | None
    cpu_ns: int
    max_rss_bytes: int


class SupervisedRun(NamedTuple):
    """One run. All times are boot-clock nanoseconds."""

    admission: AdmittedSpec
    accepted_at: int
    state: str = STARTING
    waiting: bool = False
    """The run is waiting for an older run of the same task to die."""
    deadline_at: int | None = None
    lease_expired: bool = False
    """The run is being stopped for its deadline, which can no longer be extended."""
    timeout_at: int | None = None
    scheduled_term_at: int | None = None
    scheduled_kill_at: int = 0
    pid: int | None = None
    pid_ticks: int = 0
    started_at: int | None = None
    start_failure: StartFailure | None = None
    exit: ProcessExit | None = None
    by: str | None = None
    reason: str = ""
    term_at: int | None = None
    kill_at: int | None = None
    poll_at: int | None = None
    killing_since: int | None = None
    sweep_at: int | None = None
    sweeps: int = 0
    leftovers: int = 0
    unkillable: bool = False
    ended: Ended | None = None

    @property
    def key(self) -> PlacementKey:
        """The run's name and token."""
        return self.admission.key

    @property
    def mark(self) -> str:
        """The random ID of this start."""
        return self.admission.mark

    @property
    def live(self) -> bool:
        """Whether the run has processes or may still get them."""
        return self.state != ENDED

    @property
    def may_have_processes(self) -> bool:
        """Whether the run may have processes now."""
        return self.live and not self.waiting

    def transition(self, state: str, **changes: Any) -> SupervisedRun:  # noqa: ANN401 - fields of this class
        """Return the run in a new state. The transition must be in `NEXT`."""
        assert state in NEXT[self.state], f"{self.key}: {self.state} -> {state}"
        return self._replace(state=state, **changes)

    @property
    def next_deadline(self) -> int | None:
        """When the lease stops the run, or None if it has done so or the run is being killed."""
        if self.deadline_at is None or self.lease_expired or self.killing_since is not None:
            return None
        return self.deadline_at - self.admission.save_ms * MS

    def overdue(self, now: int) -> bool:
        """Return whether the deadline has passed and has not been handled yet."""
        return self.next_deadline is not None and self.next_deadline <= now

    def lease_kill_at(self, t_kill_ns: int) -> int:
        """Return when to send SIGKILL after the lease expires.

        T_kill must cover both the grace period and the verification of death, so the grace period
        is capped at half of T_kill.
        """
        assert self.deadline_at is not None
        return self.deadline_at + min(self.admission.grace_ms * MS, t_kill_ns // 2)

    def verify_due_at(self, t_kill_ns: int) -> int | None:
        """Return when the run's death must be verified, or None if it is not being killed."""
        if self.killing_since is None:
            return None
        bound = self.killing_since + t_kill_ns
        if self.lease_expired and self.deadline_at is not None:
            return min(bound, max(self.deadline_at + t_kill_ns, self.killing_since))
        return bound

    def due_at(self, t_kill_ns: int) -> int | None:
        """Return the time of the run's next timer, if it has one."""
        if self.state == ENDED:
            return None
        instants = [self.next_deadline, self.scheduled_term_at]
        if self.state == STOPPING:
            instants += [self.term_at, self.kill_at, self.poll_at, self.sweep_at]
            if not self.unkillable:
                instants.append(self.verify_due_at(t_kill_ns))
        else:
            instants.append(self.timeout_at)
        return min((instant for instant in instants if instant is not None), default=None)

    def with_start(self, started_at: int) -> SupervisedRun:
        """Count the run time and the timeout from an instant on the boot clock."""
        timeout_ms = self.admission.timeout_ms
        timeout_at = None if timeout_ms is None else started_at + timeout_ms * MS
        return self._replace(started_at=started_at, timeout_at=timeout_at)

    def view(self, boot_id: str) -> RunView:
        """Return the part of the record that is reported to the agent."""
        return RunView(
            run=self.key.run,
            token=self.key.token,
            state=self.state,
            pid=self.pid,
            boot_id=boot_id,
            accepted_boot_ns=self.accepted_at,
            started_boot_ns=self.started_at,
            deadline_boot_ns=self.deadline_at,
            stopping=self.by if self.state == STOPPING else None,
            unkillable=self.unkillable,
            ended=self.ended,
        )

    def to_body(self) -> dict[str, Any]:
        """Serialize the fields that a later supervisor needs to clean up and report the run."""
        admission = self.admission
        return {
            "run": self.key.run,
            "token": list(self.key.token),
            "mark": self.mark,
            "grace_ms": admission.grace_ms,
            "limits": admission.limits._asdict(),
            "timeout_ms": admission.timeout_ms,
            "deadline_at": self.deadline_at,
            "accepted_at": self.accepted_at,
            "state": self.state,
            "pid": self.pid,
            "pid_ticks": self.pid_ticks,
            "started_at": self.started_at,
            "by": self.by,
            "ended": self.ended.to_body() if self.ended else None,
        }

    @classmethod
    def from_body(cls, body: dict[str, Any]) -> SupervisedRun:
        """Parse a journal record. Raises KeyError, TypeError or ValueError if it is invalid."""
        admission = AdmittedSpec(
            key=PlacementKey(str(body["run"]), FencingToken(*body["token"])),
            mark=str(body["mark"]),
            grace_ms=int(body["grace_ms"]),
            limits=Limits(**body["limits"]),
            timeout_ms=body["timeout_ms"],
            deadline_boot_ns=body["deadline_at"],
        )
        if body["state"] not in NEXT:
            raise ValueError(f"unknown state {body['state']!r}")
        return cls(
            admission=admission,
            accepted_at=int(body["accepted_at"]),
            state=body["state"],
            deadline_at=body["deadline_at"],
            pid=body["pid"],
            pid_ticks=int(body["pid_ticks"]),
            started_at=body["started_at"],
            by=body["by"],
            ended=Ended.from_body(body["ended"]) if body["ended"] else None,
        )
