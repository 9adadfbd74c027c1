"""Who is notified of what, and how often."""

import pytest

from federation.domain import events
from federation.domain.notifications.outbox import MAX_LINES, SUBSCRIPTION, Subscription
from intertie.billing.metering.intervals import month_of
from intertie.billing.pricing.prices import PriceList
from intertie.model.account import Package, Spending
from intertie.model.members import MemberRole, ProjectMember
from intertie.model.money import NANOS, Money
from intertie.model.project import ProjectSettings
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.spec import CheckpointSpec, Kind, Replicas, WorkspaceSpec
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from intertie.model.units import HOUR_MS
from tests.support.federation import PROJECT, CoreHarness, make_spec
from tests.unit.federation.test_services import World, service_spec


@pytest.fixture
def harness() -> CoreHarness:
    harness = CoreHarness(
        price_list=PriceList("p1", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 1)})
    )
    harness.connect()
    for user in ("ann", "bob"):
        harness.handle(events.Subscribe(project=PROJECT, user=user, sealed_url=b"url"))
    return harness


def deliver(harness: CoreHarness, user: str = "ann") -> tuple[str, ...]:
    harness.handle(events.ReviewWork(0))
    row = harness.row(SUBSCRIPTION, f"{PROJECT}/{user}", Subscription)
    harness.handle(events.DeliveryEnded(0, row.key, b"url", len(row.pending), row.omitted, ""))
    return row.pending


@pytest.mark.parametrize(
    ("failure", "text"), [(FailureClass.USER, "3 failed"), (FailureClass.ENVIRONMENT, "is held")]
)
def test_an_array_sends_one_line(harness: CoreHarness, failure: FailureClass, text: str) -> None:
    array = harness.submit(make_spec(array=3, max_attempts=1))
    while harness.place():
        for member in harness.members(array):
            if member.state is TaskState.ASSIGNED:
                harness.end(member, Outcome.FAILED, failure)
    harness.restart()

    (line,) = deliver(harness)
    assert text in line
    assert not deliver(harness, "bob")


def test_a_failing_checkpoint_is_reported_once_without_its_detail(harness: CoreHarness) -> None:
    task = harness.run_task()
    for kind in (ConditionKind.CHECKPOINT_FAILING, ConditionKind.CHECKPOINT_BEHIND) * 2:
        condition = RunCondition(kind=kind, detail="patients.db")
        harness.update(task, RunState.RUNNING, conditions=(condition,))

    (line,) = deliver(harness)
    assert "not saving its checkpoint" in line
    assert "patients" not in line


def test_a_run_in_the_way_of_a_reservation_is_reported(harness: CoreHarness) -> None:
    condition = RunCondition(kind=ConditionKind.NODE_RESERVED)
    harness.update(harness.run_task(), RunState.RUNNING, conditions=(condition,))

    (line,) = deliver(harness)
    assert "will be stopped for a reservation" in line


def test_only_a_lasting_outage_is_reported(harness: CoreHarness) -> None:
    harness.run_task()
    harness.disconnect()
    harness.advance(120)
    assert not deliver(harness)
    harness.advance(601)
    (line,) = deliver(harness)
    assert "is unreachable" in line


def test_a_workspace_warns_before_it_expires(harness: CoreHarness) -> None:
    settings = WorkspaceSpec(retention=4 * HOUR_MS)
    spec = make_spec(
        name="dev", kind=Kind.WORKSPACE, workspace=settings, checkpoint=CheckpointSpec()
    )
    harness.cancel(harness.submit(spec))
    assert not deliver(harness)
    harness.advance(7_300)
    (line,) = deliver(harness)
    assert "Workspace dev expires with its home in 2 hours" in line


def test_every_member_is_notified_each_time_that_funds_become_low(harness: CoreHarness) -> None:
    settings = ProjectSettings(monthly_budget=Money.of_nanos("EUR", 100 * NANOS))
    harness.handle(events.SetProject(correlation_id=0, id=PROJECT, create=True, settings=settings))
    package = Package(id="a", unit="EUR", amount=100 * NANOS)
    harness.handle(events.SetAccount(correlation_id=0, id=PROJECT, package=package))
    month = f"{PROJECT}/{month_of(harness.clock.now().utc_ms)}/EUR"
    for euros, lines in [(50, 0), (91, 2), (95, 0), (0, 0), (99, 2)]:
        nanos = euros * NANOS
        spending = Spending(by_project={month: nanos}, by_package={f"{PROJECT}/a": nanos})
        harness.handle(events.UsageRated(correlation_id=0, spending=spending, rated_ms={}))
        assert len(deliver(harness)) == len(deliver(harness, "bob")) == lines


def test_a_flood_is_counted_and_hides_no_failure(harness: CoreHarness) -> None:
    for _ in range(MAX_LINES):
        harness.cancel(harness.submit())
    harness.end(harness.run_task(), Outcome.FAILED, FailureClass.USER)

    row = harness.row(SUBSCRIPTION, f"{PROJECT}/ann", Subscription)
    assert len(row.pending) + row.omitted == MAX_LINES + 1
    assert "FAILED" in row.pending[-1]


def test_a_removed_member_leaves_no_target(harness: CoreHarness) -> None:
    leaver = ProjectMember(project=PROJECT, name="ann", role=MemberRole.REMOVED)
    late = events.Subscribe(project=PROJECT, user="ann", sealed_url=b"url")
    for event in (events.SetMember(member=leaver), late):
        harness.handle(event)
        assert [key for kind, key in harness.rows if kind == SUBSCRIPTION] == [f"{PROJECT}/bob"]


def test_a_problem_waits_for_space_in_a_full_outbox(harness: CoreHarness) -> None:
    task = harness.run_task()
    for _ in range(MAX_LINES):
        harness.end(harness.run_task(), Outcome.FAILED, FailureClass.USER)
    condition = RunCondition(kind=ConditionKind.CHECKPOINT_FAILING)
    harness.update(task, RunState.RUNNING, conditions=(condition,))
    settings = ProjectSettings(monthly_budget=Money.of_nanos("EUR", NANOS))
    harness.handle(events.SetProject(correlation_id=0, id=PROJECT, create=False, settings=settings))
    month = f"{PROJECT}/{month_of(harness.clock.now().utc_ms)}/EUR"
    spending = Spending(by_project={month: NANOS})
    harness.handle(events.UsageRated(correlation_id=0, spending=spending, rated_ms={}))

    assert len(deliver(harness)) == MAX_LINES
    budget, checkpoint = deliver(harness)
    assert "monthly budget" in budget
    assert "not saving its checkpoint" in checkpoint


@pytest.fixture
def world() -> World:
    world = World()
    world.harness.handle(events.Subscribe(project=PROJECT, user="ann", sealed_url=b"url"))
    return world


def test_a_failed_revision_is_reported_but_a_replaced_one_is_not(world: World) -> None:
    world.deploy(service_spec())
    world.crashing.add(world.deploy(service_spec()).id)
    world.run(20)
    assert deliver(world.harness) == (
        "Service web has a failed revision, number 2. See: intertie service show web",
    )


@pytest.mark.parametrize("minimum", [0, 1])
def test_each_lasting_outage_of_a_service_is_reported(world: World, minimum: int) -> None:
    revision = world.deploy(service_spec(replicas=Replicas(min=minimum, max=1)), 40)
    for _ in range(2):
        world.unready.add(revision.id)
        for lines in (0, minimum, 0):
            world.run(1)
            assert len(deliver(world.harness)) == lines
            world.harness.advance(601)
        world.unready.clear()
        world.run(20)
        assert not deliver(world.harness)
