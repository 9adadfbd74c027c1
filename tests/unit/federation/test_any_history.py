"""Invariants that hold for any order of events."""

from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from federation.domain.effects import FederationAlarm, SendAssignment
from federation.domain.rows import GRANT
from intertie.base.values import changed
from intertie.billing.metering.grant import parse_grant
from intertie.model.arrays import new_member
from intertie.model.spec import FileRef, RunSpec
from intertie.model.states import (
    TASK_FINAL,
    TASK_TRANSITIONS,
    FailureClass,
    OnDisconnect,
    Outcome,
    RunState,
)
from intertie.model.task import Task
from intertie.model.token import Token
from serverlib.model.federation_session import (
    AssignAck,
    InventoryEntry,
    InventoryRequest,
    OfferRequest,
    RunInventory,
)
from serverlib.runtime.effects import Write
from tests.support.federation import CoreHarness, all_of, make_spec, messages
from tests.support.properties import examples

REGIONS = ("eu", "us")
LIVE = [RunState.QUEUED, RunState.STAGING, RunState.STARTING, RunState.RUNNING, RunState.STOPPING]


class AnyHistory(RuleBasedStateMachine):
    """Honest regions that answer late, twice or never."""

    @initialize()
    def begin(self) -> None:
        self.harness = CoreHarness()
        self.known: list[Task] = []
        self.seen = 0
        self.states: dict[str, Any] = {}
        self.region_of: dict[tuple[str, Any], str] = {}
        self.epochs: dict[str, Any] = {}
        self.results: dict[str, Any] = {}
        self.runs: list[tuple[str, str, Any]] = []
        self.grants: dict[tuple[str, str], str] = {}

    # --- events ---

    @rule(
        kind=st.sampled_from(OnDisconnect),
        attempts=st.integers(1, 3),
        array=st.sampled_from([0, 0, 3]),
        blobs=st.sets(st.sampled_from("abc"), max_size=2),
        data=st.data(),
    )
    def submit(
        self, kind: OnDisconnect, attempts: int, array: int, blobs: set[str], data: st.DataObject
    ) -> None:
        files = tuple(FileRef(path=b, sha256=b * 64) for b in sorted(blobs))
        run = RunSpec(command=("true",), files=files)
        spec = make_spec(on_disconnect=kind, max_attempts=attempts, array=array, run=run)
        upstream = (
            data.draw(st.lists(st.sampled_from(self.known), max_size=2)) if self.known else []
        )
        limit = data.draw(st.integers(0, 2)) if array else 0
        spec = changed(spec, max_parallel=limit, depends_on=tuple(task.id for task in upstream))
        task = self.harness.submit(spec)
        self.known += [task, *([new_member(task, 2)] if array else [])]

    @rule(seconds=st.sampled_from([0.001, 0.5, 1.1, 5.0, 25.0]))
    def wait(self, seconds: float) -> None:
        self.harness.advance(seconds)

    @rule(region=st.sampled_from(REGIONS))
    def attach(self, region: str) -> None:
        self.harness.connect(region)

    @rule(region=st.sampled_from(REGIONS))
    def work(self, region: str) -> None:
        """Let a healthy region accept and start the waiting tasks."""
        if region not in self.harness.sessions:
            self.harness.connect(region)
        self.harness.send_summary(region)
        for sent in self.harness.place(region):
            self.harness.update(sent.task, RunState.RUNNING, region)

    @precondition(lambda self: self.harness.sessions)
    @rule(data=st.data())
    def lose(self, data: st.DataObject) -> None:
        self.harness.disconnect(self._region(data))

    @precondition(lambda self: self.harness.sessions)
    @rule(data=st.data())
    def renew(self, data: st.DataObject) -> None:
        self.harness.renew(self._region(data))

    @precondition(lambda self: self.harness.sessions)
    @rule(data=st.data(), units=st.integers(0, 3))
    def offer(self, data: st.DataObject, units: int) -> None:
        region = self._region(data)
        requested = [
            m for to, m in messages(self.harness.effects[-60:], OfferRequest) if to == region
        ]
        if requested:
            request = data.draw(st.sampled_from(requested))
            self.harness.offer(request, region, units=units, units_now=units)

    @precondition(lambda self: self.runs and self.harness.sessions)
    @rule(data=st.data(), state=st.sampled_from(LIVE))
    def report(self, data: st.DataObject, state: RunState) -> None:
        region, task, token = data.draw(st.sampled_from(self.runs))
        if region in self.harness.sessions:
            self.harness.update(self._named(task), state, region, token=token)

    @precondition(lambda self: self.runs and self.harness.sessions)
    @rule(
        data=st.data(),
        outcome=st.sampled_from(Outcome),
        failure=st.sampled_from([None, *FailureClass]),
    )
    def end(self, data: st.DataObject, outcome: Outcome, failure: FailureClass | None) -> None:
        region, task, token = data.draw(st.sampled_from(self.runs))
        if region in self.harness.sessions:
            self.harness.end(self._named(task), outcome, failure, region=region, token=token)

    @precondition(lambda self: self.runs and self.harness.sessions)
    @rule(
        data=st.data(),
        accepted=st.booleans(),
        reason=st.sampled_from(["RESIDENCY_VIOLATION", "QUOTA_EXCEEDED", "CANCELLED"]),
    )
    def acknowledge(self, data: st.DataObject, accepted: bool, reason: str) -> None:
        region, task, token = data.draw(st.sampled_from(self.runs))
        if region in self.harness.sessions:
            ack = AssignAck(
                task=str(self._named(task).name),
                epoch=token.epoch,
                accepted=accepted,
                reason="" if accepted else reason,
            )
            self.harness.receive(ack, region)

    @precondition(lambda self: self.harness.sessions)
    @rule(data=st.data(), state=st.sampled_from([*LIVE, RunState.ENDED]))
    def digest(self, data: st.DataObject, state: RunState) -> None:
        region = self._region(data)
        requested = [
            m for to, m in messages(self.harness.effects, InventoryRequest) if to == region
        ]
        mine = [(task, token) for at, task, token in self.runs if at == region]
        chosen = data.draw(st.lists(st.sampled_from(mine), unique=True)) if mine else []
        entries = tuple(
            InventoryEntry(task=str(self._named(task).name), token=token, state=state, revision=1)
            for task, token in chosen
        )
        self.harness.receive(RunInventory(id=requested[-1].id, entries=entries, last=True), region)

    @precondition(lambda self: self.known)
    @rule(data=st.data())
    def cancel(self, data: st.DataObject) -> None:
        self.harness.cancel(data.draw(st.sampled_from(self.known)))

    @precondition(lambda self: self.runs)
    @rule()
    def restart(self) -> None:
        self.harness.prices += "x"  # Existing grants must not change with the prices.
        self.harness.restart()

    # --- invariants ---

    @invariant()
    def the_indices_agree_with_the_store(self) -> None:
        if hasattr(self, "harness"):
            self.harness.check_invariants()
            assert not any(alarm.cause for alarm in all_of(self.harness.effects, FederationAlarm))

    @invariant()
    def every_written_change_is_allowed(self) -> None:
        if not hasattr(self, "harness"):
            return
        fresh, self.seen = self.harness.effects[self.seen :], len(self.harness.effects)
        for effect in fresh:
            if isinstance(effect, SendAssignment):
                run = effect.task.run
                assert run is not None
                assert parse_grant(effect.grant).sha256 == run.grant_sha256
                self.runs.append((run.region, effect.task.id, Token(run.token.epoch, 1)))
            if isinstance(effect, Write) and isinstance(effect.value, Task):
                self._written(effect.value)
            if isinstance(effect, Write) and effect.kind == GRANT:
                assert isinstance(effect.value, bytes)
                grant = parse_grant(effect.value)
                assert (grant.task, grant.epoch) not in self.grants, "a second grant of an epoch"
                self.grants[grant.task, grant.epoch] = grant.sha256

    def _written(self, task: Task) -> None:
        before = self.states.get(task.id)
        if before is not None and before is not task.state and task.members is None:
            assert task.state in TASK_TRANSITIONS[before], f"{before} -> {task.state}"
        self.states[task.id] = task.state
        assert task.id not in self.results, "a second final result"
        if task.state in TASK_FINAL:
            self.results[task.id] = task.state
        assert task.epoch >= self.epochs.get(task.id, task.epoch), "epochs grow"
        self.epochs[task.id] = task.epoch
        live = [run for run in task.runs if run.state is not RunState.ENDED]
        assert live in ([], [task.run]), "only the last run can be live"
        assert not (live and task.state in TASK_FINAL), "a run goes on after the result"
        if task.run is not None:
            key = (task.id, task.run.token.epoch)
            assert self.region_of.setdefault(key, task.run.region) == task.run.region

    def _region(self, data: st.DataObject) -> str:
        region: str = data.draw(st.sampled_from(sorted(self.harness.sessions)))
        return region

    def _named(self, id_: str) -> Task:
        task: Task = self.harness.task(Task(project="demo", id=id_, spec=None))
        return task


def test_random_histories_keep_invariants() -> None:
    run: Any = run_state_machine_as_test  # Hypothesis does not annotate it.
    run(AnyHistory, settings=settings(max_examples=examples(200), stateful_step_count=80))
