"""Property-based tests of the supervisor's state machine against a model of a node."""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from edge_agent.supervisor.domain.events import (
    AdmittedSpec,
    Drop,
    Effect,
    Event,
    ExecFailed,
    Executed,
    Exited,
    Extend,
    FinalStats,
    Notify,
    PlacementKey,
    Poll,
    Polled,
    Purge,
    SendReply,
    Shutdown,
    Spawn,
    Spawned,
    SpawnFailed,
    StartRequested,
    StopRequested,
    Sweep,
    Swept,
    TimerDue,
)
from edge_agent.supervisor.domain.table import RunTable
from edge_agent.supervisor.report import ENDED, RUNNING, STARTING, STOPPING, StartFailure, Usage
from edge_agent.supervisor.spec import FencingToken, Limits, StopRequest, task_of
from tests.support.properties import examples

MS = 1_000_000
GRACE_MS = 20
tokens = st.builds(FencingToken, st.just(1), st.integers(0, 2), st.integers(0, 1))
runs = st.sampled_from([f"projects/p/tasks/{task}/runs/{n}" for task in "ab" for n in (1, 2)])


class Process:
    """A model of a process tree: the main process, and children that may be slow to die."""

    def __init__(self) -> None:
        self.first = True
        self.children = 0
        self.reaped = False
        self.survives_sweeps = 0

    @property
    def alive(self) -> int:
        return int(self.first) + self.children


class Node(RuleBasedStateMachine):
    """Feeds events to the table and checks each effect against the model."""

    def __init__(self) -> None:
        super().__init__()
        self.table = RunTable("boot", t_kill_ms=100)
        self.now = 0
        self.processes: dict[PlacementKey, Process] = {}
        self.spawned: set[PlacementKey] = set()
        self.highest: dict[str, FencingToken] = {}
        self.ended: set[PlacementKey] = set()
        self.deadlines: dict[PlacementKey, int] = {}
        self.fail_next_spawn = False
        self.queue: list[Event] = []

    # -- the model
    # ----------------------------------------------------------------------------------

    def feed(self, event: Event) -> list[Effect]:
        all_effects = []
        self.queue.append(event)
        while self.queue:
            effects = self.table.handle(self.queue.pop(0), self.now)
            all_effects += effects
            for effect in effects:
                self.apply(effect)
        return all_effects

    def apply(self, effect: Effect) -> None:
        if isinstance(effect, Spawn):
            self.spawn(effect.key)
        elif isinstance(effect, Sweep):
            self.sweep(effect.key)
        elif isinstance(effect, Poll):
            self.queue.append(Polled(effect.key, busy=self.processes[effect.key].alive > 0))
        elif isinstance(effect, Notify) and effect.note == "ended":
            process = self.processes.get(effect.key)
            assert effect.key not in self.ended, "an end is reported once"
            assert process is None or process.alive == 0, "an end is a verified death"
            self.ended.add(effect.key)
        elif isinstance(effect, Drop):
            assert effect.key in self.ended

    def spawn(self, key: PlacementKey) -> None:
        if self.table.runs[key].state != STARTING:
            return  # stopped before the commit; the event loop makes the same check
        assert key not in self.spawned, "a run is spawned once"
        for other, process in self.processes.items():
            if task_of(other.run) == task_of(key.run):
                assert process.alive == 0, "no two runs of a task have live processes"
        self.spawned.add(key)
        if self.fail_next_spawn:
            self.fail_next_spawn = False
            self.queue.append(SpawnFailed(key, StartFailure("fork", "EAGAIN", "")))
            return
        self.processes[key] = Process()
        self.queue.append(Spawned(key, len(self.spawned), 1))

    def sweep(self, key: PlacementKey) -> None:
        process = self.processes[key]
        seen = process.alive
        if process.survives_sweeps:
            process.survives_sweeps -= 1
        else:
            process.first, process.children = False, 0
        final = FinalStats(Usage(), 0, 0) if seen == 0 and process.reaped else None
        self.queue.append(Swept(key, seen, 0, final))

    def reapable(self) -> list[PlacementKey]:
        return [key for key, each in self.processes.items() if not each.first and not each.reaped]

    def living(self) -> list[PlacementKey]:
        return sorted(key for key, process in self.processes.items() if process.first)

    # -- rules
    # --------------------------------------------------------------------------------------

    @rule(run=runs, token=tokens, fails=st.booleans(), lease=st.none() | st.integers(1, 50))
    def start(self, run: str, token: FencingToken, fails: bool, lease: int | None) -> None:
        key, task = PlacementKey(run, token), task_of(run)
        known = key in self.table.runs
        deadline = None if lease is None else self.now + lease * MS
        self.fail_next_spawn = fails
        admission = AdmittedSpec(key, str(key), GRACE_MS, Limits(disk_bytes=10), 500, deadline)
        effects = self.feed(StartRequested(admission, 1))
        self.fail_next_spawn = False
        highest = self.highest.get(task)
        accepted = any(isinstance(effect, SendReply) for effect in effects) and not known
        if highest is not None and token <= highest:
            assert not accepted, "a stale token starts nothing"
        if accepted:
            self.highest[task] = token
            if deadline is not None:
                self.deadlines[key] = deadline

    @rule(run=runs, token=tokens, notice=st.integers(0, 30), grace=st.integers(0, 30))
    def stop(self, run: str, token: FencingToken, notice: int, grace: int) -> None:
        before = dict(self.table.runs)
        self.feed(StopRequested(StopRequest(run, token, "asked", notice, grace), 1))
        for key, was in before.items():
            kill_at = self.table.runs[key].kill_at
            if was.kill_at is not None and kill_at is not None:
                assert kill_at <= was.kill_at, "a stop is never postponed"
            if key.token > token or key.run != run:
                assert self.table.runs[key] == was, "an older token stops nothing"

    @rule(step=st.sampled_from([0, 1, 5, 60]))
    def time_passes(self, step: int) -> None:
        self.now += step * MS
        self.feed(TimerDue())

    @precondition(lambda self: self.living())
    @rule(data=st.data())
    def executes(self, data: st.DataObject) -> None:
        self.feed(Executed(data.draw(st.sampled_from(self.living()))))

    @precondition(lambda self: self.living())
    @rule(data=st.data(), children=st.integers(0, 3), survives_sweeps=st.integers(0, 3))
    def first_process_exits(self, data: st.DataObject, children: int, survives_sweeps: int) -> None:
        process = self.processes[data.draw(st.sampled_from(self.living()))]
        process.first, process.children, process.survives_sweeps = False, children, survives_sweeps

    @precondition(lambda self: self.living())
    @rule(data=st.data())
    def exec_fails(self, data: st.DataObject) -> None:
        key = data.draw(st.sampled_from(self.living()))
        if self.table.runs[key].state == STARTING:
            self.processes[key].first = False
            self.feed(ExecFailed(key, StartFailure("exec", "ENOENT", "")))

    @precondition(lambda self: self.reapable())
    @rule(code=st.integers(0, 2))
    def reap(self, code: int) -> None:
        for key in self.reapable():
            self.processes[key].reaped = True
            self.feed(Exited(key, code, None, 0, 0))

    @rule(lease=st.integers(1, 80))
    def extend(self, lease: int) -> None:
        at = self.now + lease * MS
        self.feed(Extend(at, "boot", None, 1))
        for key in self.deadlines:
            run = self.table.runs.get(key)
            if run is not None and run.deadline_at is not None:
                assert run.deadline_at >= self.deadlines[key], "a deadline never moves earlier"
                self.deadlines[key] = run.deadline_at

    @precondition(lambda self: self.ended)
    @rule(data=st.data())
    def purge(self, data: st.DataObject) -> None:
        self.feed(Purge(data.draw(st.sampled_from(sorted(self.ended))), 1))

    @rule(sure=st.integers(0, 15))
    def shutdown(self, sure: int) -> None:
        if sure == 0:
            self.feed(Shutdown())

    # -- invariants
    # ---------------------------------------------------------------------------------

    @invariant()
    def fences_never_fall(self) -> None:
        for task, token in self.highest.items():
            assert self.table.fences[task] == token

    @invariant()
    def overdue_runs_are_stopped_after_tick(self) -> None:
        self.feed(TimerDue())
        for key, deadline in self.deadlines.items():
            run = self.table.runs.get(key)
            if run is None or not run.live or deadline > self.now:
                continue
            if deadline + GRACE_MS * MS <= self.now:
                assert run.killing_since is not None, "the grace counts from the deadline"
            elif run.killing_since is None:
                assert run.state == STOPPING
                assert run.term_at is None, "SIGTERM was sent"
                assert run.kill_at is not None
                assert run.kill_at <= deadline + GRACE_MS * MS
        due = self.table.next_due()
        assert due is None or due > self.now, "the loop would spin"

    @invariant()
    def waiting_runs_have_live_predecessor(self) -> None:
        for key in self.table.live:
            if self.table.runs[key].waiting:
                task = task_of(key.run)
                others = [each for each in self.table.live if task_of(each.run) == task]
                assert any(self.table.runs[other].may_have_processes for other in others)

    @invariant()
    def surviving_runs_are_swept_again(self) -> None:
        for key in self.table.live:
            run = self.table.runs[key]
            process = self.processes.get(key)
            if run.killing_since is not None and process is not None and process.alive:
                assert run.sweep_at is not None

    def teardown(self) -> None:
        """Check liveness: once all processes can be killed, every run ends."""
        self.feed(Shutdown())
        for process in self.processes.values():
            process.survives_sweeps = 0
        for _ in range(20):
            self.now += 300 * MS
            self.feed(TimerDue())
            for key in self.reapable():
                self.processes[key].reaped = True
                self.feed(Exited(key, None, 9, 0, 0))
        states = {run.state for run in self.table.runs.values()}
        assert states <= {ENDED}, states
        assert RUNNING not in states


Node.TestCase.settings = settings(max_examples=examples(100), stateful_step_count=40, deadline=None)
TestNode = Node.TestCase
