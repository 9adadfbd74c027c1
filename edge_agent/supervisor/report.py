"""The values that the supervisor reports about a run: its state, usage and outcome.

They are sent to the agent and stored in the journal. They contain only observed facts. The region
classifies failures (`serverlib.rules.failure`).
"""

from typing import Final, NamedTuple

from edge_agent.supervisor.protocol import Body
from edge_agent.supervisor.spec import FencingToken

STARTING: Final = "STARTING"
RUNNING: Final = "RUNNING"
STOPPING: Final = "STOPPING"
ENDED: Final = "ENDED"

BY_SELF: Final = "SELF"
BY_STOP: Final = "STOP"
BY_TIMEOUT: Final = "TIMEOUT"
BY_DEADLINE: Final = "DEADLINE"
BY_DISK: Final = "DISK"
BY_MEMORY: Final = "MEMORY"
BY_SUPERSEDED: Final = "SUPERSEDED"
BY_PREEMPTION: Final = "PREEMPTION"
BY_SHUTDOWN: Final = "SHUTDOWN"
BY_START_FAILURE: Final = "START_FAILURE"
BY_LOST: Final = "LOST"


class StartFailure(NamedTuple):
    """Why a process could not be started: the failed stage and the errno name, such as `ENOENT`."""

    stage: str
    errno: str
    message: str


class Usage(NamedTuple):
    """A run's usage so far. A field is None if the host cannot measure it."""

    cpu_ns: int | None = None
    memory_bytes: int | None = None
    memory_peak_bytes: int | None = None
    pids: int | None = None
    disk_bytes: int | None = None
    oom_kills: int | None = None
    egress_bytes: int | None = None
    own_ooms: int | None = None
    """How often the run ran out of memory at its own limit, rather than at that of the node."""
    refused_forks: int | None = None


class Ended(NamedTuple):
    """How a run ended. At most one of `code`, `signal` and `start_failure` is set."""

    by: str
    """The first cause of the stop: one of the `BY_*` constants."""
    boot_ns: int
    reason: str = ""
    """The reason given in the stop request, or a description of the exceeded limit."""
    code: int | None = None
    signal: int | None = None
    start_failure: StartFailure | None = None
    oom: str | None = None
    """Set to `kernel` if the cgroup's OOM killer killed processes of this run. Set to `measured` if
    there is no memory cgroup, and the run was killed because its resident memory exceeded the
    limit. Set to `node` if the kernel killed it far below its limit, because the node or the
    agent's unit had no memory left."""
    oom_kills: int = 0
    unkillable: bool = False
    """The death was not verified within T_kill, but only later, at `boot_ns`."""
    leftovers: int = 0
    """Number of processes that were killed after the main process had exited."""
    cpu_ns: int | None = None
    max_rss_bytes: int | None = None
    stdout_bytes: int = 0
    stderr_bytes: int = 0
    disk_bytes: int | None = None
    egress_bytes: int | None = None
    internal_error: str = ""
    """Set if the supervisor's work for this run raised an unexpected exception."""
    reached_pids: int | None = None
    """The limit on processes and threads, if the kernel refused one."""

    def to_body(self) -> Body:
        """Convert to JSON."""
        error = self.start_failure._asdict() if self.start_failure else None
        return {**self._asdict(), "start_failure": error}

    @classmethod
    def from_body(cls, body: Body) -> Ended:
        """Parse JSON, ignoring unknown keys from a newer supervisor."""
        known = {name: body[name] for name in cls._fields if name in body}
        if known.get("start_failure"):
            known["start_failure"] = StartFailure(**known["start_failure"])
        return cls(**known)


class RunView(NamedTuple):
    """The state of a run as it is reported to the agent."""

    run: str
    token: FencingToken
    state: str
    pid: int | None
    boot_id: str
    accepted_boot_ns: int
    started_boot_ns: int | None
    deadline_boot_ns: int | None
    stopping: str | None
    """The cause of the stop, while the run is STOPPING."""
    unkillable: bool
    ended: Ended | None

    def to_body(self) -> Body:
        """Convert to JSON."""
        return {
            **self._asdict(),
            "token": list(self.token),
            "ended": self.ended.to_body() if self.ended else None,
        }

    @classmethod
    def from_body(cls, body: Body) -> RunView:
        """Parse JSON, ignoring unknown keys from a newer supervisor."""
        known = {name: body[name] for name in cls._fields}
        known["token"] = FencingToken(*body["token"])
        known["ended"] = Ended.from_body(body["ended"]) if body["ended"] else None
        return cls(**known)
