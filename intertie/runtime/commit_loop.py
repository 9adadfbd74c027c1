"""Turns the crank of a drive with asyncio and a store: the one loop of each service.

Must not decide anything: what to do is the core's business, when it is durable the store's. This
file only carries events in, commits across, and released effects out.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Generic, TypeVar, cast

import structlog

from intertie.errors import IntertieError, Reason, error
from intertie.ports import (
    Clock,
    FencedError,
    Row,
    ShardCommit,
    ShardHead,
    Store,
    StoreUnavailableError,
)
from intertie.runtime.effects import Fail, Reply, Request
from intertie.runtime.ownership import AcquireShards, ShardOwnership
from intertie.runtime.runtime import EventT, ExternalT, LoadedRow, LogEntry, Released, Runtime
from intertie.runtime.waiters import BatchWaiter, Waiter

MAX_SLEEP_S = 1.0
"""Timers of the event loop stand still while the host is suspended, deadlines of a core do not: so
they are looked at this often."""
MAX_WAITING = 50_000
"""Callers that may wait at once; beyond, they are told to come back later."""

T = TypeVar("T")
EventFactory = Callable[[int], EventT]
"""Makes an event from the ticket of its caller."""

RequestKey = tuple[str, str, str]
"""A request_id: (space, name, payload digest)."""

log = structlog.get_logger(__name__)


class CommitLoop(Generic[EventT, ExternalT]):
    """Runs one drive over one store.

    Args:
        drive: the drive; loaded by `start`.
        store: where commits go.
        clock: read once per batch.
        shards: the shards to own.
        decoders: how each kind that the core needs is read back.
        release: receives outward effects and log entries, in commit order, after each commit.
            Replies to waiting callers are delivered by the pump itself.
        again: called before each core is made, which is done in a thread: whoever knew the one
            before begins again too.
        reloaded: called when a core is in place again after a commit that was not confirmed.
        gives_way: whether a shard that somebody else has taken is left to them: the loop ends, and
            `wait_stopped` raises FencedError. Otherwise it is taken back.

    Whatever the core, the store or `release` raise beyond the store's two known faults is a fault
    of ours: the loop ends, all callers are refused, and `wait_stopped` raises it.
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
        yields_to_leader: bool = False,
    ) -> None:
        self.runtime = runtime
        self.store = store
        self._clock = clock
        self._shards = tuple(shards)
        self._decoders = decoders
        self._release = release
        self._anew = before_load
        self._reloaded = on_reload
        self._holding = ShardOwnership(shards, yields_to_leader=yields_to_leader)
        self._wake = asyncio.Event()
        self._took = asyncio.Event()
        self._next_ticket = 1
        self._waiting: dict[int, Waiter | BatchWaiter] = {}
        self._task: asyncio.Task[None] | None = None
        self._stopping = False
        self._ahead: asyncio.Task[Sequence[ShardCommit]] | None = None

    @property
    def heads(self) -> Mapping[int, ShardHead]:
        """The shards as they were when they were taken last."""
        return self._holding.heads

    @property
    def is_loaded(self) -> bool:
        """Whether a core is in place: false while the store is away."""
        return self.runtime.core is not None

    async def start(self) -> None:
        """Own the shards, load the core, begin. Errors of the first load are the caller's."""
        await self._load()
        self._task = asyncio.create_task(self._run(), name="pump")

    async def stop(self) -> None:
        """Finish the running batch, refuse those who wait. Idempotent, and never raises.

        If the caller is cancelled meanwhile, the batch is finished all the same.
        """
        self._stopping = True
        self._wake.set()
        self._took.set()
        if self._task is not None:
            await asyncio.wait([self._task])
        self._refuse(self._waiting, _stopping)

    def post(self, event: EventT) -> None:
        """Queue an event for which nobody waits."""
        self.runtime.push(event)
        self._wake.set()

    async def call(self, make: EventFactory[EventT], request: RequestKey | None = None) -> object:
        """Queue `make(ticket)` and wait for its reply.

        Raises what the core answered with, or STORE_UNAVAILABLE if the commit was not confirmed.
        """
        return await self.submit(make, request)

    async def wait_for_backlog(self, most: int) -> None:
        """Return when at most so many events wait: whoever only tells must not tell without end."""
        while self.runtime.backlog > most and not self._stopping:
            self._took.clear()
            await self._took.wait()

    def submit(
        self, make: EventFactory[EventT], request: RequestKey | None = None
    ) -> asyncio.Future[object]:
        """Do as `call` does, without waiting: events submitted together share one commit.

        An error that is set on the future has to be looked at, by awaiting it for instance.
        """
        self._admit(1)
        one = Waiter()
        self._push(one, make, request)
        return one.future

    async def call_batch(
        self, questions: Sequence[tuple[EventFactory[EventT], RequestKey]]
    ) -> Sequence[object]:
        """Ask many at once, in one commit; the answers in order, with errors among them."""
        if not questions:
            return ()
        self._admit(len(questions))
        many = BatchWaiter(self._next_ticket, len(questions))
        for make, request in questions:
            self._push(many, make, request)
        await many.future
        return many.answers

    def _admit(self, count: int) -> None:
        if self._stopping:
            raise _stopping()
        if len(self._waiting) + count > MAX_WAITING:
            raise error(
                Reason.RATE_LIMITED,
                f"{len(self._waiting)} calls wait for the store already.",
                remedy="Come back later.",
                retry_after_ms=1_000,
            )

    def _push(
        self, caller: Waiter | BatchWaiter, make: EventFactory[EventT], request: RequestKey | None
    ) -> None:
        correlation_id = self._next_ticket
        self._next_ticket += 1
        self._waiting[correlation_id] = caller
        self.runtime.push(
            make(correlation_id), Request(*request, correlation_id) if request else None
        )
        self._wake.set()

    async def wait_stopped(self) -> None:
        """Return when the loop has ended, by `stop`; raises what broke it."""
        assert self._task is not None, "not started"
        await asyncio.shield(self._task)

    async def _run(self) -> None:
        try:
            while not self._stopping:
                await self._step()
            await self._leave_ahead()
        except FencedError as fault:
            log.warning("another process owns the shards now", fault=str(fault))
            self._refuse(self._waiting, _elsewhere)
            raise
        except Exception as fault:
            log.critical("the core is broken", fault=repr(fault))
            queued = {fail.correlation_id for fail in self.runtime.reject_queued()}
            self._refuse(self._waiting.keys() - queued, _broken)
            raise
        finally:
            self._stopping = True
            with suppress(Exception):  # what ends all is told already
                await self._leave_ahead()
            self._took.set()
            self._refuse(self._waiting, _stopping)

    async def _step(self) -> None:
        if self.runtime.core is None:
            await self._reload()
            return
        if self.runtime.deadline is not None:
            self.runtime.tick(self._clock.now())
        if self.runtime.backlog or self._ahead is not None:
            await self._turn()
            # Nothing else may have waited: a release that tells the pump would hold the loop.
            await asyncio.sleep(0)
        else:
            await self._sleep()

    async def _turn(self) -> None:
        """Commit the batch that was decided ahead, or the next; decide a full one meanwhile."""
        ahead, self._ahead = self._ahead, None
        try:
            commits = await (ahead or self._decide())
            if commits and self.runtime.is_full:
                self._ahead = asyncio.create_task(self._decide())
            if commits:
                await self.store.commit(commits)
        except (FencedError, StoreUnavailableError) as fault:
            log.warning("commit not confirmed; reloading", fault=str(fault))
            await self._leave_ahead()
            self._deliver(self.runtime.on_commit_failed())
            self._give_way(fault)
            return
        if commits:
            self._holding.on_committed()
        self._out(self.runtime.on_committed())

    async def _leave_ahead(self) -> None:
        """Wait until nothing is decided ahead any more; raises what broke the core meanwhile."""
        ahead, self._ahead = self._ahead, None
        if ahead is not None:
            with suppress(FencedError, StoreUnavailableError):
                await ahead

    async def _decide(self) -> Sequence[ShardCommit]:
        names = self.runtime.begin_batch()
        assert names is not None, "a turn without a core or events"
        self._took.set()
        found = await self.store.claims(names) if names else {}
        return self.runtime.decide(found, self._clock.now())

    def _out(self, released: Released[ExternalT]) -> None:
        outward = self._deliver(released.effects)
        if outward or released.logged:
            self._release(outward, released.logged)

    def _deliver(self, effects: Iterable[Reply | Fail | ExternalT]) -> list[ExternalT]:
        """Answer callers; returns the effects that are no answers."""
        outward: list[ExternalT] = []
        for effect in effects:
            if isinstance(effect, Reply):
                answer: object = effect.value
            elif isinstance(effect, Fail):
                answer = effect.error
            else:
                outward.append(effect)
                continue
            caller = self._waiting.pop(effect.correlation_id, None)
            if caller is not None:
                caller.answer(effect.correlation_id, answer)
        return outward

    def _refuse(self, correlation_ids: Iterable[int], why: Callable[[], IntertieError]) -> None:
        self._deliver([Fail(correlation_id, why()) for correlation_id in correlation_ids])

    async def _sleep(self) -> None:
        self._wake.clear()
        deadline = self.runtime.deadline
        if deadline is None:
            await self._wake.wait()
            return
        delay_s = (deadline - self._clock.now().boot_ns) / 1e9
        if delay_s > 0:
            await self._woken(min(delay_s, MAX_SLEEP_S))

    async def _woken(self, within_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                await self._wake.wait()

    async def _reload(self) -> None:
        """Try to load."""
        await self._pause(self._holding.next_backoff_ms() / 1000)
        if self._stopping:
            return
        try:
            await self._load()
        except (FencedError, StoreUnavailableError) as fault:
            log.warning("store unavailable", fault=str(fault))
            self._give_way(fault)
        else:
            log.info("reloaded")
            self._reloaded()

    async def _pause(self, duration_s: float) -> None:
        """Wait; meanwhile whoever asks is told at once that the store is away."""
        loop = asyncio.get_running_loop()
        until = loop.time() + duration_s
        while not self._stopping and (left_s := until - loop.time()) > 0:
            self._deliver(self.runtime.reject_queued())
            self._took.set()
            self._wake.clear()
            await self._woken(left_s)

    async def _load(self) -> None:
        rows: list[tuple[str, Sequence[Row]]] = []
        for step in self._holding.load_steps():
            if isinstance(step, AcquireShards):
                await _all(
                    self._acquire(shard, held) for shard, held in step.expected_epochs.items()
                )
            else:
                rows = await self._read()
        self._anew()
        # Hundreds of thousands of tasks take seconds, in which leases have to be renewed.
        heads, loaded = self.heads.values(), self._decoded(rows)
        await asyncio.to_thread(self.runtime.load, heads, loaded, self._clock.now())

    async def _acquire(self, shard: int, held: int) -> None:
        self._holding.on_acquired(await self.store.acquire(shard, held))

    def _give_way(self, fault: Exception) -> None:
        """Go no further if the shards are somebody else's now, and to be left to them."""
        if self._holding.is_lost(fault):
            raise fault

    async def _read(self) -> list[tuple[str, Sequence[Row]]]:
        return list(
            await _all(self._rows(kind, shard) for kind in self._decoders for shard in self._shards)
        )

    async def _rows(self, kind: str, shard: int) -> tuple[str, Sequence[Row]]:
        return kind, [row async for row in self.store.scan(shard, kind)]

    def _decoded(self, parts: list[tuple[str, Sequence[Row]]]) -> Iterator[LoadedRow]:
        """What the rows hold; lets go of them one part after the other."""
        parts.reverse()
        while parts:
            kind, rows = parts.pop()
            decode = self._decoders[kind]
            for row in rows:
                yield LoadedRow(kind, row.key, decode(row.body))


async def _all(waits: Iterable[Awaitable[T]]) -> Sequence[T]:
    """The results of all, as many at once as the store takes; a fault only when all have ended."""
    done = await asyncio.gather(*waits, return_exceptions=True)
    for result in done:
        if isinstance(result, BaseException):
            raise result
    return cast(Sequence[T], done)


def _stopping() -> IntertieError:
    return error(Reason.SHUTTING_DOWN, "The server is stopping.")


def _elsewhere() -> IntertieError:
    return error(
        Reason.NOT_LEADER,
        "Another replica owns the task's shard now.",
        remedy="Retry with the same request_id.",
        retry_after_ms=500,
    )


def _broken() -> IntertieError:
    return error(
        Reason.INTERNAL,
        "The server stops after a fault of its own; the change may or may not have been made.",
        remedy="Look at the state before you try again, and report the fault with the log.",
    )
