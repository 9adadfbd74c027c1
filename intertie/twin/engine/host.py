"""One process of a service: a production drive over a simulated store, in virtual time.

Turns the crank as `intertie.runtime.commit_loop` does: take, decide, commit, release; after a
failed or unknown commit it loads again. It may die at any point of that, freeze and go on, and
start again; what it had in memory is gone then. Parts say what their service's shell does beyond
it.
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
"""Makes an event from the ticket of its caller."""
Answered = Callable[[object], None]
Named = tuple[str, str, str] | None
"""A request_id: (space, name, payload digest)."""
MAX_BATCH = 8
"""Events of a batch: so few that a full one often waits, and is decided ahead."""


class Part(Protocol):
    """What a service's shell adds."""

    kinds: Sequence[str]
    shards: Sequence[int]
    unseen: frozenset[str]

    def make_core(self, loaded: Iterable[LoadedRow], now: Now) -> Core:
        """Make the core; links of the core before are over."""
        ...

    def release(self, effect: object) -> None:
        """Carry out an outward effect."""
        ...

    def started(self) -> None:
        """The process has begun; what does not share its shards has loaded its core."""
        ...

    def ended(self) -> None:
        """What was served is over: its sockets too."""
        ...


class Host:
    """See the module's text.

    Args:
        broke: told of an assertion or an unexpected error; the process is dead then.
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
        """Of a host that shares its store: told when its shards are somebody else's. It begins to
        serve when it is told to."""
        self.storage: Storage = OwnDisk(disk, self.disk_state, rng, self.later)
        self.is_up = False
        self.is_frozen = False
        self.life = 0
        self.starts = 0
        self.events = 0
        """Handled so far, over all lives."""
        self.drive: Runtime
        self.part: Part
        self._broke = broke
        self._waiting: dict[int, Answered] = {}
        self._tickets = 0
        self._busy = False
        self._turning = False
        self._ahead: Sequence[ShardCommit] | StoreUnavailableError | None = None
        """What was decided while a commit is written, or why it was not."""
        self._holding: ShardOwnership
        self._timer_ns = self._due_ns = 0
        self._backlog: list[tuple[Callable[..., None], tuple[object, ...]]] = []

    # --- life ------------------------------------------------------------------------------------

    def start(self) -> None:
        """Begin, with what the store holds."""
        assert not self.is_up, f"{self.name} runs already"
        self.is_up, self.starts = True, self.starts + 1
        self._begin()
        if self.fenced is None:
            self.serve()
        if self.is_up:
            self.part.started()

    def serve(self) -> None:
        """Take the shards and make the core."""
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
        """End what is served; the process lives on."""
        self._waiting.clear()
        self.part.ended()
        self._begin()

    def crash(self) -> None:
        """Kill -9. A commit that is under way may still reach the store, or not."""
        if not self.is_up:
            return
        self.is_up = self.is_frozen = False
        self.life += 1
        self.storage.crashed()
        self._backlog.clear()
        self._waiting.clear()
        self.part.ended()

    def freeze(self) -> None:
        """SIGSTOP, or a suspended host: nothing runs, time passes."""
        if self.is_up and not self.is_frozen:
            self.is_frozen = True

    def thaw(self) -> None:
        """Go on, with what has come meanwhile."""
        if not self.is_frozen:
            return
        self.is_frozen = False
        backlog, self._backlog = self._backlog, []
        for act, arguments in backlog:
            act(*arguments)
        self._wake()

    def do(self, act: Callable[..., None], *arguments: object) -> None:
        """Have the process do something: now, when it thaws, or never if it is dead."""
        if self.is_frozen:
            self._backlog.append((act, arguments))
        elif self.is_up:
            act(*arguments)

    def later(self, ms: float, act: Callable[..., None], *arguments: object) -> None:
        """A timer of this life of the process."""
        at_ns = self.loop.now_ns + int(ms * MS)
        self.loop.at(at_ns, self.in_life, self.life, act, *arguments)

    def in_life(self, life: int, act: Callable[..., None], *arguments: object) -> None:
        """Do as `do` does, if the process still is in that life."""
        if life != self.life:
            return
        if self.is_frozen:
            self._backlog.append((act, arguments))
        elif self.is_up:
            act(*arguments)

    @property
    def is_writing(self) -> bool:
        """Whether it waits for a commit."""
        return self.is_up and self._busy

    @property
    def heads(self) -> Iterable[ShardHead]:
        """The shards as they were when they were taken last."""
        return self._holding.heads.values()

    # --- events ----------------------------------------------------------------------------------

    def push(self, event: object, request: Request | None = None) -> None:
        """Queue an event; lost if the process is dead."""
        if self.is_up:
            self.drive.push(event, request)
            if not self._turning:
                self._wake()

    def ask(self, make: Make, answered: Answered, named: Named = None) -> None:
        """Queue an event and have its answer told: a value, or an IntertieError."""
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
        """As `in_life` does, for there is one for each batch."""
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
        """Load again, unless the shards are to be left to somebody else."""
        if self.fenced is not None and self._holding.is_lost(fault):
            self.fenced()
        else:
            self.later(self._holding.next_backoff_ms(), self.serve)

    def _load(self) -> None:
        self._go_on(self._holding.load_steps(), ())

    def _go_on(self, steps: Iterator[AcquireShards | ReadRows], rows: Sequence[LoadedRow]) -> None:
        """Carry out the next step of loading; these rows were read so far."""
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
        """Take all shards at once; a fault of one counts when all have answered."""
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
        """Whatever the core raises is a fault of ours: the process ends, as the pump has it."""
        try:
            act()
        except Exception as fault:  # noqa: BLE001 - every one of them is a finding
            lines = traceback.format_exc().splitlines()
            self._broke(self.name, f"{fault!r}\n" + "\n".join(lines[-12:]))
            self.crash()
