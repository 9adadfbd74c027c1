"""Pilots: agents that run as jobs of another scheduler, such as Slurm.

A pilot's name is its node ID. The prefix of the name is reserved, so the certificate alone shows
that a node is a pilot. See docs/operate/existing-clusters.md.
"""

from intertie.base.values import Value
from intertie.model.units import DAY_MS

PILOT_PREFIX = "pilot-"
PILOT_ARGUMENTS = ("-m", "edge_agent.pilot")
"""The arguments of Python that start a pilot. `--config FILE` and `--set KEY=VALUE` may follow."""
TOKEN_VARIABLE = "INTERTIE_PILOT_TOKEN"  # noqa: S105 - the name of a variable
"""Passes the one-use token. `INTERTIE_PILOT_TOKEN_FILE` may name a file instead."""
MAX_QUEUE_WAIT_MS = 14 * DAY_MS
"""How long a pilot may wait in its cluster's queue. Its token is valid for that long."""
DEFAULT_DISK = 20 << 30
MODEL_CACHE = 40 << 30
"""A pilot's cache may grow to this size on a free disk: a 7B model (15 GB) and its image."""


def is_pilot(node_id: str) -> bool:
    """Return whether a node is a pilot."""
    return node_id.startswith(PILOT_PREFIX)


class PilotLaunch(Value, frozen=True, kw_only=True):
    """What a provider tells a pilot, apart from its token. Sizes are in bytes.

    Attributes:
        name: The node ID, for which the token was issued.
        endpoint: host:port of the region's enrollment listener.
        wall_time_ms: The time limit of the job from its start, or 0 for none.
        grace_ms: The time between SIGTERM and SIGKILL in the other scheduler.
        idle_ms: The pilot exits after this time without a run.
        cpu: The allocated CPU in thousandths of a core, or 0 to detect it.
        memory: The allocated memory, or 0 to detect it.
        disk: The scratch space for tasks, or 0 for `DEFAULT_DISK`. Caches take more.
        devices: The number of allocated accelerators.
        scratch: The directory in which the pilot creates its own. Empty means `TMPDIR`.
    """

    name: str
    endpoint: str
    wall_time_ms: int = 0
    grace_ms: int = 30_000
    idle_ms: int = 300_000
    cpu: int = 0
    memory: int = 0
    disk: int = 0
    devices: int = 0
    scratch: str = ""

    def environment(self) -> dict[str, str]:
        """Return the pilot's environment variables. They contain no secret."""
        values = {
            "NAME": self.name,
            "ENDPOINT": self.endpoint,
            "WALL_TIME": f"{self.wall_time_ms}ms",
            "GRACE": f"{self.grace_ms}ms",
            "IDLE": f"{self.idle_ms}ms",
            "CPU": f"{self.cpu / 1000:.3f}",
            "MEMORY": str(self.memory),
            "DEVICES": str(self.devices),
            "DISK": str(self.disk),
            "SCRATCH": self.scratch,
        }
        return {f"INTERTIE_PILOT_{name}": value for name, value in values.items() if value}


class PilotStatus(Value, frozen=True, kw_only=True):
    """What a pilot reports in its hello, and again when it starts to leave.

    Any other node sends it too when it starts to shut down, but never in its hello.

    Attributes:
        remaining_ms: The time until it must leave, or 0 if it has no time limit.
        leaving: Why it is leaving, or empty.
        notice_ms: The time that its tasks have to save their work when it leaves.
        is_planned: Whether it leaves at its wall time, so that no other job waits for it.
    """

    remaining_ms: int = 0
    is_planned: bool = False
    leaving: str = ""
    notice_ms: int = 0


class PilotRecord(Value, frozen=True, kw_only=True):
    """The region's stored row of a pilot, from its first hello. Times are UTC milliseconds.

    Attributes:
        incarnation: The only agent process that may use the pilot's identity.
        joined_ms: When it first connected.
        end_ms: When it must leave, or 0.
        is_sandboxed: Whether it is trusted to isolate its tasks. If not, it serves one project.
        project: That project: its provider's, or else that of its first run.
        leaving: Why it takes no more runs, or empty.
        ended_ms: When it was removed from the pool, or 0. The row is kept until its certificate
            has expired.
    """

    node: str
    incarnation: str
    joined_ms: int = 0
    end_ms: int = 0
    is_sandboxed: bool = False
    project: str = ""
    leaving: str = ""
    ended_ms: int = 0

    @property
    def midpoint_ms(self) -> int:
        """When half of its time is over, or 0 if it has no time limit."""
        return self.end_ms and (self.joined_ms + self.end_ms) // 2
