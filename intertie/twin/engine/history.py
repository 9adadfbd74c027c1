"""What happened in a world, in order: the only thing that checkers see.

Each entry is what a process outside of the simulator can record as well: what a store committed,
which processes lived when, what a client was answered, what was sent. So the same checkers can read
the history of real processes. `at_ms` is one clock for the whole history: true time here, the clock
of whoever records there.
"""

from collections.abc import Mapping, Sequence

from intertie.model.pool import NodeCapability
from intertie.model.task import Task
from intertie.model.token import Token
from intertie.values import Value, field


class Joined(Value, frozen=True):
    """A node and what it has; `site` is the jurisdiction path where it stands."""

    at_ms: int
    region: str
    node: str
    site: str
    capability: NodeCapability


class Promised(Value, frozen=True):
    """A client was told that this task is accepted, under this request_id."""

    at_ms: int
    task: str
    request_id: str


class Committed(Value, frozen=True):
    """One commit of a store: rows as (kind, key, value), None = erased; and the log entries."""

    at_ms: int
    store: str
    rows: Sequence[tuple[str, str, object]]
    events: Sequence[object]


class PutBack(Value, frozen=True):
    """A host's store is an older copy now; `rows`: those that differ, as in `Committed`."""

    at_ms: int
    host: str
    rows: Sequence[tuple[str, str, object]]

    @property
    def as_commit(self) -> Committed:
        """The commit that would leave the same rows."""
        return Committed(self.at_ms, self.host, self.rows, ())

    @property
    def tasks(self) -> list[Task]:
        """The tasks that are as they were before."""
        return [value for _, _, value in self.rows if isinstance(value, Task)]


class Owned(Value, frozen=True):
    """What became of a shard that several processes share.

    `what` is taken, written, or refused to; `epoch` is the one of `process`, which names one life.
    """

    at_ms: int
    what: str
    shard: int
    epoch: int
    process: str


class Sent(Value, frozen=True):
    """A message left a process."""

    at_ms: int
    source: str
    target: str
    message: object


class Lived(Value, frozen=True, kw_only=True):
    """A process of a task began, ended, froze with its host, or went on.

    `what` is begin, end, freeze, thaw, or unkillable (a kill that nobody could verify: C3 broke).
    `until_ms`: for a `move` run, until when its lease lets it live, in `at_ms` time; 0 = for ever.
    """

    at_ms: int
    what: str
    region: str
    node: str
    task: str
    token: Token
    is_move: bool = False
    until_ms: int = 0
    cpu: int = 0
    memory: int = 0
    devices: tuple[int, ...] = ()
    rank: int = 0


class Faulted(Value, frozen=True, kw_only=True):
    """A fault was injected (`is_over`: it ended)."""

    at_ms: int
    kind: str
    target: str = ""
    detail: Mapping[str, object] = field(default_factory=dict)
    is_over: bool = False


class Healed(Value, frozen=True):
    """From here on the core of the federation, these regions and nodes, has no faults."""

    at_ms: int
    regions: frozenset[str]
    nodes: frozenset[str]


class Guarded(Value, frozen=True):
    """A host's guard against mass expiry froze what would be given elsewhere, or let go."""

    at_ms: int
    host: str
    is_frozen: bool


class Broke(Value, frozen=True):
    """A process of ours met a fault of its own: an assertion, or an error that nobody expects."""

    at_ms: int
    host: str
    fault: str


Entry = (
    Joined
    | Promised
    | Committed
    | PutBack
    | Owned
    | Sent
    | Lived
    | Faulted
    | Healed
    | Guarded
    | Broke
)
