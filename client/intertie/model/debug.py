"""Values of debug sessions. debug_service.proto documents every field."""

from enum import StrEnum

from intertie.base.values import Value
from intertie.errors import IntertieError, Reason, error

WORKER_SOCKET = ".intertie-worker.sock"
"""The Unix socket of a function worker, in the scratch directory of its run."""
SSH_USER = "intertie"
MAX_CONNECTIONS_PER_RUN = 256
TUNNEL_CHUNK_BYTES = 1 << 20
HISTORY_INTERVAL_MS = 15_000
HISTORY_SAMPLES = 480
"""How many samples of its usage a node keeps for each running rank."""


class SessionKind(StrEnum):
    """The fields of `DebugStart.kind`."""

    STATS = "stats"
    HISTORY = "history"
    SAVE = "save"
    EXEC = "exec"
    WORKER = "worker"
    PORT = "port"
    SSH = "ssh"
    UPLOAD = "upload"
    DOWNLOAD = "download"
    LINK = "link"
    CALL = "call"


ENTERING_KINDS = frozenset(
    {SessionKind.EXEC, SessionKind.PORT, SessionKind.SSH, SessionKind.UPLOAD, SessionKind.DOWNLOAD}
)
"""They let a user into a sandbox, so they are audited and need the region's `allow_exec`."""
RUN_KINDS = frozenset({SessionKind.LINK, SessionKind.CALL})
"""Runs open these, with OpenLink."""
USER_KINDS = frozenset(SessionKind) - RUN_KINDS


class DialBack(Value, frozen=True, kw_only=True):
    """Asks a peer to call DebugService.DialBack with this ID, or to cancel that call."""

    tunnel: int
    cancel: bool = False


class DeviceStats(Value, frozen=True, kw_only=True):
    """Usage of one accelerator. A value is None if the node cannot measure it."""

    index: int
    model: str
    utilization_percent: int | None = None
    memory_bytes: int | None = None
    memory_total_bytes: int = 0
    temperature_c: int | None = None
    power_mw: int | None = None
    error: str = ""


class UseKind(StrEnum):
    """What keeps a workspace from being idle."""

    START = "START"
    SESSION = "SESSION"
    TERMINAL = "TERMINAL"
    CONNECTION = "CONNECTION"
    CPU = "CPU"
    DEVICE = "DEVICE"
    FILES = "FILES"
    OUTPUT = "OUTPUT"


class RankStats(Value, frozen=True, kw_only=True):
    """Current resource usage of one rank. A value is None if the node cannot measure it."""

    rank: int
    node: str = ""
    cpu_millis: int | None = None
    cpu_limit_millis: int = 0
    memory_bytes: int | None = None
    memory_limit_bytes: int = 0
    disk_bytes: int | None = None
    pids: int | None = None
    output_age_ms: int | None = None
    devices: tuple[DeviceStats, ...] = ()
    error: str = ""
    measured_ms: int = 0
    oom_kills: int = 0
    last_use: UseKind | None = None
    idle_ms: int = 0


def not_running_error(task: str, state: str) -> IntertieError:
    """Return the error for a debug session with a task that has no process."""
    return error(
        Reason.WRONG_STATE,
        f"{task} is not running: it is {state}.",
        remedy="This works only while the task runs. See `intertie task show` and `task logs`.",
    )
