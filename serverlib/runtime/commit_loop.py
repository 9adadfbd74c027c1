"""The main loop of a service: batch events, commit state changes, then dispatch effects."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, cast

import structlog

from intertie.base.interfaces import Clock, FencedError, StoreUnavailableError
from intertie.errors import IntertieError, Reason, error
from serverlib.model.store import Row, ShardCommit, ShardHead, Store
from serverlib.runtime.bulkhead import BatchFailedError, Origin, request_failed_error
from serverlib.runtime.effects import Fail, Reply, Request
from serverlib.runtime.ownership import AcquireShards, ShardOwnership
from serverlib.runtime.runtime import (
    LoadedRow,
    LogEntry,
    Released,
    Runtime,
    correlation_id_of,
)
from serverlib.runtime.waiters import BatchWaiter, Waiter
from serverlib.telemetry import cpu

MAX_SLEEP_S = 1.0
"""Longest sleep between deadline checks. asyncio timers pause while the host is suspended, but the
core's deadlines do not.
"""
MAX_WAITING = 50_000
"""Maximum number of waiting callers. Further calls fail with RATE_LIMITED."""

type EventFactory[EventT = Any] = Callable[[int], EventT]
"""Builds an event from the correlation ID assigned to its caller."""

RequestKey = tuple[str, str, str]
"""Identifies an idempotent request: (space, request_id, payload digest)."""

log = structlog.get_logger(__name__)


class CommitLoop[EventT = Any, ExternalT = Any]:
    """Runs a `Runtime` against a store, on asyncio.

    The loop recovers from FencedError and StoreUnavailableError by reloading the core. Any other
    exception is a bug. Unless the runtime's bulkhead contains it, the loop stops, all waiting calls
    fail, and `wait_stopped` raises it.

    Args:
        runtime: The runtime to run. `start` loads it.
        store: Receives the commits.
        clock: Read once per batch.
        shards: The shards to acquire.
        decoders: A decoder for each row kind that the core loads.
        release: Called after each commit, in commit order, with the external effects and the new
            log entries. The loop delivers replies to callers itself.
        before_load: Called before each core is built, so that adapters can reset state that belongs
            to the previous core.
        on_reload: Called after the core was reloaded following an unconfirmed commit.
        on_contained: Called for each bug that the bulkhead contains.
        on_replaced: Called for each input that the bulkhead replaces or drops afterwards.
        yields_to_leader: If true, stop with FencedError when another process acquires a shard. If
            false, acquire the shard again.
    """

    def __init__(
        self,
        runtime: Runtime[EventT, ExternalT],
        store: Store,
        clock: Clock,
        *,
        shards: Sequence[int],
        decoders: Mapping[str, Callable[[bytes], object]],
        release: Callable[[Sequence[ExternalT], Sequence[LogEntry]], None],
        before_load: Callable[[], None] = lambda: None,
        on_reload: Callable[[], None] = lambda: None,
        on_contained: Callable[[], None] = lambda: None,
        on_replaced: Callable[[], None] = lambda: None,
        yields_to_leader: bool = False,
    ) -> None:
        self.runtime = runtime
        self.store = store
        self._clock = clock
        self._shards = tuple(shards)
        self._decoders = decoders
        self._release = release
        self._before_load = before_load
        self._on_reload = on_reload
        self._on_contained = on_contained
        self._on_replaced = on_replaced
        self._replaced = 0
        self._taken = 0
        """How many events have left the queue for the core."""
        self._ownership = ShardOwnership(shards, yields_to_leader=yields_to_leader)
        self._wake = asyncio.Event()
        self._queue_drained = asyncio.Event()
        self._next_correlation_id = 1
        self._waiting: dict[int, Waiter | BatchWaiter] = {}
        self._task: asyncio.Task[None] | None = None
        self._stopping = False
        self._pipelined: asyncio.Task[Sequence[ShardCommit]] | None = None

    @property
    def heads(self) -> Mapping[int, ShardHead]:
        """The head of each shard at the time it was last acquired."""
        return self._ownership.heads

    @property
    def is_loaded(self) -> bool:
        """Whether a core is loaded. False while the store is unavailable."""
        return self.runtime.core is not None

    async def start(self) -> None:
        """Acquire the shards, load the core and start the loop. Raises if the first load fails."""
        await self._load()
        self._task = asyncio.create_task(self._run(), name="commit loop")

    async def stop(self) -> None:
        """Finish the current batch and fail all waiting calls. Idempotent; never raises.

        The batch finishes even if the caller is cancelled.
        """
        self._stopping = True
        self._wake.set()
        self._queue_drained.set()
        if self._task is not None:
            await asyncio.wait([self._task])
        self._fail_calls(self._waiting, _stopping)

    def post(self, event: EventT) -> None:
        """Queue an event that needs no reply."""
        self.runtime.push(event, None, cpu.payer.get())
        self._wake.set()

    async def call(
        self, build_event: EventFactory[EventT], request: RequestKey | None = None
    ) -> object:
        """Queue an event and return the core's reply.

        Args:
            build_event: Builds the event from its correlation ID.
            request: Makes the call idempotent. A repeated request returns `Replayed`.

        Raises:
            IntertieError: The core's error, or STORE_UNAVAILABLE if the commit was not confirmed.
        """
        return await self.submit(build_event, request)

    async def wait_for_backlog(self, max_events: int) -> None:
        """Wait until at most `max_events` events are queued. This is backpressure for `post`."""
        while self.runtime.backlog > max_events and not self._stopping:
            self._queue_drained.clear()
            await self._queue_drained.wait()

    async def catch_up(self) -> None:
        """Wait until the core has taken the events that are queued now."""
        target = self._taken + self.runtime.backlog
        while self._taken < target and self.runtime.backlog and not self._stopping:
            self._queue_drained.clear()
            await self._queue_drained.wait()

    def check_peer(self, peer: str) -> None:
        """Raise RATE_LIMITED if a region's or a node's messages have caused too many reloads."""
        if self.runtime.bulkhead is not None:
            self.runtime.bulkhead.check_peer(peer, self._clock.now())

    def submit(
        self, build_event: EventFactory[EventT], request: RequestKey | None = None
    ) -> asyncio.Future[object]:
        """Like `call`, but return a future. Events submitted together share one commit.

        The caller must retrieve the future's result or exception.
        """
        self._admit(1)
        waiter = Waiter()
        self._push(waiter, build_event, request)
        return waiter.future

    async def call_batch(
        self, calls: Sequence[tuple[EventFactory[EventT], RequestKey]]
    ) -> Sequence[object]:
        """Submit several events together. Return the replies in order, with errors as values."""
        if not calls:
            return ()
        self._admit(len(calls))
        waiter = BatchWaiter(self._next_correlation_id, len(calls))
        for build_event, request in calls:
            self._push(waiter, build_event, request)
        await waiter.future
        return waiter.answers

    def _admit(self, count: int) -> None:
        if self._stopping:
            raise _stopping()
        if len(self._waiting) + count > MAX_WAITING:
            raise error(
                Reason.RATE_LIMITED,
                f"{len(self._waiting)} calls are already waiting for the store.",
                remedy="Retry later.",
                retry_after_ms=1_000,
            )

    def _push(
        self,
        caller: Waiter | BatchWaiter,
        build_event: EventFactory[EventT],
        request: RequestKey | None,
    ) -> None:
        correlation_id = self._next_correlation_id
        self._next_correlation_id += 1
        self._waiting[correlation_id] = caller
        self.runtime.push(
            build_event(correlation_id),
            Request(*request, correlation_id) if request else None,
            cpu.payer.get(),
        )
        self._wake.set()

    async def wait_stopped(self) -> None:
        """Wait until the loop has stopped. Raises the exception that stopped it, if any."""
        assert self._task is not None, "not started"
        await asyncio.shield(self._task)

    async def _run(self) -> None:
        try:
            while not self._stopping:
                await self._step()
            await self._discard_pipelined()
        except FencedError as exc:
            log.warning("another process acquired the shards", error=str(exc))
            self._fail_calls(self._waiting, _not_leader_error)
            raise
        except Exception as exc:
            log.critical("unexpected error in the commit loop", error=repr(exc))
            queued = {fail.correlation_id for fail in self.runtime.reject_queued()}
            self._fail_calls(self._waiting.keys() - queued, _internal_error)
            raise
        finally:
            self._stopping = True
            with suppress(Exception):  # the first error is already being raised
                await self._discard_pipelined()
            self._queue_drained.set()
            self._fail_calls(self._waiting, _stopping)

    async def _step(self) -> None:
        if self.runtime.core is None:
            await self._reload()
            return
        if self.runtime.deadline is not None:
            self.runtime.tick(self._clock.now())
        if self.runtime.backlog or self._pipelined is not None:
            await self._process_batch()
            # Yield to other tasks: if `release` posts events, this loop may never block.
            await asyncio.sleep(0)
        else:
            await self._sleep()

    async def _process_batch(self) -> None:
        """Commit one batch. If a full batch is queued, decide it during the commit."""
        pipelined, self._pipelined = self._pipelined, None
        try:
            commits = await (pipelined or self._decide())
            if commits and self.runtime.is_full:
                self._pipelined = asyncio.create_task(self._decide())
            if commits:
                await self._commit(commits)
        except BatchFailedError as exc:
            await self._contain(exc)
            return
        except (FencedError, StoreUnavailableError) as exc:
            log.warning("commit not confirmed; reloading", error=str(exc))
            await self._discard_pipelined()
            self._deliver(self.runtime.on_commit_failed())
            self._raise_if_deposed(exc)
            return
        if commits:
            self._ownership.on_committed()
        self._dispatch(self.runtime.on_committed())

    async def _commit(self, commits: Sequence[ShardCommit]) -> None:
        try:
            await self.store.commit(commits)
        except FencedError, StoreUnavailableError:
            raise
        except Exception as exc:
            if self.runtime.bulkhead is None:
                raise
            raise BatchFailedError(self.runtime.writers) from exc

    async def _contain(self, failure: BatchFailedError) -> None:
        """Discard the core after a bug that an input triggered. Raise any other bug."""
        bulkhead = self.runtime.bulkhead
        cause = failure.__cause__
        suspects = failure.suspects
        assert bulkhead is not None, "raised only with a bulkhead"
        assert cause is not None, "raised from the error"
        if not bulkhead.contain(suspects, self._clock.now()):
            raise cause from None
        origin = bulkhead.origin_of(suspects[0]) if len(suspects) == 1 else None
        fields = {}
        if origin is not None:
            fields = {"kind": origin.kind, "owner": origin.owner, "peer": origin.peer}
            self._fail_calls([correlation_id_of(suspects[0])], request_failed_error)
        log.error("an input caused an internal error; reloading", exc_info=cause, **fields)
        self._on_contained()
        await self._discard_pipelined()
        self._deliver(self.runtime.on_commit_failed())

    async def _discard_pipelined(self) -> None:
        """Wait for the pipelined batch and discard it. Re-raises errors from the core.

        With a bulkhead, such an error is handled when its event is repeated.
        """
        pipelined, self._pipelined = self._pipelined, None
        if pipelined is not None:
            with suppress(FencedError, StoreUnavailableError, BatchFailedError):
                await pipelined

    async def _decide(self) -> Sequence[ShardCommit]:
        bulkhead, backlog = self.runtime.bulkhead, self.runtime.backlog
        single = bulkhead is not None and bulkhead.is_isolating(self._clock.now())
        names = self.runtime.begin_batch(single=single)
        self._taken += backlog - self.runtime.backlog
        assert names is not None, "no core or no events to process"
        self._queue_drained.set()
        claims = await self.store.claims(names) if names else {}
        backlog = self.runtime.backlog
        with cpu.SharedStep() as step:
            commits = self.runtime.decide(claims, self._clock.now(), step.switch_to, step.is_long)
        self._taken -= self.runtime.backlog - backlog  # An overdue batch has returned events.
        while bulkhead is not None and bulkhead.replaced:
            self._report_replaced(bulkhead.replaced.pop())
        return commits

    def _report_replaced(self, origin: Origin) -> None:
        """Count each replaced input. The sender chooses their rate, so few are logged."""
        self._replaced += 1
        self._on_replaced()
        if self._replaced.bit_count() == 1 or self._replaced % 100 == 0:
            fields = {"kind": origin.kind, "owner": origin.owner, "peer": origin.peer}
            log.warning("an input was replaced or dropped", total=self._replaced, **fields)

    def _dispatch(self, released: Released[ExternalT]) -> None:
        external = self._deliver(released.effects)
        if external or released.logged:
            self._release(external, released.logged)

    def _deliver(self, effects: Iterable[Reply | Fail | ExternalT]) -> list[ExternalT]:
        """Deliver replies to their callers and return the external effects."""
        external: list[ExternalT] = []
        for effect in effects:
            if isinstance(effect, Reply):
                answer: object = effect.value
            elif isinstance(effect, Fail):
                answer = effect.error
            else:
                external.append(effect)
                continue
            caller = self._waiting.pop(effect.correlation_id, None)
            if caller is not None:
                caller.answer(effect.correlation_id, answer)
        return external

    def _fail_calls(
        self, correlation_ids: Iterable[int], make_error: Callable[[], IntertieError]
    ) -> None:
        self._deliver([Fail(correlation_id, make_error()) for correlation_id in correlation_ids])

    async def _sleep(self) -> None:
        self._wake.clear()
        deadline = self.runtime.deadline
        if deadline is None:
            await self._wake.wait()
            return
        delay_s = (deadline - self._clock.now().boot_ns) / 1e9
        if delay_s > 0:
            await self._wait_for_wakeup(min(delay_s, MAX_SLEEP_S))

    async def _wait_for_wakeup(self, within_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                await self._wake.wait()

    async def _reload(self) -> None:
        await self._pause(self._ownership.next_backoff_ms() / 1000)
        if self._stopping:
            return
        try:
            await self._load()
        except (FencedError, StoreUnavailableError) as exc:
            log.warning("store unavailable", error=str(exc))
            self._raise_if_deposed(exc)
        else:
            log.info("reloaded")
            self._on_reload()

    async def _pause(self, duration_s: float) -> None:
        """Sleep, and fail incoming calls immediately because the store is unavailable."""
        loop = asyncio.get_running_loop()
        until = loop.time() + duration_s
        while not self._stopping and (remaining_s := until - loop.time()) > 0:
            self._deliver(self.runtime.reject_queued())
            self._queue_drained.set()
            self._wake.clear()
            await self._wait_for_wakeup(remaining_s)

    async def _load(self) -> None:
        rows: list[tuple[str, Sequence[Row]]] = []
        for step in self._ownership.load_steps():
            if isinstance(step, AcquireShards):
                await _gather_all(
                    self._acquire(shard, expected_epoch)
                    for shard, expected_epoch in step.expected_epochs.items()
                )
            else:
                rows = await self._read_all()
        self._before_load()
        # Load in a thread: a large store takes seconds, and leases must be renewed meanwhile.
        heads, loaded = self.heads.values(), self._decode_rows(rows)
        await asyncio.to_thread(self.runtime.load, heads, loaded, self._clock.now())

    async def _acquire(self, shard: int, expected_epoch: int) -> None:
        self._ownership.on_acquired(await self.store.acquire(shard, expected_epoch))

    def _raise_if_deposed(self, exc: Exception) -> None:
        if self._ownership.is_lost(exc):
            raise exc

    async def _read_all(self) -> list[tuple[str, Sequence[Row]]]:
        # Most kinds have rows in few shards, and thousands of empty scans would delay the start.
        kinds = tuple(self._decoders)
        stored = await _gather_all(self.store.stored_kinds(shard, kinds) for shard in self._shards)
        return list(
            await _gather_all(
                self._read_rows(kind, shard)
                for kind in kinds
                for shard, shard_kinds in zip(self._shards, stored, strict=True)
                if kind in shard_kinds
            )
        )

    async def _read_rows(self, kind: str, shard: int) -> tuple[str, Sequence[Row]]:
        return kind, [row async for row in self.store.scan(shard, kind)]

    def _decode_rows(self, parts: list[tuple[str, Sequence[Row]]]) -> Iterator[LoadedRow]:
        """Decode the rows, freeing each part as soon as it is decoded."""
        parts.reverse()
        while parts:
            kind, rows = parts.pop()
            decode = self._decoders[kind]
            for row in rows:
                yield LoadedRow(kind, row.key, decode(row.body))


async def _gather_all[T](awaitables: Iterable[Awaitable[T]]) -> Sequence[T]:
    """Run all awaitables concurrently. Raise the first error only after all have finished."""
    done = await asyncio.gather(*awaitables, return_exceptions=True)
    for result in done:
        if isinstance(result, BaseException):
            raise result
    return cast(Sequence[T], done)


def _stopping() -> IntertieError:
    return error(Reason.SHUTTING_DOWN, "The server is stopping.")


def _not_leader_error() -> IntertieError:
    return error(
        Reason.NOT_LEADER,
        "Another replica is now the leader.",
        remedy="Retry with the same request_id.",
        retry_after_ms=500,
    )


def _internal_error() -> IntertieError:
    return error(
        Reason.INTERNAL,
        "The server is stopping after an internal error. The change may have been applied.",
        remedy="Check the current state before you retry. Report the error with the server log.",
    )
