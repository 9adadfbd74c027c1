"""The drive: from events to durable commits to released effects, as a machine without I/O.

The host (asyncio in a service, virtual time in the simulator) owns time and the store and turns the
crank, as with etcd raft's Ready and Advance:

    drive.push(event)                      any time, also while a commit runs
    names  = drive.take()                  begin a batch; which request_ids to look up in the store
    commit = drive.decide(found, now)      run the core over the batch; what to make durable
    done   = drive.committed()             the commit is durable: released effects, log entries
    lost   = drive.failed()                it failed, or nobody knows: core and batch are discarded

While a commit runs the next batch may be taken and decided, which is worth it when a full one waits
(`is_full`): then the core is at work while the disk is. Commits are made in the order of their
batches, and if one fails all that was decided after it is discarded too.

Rules kept here, once, for all services:
- nothing leaves before the commit that it rests on is durable;
- reads see only the committed view;
- after a failed or unknown commit the core is discarded, because it may hold what the store does
  not;
- a request_id is looked up before its event is handled and reserved in the commit of its effect:
  same payload = the first answer again, other payload = REQUEST_ID_REUSED;
- each shard numbers its log entries 1, 2, 3 ... in commit order.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Generic, Protocol, cast

from typing_extensions import TypeVar

from intertie.errors import IntertieError, Reason, error
from intertie.ports import Claim, Now, ShardCommit, ShardHead
from intertie.runtime.batch import Batch
from intertie.runtime.batch import LogEntry as LogEntry
from intertie.runtime.effects import (
    CheckOwnership,
    Durable,
    Erase,
    Fail,
    Record,
    Replayed,
    Reply,
    Request,
    Reserve,
    Tick,
    Write,
)
from intertie.runtime.view import View
from intertie.values import Value

# Asked of each effect: to find that a value is of none of several classes takes isinstance long.
_DURABLE = frozenset({Write, Erase, Record, Reserve, CheckOwnership})


EventT = TypeVar("EventT", default=Any)
"""The union of a domain's events. Every core also handles `Tick`."""
ExternalT = TypeVar("ExternalT", default=Any)
"""The union of a domain's external effects: all effects except durable ones and replies."""
_EventT_contra = TypeVar("_EventT_contra", contravariant=True, default=Any)
_ExternalT_co = TypeVar("_ExternalT_co", covariant=True, default=Any)


class Core(Protocol[_EventT_contra, _ExternalT_co]):
    """The domain of a service."""

    @property
    def deadline(self) -> int | None:
        """The boot_ns at which a Tick is due, None if no timer runs."""
        ...

    def handle(
        self, event: _EventT_contra | Tick, now: Now
    ) -> Sequence[Durable | Reply | Fail | _ExternalT_co]:
        """Apply one event and say what follows. The only mutator."""
        ...


class LoadedRow(Value, frozen=True):
    """A committed value as read from the store when a core is made."""

    kind: str
    key: str
    value: object


class Released(Value, Generic[ExternalT], frozen=True, gc=True):
    """What may leave now: effects in the order of their events, and the new log entries."""

    effects: Sequence[Reply | Fail | ExternalT]
    logged: Sequence[LogEntry]


class _Decided(Value, frozen=True, gc=True):
    """A batch that is not known to be durable, and what leaves when it is."""

    batch: Batch
    effects: Sequence[object]


class Runtime(Generic[EventT, ExternalT]):
    """See the module's text. One instance per core and process life."""

    def __init__(
        self,
        make_core: Callable[[Iterable[LoadedRow], Now], Core[EventT, ExternalT]],
        encode: Callable[[object], bytes],
        *,
        hidden_kinds: frozenset[str] = frozenset(),
        max_batch: int = 500,
    ) -> None:
        """`hidden_kinds` kinds are written but not kept in the view (final states, for instance)."""
        self.view = View()
        self._make_core = make_core
        self._encode = encode
        self._unseen = hidden_kinds
        self._max_batch = max_batch
        self._queue: list[tuple[EventT | Tick, Request | None]] = []
        self._events: list[tuple[EventT | Tick, Request | None]] = []
        self._earlier: Sequence[Batch] = ()
        self._decided: deque[_Decided] = deque()
        self._core: Core[EventT, ExternalT] | None = None
        self._deadline: int | None = None
        self._heads: dict[int, ShardHead] = {}
        self._owed: dict[int, None] = {}
        self._is_tick_queued = False

    @property
    def core(self) -> Core[EventT, ExternalT] | None:
        """The present core, None until loaded. For the host's timers only."""
        return self._core

    @property
    def deadline(self) -> int | None:
        """When the core wants a Tick, as boot_ns. Asked of it when it has handled a batch."""
        return self._deadline

    @property
    def backlog(self) -> int:
        """Events that wait for a batch."""
        return len(self._queue)

    @property
    def is_full(self) -> bool:
        """Whether so many events wait that the next batch will grow no more."""
        return len(self._queue) >= self._max_batch

    def load(self, heads: Iterable[ShardHead], rows: Iterable[LoadedRow], now: Now) -> None:
        """Make a fresh core from what the store holds; `heads` are as just acquired.

        May run in a thread of its own, while others push events and read the view: they see the
        new core and its view when both are whole.
        """
        assert not self._events, "load during a batch"
        assert not self._decided, "load during a commit"
        loaded = list(rows)
        view = View()
        for row in loaded:
            if row.kind not in self._unseen:
                view.put(row.kind, row.key, row.value)
        core = self._make_core(loaded, now)
        self._heads = {head.shard: head for head in heads}
        self._deadline = core.deadline
        self.view, self._core = view, core

    def push(self, event: EventT | Tick, request: Request | None = None) -> None:
        """Queue an event."""
        self._queue.append((event, request))

    def tick(self, now: Now) -> None:
        """Queue a Tick if the core's deadline is reached and no Tick waits.

        It stands behind what came before it, so that no lease runs out over a renewal that waits
        in the queue.
        """
        deadline = self._deadline
        if deadline is not None and deadline <= now.boot_ns and not self._is_tick_queued:
            self._is_tick_queued = True
            self._queue.append((Tick(), None))

    def begin_batch(self) -> Sequence[tuple[str, str]] | None:
        """Begin a batch. Returns the (space, name) pairs to look up; None = nothing to do."""
        assert not self._events, "take during a batch"
        if self._core is None or not self._queue:
            return None
        most, owed = self._max_batch, self._owed
        self._events, self._queue = self._queue[:most], self._queue[most:]
        names: dict[tuple[str, str], None] = {}
        for event, request in self._events:
            if request is not None:
                names[request.space, request.name] = None
            if correlation_id := _correlation_id(event, request):
                owed[correlation_id] = None
            elif type(event) is Tick:
                self._is_tick_queued = False
        # The store may be asked for the names before these are in it, and say so when they are.
        if self._decided:
            self._earlier = [turn.batch for turn in self._decided]
        return list(names)

    def decide(self, found: Mapping[tuple[str, str], Claim], now: Now) -> Sequence[ShardCommit]:
        """Run the core over the batch. Returns what to commit; empty = call `on_committed` at once.

        A name that an event of this batch has just reserved counts as found: the answer to its
        replay is released with the commit that makes it true.
        """
        assert self._events, "decide without take"
        assert self._core is not None, "decide without a core"
        batch = Batch(self._heads, self._encode, now.utc_ms)
        effects: list[object] = []
        handle, add, release = self._core.handle, batch.add, effects.append
        for earlier in self._earlier:
            found = {**found, **earlier.claimed}
        for event, request in self._events:
            if request is not None:
                name = (request.space, request.name)
                claim = found.get(name) or batch.claimed.get(name)
                if claim is not None:
                    release(_replay(request, claim))
                    continue
            for effect in handle(event, now):
                if type(effect) in _DURABLE:
                    add(effect)  # type: ignore[arg-type] # it is one of them
                else:
                    release(effect)
        self._deadline = self._core.deadline
        commits: Sequence[ShardCommit] = ()
        if batch.is_durable:
            commits = batch.commits()
            self._heads |= {head.shard: head for head in batch.heads_after()}
        self._decided.append(_Decided(batch, effects))
        self._events, self._earlier = [], ()
        return commits

    def on_committed(self) -> Released[ExternalT]:
        """The first commit of those decided is durable: update the view, and let the effects go."""
        assert self._decided, "committed without decide"
        turn = self._decided.popleft()
        batch, effects = turn.batch, turn.effects
        for row in batch.rows:
            if type(row) is not Write:
                self.view.drop(row.kind, row.key)
            elif row.kind not in self._unseen:
                self.view.put(row.kind, row.key, row.value)
        if self._owed:
            for effect in effects:
                if type(effect) is Reply or type(effect) is Fail:
                    self._owed.pop(effect.correlation_id, None)
        return Released(cast("Sequence[Reply | Fail | ExternalT]", effects), batch.logged)

    def on_commit_failed(self) -> Sequence[Fail]:
        """A commit failed or its outcome is unknown: discard core and batches; who must be told.

        `load` must follow. Told are the callers of the batch and those of earlier batches to whom
        the core still owes an answer: it dies with what it knew of them. Events without a waiter
        (messages of peers) are dropped: digests and re-sends repair them, as if the network had
        lost them.
        """
        assert self._events or self._decided, "failed without take"
        self._core = self._deadline = None
        fails = [Fail(correlation_id, commit_unconfirmed_error()) for correlation_id in self._owed]
        self._owed.clear()
        self._events, self._earlier = [], ()
        self._decided.clear()
        return fails

    def reject_queued(self) -> Sequence[Fail]:
        """Answer everybody who waits in the queue while there is no core; keep the other events."""
        waiting = [(e, r) for e, r in self._queue if _correlation_id(e, r)]
        self._queue = [(e, r) for e, r in self._queue if not _correlation_id(e, r)]
        return [
            Fail(_correlation_id(event, request), commit_unconfirmed_error())
            for event, request in waiting
        ]


def _correlation_id(event: object, request: Request | None) -> int:
    """Who waits for this event: 0 = nobody. Events of callers carry a `correlation_id`."""
    if request is not None:
        return request.correlation_id
    correlation_id = getattr(event, "correlation_id", 0)
    assert isinstance(correlation_id, int)
    return correlation_id


def _replay(request: Request, claim: Claim) -> Reply | Fail:
    if claim.digest == request.digest:
        return Reply(request.correlation_id, Replayed(claim.result))
    return Fail(
        request.correlation_id,
        error(
            Reason.REQUEST_ID_REUSED,
            f"request_id {request.name} was used with another payload.",
            remedy="Use a new UUID for a new request.",
            metadata={"request_id": request.name, "made": claim.result},
        ),
    )


def commit_unconfirmed_error() -> IntertieError:
    """The error for a caller whose commit is not known to be durable."""
    return error(
        Reason.STORE_UNAVAILABLE,
        "The store did not confirm the change.",
        remedy="Retry with the same request_id; nothing will happen twice.",
        retry_after_ms=1_000,
    )
