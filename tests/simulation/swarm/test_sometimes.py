"""What only some plans have does what it is there for."""

from intertie.model.spec import Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect
from intertie.twin.engine.history import Entry, Lived, Owned
from intertie.twin.parts.scripts import Habits
from intertie.twin.swarm.draw import draw
from intertie.twin.swarm.plan import Ask, Fault, NodePlan, Plan, RegionPlan
from intertie.twin.swarm.run import simulate
from intertie.values import changed

PARK = RegionPlan(id="suzhou", jurisdiction="CN/CN-JS/park", nodes=(NodePlan(id="suzhou-1"),))
SPEC = TaskSpec(
    run=RunSpec(command=("true",)), resources=Resources(cpu=500, memory=1 << 28, disk=1 << 20)
)
SUBMIT = Ask(kind="submit", at_ms=1_000, spec=SPEC)


def test_a_service_runs_until_its_client_ends_it() -> None:
    end = Ask(kind="end", at_ms=61_000, n=0)
    history: list[Entry] = []
    result = simulate(Plan(seed=1, regions=(PARK,), asks=(SUBMIT, end)), watch=history.append)
    ends = [e.at_ms for e in history if isinstance(e, Lived) and e.what == "end"]
    assert not result.violations
    assert result.ended == 1
    assert len(ends) == 1
    assert ends[0] > end.at_ms


def test_every_run_on_a_sick_node_fails() -> None:
    sick = Fault(kind="sick", at_ms=500, for_ms=20_000, target="suzhou-1")
    history: list[Entry] = []
    result = simulate(
        Plan(seed=1, regions=(PARK,), asks=(SUBMIT,), faults=(sick,)), watch=history.append
    )
    begins = [e for e in history if isinstance(e, Lived) and e.what == "begin"]
    assert not result.violations
    assert len(begins) > 1, "a failure of the disk is tried again"


def test_who_serves_freezes_and_another_replica_follows() -> None:
    frozen = Fault(kind="owner_frozen", at_ms=5_000, for_ms=20_000, target="federation")
    history: list[Entry] = []
    plan = Plan(seed=1, regions=(PARK,), asks=(SUBMIT,), faults=(frozen,), replicas=2)
    result = simulate(plan, watch=history.append)
    owners = [e.process for e in history if isinstance(e, Owned) and e.what == "taken"]
    assert not result.violations
    assert len(set(owners)) == 2


def test_an_old_owner_that_wakes_stops_nothing() -> None:
    again = Fault(kind="crash", at_ms=500, for_ms=100, target="federation")
    woken = Fault(kind="old_owner", at_ms=10_000, for_ms=20_000, target="suzhou")
    end = Ask(kind="end", at_ms=61_000, n=0)
    plan = Plan(seed=1, regions=(PARK,), asks=(SUBMIT, end), faults=(again, woken))
    history: list[Entry] = []
    result = simulate(plan, watch=history.append)
    ends = [e.at_ms for e in history if isinstance(e, Lived) and e.what == "end"]
    assert not result.violations
    assert ends[0] > end.at_ms


def test_an_owner_that_nobody_followed_is_not_old() -> None:
    woken = Fault(kind="old_owner", at_ms=10_000, for_ms=20_000, target="suzhou")
    result = simulate(Plan(seed=1, regions=(PARK,), asks=(SUBMIT,), faults=(woken,)))
    assert not result.violations
    assert result.ended == 1


def test_a_death_that_only_a_boot_proves_gets_one_though_the_supervisor_forgot_the_run() -> None:
    stuck = Fault(kind="unkillable", at_ms=2_000, for_ms=13_000, target="suzhou-1")
    died = Fault(kind="supervisor_dies", at_ms=3_000, target="suzhou-1")
    moves = changed(SPEC, tolerance=Tolerance(on_disconnect=OnDisconnect.MOVE))
    whole = changed(SPEC, resources=changed(SPEC.resources, cpu=2_000))
    first = Ask(kind="submit", at_ms=1_000, spec=moves)
    later = Ask(kind="submit", at_ms=30_000, spec=whole)
    plan = Plan(
        seed=1,
        regions=(PARK,),
        asks=(first, later),
        faults=(stuck, died),
        habits=Habits(shortest_ms=9_000),
    )
    result = simulate(plan)
    assert not result.violations
    assert result.ended == 1, "the first one shuns the node"


def test_nothing_goes_wrong_any_more_when_all_has_healed() -> None:
    for plan in map(draw, range(300)):
        assert all(fault.at_ms < plan.safety_ms for fault in plan.faults)
