"""Random sequences of region changes: only active regions get work, and no drain ends early."""

from typing import Any

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from federation.domain.effects import CloseSession, SendAssignment
from federation.domain.events import AdmitRegion, CancelDrain, ChangeRegion, CreateDrain
from federation.domain.regions.drains import RegionDrainState
from intertie.model.states import OnDisconnect, Outcome, RegionState, RunState, TaskState
from tests.support.federation import CoreHarness, make_spec
from tests.support.properties import examples

REGIONS = ("eu", "us")
WORK = ("submit", "stay", "move", "attach", "run", "end", "evicted", "wait")
DECISIONS = ("cordon", "activate", "drain", "leave", "cancel", "remove", "admit")
FAULTS = ("lose", "restart", "offer_late")
STEPS = st.lists(
    st.tuples(
        st.one_of(st.sampled_from(WORK), st.sampled_from(DECISIONS), st.sampled_from(FAULTS)),
        st.sampled_from(REGIONS),
    ),
    max_size=60,
)


class History:
    """Runs steps on a core and checks the invariants after each."""

    def __init__(self, harness: CoreHarness) -> None:
        self.harness, self.count, self.seen = harness, 0, 0

    def do(self, step: str, region: str) -> None:
        self.count += 1
        states = {r: record.state for r, record in self.harness.core.registry.records.items()}
        needs_session = step in {"lose", "offer_late", "run", "end", "evicted"}
        if not needs_session or self.connected(region):
            getattr(self, step)(region)
        self.check(states)
        self.check_assignments()

    def submit(self, _: str) -> None:
        self.harness.submit(make_spec())

    def stay(self, _: str) -> None:
        self.busy(OnDisconnect.STAY)

    def move(self, _: str) -> None:
        self.busy(OnDisconnect.MOVE)

    def busy(self, on_disconnect: OnDisconnect) -> None:
        """Submit a task and place it if possible."""
        self.harness.submit(make_spec(on_disconnect=on_disconnect))
        for region in REGIONS:
            if self.connected(region):
                self.place(region)

    def attach(self, region: str) -> None:
        self.harness.open_session(region)
        if self.connected(region):
            self.harness.send_summary(region)

    def lose(self, region: str) -> None:
        self.harness.disconnect(region)

    def offer_late(self, region: str) -> None:
        """Cordon a region between an offer request and its answer."""
        self.harness.submit(make_spec())
        self.harness.advance(0.001)
        self.check_assignments()
        self.cordon(region)
        self.place(region)

    def place(self, region: str) -> None:
        self.harness.place(region)
        self.check_assignments()

    def check_assignments(self) -> None:
        """Assert that all new assignments went to active regions."""
        for effect in self.harness.effects[self.seen :]:
            if isinstance(effect, SendAssignment):
                state = self.harness.core.registry.records[effect.task.region].state
                assert state is RegionState.ACTIVE, f"new work for a region that is {state}"
        self.seen = len(self.harness.effects)

    def run(self, region: str) -> None:
        self.post(region, RunState.RUNNING)

    def end(self, region: str) -> None:
        self.post(region, RunState.ENDED, outcome=Outcome.SUCCEEDED, exit_code=0)

    def evicted(self, region: str) -> None:
        self.post(region, RunState.ENDED, outcome=Outcome.EVICTED)

    def cordon(self, region: str) -> None:
        self.change(region, RegionState.CORDONED)

    def activate(self, region: str) -> None:
        self.change(region, RegionState.ACTIVE)

    def remove(self, region: str) -> None:
        self.change(region, RegionState.REMOVED)

    def drain(self, region: str, *, leave: bool = False) -> None:
        event = CreateDrain(
            correlation_id=1,
            region=region,
            id=f"d{self.count}",
            reason="why",
            actor="root",
            wait_ms=2_000,
            leave=leave,
        )
        self.harness.handle(event)

    def leave(self, region: str) -> None:
        self.drain(region, leave=True)

    def cancel(self, region: str) -> None:
        for drain in list(self.harness.core.drains.by_key.values()):
            if drain.region == region:
                event = CancelDrain(
                    correlation_id=1, region=region, id=drain.id, reason="why", actor="root"
                )
                self.harness.handle(event)

    def admit(self, region: str) -> None:
        event = AdmitRegion(
            correlation_id=1, region=region, jurisdiction="DE/DE-HE/fra1", actor="root"
        )
        self.harness.handle(event)

    def wait(self, _: str) -> None:
        self.harness.advance(3)

    def restart(self, _: str) -> None:
        self.harness.restart()

    def connected(self, region: str) -> bool:
        member = self.harness.core.fleet.members.get(region)
        return member is not None and bool(member.session)

    def change(self, region: str, to: RegionState) -> None:
        effects = self.harness.handle(
            ChangeRegion(correlation_id=1, region=region, to=to, reason="why", actor="root")
        )
        if any(isinstance(effect, CloseSession) for effect in effects):
            assert not self.connected(region)

    def post(self, region: str, state: RunState, **changes: Any) -> None:
        for id_ in sorted(self.harness.core.tasks.at_region.get(region, ()))[:1]:
            self.harness.update(self.harness.core.tasks.live[id_], state, region, **changes)

    def check(self, before: dict[str, RegionState]) -> None:
        core = self.harness.core
        self.harness.check_invariants()
        for region, state in before.items():
            if state is RegionState.REMOVED:
                assert core.registry.records[region].state is RegionState.REMOVED, (
                    "REMOVED is permanent"
                )
                assert not self.connected(region)
        running: dict[str, int] = {}
        for drain in core.drains.by_key.values():
            if drain.state is RegionDrainState.RUNNING:
                running[drain.region] = running.get(drain.region, 0) + 1
                assert core.registry.records[drain.region].state is RegionState.DRAINING
        assert all(count == 1 for count in running.values()), "one drain at a time"
        for region, record in core.registry.records.items():
            if record.state is RegionState.LEFT:
                live = [core.tasks.live[id_].state for id_ in core.tasks.at_region.get(region, ())]
                assert not live, f"a region left with {live}"
        stored = {key for kind, key in self.harness.rows if kind == "drain"}
        assert stored == set(core.drains.by_key)
        assert all(task.state is not TaskState.HELD for task in core.tasks.live.values())


@settings(
    max_examples=examples(300),
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
    deadline=None,
)
@given(steps=STEPS)
def test_random_region_changes_keep_assignments_and_drains_valid(
    steps: list[tuple[str, str]],
) -> None:
    history = History(CoreHarness())
    for region in REGIONS:
        history.do("attach", region)
    for step, region in steps:
        history.do(step, region)
