"""Hold a key in etcd for as long as this process lives: the shell around `tenure.Tenure`.

`is_held` asks the local clock alone, so it is right while etcd is away, and for a process that was
frozen and has just woken. Losing the lease is no end: it registers again, and says so. A live rival
with another incarnation is the end. Must not decide anything; that is in `tenure`.
"""

import asyncio
from collections.abc import Callable, Collection
from enum import Enum

import structlog

from intertie.errors import InfrastructureError
from intertie.etcd import lease_session
from intertie.etcd.port import Membership
from intertie.etcd.steps import Step, Steps
from intertie.ports import Clock, Now

_log = structlog.get_logger(__name__)


class Standing(Enum):
    """How a registration stands."""

    SEEKING = "not held; trying"
    HELD = "held"
    TAKEN = "a live rival holds it; given up"
    CLOSED = "closed"
    BROKEN = "the registration failed by a bug; see the log"


_AT_THE_END = {
    lease_session.State.REFUSED: Standing.TAKEN,
    lease_session.State.CLOSED: Standing.CLOSED,
}

OnChange = Callable[[Standing], None]


class Registration:
    """A key that this incarnation holds, or seeks to hold. Made by `start` or `register`.

    Args:
        membership: where.
        clock: the local clock that fences.
        key: the session key.
        incarnation: identifies this run of this process; stands in the first line of the value.
        body: what else the value tells.
        ttl_s: how long the key outlives a process that dies; etcd has a least of a few seconds.
        supersedes: earlier incarnations that are known to be dead (from our own state directory).
        on_change: called in the event loop whenever the standing changes.
    """

    def __init__(
        self,
        membership: Membership,
        clock: Clock,
        key: str,
        *,
        incarnation: str,
        ttl_s: int,
        body: bytes = b"",
        supersedes: Collection[str] = (),
        on_change: OnChange | None = None,
    ) -> None:
        self.key = key
        self._clock = clock
        self._io = Steps(
            membership,
            clock,
            key,
            incarnation=incarnation,
            body=body,
            supersedes=supersedes,
            failed=self._step_failed,
        )
        self._on_change = on_change
        self._tenure = lease_session.LeaseSession(ttl_s)
        self._events: asyncio.Queue[lease_session.Event] = asyncio.Queue()
        self._wake_ns: int | None = None
        self._steps = asyncio.TaskGroup()
        self._standing = Standing.SEEKING
        self._settled = asyncio.Event()
        self._loop_task: asyncio.Task[None] | None = None

    @property
    def standing(self) -> Standing:
        """How it stood when it was last looked at; `is_held` is the word that counts."""
        return self._standing

    @property
    def lease(self) -> int:
        """The lease to bind further keys to; another one after each loss, 0 while there is none."""
        return self._tenure.lease

    def is_held(self, now: Now) -> bool:
        """Whether the key is surely ours at this instant. Needs no answer from anybody."""
        return self._tenure.is_held(now)

    def start(self) -> None:
        """Begin to seek the key, in the background."""
        assert self._loop_task is None, "started already"
        self._loop_task = asyncio.create_task(self._run(), name=f"registration of {self.key}")
        self._loop_task.add_done_callback(self._ended)

    async def wait_held(self) -> None:
        """Wait until the key is held.

        Raises:
            SessionTakenError: another live incarnation has it.
            RuntimeError: it was closed, or broke.
        """
        await self._settled.wait()
        if self._standing is Standing.TAKEN and self._io.rival is not None:
            raise self._io.rival
        if self._standing is not Standing.HELD:
            raise RuntimeError(f"registration of {self.key}: {self._standing.value}")

    async def close(self, within_s: float = 2.0) -> None:
        """Give the key up now, so that nobody has to wait for its lease to end; idempotent.

        Gives up on telling etcd after `within_s`; the lease then ends by itself.
        """
        if self._loop_task is None or self._loop_task.done():
            return
        self._events.put_nowait(lease_session.Close())
        await asyncio.wait([self._loop_task], timeout=within_s)
        self._loop_task.cancel()
        await asyncio.wait([self._loop_task])

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as self._steps:
            self._carry_out(self._tenure.begin(self._clock.now()))
            while self._tenure.state not in _AT_THE_END:
                event = await self._next_event()
                self._carry_out(self._tenure.handle(event, self._clock.now()))
        # A grant that was under way has ended with the group: its lease must not linger.
        async with asyncio.TaskGroup() as self._steps:
            while not self._events.empty():
                event = self._events.get_nowait()
                self._carry_out(self._tenure.handle(event, self._clock.now()))

    def _ended(self, loop_task: asyncio.Task[None]) -> None:
        """Notice a loop that died: nothing renews the lease any more."""
        if not loop_task.cancelled() and (fault := loop_task.exception()) is not None:
            _log.error("registration broke", key=self.key, exc_info=fault)
            self._tell(Standing.BROKEN)

    def _tell(self, standing: Standing) -> None:
        if standing is self._standing:
            return
        self._standing = standing
        if standing is Standing.SEEKING:
            self._settled.clear()
        else:
            self._settled.set()
        if self._on_change is not None:
            self._on_change(standing)

    async def _next_event(self) -> lease_session.Event:
        if self._wake_ns is None:
            return await self._events.get()
        delay_s = (self._wake_ns - self._clock.now().boot_ns) / lease_session.NANO
        try:
            async with asyncio.timeout(max(0.0, delay_s)):
                return await self._events.get()
        except TimeoutError:
            self._wake_ns = None
            return lease_session.Woken()

    def _carry_out(self, effects: list[lease_session.Effect]) -> None:
        for effect in effects:
            match effect:
                case lease_session.WakeAt():
                    self._wake_ns = effect.boot_ns
                case lease_session.Tell():
                    standing = Standing.HELD if effect.held else Standing.SEEKING
                    self._tell(_AT_THE_END.get(self._tenure.state, standing))
                case _:
                    self._steps.create_task(self._step(effect))
        if self._tenure.state in _AT_THE_END:
            self._tell(_AT_THE_END[self._tenure.state])

    def _step_failed(self, fault: InfrastructureError) -> None:
        _log.warning("registration step failed", key=self.key, fault=str(fault))

    async def _step(self, effect: Step) -> None:
        """Do one thing in etcd and report what came of it as an event."""
        event = await self._io.take(effect)
        if event is not None:
            self._events.put_nowait(event)


async def register(
    membership: Membership,
    clock: Clock,
    key: str,
    *,
    incarnation: str,
    ttl_s: int,
    body: bytes = b"",
    supersedes: Collection[str] = (),
    on_change: OnChange | None = None,
) -> Registration:
    """Hold a key; returns once it is held. Waits as long as etcd is away: bound it if you must.

    Arguments are those of `Registration`.

    Raises:
        SessionTakenError: another live incarnation has it; `holder` is what stands there.
    """
    registration = Registration(
        membership,
        clock,
        key,
        incarnation=incarnation,
        ttl_s=ttl_s,
        body=body,
        supersedes=supersedes,
        on_change=on_change,
    )
    registration.start()
    try:
        await registration.wait_held()
    except BaseException:
        await registration.close()
        raise
    return registration
