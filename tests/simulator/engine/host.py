"""A simulated service process: the production runtime on a simulated store, in virtual time.

`Host` follows the production commit loop: take a batch of events, decide, commit, then dispatch the
effects. If a commit fails or its outcome is unknown, it reloads the state. The process can crash or
freeze at any step. A crash loses everything in memory.
"""

import random
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Protocol

from intertie.base.interfaces import FencedError, Now, StoreUnavailableError
from serverlib.model.store import ShardCommit, ShardHead
from serverlib.runtime.effects import Fail, Reply, Request
from serverlib.runtime.ownership import AcquireShards, ReadRows, ShardOwnership
from serverlib.runtime.runtime import Core, LoadedRow, Runtime
from tests.simulator.engine.clock import HostClock
from tests.simulator.engine.disk import Disk, wrap_body
from tests.simulator.engine.loop import MS, Loop
from tests.simulator.engine.storage import DiskState, LocalStorage, Storage

EventFactory = Callable[[int], object]
"""Creates a request event from a correlation ID."""
OnResponse = Callable[[object], None]
IdempotencyKey = tuple[str, str, str] | None
"""Idempotency key of a request: (space, name, payload digest)."""
MAX_BATCH = 8
"""Maximum events per batch. It is small so that full batches, which are decided while the previous
commit is still in progress, occur often.
"""


class WorkLimitError(Exception):
    """A core has made too many function calls for one batch of events."""


class Service(Protocol):
    """The service-specific code around a core. Replaces the production servers and adapters."""

    kinds: Sequence[str]
    shards: Sequence[int]
    hidden_kinds: frozenset[str]

    def make_core(self, loaded: Iterable[LoadedRow], now: Now) -> Core:
        """Create the core from the loaded rows, and close the sessions of the previous core."""
        ...

    def dispatch(self, effect: object) -> None:
        """Execute an external effect."""
        ...

    def on_start(self) -> None:
        """Handle the process start. Unless the store is shared, loading has already started."""
        ...

    def on_stop(self) -> None:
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
        on_internal_error: Callable[[str, str], None],
    ) -> None:
        self.name = name
        self.loop = loop
        self.clock = clock
        self.disk = disk
        self.rng = rng
        self.disk_state = DiskState()
        self.on_fenced: Callable[[], None] | None = None
        """Set if the store is shared. Called when another replica takes the shards. Such a host
        does not load its state until `serve` is called.
        """
        self.storage: Storage = LocalStorage(disk, self.disk_state, rng, self.call_later)
        self.is_up = False
        self.is_frozen = False
        self.incarnation = 0
        self.start_count = 0
        self.events = 0
        """Number of events handled, across all restarts."""
        self.max_calls = 0
        """If set, the most function calls that the core may make for one batch."""
        self.runtime: Runtime
        self.service: Service
        self._on_internal_error = on_internal_error
        self._waiting: dict[int, OnResponse] = {}
        self._last_correlation_id = 0
        self._is_committing = False
        self._is_step_scheduled = False
        self._next_commits: Sequence[ShardCommit] | StoreUnavailableError | None = None
        """The batch that was decided during the current commit, or the error that prevented it."""
        self._ownership: ShardOwnership
        self._timer_ns = self._due_ns = 0
        self._backlog: list[tuple[Callable[..., None], tuple[object, ...]]] = []

    # --- Lifecycle -------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the process."""
        assert not self.is_up, f"{self.name} is already running"
        self.is_up, self.start_count = True, self.start_count + 1
        self._reset()
        if self.on_fenced is None:
            self.serve()
        if self.is_up:
            self.service.on_start()

    def serve(self) -> None:
        """Acquire the shards and load the core."""
        self._run_or_crash(self._load)

    def _reset(self) -> None:
        self.incarnation += 1
        self._is_committing = self._is_step_scheduled = False
        self._next_commits = None
        self._timer_ns = self._due_ns = 0
        self.runtime = Runtime(
            self.service.make_core,
            wrap_body,
            hidden_kinds=self.service.hidden_kinds,
            max_batch=MAX_BATCH,
        )
        self._ownership = ShardOwnership(
            self.service.shards, yields_to_leader=self.on_fenced is not None
        )

    def stop_serving(self) -> None:
        """Stop serving, but keep the process running."""
        self._waiting.clear()
        self.service.on_stop()
        self._reset()

    def crash(self) -> None:
        """Simulate SIGKILL. A commit in progress may or may not reach the store."""
        if not self.is_up:
            return
        self.is_up = self.is_frozen = False
        self.incarnation += 1
        self.storage.on_crash()
        self._backlog.clear()
        self._waiting.clear()
        self.service.on_stop()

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
        for callback, arguments in backlog:
            callback(*arguments)
        self._wake()

    def call(self, callback: Callable[..., None], *arguments: object) -> None:
        """Run a callback. It is deferred if the process is frozen, and dropped if it is down."""
        if self.is_frozen:
            self._backlog.append((callback, arguments))
        elif self.is_up:
            callback(*arguments)

    def call_later(self, ms: float, callback: Callable[..., None], *arguments: object) -> None:
        """Schedule a callback. It is dropped if the process restarts or stops serving first."""
        at_ns = self.loop.now_ns + int(ms * MS)
        self.loop.at(at_ns, self.call_if_current, self.incarnation, callback, *arguments)

    def call_if_current(
        self, incarnation: int, callback: Callable[..., None], *arguments: object
    ) -> None:
        """Like `call`, but drop the callback if the incarnation has changed."""
        if incarnation != self.incarnation:
            return
        if self.is_frozen:
            self._backlog.append((callback, arguments))
        elif self.is_up:
            callback(*arguments)

    @property
    def is_writing(self) -> bool:
        """Whether a commit is in progress."""
        return self.is_up and self._is_committing

    @property
    def heads(self) -> Iterable[ShardHead]:
        """The shard heads from the most recent acquisition."""
        return self._ownership.heads.values()

    # --- Events ----------------------------------------------------------------------------------

    def push(self, event: object, request: Request | None = None) -> None:
        """Queue an event. It is dropped if the process is down."""
        if self.is_up:
            self.runtime.push(event, request)
            if not self._is_step_scheduled:
                self._wake()

    def request(
        self,
        make_event: EventFactory,
        on_response: OnResponse,
        idempotency_key: IdempotencyKey = None,
    ) -> None:
        """Queue a request. `on_response` receives the result or an `IntertieError`."""
        if not self.is_up:
            return
        self._last_correlation_id += 1
        correlation_id = self._last_correlation_id
        self._waiting[correlation_id] = on_response
        self.push(
            make_event(correlation_id),
            Request(*idempotency_key, correlation_id) if idempotency_key is not None else None,
        )

    def _wake(self) -> None:
        if not self._is_step_scheduled:
            self._is_step_scheduled = True
            self.loop.soon(self._step, self.incarnation)

    def _step(self, incarnation: int) -> None:
        """Process the next batch. Inlines `call_if_current` because this is the hot path."""
        if incarnation != self.incarnation or not self.is_up:
            return
        if self.is_frozen:
            self._backlog.append((self._step, (incarnation,)))
            return
        self._is_step_scheduled = False
        must_wait = self._is_committing and (
            self._next_commits is not None or not self.runtime.is_full
        )
        if not must_wait and self.runtime.core is not None:
            self._run_or_crash(self._process_batch)

    def _process_batch(self) -> None:
        now = self.clock.now()
        self.runtime.tick(now)
        backlog = self.runtime.backlog
        names = self.runtime.begin_batch()
        if names is None:
            self._set_timer()
            return
        commits: Sequence[ShardCommit] | StoreUnavailableError
        try:
            if self.max_calls:
                sys.setprofile(_call_limit(self.max_calls))
            commits = self.runtime.decide(self.storage.claims(names) if names else {}, now)
        except StoreUnavailableError as error:
            commits = error
        finally:
            if self.max_calls:
                sys.setprofile(None)
        self.events += backlog - self.runtime.backlog
        if self._is_committing:
            self._next_commits = commits
        else:
            self._write(commits)

    def _write(self, commits: Sequence[ShardCommit] | StoreUnavailableError) -> None:
        if isinstance(commits, StoreUnavailableError):
            self._on_store_error(commits)
        elif commits:
            self._is_committing = True
            self.storage.commit(commits, self._on_committed)
            if self.runtime.is_full:
                self._wake()
        else:
            self._dispatch_effects()

    def _on_committed(self, error: Exception | None) -> None:
        self._is_committing = False
        self._run_or_crash(partial(self._finish_commit, error))

    def _finish_commit(self, error: Exception | None) -> None:
        if isinstance(error, FencedError | StoreUnavailableError):
            self._on_store_error(error)
        elif error is not None:
            raise error
        else:
            self._ownership.on_committed()
            self._dispatch_effects()

    def _dispatch_effects(self) -> None:
        for effect in self.runtime.on_committed().effects:
            if type(effect) is Reply:
                self._respond(effect.correlation_id, effect.value)
            elif type(effect) is Fail:
                self._respond(effect.correlation_id, effect.error)
            else:
                self.service.dispatch(effect)
        if self._next_commits is not None:
            commits, self._next_commits = self._next_commits, None
            self._write(commits)
        elif self.runtime.backlog:
            self._wake()
        else:
            self._set_timer()

    def _respond(self, correlation_id: int, response: object) -> None:
        on_response = self._waiting.pop(correlation_id, None)
        if on_response is not None:
            on_response(response)

    def _on_store_error(self, error: Exception) -> None:
        self._next_commits = None
        for fail in (*self.runtime.on_commit_failed(), *self.runtime.reject_queued()):
            self._respond(fail.correlation_id, fail.error)
        self._reload_or_step_down(error)

    def _reload_or_step_down(self, error: Exception) -> None:
        """Schedule a reload, or step down if another replica should own the shards."""
        if self.on_fenced is not None and self._ownership.is_lost(error):
            self.on_fenced()
        else:
            self.call_later(self._ownership.next_backoff_ms(), self.serve)

    def _load(self) -> None:
        self._continue_loading(self._ownership.load_steps(), ())

    def _continue_loading(
        self, steps: Iterator[AcquireShards | ReadRows], rows: Sequence[LoadedRow]
    ) -> None:
        """Execute the next loading step. `rows` are the rows read so far."""
        step = next(steps, None)
        if isinstance(step, AcquireShards):
            self._acquire(step, steps, rows)
        elif isinstance(step, ReadRows):
            self.storage.load(self.service.kinds, partial(self._on_loaded, steps))
        else:
            self.runtime.load(self.heads, rows, self.clock.now())
            self._wake()

    def _acquire(
        self,
        step: AcquireShards,
        steps: Iterator[AcquireShards | ReadRows],
        rows: Sequence[LoadedRow],
    ) -> None:
        """Acquire all shards concurrently. Handle errors after all responses have arrived."""
        results: list[ShardHead | Exception] = []

        def on_acquired(result: ShardHead | Exception) -> None:
            results.append(result)
            if isinstance(result, ShardHead):
                self._ownership.on_acquired(result)
            if len(results) == len(step.expected_epochs):
                error = next((a for a in results if isinstance(a, Exception)), None)
                self._run_or_crash(
                    partial(self._continue_loading, steps, rows)
                    if error is None
                    else partial(self._reload_or_step_down, error)
                )

        for shard, expected_epoch in step.expected_epochs.items():
            self.storage.acquire(shard, expected_epoch, on_acquired)

    def _on_loaded(
        self, steps: Iterator[AcquireShards | ReadRows], rows: Sequence[LoadedRow] | Exception
    ) -> None:
        if isinstance(rows, Exception):
            self._reload_or_step_down(rows)
        else:
            self._run_or_crash(partial(self._continue_loading, steps, rows))

    def _set_timer(self) -> None:
        due_ns, now_ns = self.runtime.deadline, self.loop.now_ns
        if due_ns is None or (due_ns == self._due_ns and self._timer_ns > now_ns):
            return
        self._due_ns = due_ns
        true_ns = max(self.clock.true_ns(due_ns), now_ns)
        if self._timer_ns <= now_ns or true_ns < self._timer_ns:
            self._timer_ns = true_ns
            self.loop.at(true_ns, self.call_if_current, self.incarnation, self._on_timer)

    def _on_timer(self) -> None:
        self._timer_ns = 0
        self._wake()

    def _run_or_crash(self, callback: Callable[[], None]) -> None:
        """Run a callback. Report any exception and crash, as the production commit loop does."""
        try:
            callback()
        except Exception as error:  # noqa: BLE001 - every one of them is a finding
            lines = traceback.format_exc().splitlines()
            self._on_internal_error(self.name, f"{error!r}\n" + "\n".join(lines[-12:]))
            self.crash()


def _call_limit(max_calls: int) -> Callable[[object, str, object], None]:
    """Return a profiler that counts calls. Unlike a timer, it gives the same result in each run."""
    left = 2 * max_calls  # It also sees each return.

    def count(_frame: object, _event: str, _argument: object) -> None:
        nonlocal left
        left -= 1
        if left < 0:
            raise WorkLimitError

    return count
