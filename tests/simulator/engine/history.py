"""History entries, which are the only input of the checkers.

Entries describe only what can also be observed outside the simulator: commits, process lifetimes,
stored files, client responses and sent messages. The same checkers can therefore verify real
processes.

All `at_ms` values of a history come from one clock: the true time in the simulator, or the
recorder's clock for real processes.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from intertie.base.values import Value, field
from intertie.model.pool import NodeCapability
from intertie.model.stored_items import ItemKind
from intertie.model.task import Task
from intertie.model.token import Token


class NodeJoined(Value, frozen=True):
    """A node joined the cluster. `site` is its jurisdiction path."""

    at_ms: int
    region: str
    node: str
    site: str
    capability: NodeCapability


class TaskAcknowledged(Value, frozen=True):
    """A client received the acknowledgement that its request created this task."""

    at_ms: int
    task: str
    request_id: str


class Committed(Value, frozen=True):
    """A store committed rows and log events. A row is (kind, key, value); None means deleted."""

    at_ms: int
    store: str
    rows: Sequence[tuple[str, str, object]]
    events: Sequence[object]


class StoreRestored(Value, frozen=True):
    """A store was restored from a backup. `rows` are the changed rows, as in `Committed`."""

    at_ms: int
    host: str
    rows: Sequence[tuple[str, str, object]]

    @property
    def as_commit(self) -> Committed:
        """A commit with the same effect on the rows."""
        return Committed(self.at_ms, self.host, self.rows, ())

    @property
    def tasks(self) -> list[Task]:
        """The tasks that were reset to their state in the backup."""
        return [value for _, _, value in self.rows if isinstance(value, Task)]

    def lacks(self, name: str) -> bool:
        """Return whether the backup predates a task. An array creates such members again."""
        id_ = name.rpartition("/")[2]
        return {value is None for _, key, value in self.rows if key == id_} == {True}


class ShardAccessed(Value, frozen=True):
    """A replica accessed a shard of the shared database.

    `kind` is "acquired", "written" or "fenced". `process` identifies one incarnation of the
    replica, and `epoch` is the shard epoch that it used.
    """

    at_ms: int
    kind: str
    shard: int
    epoch: int
    process: str


class MessageSent(Value, frozen=True):
    """A process sent a message."""

    at_ms: int
    source: str
    target: str
    message: object


class MessageRefused(Value, frozen=True):
    """A region's edge refused to send a message, because it names another federation's things."""

    at_ms: int
    region: str
    message: object
    reason: str


class ProcessEvent(Value, frozen=True, kw_only=True):
    """The state of a task's process changed.

    `kind` is "start", "end", "suspend", "resume" or "unkillable" (a kill had no effect, which
    breaks assumption C3). `until_ms` is the lease deadline of a `move` run on the history's clock,
    or 0 if the run has no deadline. `step` is the newest checkpoint that the process has restored
    or written.
    """

    at_ms: int
    kind: str
    region: str
    node: str
    task: str
    token: Token
    is_move: bool = False
    has_home_lease: bool = False
    until_ms: int = 0
    cpu: int = 0
    memory: int = 0
    devices: tuple[int, ...] = ()
    device_share: int = 0
    rank: int = 0
    has_checkpoint: bool = False
    step: int = 0


class ItemName(NamedTuple):
    """Identifies stored data within its task. `run` is set only for results."""

    kind: ItemKind
    run: int
    digests: tuple[str, ...]

    def __str__(self) -> str:
        short = "+".join(digest.lstrip("0") for digest in self.digests)
        return f"{self.kind} {short or self.run}"


class FilesChanged(Value, frozen=True):
    """A region's store now has exactly these intact items of a task."""

    at_ms: int
    region: str
    task: str
    items: frozenset[ItemName]


class ItemLost(Value, frozen=True):
    """An item in a region's store was damaged, or else dropped for space."""

    at_ms: int
    region: str
    task: str
    item: ItemName
    is_damaged: bool


class TasksListed(Value, frozen=True):
    """A client read all tasks, drains and regions from the API.

    `handovers` has the leaving regions that have no runs left, each with the problem that it shows.
    """

    at_ms: int
    tasks: Sequence[Task]
    handovers: Mapping[str, str]
    connected: frozenset[str]


class FaultEvent(Value, frozen=True, kw_only=True):
    """An injected fault started, or ended if `is_over` is set."""

    at_ms: int
    kind: str
    target: str = ""
    detail: Mapping[str, object] = field(default_factory=dict)
    is_over: bool = False


class ClusterHealed(Value, frozen=True):
    """From now on the federation and the listed regions and nodes have no faults.

    `borrowed` are the regions that belong to another federation.
    """

    at_ms: int
    regions: frozenset[str]
    nodes: frozenset[str]
    borrowed: frozenset[str] = frozenset()


class TaskStartable(Value, frozen=True):
    """The last obstacle to the start of a pending task has gone, through `cause`."""

    at_ms: int
    task: str
    within_ms: int
    cause: str


class BreakerEvent(Value, frozen=True):
    """A mass-expiry circuit breaker opened, which pauses rescheduling, or closed."""

    at_ms: int
    host: str
    is_open: bool


class InternalError(Value, frozen=True):
    """A service failed an assertion or raised an unexpected exception."""

    at_ms: int
    host: str
    error: str


class OfSecondLab(Value, frozen=True):
    """Marks an entry of the second federation in a trace, because both use the same names."""

    at_ms: int
    entry: "Entry"


Entry = (
    NodeJoined
    | TaskAcknowledged
    | Committed
    | StoreRestored
    | ShardAccessed
    | MessageSent
    | MessageRefused
    | ProcessEvent
    | FilesChanged
    | ItemLost
    | TasksListed
    | FaultEvent
    | ClusterHealed
    | TaskStartable
    | BreakerEvent
    | InternalError
    | OfSecondLab
)
