"""The supervisor's state machine: decides when runs start, stop and end. No I/O.

It guarantees the following:

- A start is rejected unless its token is higher than all earlier tokens of the task. A duplicate
  start returns the current state of its run.
- A higher token kills the older run, and starts only after that run's death is verified.
- A run is stopped `save_ms` before its deadline. It is killed early enough to verify its death
  within T_kill of the deadline, whatever its grace period.
- A run is reported as ended only after all of its processes are dead.
"""

from collections.abc import Callable
from typing import Any, Final

from edge_agent.supervisor import protocol
from edge_agent.supervisor.domain.events import (
    DiskUsed,
    Drop,
    Effect,
    Event,
    ExecFailed,
    Executed,
    Exited,
    Extend,
    MemoryUsed,
    Notice,
    Notify,
    PlacementKey,
    Poll,
    Polled,
    Preempted,
    Purge,
    Reject,
    Release,
    Save,
    SendReply,
    Shorten,
    Shutdown,
    Spawn,
    Spawned,
    SpawnFailed,
    StartRequested,
    StopRequested,
    StopScheduled,
    Sweep,
    Swept,
    Terminate,
    TimeoutChanged,
    TimerDue,
    WorkFailed,
)
from edge_agent.supervisor.domain.outcome import build_outcome, disk_violation
from edge_agent.supervisor.domain.record import MS, SLOW_EXIT_MS, ProcessExit, SupervisedRun
from edge_agent.supervisor.report import (
    BY_DEADLINE,
    BY_DISK,
    BY_MEMORY,
    BY_PREEMPTION,
    BY_SELF,
    BY_SHUTDOWN,
    BY_START_FAILURE,
    BY_STOP,
    BY_SUPERSEDED,
    BY_TIMEOUT,
    ENDED,
    RUNNING,
    STARTING,
    STOPPING,
    Ended,
    StartFailure,
)
from edge_agent.supervisor.spec import FencingToken, task_of

MAX_RUNS: Final = 1024
MAX_IDLE_FENCES: Final = 4096
"""Fences kept for tasks that no longer have a run here. The oldest are dropped first, which is safe
because the region and the agent check tokens too.
"""
SWEEP_FIRST_NS: Final = 2 * MS
SWEEP_MAX_NS: Final = 200 * MS
FINAL_SCAN_NS: Final = 5_000 * MS
POLL_INTERVAL_NS: Final = 100 * MS


class RunTable:
    """All runs of a node and the fences of their tasks."""

    def __init__(
        self,
        boot_id: str,
        *,
        t_kill_ms: int,
        runs: tuple[SupervisedRun, ...] = (),
        fences: dict[str, FencingToken] | None = None,
    ) -> None:
        self.boot_id = boot_id
        self.t_kill_ns = t_kill_ms * MS
        self.draining = False
        self.runs: dict[PlacementKey, SupervisedRun] = {}
        self.fences: dict[str, FencingToken] = dict(fences or {})
        self._live: set[PlacementKey] = set()
        self._by_task: dict[str, set[PlacementKey]] = {}
        self._effects: list[Effect] = []
        self._handlers: dict[type, Callable[[Any, int], None]] = {
            StartRequested: self._on_start,
            Extend: self._on_extend,
            Shorten: self._on_shorten,
            StopRequested: self._on_stop,
            StopScheduled: self._on_stop_scheduled,
            TimeoutChanged: self._on_timeout_changed,
            Purge: self._on_purge,
            Shutdown: self._on_shutdown,
            Preempted: self._on_preempted,
            Spawned: self._on_spawned,
            SpawnFailed: self._on_spawn_failed,
            Executed: self._on_executed,
            ExecFailed: self._on_exec_failed,
            Exited: self._on_exited,
            Swept: self._on_swept,
            Polled: self._on_polled,
            DiskUsed: self._on_disk_used,
            MemoryUsed: self._on_memory_used,
            WorkFailed: self._on_work_failed,
            TimerDue: self._on_tick,
        }
        for run in runs:
            self._raise_fence(task_of(run.key.run), run.key.token)
            self._put(run)

    def handle(self, event: Event, now: int) -> list[Effect]:
        """Apply an event at boot-clock time `now` (nanoseconds) and return its effects in order."""
        assert not self._effects
        self._handlers[type(event)](event, now)
        effects, self._effects = self._effects, []
        return effects

    def may_wait_for_scan(self, key: PlacementKey, now: int) -> bool:
        """Return whether the report of a dead run's end may wait for the scan of its files.

        The scan matters only if the run has exited by itself.
        """
        return self.runs[key].by == BY_SELF and self.may_delay_end(key, now)

    def may_delay_end(self, key: PlacementKey, now: int) -> bool:
        """Return whether the report of a dead run's end may wait, and still meet T_kill."""
        run = self.runs[key]
        if run.killing_since is None or run.lease_expired:
            return False
        return now < run.killing_since + min(FINAL_SCAN_NS, self.t_kill_ns // 2)

    def next_due(self) -> int | None:
        """Return the boot-clock time at which the next `TimerDue` is due, if any."""
        instants = (self.runs[key].due_at(self.t_kill_ns) for key in self._live)
        return min((instant for instant in instants if instant is not None), default=None)

    @property
    def live(self) -> frozenset[PlacementKey]:
        """Runs that have not ended."""
        return frozenset(self._live)

    # -- requests ----------------------------------------------------------------------------------

    def _on_start(self, event: StartRequested, now: int) -> None:
        admission = event.admission
        key = admission.key
        task = task_of(key.run)
        existing = self.runs.get(key)
        if existing is not None:
            self._emit(SendReply(event.tag, existing.view(self.boot_id).to_body()))
            return
        error = self._admission_error(event, task, now)
        if error is not None:
            self._emit(Reject(event.tag, error))
            return
        for other in sorted(self._by_task.get(task, ())):
            if self.runs[other].live:
                self._stop_run(self.runs[other], BY_SUPERSEDED, f"by token {key.token}", now)
        self._raise_fence(task, key.token)
        run = SupervisedRun(
            admission,
            accepted_at=now,
            deadline_at=admission.deadline_boot_ns,
            waiting=self._has_processes(task),
        )
        self._put(run)
        self._emit(Save(key, durable=True))
        self._emit(SendReply(event.tag, run.view(self.boot_id).to_body()))
        if not run.waiting:
            self._emit(Spawn(key))

    def _admission_error(
        self, event: StartRequested, task: str, now: int
    ) -> protocol.ProtocolError | None:
        token, deadline = event.admission.key.token, event.admission.deadline_boot_ns
        fence = self.fences.get(task)
        if fence is not None and token <= fence:
            return protocol.ProtocolError(
                protocol.STALE_TOKEN,
                f"token {token} is not higher than the last token, {fence}",
                "token",
            )
        if self.draining:
            return protocol.ProtocolError(
                protocol.SHUTTING_DOWN, "this supervisor is stopping: start the run elsewhere"
            )
        if deadline is not None and deadline <= now:
            return protocol.ProtocolError(
                protocol.DEADLINE_PASSED,
                "the lease has already expired: renew it first",
                "deadline_boot_ns",
            )
        if len(self.runs) >= MAX_RUNS:
            return protocol.ProtocolError(
                protocol.TABLE_FULL, f"the table holds {MAX_RUNS} runs: purge those that have ended"
            )
        return None

    def _on_extend(self, event: Extend, _now: int) -> None:
        if event.boot_id != self.boot_id:
            error = protocol.ProtocolError(
                protocol.BOOT_MISMATCH, f"the node's boot ID is {self.boot_id}", "boot_id"
            )
            self._emit(Reject(event.tag, error))
            return
        extended = 0
        for key in sorted(self._live):
            run = self.runs[key]
            selected = event.runs is None or key.run in event.runs
            if not selected or run.next_deadline is None:
                continue
            if run.deadline_at is not None and event.deadline_boot_ns > run.deadline_at:
                self._put(run._replace(deadline_at=event.deadline_boot_ns))
                self._emit(Save(key, durable=False))
            extended += 1
        self._emit(SendReply(event.tag, {"extended": extended}))

    def _on_shorten(self, event: Shorten, _now: int) -> None:
        for key in sorted(self._live):
            run = self.runs[key]
            deadline = event.deadlines_boot_ns.get(key.run)
            if deadline is not None and run.deadline_at is not None and deadline < run.deadline_at:
                self._put(run._replace(deadline_at=deadline))
                self._emit(Save(key, durable=False))
        self._emit(SendReply(event.tag, {}))

    def _on_stop(self, event: StopRequested, now: int) -> None:
        request = event.request
        matching = sorted(
            key for key in self._by_task.get(task_of(request.run), ()) if key[0] == request.run
        )
        stoppable = [key for key in matching if key.token <= request.token]
        if not matching:
            error = protocol.ProtocolError(protocol.NOT_FOUND, "no such run on this node", "run")
            self._emit(Reject(event.tag, error))
            return
        if not stoppable:
            error = protocol.ProtocolError(
                protocol.STALE_TOKEN, f"the run has the newer token {matching[-1].token}", "token"
            )
            self._emit(Reject(event.tag, error))
            return
        for key in stoppable:
            run = self.runs[key]
            if run.live:
                grace_ms = run.admission.grace_ms if request.grace_ms is None else request.grace_ms
                self._stop_run(run, BY_STOP, request.reason, now, request.notice_ms, grace_ms)
        self._emit(SendReply(event.tag, self.runs[stoppable[-1]].view(self.boot_id).to_body()))

    def _on_stop_scheduled(self, event: StopScheduled, _now: int) -> None:
        if (run := self.runs.get(event.key)) is not None:
            term_at = event.term_at or None
            self._put(run._replace(scheduled_term_at=term_at, scheduled_kill_at=event.kill_at))
        self._emit(SendReply(event.tag, {}))

    def _on_timeout_changed(self, event: TimeoutChanged, _now: int) -> None:
        run = self.runs.get(event.key)
        if run is None or run.state not in (STARTING, RUNNING):
            self._emit(SendReply(event.tag, {"changed": False}))
            return
        run = run._replace(admission=run.admission._replace(timeout_ms=event.timeout_ms or None))
        self._put(run if run.started_at is None else run.with_start(run.started_at))
        self._emit(SendReply(event.tag, {"changed": True}))

    def _on_purge(self, event: Purge, _now: int) -> None:
        run = self.runs.get(event.key)
        if run is None:
            self._emit(SendReply(event.tag, {"purged": False}))
        elif run.live:
            error = protocol.ProtocolError(protocol.NOT_ENDED, "stop the run first", "run")
            self._emit(Reject(event.tag, error))
        else:
            self._remove(run)
            self._emit(Drop(run.key, run.mark))
            self._emit(SendReply(event.tag, {"purged": True}))

    def _on_shutdown(self, event: Shutdown, now: int) -> None:
        self.draining = True
        by = BY_PREEMPTION if event.is_orderly else BY_SHUTDOWN
        for key in sorted(self._live):
            run = self.runs[key]
            grace_ms = 0 if event.at_once else run.admission.grace_ms
            self._stop_run(run, by, "the supervisor is stopping", now, 0, grace_ms)

    def _on_preempted(self, event: Preempted, now: int) -> None:
        """Start the grace periods. A second SIGTERM could interrupt a task that is saving."""
        for key in sorted(self._live):
            reason = "its pilot was stopped"
            self._stop_run(self.runs[key], BY_PREEMPTION, reason, now, 0, event.grace_ms)
        self._effects = [each for each in self._effects if not isinstance(each, Terminate)]

    # -- process events and timers -----------------------------------------------------------------

    def _on_spawned(self, event: Spawned, now: int) -> None:
        run = self.runs[event.key]._replace(pid=event.pid, pid_ticks=event.pid_ticks)
        self._put(run.with_start(now))

    def _on_spawn_failed(self, event: SpawnFailed, now: int) -> None:
        run = self.runs[event.key]
        if run.live:
            self._end_unstarted(
                run._replace(start_failure=event.failure), BY_START_FAILURE, "", now
            )

    def _on_executed(self, event: Executed, now: int) -> None:
        run = self.runs[event.key]
        if event.process is not None:
            run = run._replace(pid=event.process[0], pid_ticks=event.process[1])
            self._put(run)
        if run.state == STARTING:
            # The start of a sandbox takes seconds on a busy node, and is not the task's run time.
            if run.started_at is not None and run.started_at < event.created_at <= now:
                run = run.with_start(event.created_at)
            self._put(run.transition(RUNNING))
            self._emit(Save(event.key, durable=False))
            self._emit(Notify("started", event.key))

    def _on_exec_failed(self, event: ExecFailed, _now: int) -> None:
        run = self.runs[event.key]
        by = run.by or BY_START_FAILURE
        self._put(run._replace(start_failure=event.failure, by=by))

    def _on_exited(self, event: Exited, now: int) -> None:
        run = self.runs[event.key]
        run = run._replace(
            exit=ProcessExit(event.code, event.signal, event.cpu_ns, event.max_rss_bytes),
            by=run.by or BY_SELF,
        )
        if run.state != STOPPING:
            run = run.transition(STOPPING)
        if run.kill_at is not None and now < run.kill_at:
            # A shell dies of SIGTERM at once, while the program that it started is still saving.
            self._put(run)
            self._emit(Poll(run.key))
        else:
            self._kill(run, now)

    def _on_polled(self, event: Polled, now: int) -> None:
        run = self.runs[event.key]
        if run.killing_since is not None:
            return
        if event.busy:
            self._put(run._replace(poll_at=now + POLL_INTERVAL_NS))
        else:
            self._kill(run, now)

    def _on_swept(self, event: Swept, now: int) -> None:
        run = self.runs[event.key]
        if not run.live:
            return
        run = run._replace(leftovers=max(run.leftovers, event.leftovers))
        if event.left == 0 and run.exit is not None:
            if event.final is None:
                self._put(run._replace(sweep_at=now + SWEEP_FIRST_NS))
            else:
                self._end(run, build_outcome(run, event.final, now))
            return
        pause = min(SWEEP_FIRST_NS << min(run.sweeps, 16), SWEEP_MAX_NS)
        self._put(run._replace(sweeps=run.sweeps + 1, sweep_at=now + pause))

    def _on_disk_used(self, event: DiskUsed, now: int) -> None:
        """Kill at once: also during a grace period, which can be long enough to fill the disk."""
        run = self.runs.get(event.key)
        if run is None or not run.live:
            return
        if reason := disk_violation(run.admission.limits.disk_bytes, event.used_bytes, event.error):
            self._stop_run(run, BY_DISK, reason, now)

    def _on_memory_used(self, event: MemoryUsed, now: int) -> None:
        """Kill at once, as the kernel would: also during a grace period."""
        run = self.runs[event.key]
        limit = run.admission.limits.memory_bytes
        if run.live and limit is not None and event.used_bytes > limit:
            reason = f"{event.used_bytes} bytes of resident memory, {limit} allowed"
            self._stop_run(run, BY_MEMORY, reason, now)

    def _on_work_failed(self, event: WorkFailed, now: int) -> None:
        run = self.runs.get(event.key)
        if run is not None and run.state in (STARTING, RUNNING):
            self._stop_run(run, BY_STOP, "internal error", now, 0, run.admission.grace_ms)

    def _on_tick(self, _event: TimerDue, now: int) -> None:
        for key in sorted(self._live):
            run = self.runs[key]
            if not run.live:
                continue
            if run.overdue(now):
                self._expire_lease(run, now)
            elif run.scheduled_term_at is not None and run.scheduled_term_at <= now:
                run = run._replace(scheduled_term_at=None)
                self._put(run)
                left_ms = max(run.scheduled_kill_at - now, 0) // MS
                self._stop_run(run, BY_PREEMPTION, "its notice period is ending", now, 0, left_ms)
            elif run.state == STOPPING:
                self._tick_stopping(run, now)
            elif run.timeout_at is not None and run.timeout_at <= now:
                reason = f"longer than {run.admission.timeout_ms} ms"
                self._stop_run(run, BY_TIMEOUT, reason, now, 0, run.admission.grace_ms)

    def _tick_stopping(self, run: SupervisedRun, now: int) -> None:
        if run.kill_at is not None and run.kill_at <= now:
            self._kill(run, now)
            return
        if run.term_at is not None and run.term_at <= now:
            run = run._replace(term_at=None)
            self._put(run)
            self._emit(Terminate(run.key))
        if run.poll_at is not None and run.poll_at <= now:
            run = run._replace(poll_at=None)
            self._put(run)
            self._emit(Poll(run.key))
        if run.killing_since is None:
            return
        give_up_at = run.killing_since + SLOW_EXIT_MS * MS
        verify_due_at = run.verify_due_at(self.t_kill_ns)
        if not run.unkillable and verify_due_at is not None and verify_due_at <= now:
            run = run._replace(unkillable=True)
            self._put(run)
            self._emit(Notify("unkillable", run.key))
        if run.unkillable and give_up_at <= now:
            self._fail_waiting(task_of(run.key.run), now)
        if run.sweep_at is not None and run.sweep_at <= now:
            self._put(run._replace(sweep_at=None))
            self._emit(Sweep(run.key))

    # -- transitions -------------------------------------------------------------------------------

    def _stop_run(
        self,
        run: SupervisedRun,
        by: str,
        reason: str,
        now: int,
        notice_ms: int = 0,
        grace_ms: int = 0,
    ) -> None:
        """Start stopping a run, or speed up a stop in progress. The first cause is kept."""
        if run.pid is None and (run.waiting or run.state == STARTING):
            self._end_unstarted(run, by, reason, now)
            return
        term_at, kill_at = now + notice_ms * MS, now + (notice_ms + grace_ms) * MS
        if run.state == STOPPING:
            if run.killing_since is not None:
                return
            assert run.kill_at is not None
            pending = None if run.term_at is None else min(run.term_at, term_at)
            run = run._replace(term_at=pending, kill_at=min(run.kill_at, kill_at))
        else:
            by = run.by or by  # An earlier exec failure takes precedence.
            run = run.transition(STOPPING, by=by, reason=reason, term_at=term_at, kill_at=kill_at)
        self._put(run)
        self._emit(Save(run.key, durable=False))
        assert run.kill_at is not None
        self._emit(Notice(run.key, by, reason, run.term_at or now, run.kill_at))
        self._tick_stopping(run, now)

    def _expire_lease(self, run: SupervisedRun, now: int) -> None:
        """Stop a run. The grace period counts from the deadline, so a late tick kills at once."""
        run = run._replace(lease_expired=True)
        self._put(run)
        left_ms = max(run.lease_kill_at(self.t_kill_ns) - now, 0) // MS
        self._stop_run(run, BY_DEADLINE, "deadline", now, 0, left_ms)

    def _kill(self, run: SupervisedRun, now: int) -> None:
        since = now if run.killing_since is None else run.killing_since
        run = run._replace(term_at=None, kill_at=None, poll_at=None, sweep_at=None)
        self._put(run._replace(killing_since=since))
        self._emit(Sweep(run.key))

    def _end_unstarted(self, run: SupervisedRun, by: str, reason: str, now: int) -> None:
        failure = run.start_failure if by == BY_START_FAILURE else None
        self._end(run, Ended(by=by, reason=reason, boot_ns=now, start_failure=failure))

    def _end(self, run: SupervisedRun, ended: Ended) -> None:
        self._put(run.transition(ENDED, ended=ended, waiting=False, sweep_at=None))
        self._emit(Release(run.key, run.mark))
        self._emit(Save(run.key, durable=True))
        self._emit(Notify("ended", run.key))
        self._start_waiting(task_of(run.key.run))

    def _start_waiting(self, task: str) -> None:
        if self._has_processes(task):
            return
        for key in sorted(self._by_task.get(task, ())):
            run = self.runs[key]
            if run.live and run.waiting:
                self._put(run._replace(waiting=False))
                self._emit(Spawn(key))
                return

    def _fail_waiting(self, task: str, now: int) -> None:
        for key in sorted(self._by_task.get(task, ())):
            run = self.runs[key]
            if run.live and run.waiting:
                message = "the previous run of the task could not be killed"
                failure = StartFailure("predecessor", "EBUSY", message)
                self._end_unstarted(run._replace(start_failure=failure), BY_START_FAILURE, "", now)

    # -- bookkeeping -------------------------------------------------------------------------------

    def _emit(self, effect: Effect) -> None:
        self._effects.append(effect)

    def _has_processes(self, task: str) -> bool:
        return any(self.runs[key].may_have_processes for key in self._by_task.get(task, ()))

    def _put(self, run: SupervisedRun) -> None:
        self.runs[run.key] = run
        self._by_task.setdefault(task_of(run.key.run), set()).add(run.key)
        if run.live:
            self._live.add(run.key)
        else:
            self._live.discard(run.key)

    def _remove(self, run: SupervisedRun) -> None:
        task = task_of(run.key.run)
        del self.runs[run.key]
        self._by_task[task].discard(run.key)
        if not self._by_task[task]:
            del self._by_task[task]
            self.fences[task] = self.fences.pop(task)
        excess = len(self.fences) - len(self._by_task) - MAX_IDLE_FENCES
        if excess > 0:
            idle = (name for name in self.fences if name not in self._by_task)
            for name in [name for name, _ in zip(idle, range(excess), strict=False)]:
                del self.fences[name]

    def _raise_fence(self, task: str, token: FencingToken) -> None:
        self.fences[task] = max(token, self.fences.get(task, token))
