"""The runtime state machine: events in, commits out, effects released after the commit.

It does no I/O. The host (`CommitLoop` in a service, virtual time in the simulator) owns the clock
and the store, and calls it like etcd raft's Ready and Advance:

    runtime.push(event)                    # at any time, also during a commit
    names = runtime.begin_batch()          # request_ids to look up in the store
    commits = runtime.decide(claims, now)  # run the core; returns what to commit
    released = runtime.on_committed()      # on success: effects and log entries
    replies = runtime.on_commit_failed()   # on failure or unknown outcome

The host may decide the next batch during a commit, which helps when a full batch is queued
(`is_full`). Batches commit in order. If one fails, all later batches are discarded too.

Guarantees:
- An effect is released only after the commit that it depends on is durable.
- Readers see only committed state.
- After a failed or unconfirmed commit, the core is discarded, because it may be ahead of the store.
- A request_id is reserved in the same commit as the request's changes. Repeating it with the same
  payload returns the first result. Another payload fails with REQUEST_ID_REUSED.
- Each shard numbers its log entries 1, 2, 3 ... in commit order.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol, cast

from intertie.base.interfaces import Now
from intertie.base.values import Value
from intertie.errors import REUSED_ID_REMEDY, IntertieError, Reason, error
from serverlib.model.store import NameClaim, ShardCommit, ShardHead
from serverlib.runtime.batch import Batch
from serverlib.runtime.batch import LogEntry as LogEntry
from serverlib.runtime.bulkhead import BatchFailedError, CoreBulkhead, request_failed_error
from serverlib.runtime.effects import (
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
from serverlib.runtime.view import CommittedView, IndexFunction

# Checked for every effect. A set lookup is much faster than isinstance with several classes.
_DURABLE = frozenset({Write, Erase, Record, Reserve, CheckOwnership})


class Core[EventT = Any, ExternalT = Any](Protocol):
    """The pure decision logic of a service.

    `EventT` is the union of its events, besides `Tick`. `ExternalT` is the union of its effects,
    except durable ones and replies.
    """

    @property
    def deadline(self) -> int | None:
        """The `boot_ns` at which the next Tick is due, or None if no timer is set."""
        ...

    def handle(
        self, event: EventT | Tick, now: Now
    ) -> Sequence[Durable | Reply | Fail | ExternalT]:
        """Apply one event and return its effects. No other method changes state."""
        ...


class LoadedRow(Value, frozen=True):
    """A decoded row, read from the store to build a core."""

    kind: str
    key: str
    value: object


class Released[ExternalT = Any](Value, frozen=True, gc=True):
    """The output of a durable commit: effects in event order, and the new log entries."""

    effects: Sequence[Reply | Fail | ExternalT]
    logged: Sequence[LogEntry]


class _Decided(Value, frozen=True, gc=True):
    """A batch that waits for its commit, with the effects to release afterwards."""

    batch: Batch
    effects: Sequence[object]
    writers: Sequence[object]
    """The events with durable effects. None stands for a replacement."""


class Runtime[EventT = Any, ExternalT = Any]:
    """Batches events for one core and holds back its effects until they are committed.

    Args:
        make_core: Builds a core from the stored rows.
        encode: Serializes the value of a row or log entry.
        hidden_kinds: Row kinds that are stored but left out of `view`, such as finished tasks.
        indexes: The index function of each row kind that `view` can search.
        max_batch: Maximum number of events in a batch.
        bulkhead: Replaces events that have failed before. Without one, as in the simulator, every
            error of the core propagates unchanged.
    """

    def __init__(
        self,
        make_core: Callable[[Iterable[LoadedRow], Now], Core[EventT, ExternalT]],
        encode: Callable[[object], bytes],
        *,
        hidden_kinds: frozenset[str] = frozenset(),
        indexes: Mapping[str, IndexFunction] | None = None,
        max_batch: int = 500,
        bulkhead: CoreBulkhead | None = None,
    ) -> None:
        self.bulkhead = bulkhead
        self._indexes = indexes or {}
        self.view = CommittedView(self._indexes)
        self._make_core = make_core
        self._encode = encode
        self._hidden_kinds = hidden_kinds
        self._max_batch = max_batch
        self._queue: list[tuple[EventT | Tick, Request | None, Any]] = []
        self._events: list[tuple[EventT | Tick, Request | None, Any]] = []
        self._uncommitted: Sequence[Batch] = ()
        self._decided: deque[_Decided] = deque()
        self._core: Core[EventT, ExternalT] | None = None
        self._deadline: int | None = None
        self._heads: dict[int, ShardHead] = {}
        self._unanswered: dict[int, None] = {}
        self._is_tick_queued = False

    @property
    def core(self) -> Core[EventT, ExternalT] | None:
        """The current core, or None until loaded. It may hold uncommitted state."""
        return self._core

    @property
    def deadline(self) -> int | None:
        """The `boot_ns` at which the next Tick is due. Updated after each batch."""
        return self._deadline

    @property
    def backlog(self) -> int:
        """The number of queued events."""
        return len(self._queue)

    @property
    def is_full(self) -> bool:
        """Whether enough events are queued to fill a batch."""
        return len(self._queue) >= self._max_batch

    def load(self, heads: Iterable[ShardHead], rows: Iterable[LoadedRow], now: Now) -> None:
        """Build a new core from the stored rows and the heads of the newly acquired shards.

        This may run in another thread while events are pushed and the view is read. The new core
        and view become visible only when both are complete.
        """
        assert not self._events, "load during a batch"
        assert not self._decided, "load during a commit"
        loaded = list(rows)
        view = CommittedView(self._indexes)
        for row in loaded:
            if row.kind not in self._hidden_kinds:
                view.put(row.kind, row.key, row.value)
        core = self._make_core(loaded, now)
        self._heads = {head.shard: head for head in heads}
        self._deadline = core.deadline
        self.view, self._core = view, core

    def push(
        self, event: EventT | Tick, request: Request | None = None, payer: object = None
    ) -> None:
        """Queue an event. `payer` is passed to the `on_payer` of `decide`."""
        self._queue.append((event, request, payer))

    def tick(self, now: Now) -> None:
        """Queue a Tick if the core's deadline has passed and no Tick is queued.

        The Tick goes to the end of the queue, so a lease cannot expire while its renewal is queued.
        """
        deadline = self._deadline
        if deadline is not None and deadline <= now.boot_ns and not self._is_tick_queued:
            self._is_tick_queued = True
            self._queue.append((Tick(), None, None))

    def begin_batch(self, *, single: bool = False) -> Sequence[tuple[str, str]] | None:
        """Start a batch. Return the (space, name) claims to look up, or None if idle."""
        assert not self._events, "begin_batch during a batch"
        if self._core is None or not self._queue:
            return None
        limit = 1 if single else self._max_batch
        unanswered = self._unanswered
        self._events, self._queue = self._queue[:limit], self._queue[limit:]
        names: dict[tuple[str, str], None] = {}
        for event, request, _ in self._events:
            if request is not None:
                names[request.space, request.name] = None
            if correlation_id := correlation_id_of(event, request):
                unanswered[correlation_id] = None
            elif type(event) is Tick:
                self._is_tick_queued = False
        # The lookup may run before these batches commit, so `decide` checks their claims too.
        if self._decided:
            self._uncommitted = [decided.batch for decided in self._decided]
        return list(names)

    def decide(
        self,
        claims: Mapping[tuple[str, str], NameClaim],
        now: Now,
        on_payer: Callable[[Any], None] = lambda _: None,
        is_overdue: Callable[[], bool] = lambda: False,
    ) -> Sequence[ShardCommit]:
        """Run the core over the batch and return the commits to write.

        If the result is empty, call `on_committed` immediately. A request that repeats an earlier
        one in the same batch is treated as a replay; both replies are released by the same commit.
        `on_payer` is called whenever the work that follows is for another payer, or for none.
        Once `is_overdue` returns true, the batch ends before the next event that has a payer. The
        rest returns to the front of the queue.

        Raises:
            BatchFailedError: With a bulkhead, for any error. Call `on_commit_failed` next.
        """
        assert self._events, "decide without begin_batch"
        assert self._core is not None, "decide without a core"
        batch = Batch(self._heads, self._encode, now.utc_ms)
        effects: list[object] = []
        writers: list[object] = []
        suspects: Sequence[object] = ()
        current_payer = None
        for earlier in self._uncommitted:
            claims = {**claims, **earlier.claimed}
        try:
            for position, (event, request, payer) in enumerate(self._events):
                if position and payer is not None and is_overdue():
                    self._requeue(self._events[position:])
                    break
                if payer is not current_payer:
                    current_payer = payer
                    on_payer(payer)
                if request is not None:
                    name = (request.space, request.name)
                    claim = claims.get(name) or batch.claimed.get(name)
                    if claim is not None:
                        effects.append(_replay(request, claim))
                        continue
                is_blocked = self.bulkhead is not None and self.bulkhead.blocks(event, now)
                suspects = (None if is_blocked else event,)
                handle = self._handle_blocked if is_blocked else self._core.handle
                if _collect(handle(event, now), batch, effects):
                    writers += suspects
            on_payer(None)
            suspects = writers
            commits = batch.commits() if batch.is_durable else ()
        except Exception as exc:
            if self.bulkhead is None:
                raise
            raise BatchFailedError(suspects) from exc
        self._deadline = self._core.deadline
        if commits:
            self._heads |= {head.shard: head for head in batch.heads_after()}
        self._decided.append(_Decided(batch, effects, writers))
        self._events, self._uncommitted = [], ()
        return commits

    def _requeue(self, events: Sequence[tuple[EventT | Tick, Request | None, Any]]) -> None:
        self._queue[:0] = events
        for event, request, _ in events:
            self._unanswered.pop(correlation_id_of(event, request), None)
            self._is_tick_queued |= type(event) is Tick

    def _handle_blocked(self, event: EventT | Tick, now: Now) -> Sequence[object]:
        assert self.bulkhead is not None, "only a bulkhead blocks events"
        assert self._core is not None, "decide without a core"
        if correlation_id := correlation_id_of(event):
            return [Fail(correlation_id, request_failed_error())]
        replacement = self.bulkhead.replacement_for(event)
        return () if replacement is None else self._core.handle(cast("EventT", replacement), now)

    @property
    def writers(self) -> Sequence[object]:
        """The events whose changes the oldest decided batch stores."""
        return self._decided[0].writers

    def on_committed(self) -> Released[ExternalT]:
        """Mark the oldest decided batch as durable, update the view and return its effects."""
        assert self._decided, "on_committed without decide"
        decided = self._decided.popleft()
        batch, effects = decided.batch, decided.effects
        for row in batch.rows:
            if type(row) is not Write:
                self.view.drop(row.kind, row.key)
            elif row.kind not in self._hidden_kinds:
                self.view.put(row.kind, row.key, row.value)
        if self._unanswered:
            for effect in effects:
                if type(effect) is Reply or type(effect) is Fail:
                    self._unanswered.pop(effect.correlation_id, None)
        return Released(cast("Sequence[Reply | Fail | ExternalT]", effects), batch.logged)

    def on_commit_failed(self) -> Sequence[Fail]:
        """Discard the core and all uncommitted batches. The host must call `load` next.

        Messages from peers in those batches are dropped. Peers recover as they do from packet loss,
        by resending and by exchanging run inventories.

        Returns:
            An error for every caller that the discarded core had not yet answered, including
            callers from earlier batches.
        """
        assert self._events or self._decided, "on_commit_failed without begin_batch"
        self._core = self._deadline = None
        fails = [
            Fail(correlation_id, commit_unconfirmed_error()) for correlation_id in self._unanswered
        ]
        self._unanswered.clear()
        self._events, self._uncommitted = [], ()
        self._decided.clear()
        return fails

    def reject_queued(self) -> Sequence[Fail]:
        """Fail all queued calls while no core is loaded. Other events stay in the queue."""
        waiting = [(e, r) for e, r, _ in self._queue if correlation_id_of(e, r)]
        self._queue = [(e, r, payer) for e, r, payer in self._queue if not correlation_id_of(e, r)]
        return [
            Fail(correlation_id_of(event, request), commit_unconfirmed_error())
            for event, request in waiting
        ]


def _collect(produced: Iterable[object], batch: Batch, released: list[object]) -> bool:
    """Sort the effects of one event. Return whether any of them is durable."""
    is_durable = False
    for effect in produced:
        if type(effect) in _DURABLE:
            batch.add(effect)  # type: ignore[arg-type] # it is one of them
            is_durable = True
        else:
            released.append(effect)
    return is_durable


def correlation_id_of(event: object, request: Request | None = None) -> int:
    """Return the correlation ID of the caller that waits for this event, or 0 if none does."""
    if request is not None:
        return request.correlation_id
    correlation_id = getattr(event, "correlation_id", 0)
    assert isinstance(correlation_id, int)
    return correlation_id


def _replay(request: Request, claim: NameClaim) -> Reply | Fail:
    if claim.digest == request.digest:
        return Reply(request.correlation_id, Replayed(claim.result))
    return Fail(request.correlation_id, request_id_reused(request.name, claim.result))


def request_id_reused(request_id: str, result: str = "") -> IntertieError:
    """Return the error for a request ID that an earlier, different request has used."""
    message = f"request_id {request_id} was already used with a different payload."
    if result:
        message += f" Its result was {result}."
    return error(
        Reason.REQUEST_ID_REUSED,
        message,
        remedy=REUSED_ID_REMEDY,
        metadata={"request_id": request_id, "result": result},
    )


def commit_unconfirmed_error() -> IntertieError:
    """Return the error for a call whose commit may or may not be durable."""
    return error(
        Reason.STORE_UNAVAILABLE,
        "The store did not confirm the change.",
        remedy="Retry with the same request_id; the change is applied at most once.",
        retry_after_ms=1_000,
    )
