"""A simulated service process: the production runtime on a simulated store, in virtual time.

`Host` follows the production commit loop: take a batch of events, decide, commit, then dispatch the
effects. If a commit fails or its outcome is unknown, it reloads the state. The process can crash or
freeze at any step. A crash loses everything in memory.
"""

import random
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Protocol

from intertie.ports import FencedError, Now, ShardCommit, ShardHead, StoreUnavailableError
from intertie.runtime.effects import Fail, Reply, Request
from intertie.runtime.ownership import AcquireShards, ReadRows, ShardOwnership
from intertie.runtime.runtime import Core, LoadedRow, Runtime
from intertie.twin.engine.clock import HostClock
from intertie.twin.engine.disk import Disk, keep
from intertie.twin.engine.loop import MS, Loop
from intertie.twin.engine.storage import DiskState, OwnDisk, Storage

Make = Callable[[int], object]
"""Creates a request event from a correlation ID."""
Answered = Callable[[object], None]
Named = tuple[str, str, str] | None
"""Idempotency key of a request: (space, name, payload digest)."""
MAX_BATCH = 8
"""Maximum events per batch. It is small so that full batches, which are decided while the previous
commit is still in progress, occur often.
"""


class Part(Protocol):
    """The service-specific code around a core. Replaces the production servers and adapters."""

    kinds: Sequence[str]
    shards: Sequence[int]
    unseen: frozenset[str]

    def make_core(self, loaded: Iterable[LoadedRow], now: Now) -> Core:
        """Create the core from the loaded rows, and close the sessions of the previous core."""
        ...

    def release(self, effect: object) -> None:
        """Execute an external effect."""
        ...

    def started(self) -> None:
        """Handle the process start. Unless the store is shared, loading has already started."""
        ...

    def ended(self) -> None:
        """Close all connections, because the process has stopped serving."""
        ...


class Host:
    """Runs one `Service`, and simulates its timers, crashes and pauses.

    `on_internal_error` receives the host name and the traceback if the core raises an exception.
    The process then crashes.
    """

    def __init__(
        self,
        name: str,
        loop: Loop,
        clock: HostClock,
        disk: Disk,
        rng: random.Random,
        *,
        broke: Callable[[str, str], None],
    ) -> None:
        self.name = name
        self.loop = loop
        self.clock = clock
        self.disk = disk
        self.rng = rng
        self.disk_state = DiskState()
        self.fenced: Callable[[], None] | None = None
        """Set if the store is shared. Called when another replica takes the shards. Such a host
        does not load its state until `serve` is called.
        """
        self.storage: Storage = OwnDisk(disk, self.disk_state, rng, self.later)
        self.is_up = False
        self.is_frozen = False
        self.life = 0
        self.starts = 0
        self.events = 0
        """Number of events handled, across all restarts."""
        self.drive: Runtime
        self.part: Part
        self._broke = broke
        self._waiting: dict[int, Answered] = {}
        self._tickets = 0
        self._busy = False
        self._turning = False
        self._ahead: Sequence[ShardCommit] | StoreUnavailableError | None = None
        """The batch that was decided during the current commit, or the error that prevented it."""
        self._holding: ShardOwnership
        self._timer_ns = self._due_ns = 0
        self._backlog: list[tuple[Callable[..., None], tuple[object, ...]]] = []

    # --- Lifecycle ---

    def start(self) -> None:
        """Start the process."""
        assert not self.is_up, f"{self.name} is already running"
        self.is_up, self.starts = True, self.starts + 1
        self._begin()
        if self.fenced is None:
            self.serve()
        if self.is_up:
            self.part.started()

    def serve(self) -> None:
        """Acquire the shards and load the core."""
        self._guard(self._load)

    def _begin(self) -> None:
        self.life += 1
        self._busy = self._turning = False
        self._ahead = None
        self._timer_ns = self._due_ns = 0
        self.drive = Runtime(
            self.part.make_core, keep, hidden_kinds=self.part.unseen, max_batch=MAX_BATCH
        )
        self._holding = ShardOwnership(self.part.shards, yields_to_leader=self.fenced is not None)

    def retire(self) -> None:
        """Stop serving, but keep the process running."""
        self._waiting.clear()
        self.part.ended()
        self._begin()

    def crash(self) -> None:
        """Simulate SIGKILL. A commit in progress may or may not reach the store."""
        if not self.is_up:
            return
        self.is_up = self.is_frozen = False
        self.life += 1
        self.storage.crashed()
        self._backlog.clear()
        self._waiting.clear()
        self.part.ended()

    def freeze(self) -> None:
        """Simulate SIGSTOP or a suspended host: time passes, but nothing runs."""
        if self.is_up and not self.is_frozen:
            self.is_frozen = True

    def thaw(self) -> None:
        """Resume, and run the callbacks that arrived while the process was frozen."""
        if not self.is_frozen:
            return
        self.is_frozen = False
        backlog, self._backlog = self._backlog, []
        for act, arguments in backlog:
            act(*arguments)
        self._wake()

    def do(self, act: Callable[..., None], *arguments: object) -> None:
        """Run a callback in the process. It is deferred if the process is frozen, dropped if down."""
        if self.is_frozen:
            self._backlog.append((act, arguments))
        elif self.is_up:
            act(*arguments)

    def later(self, ms: float, act: Callable[..., None], *arguments: object) -> None:
        """Schedule a callback. It is dropped if the process restarts or stops serving first."""
        at_ns = self.loop.now_ns + int(ms * MS)
        self.loop.at(at_ns, self.in_life, self.life, act, *arguments)

    def in_life(self, life: int, act: Callable[..., None], *arguments: object) -> None:
        """Like `call`, but drop the callback if the incarnation has changed."""
        if life != self.life:
            return
        if self.is_frozen:
            self._backlog.append((act, arguments))
        elif self.is_up:
            act(*arguments)

    @property
    def is_writing(self) -> bool:
        """Whether a commit is in progress."""
        return self.is_up and self._busy

    @property
    def heads(self) -> Iterable[ShardHead]:
        """The shard heads from the most recent acquisition."""
        return self._holding.heads.values()

    # --- Events ---

    def push(self, event: object, request: Request | None = None) -> None:
        """Queue an event. It is dropped if the process is down."""
        if self.is_up:
            self.drive.push(event, request)
            if not self._turning:
                self._wake()

    def ask(self, make: Make, answered: Answered, named: Named = None) -> None:
        """Queue a request. `on_response` receives the result or an `IntertieError`."""
        if not self.is_up:
            return
        self._tickets += 1
        correlation_id = self._tickets
        self._waiting[correlation_id] = answered
        self.push(
            make(correlation_id), Request(*named, correlation_id) if named is not None else None
        )

    def _wake(self) -> None:
        if not self._turning:
            self._turning = True
            self.loop.soon(self._turn, self.life)

    def _turn(self, life: int) -> None:
        """Process the next batch. Inlines `call_if_current` because this is the hot path."""
        if life != self.life or not self.is_up:
            return
        if self.is_frozen:
            self._backlog.append((self._turn, (life,)))
            return
        self._turning = False
        is_late = self._busy and (self._ahead is not None or not self.drive.is_full)
        if not is_late and self.drive.core is not None:
            self._guard(self._crank)

    def _crank(self) -> None:
        now = self.clock.now()
        self.drive.tick(now)
        backlog = self.drive.backlog
        names = self.drive.begin_batch()
        if names is None:
            self._set_timer()
            return
        commits: Sequence[ShardCommit] | StoreUnavailableError
        try:
            commits = self.drive.decide(self.storage.claims(names) if names else {}, now)
        except StoreUnavailableError as fault:
            commits = fault
        self.events += backlog - self.drive.backlog
        if self._busy:
            self._ahead = commits
        else:
            self._write(commits)

    def _write(self, commits: Sequence[ShardCommit] | StoreUnavailableError) -> None:
        if isinstance(commits, StoreUnavailableError):
            self._failed(commits)
        elif commits:
            self._busy = True
            self.storage.commit(commits, self._stored)
            if self.drive.is_full:
                self._wake()
        else:
            self._out()

    def _stored(self, fault: Exception | None) -> None:
        self._busy = False
        self._guard(partial(self._settled, fault))

    def _settled(self, fault: Exception | None) -> None:
        if isinstance(fault, FencedError | StoreUnavailableError):
            self._failed(fault)
        elif fault is not None:
            raise fault
        else:
            self._holding.on_committed()
            self._out()

    def _out(self) -> None:
        for effect in self.drive.on_committed().effects:
            if type(effect) is Reply:
                self._answer(effect.correlation_id, effect.value)
            elif type(effect) is Fail:
                self._answer(effect.correlation_id, effect.error)
            else:
                self.part.release(effect)
        if self._ahead is not None:
            commits, self._ahead = self._ahead, None
            self._write(commits)
        elif self.drive.backlog:
            self._wake()
        else:
            self._set_timer()

    def _answer(self, correlation_id: int, answer: object) -> None:
        answered = self._waiting.pop(correlation_id, None)
        if answered is not None:
            answered(answer)

    def _failed(self, fault: Exception) -> None:
        self._ahead = None
        for fail in (*self.drive.on_commit_failed(), *self.drive.reject_queued()):
            self._answer(fail.correlation_id, fail.error)
        self._again(fault)

    def _again(self, fault: Exception) -> None:
        """Schedule a reload, or step down if another replica should own the shards."""
        if self.fenced is not None and self._holding.is_lost(fault):
            self.fenced()
        else:
            self.later(self._holding.next_backoff_ms(), self.serve)

    def _load(self) -> None:
        self._go_on(self._holding.load_steps(), ())

    def _go_on(self, steps: Iterator[AcquireShards | ReadRows], rows: Sequence[LoadedRow]) -> None:
        """Execute the next loading step. `rows` are the rows read so far."""
        step = next(steps, None)
        if isinstance(step, AcquireShards):
            self._take(step, steps, rows)
        elif isinstance(step, ReadRows):
            self.storage.load(self.part.kinds, partial(self._read, steps))
        else:
            self.drive.load(self.heads, rows, self.clock.now())
            self._wake()

    def _take(
        self,
        step: AcquireShards,
        steps: Iterator[AcquireShards | ReadRows],
        rows: Sequence[LoadedRow],
    ) -> None:
        """Acquire all shards concurrently. Handle errors after all responses have arrived."""
        answers: list[ShardHead | Exception] = []

        def took(answer: ShardHead | Exception) -> None:
            answers.append(answer)
            if isinstance(answer, ShardHead):
                self._holding.on_acquired(answer)
            if len(answers) == len(step.expected_epochs):
                fault = next((a for a in answers if isinstance(a, Exception)), None)
                self._guard(
                    partial(self._go_on, steps, rows)
                    if fault is None
                    else partial(self._again, fault)
                )

        for shard, held in step.expected_epochs.items():
            self.storage.take(shard, held, took)

    def _read(
        self, steps: Iterator[AcquireShards | ReadRows], rows: Sequence[LoadedRow] | Exception
    ) -> None:
        if isinstance(rows, Exception):
            self._again(rows)
        else:
            self._guard(partial(self._go_on, steps, rows))

    def _set_timer(self) -> None:
        due_ns, now_ns = self.drive.deadline, self.loop.now_ns
        if due_ns is None or (due_ns == self._due_ns and self._timer_ns > now_ns):
            return
        self._due_ns = due_ns
        true_ns = max(self.clock.true_ns(due_ns), now_ns)
        if self._timer_ns <= now_ns or true_ns < self._timer_ns:
            self._timer_ns = true_ns
            self.loop.at(true_ns, self.in_life, self.life, self._rang)

    def _rang(self) -> None:
        self._timer_ns = 0
        self._wake()

    def _guard(self, act: Callable[[], None]) -> None:
        """Run a callback. Report any exception and crash, as the production commit loop does."""
        try:
            act()
        except Exception as fault:  # noqa: BLE001 - every one of them is a finding
            lines = traceback.format_exc().splitlines()
            self._broke(self.name, f"{fault!r}\n" + "\n".join(lines[-12:]))
            self.crash()
