"""Reservations of whole nodes in a region's core (docs/operate/reservations.md)."""

from typing import Any

import pytest

from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.lending import Lending, ProjectCap, Quantity
from intertie.model.pool import ResourceRequest, Summary
from intertie.model.queueing import QueueInfo
from intertie.model.reservations import NodeReservation, is_holder
from intertie.model.run_conditions import ConditionKind
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    Estimate,
    Gang,
    Isolation,
    Kind,
    Resources,
    RunSpec,
    ServiceSpec,
    TaskSpec,
)
from intertie.model.states import Outcome, RunState
from intertie.model.units import DAY_MS, HOUR_MS, MINUTE_MS
from regional.domain.events import (
    CreateNative,
    CreateReclaim,
    CreateReservation,
    DeleteReservation,
    QuarantineNode,
    SetLending,
)
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import AssignAck, Offer, OfferRequest
from serverlib.runtime.effects import Fail, Tick
from tests.support.regional import CAPABILITY, Region, gpus, present, sent

REQUEST: dict[str, Any] = {"correlation_id": 1, "request_id": "r", "request_digest": "d"}
NATIVE = "projects/eu/tasks/00-0197c3a0-0000-7000-8000-00000000ffff"
SPEC = TaskSpec(run=RunSpec(command=("true",)))
WHOLE_NODE = changed(SPEC, resources=Resources(cpu=4_000))
UNIT = ResourceRequest(cpu=1_000, memory=1 << 30, disk=1 << 30)


def _reserve(
    region: Region, in_ms: int = 0, for_ms: int = HOUR_MS, *, yes: bool = True, **fields: Any
) -> list[object]:
    since_ms = region.now.utc_ms + in_ms
    fields = {"name": "reservations/r", "nodes": ("n1",), "reason": "new fans", **fields}
    new = NodeReservation(since_ms=since_ms, until_ms=for_ms and since_ms + for_ms, **fields)
    return region.handle(CreateReservation(reservation=new, may_interrupt=yes, **REQUEST))


def _failure(out: list[object]) -> Reason | None:
    return next((each.error.reason for each in out if isinstance(each, Fail)), None)


def _wait(region: Region, ms: int) -> list[object]:
    region.advance_ms(ms)
    return region.handle(Tick())


def _start(region: Region, spec: TaskSpec = SPEC, **assignment: Any) -> StartRun:
    (start,) = sent(region.assign(spec, **assignment)[1], StartRun)
    region.report_running(region.run(start.task).node, start)
    return start


def _offer(region: Region, project: str = "vision", **fields: Any) -> Offer:
    queue = QueueInfo(project=project, principal="p-1")
    request = OfferRequest(
        id="o", resource_requests=(UNIT,), count=1, hold_ms=0, queue=queue, **fields
    )
    (offer,) = sent(region.from_federation(request), Offer)
    return offer


def _lend(region: Region, **policy: Any) -> list[object]:
    return region.handle(SetLending(policy=Lending(**policy), revision=-1, **REQUEST))


def _timeout(ms: int) -> TaskSpec:
    return changed(SPEC, run=changed(SPEC.run, timeout=ms))


@pytest.mark.parametrize(
    ("spec", "in_ms", "starts"),
    [
        (_timeout(59 * MINUTE_MS), HOUR_MS, True),
        (_timeout(HOUR_MS), HOUR_MS, False),
        (_timeout(30 * DAY_MS), 20 * DAY_MS, False),
        (changed(SPEC, estimate=Estimate(duration=50 * MINUTE_MS)), HOUR_MS, True),
        (changed(SPEC, estimate=Estimate(duration=HOUR_MS)), HOUR_MS, False),
        (changed(SPEC, checkpoint=CheckpointSpec(interval=50 * MINUTE_MS)), HOUR_MS, True),
        (changed(SPEC, checkpoint=CheckpointSpec(interval=HOUR_MS)), HOUR_MS, False),
        (changed(SPEC, checkpoint=CheckpointSpec(interval=60_000, size=200 << 30)), HOUR_MS, False),
        (SPEC, DAY_MS, True),
        (SPEC, DAY_MS - 1, False),
        (_timeout(1_000), 0, False),
    ],
)
def test_other_work_starts_only_if_it_ends_or_saves_in_time(
    connected: Region, spec: TaskSpec, in_ms: int, starts: bool
) -> None:
    _reserve(connected, in_ms)
    assert bool(sent(connected.assign(spec)[1], StartRun)) is starts


@pytest.mark.parametrize(
    ("default_ms", "in_ms", "starts"),
    [(MINUTE_MS, HOUR_MS, True), (7 * DAY_MS, 2 * DAY_MS, True), (7 * DAY_MS, HOUR_MS, False)],
)
def test_default_run_time_is_a_limit_but_not_a_length(
    connected: Region, default_ms: int, in_ms: int, starts: bool
) -> None:
    _lend(connected, default_run=default_ms)
    _reserve(connected, in_ms)
    assert bool(sent(connected.assign(SPEC)[1], StartRun)) is starts


def test_short_task_passes_a_long_one_of_its_class(connected: Region) -> None:
    _reserve(connected, HOUR_MS)
    connected.assign(_timeout(2 * HOUR_MS))
    assert sent(connected.assign(_timeout(MINUTE_MS))[1], StartRun)


@pytest.mark.parametrize(("reserved", "other"), [("n1", "n2"), ("n2", "n1")])
def test_task_of_unknown_length_is_warned_on_its_last_resort(
    connected: Region, reserved: str, other: str
) -> None:
    connected.attach("n2")
    _reserve(connected, 2 * DAY_MS, nodes=(reserved,))
    assert not _offer(connected).reservation
    first = _start(connected, WHOLE_NODE)
    assert "new fans" in _offer(connected).reservation
    second = _start(connected, WHOLE_NODE)
    _wait(connected, 1_000)
    assert (connected.run(first.task).node, connected.run(first.task).conditions) == (other, ())
    (warning,) = connected.run(second.task).conditions
    assert (warning.kind, "new fans" in warning.detail) == (ConditionKind.NODE_RESERVED, True)
    connected.handle(DeleteReservation(name="reservations/r", **REQUEST))
    assert not connected.run(second.task).conditions


def test_whole_gang_gets_its_full_notice_before_the_period(connected: Region) -> None:
    connected.attach("n2")
    starts = sent(connected.assign(changed(SPEC, gang=Gang(nodes=2)))[1], StartRun)
    _reserve(connected, 10 * MINUTE_MS, nodes=("n2",))
    assert not sent(_wait(connected, 8 * MINUTE_MS), StopRun)
    stops = sent(_wait(connected, MINUTE_MS - 1), StopRun)
    assert [(s.outcome, s.notice_ms) for s in stops] == [(Outcome.PREEMPTED, 60_000)] * len(starts)
    assert "new fans" in stops[0].reason


def test_run_whose_timeout_ends_it_in_time_is_left_alone(connected: Region) -> None:
    _reserve(connected, 40_000)
    start = _start(connected, _timeout(20_000))
    assert not sent(_wait(connected, 30_000), StopRun)
    assert not connected.run(start.task).conditions


def test_slow_staging_does_not_carry_a_run_into_the_period(connected: Region) -> None:
    _reserve(connected, 10 * MINUTE_MS)
    connected.assign(_timeout(5 * MINUTE_MS))
    assert sent(_wait(connected, 9 * MINUTE_MS), StopRun)


def test_it_holds_after_a_restart_without_the_federation(region: Region) -> None:
    region.attach("n1")
    native = CreateNative(task=NATIVE, spec=SPEC, principal="op", **REQUEST)
    (start,) = sent(region.handle(native), StartRun)
    region.report_running("n1", start)
    retries = region.run(NATIVE).attempts.retries_left
    _reserve(region, MINUTE_MS, MINUTE_MS)
    region.restart()
    region.attach("n1", runs=[start])
    assert sent(_wait(region, MINUTE_MS - 10_000), StopRun)
    assert not sent(region.report_ended("n1", start, evidence={Evidence.STOPPED: "1"}), StartRun)
    assert not sent(_wait(region, MINUTE_MS), StartRun)
    run = region.run(NATIVE)
    assert (run.state, run.attempts.retries_left) == (RunState.QUEUED, retries)
    assert "n1 is in maintenance until" in present(run.wait).detail
    assert present(run.wait).next_ms == region.now.utc_ms + 10_000
    assert sent(_wait(region, 10_000), StartRun)
    assert not region.rows_of(NodeReservation, "reservation")


@pytest.mark.parametrize("restarts", [False, True])
def test_it_survives_a_clock_that_is_ahead_for_a_while(region: Region, restarts: bool) -> None:
    region.attach("n1")
    _reserve(region)
    region.clock_off_ms = 30 * DAY_MS
    if restarts:
        region.restart()
    _wait(region, 2 * MINUTE_MS)
    assert not region.core.reservations.described()
    region.clock_off_ms = 0
    _wait(region, 1)
    assert region.core.reservations.described()
    _wait(region, HOUR_MS)
    assert not region.rows_of(NodeReservation, "reservation")


def test_native_gang_whose_ranks_end_one_by_one_stays_queued(connected: Region) -> None:
    connected.attach("n2")
    gang = CreateNative(
        task=NATIVE, spec=changed(SPEC, gang=Gang(nodes=2)), principal="op", **REQUEST
    )
    out = connected.handle(gang)
    _reserve(connected, nodes=("n2",))
    for node in ("n1", "n2"):
        (start,) = sent(out, StartRun, node)
        connected.report_ended(node, start, exit_code=143, evidence={Evidence.STOPPED: "1"})
        _wait(connected, 2_000)
    assert [rank.state for rank in connected.live()] == [RunState.QUEUED] * 2


def test_replica_may_start_late_and_serves_during_its_notice(connected: Region) -> None:
    tags = {"services": "true", "task_network": "filtered"}
    connected.attach("n2", capability=changed(CAPABILITY, sandbox_tags=tags))
    _reserve(connected, 10 * MINUTE_MS, nodes=("n2",))
    start = _start(connected, changed(SPEC, kind=Kind.SERVICE, service=ServiceSpec()))
    assert not sent(_wait(connected, 9 * MINUTE_MS), StopRun)
    assert connected.run(start.task).placement.delayed_stop is not None
    (stop,) = sent(_wait(connected, 50_000), StopRun)
    assert stop.notice_ms <= 10_000


def test_shares_of_a_booked_gpu_need_no_lent_device(region: Region) -> None:
    region.connect_federation()
    region.attach("n1", capability=changed(CAPABILITY, devices=gpus(1)))
    _lend(region, share=0)
    _reserve(region, projects=("vision",))
    half = Accelerators(count=1, fraction=500, isolation=Isolation.SOFT)
    spec = changed(SPEC, resources=Resources(cpu=500, memory=1 << 28, accelerators=half))
    starts = [bool(sent(region.assign(spec)[1], StartRun)) for _ in range(3)]
    assert starts == [True, True, False]


def test_nodes_are_kept_for_one_person(connected: Region) -> None:
    _lend(connected, home_projects=("vision",))
    _reserve(connected, users=("alice",))
    colleague = connected.assign(WHOLE_NODE, at_home=True, user="bob", principal="p-2")[1]
    assert not sent(colleague, StartRun)
    assert not _offer(connected, at_home=True, user="bob").units_now
    assert _offer(connected, at_home=True, user="alice").units_now
    assert sent(connected.assign(WHOLE_NODE, at_home=True, user="alice")[1], StartRun)


def test_holder_takes_its_own_nodes_first_and_then_others(connected: Region) -> None:
    connected.attach("n2")
    _reserve(connected, nodes=("n2",), projects=("vision",))
    nodes = [connected.run(_start(connected, WHOLE_NODE).task).node for _ in range(2)]
    assert nodes == ["n2", "n1"]


@pytest.mark.parametrize(
    ("project", "holds"), [("lab", True), ("other", False), ("lab.east", False)]
)
def test_a_name_means_the_member_of_one_project_of_the_own_federation(
    project: str, holds: bool
) -> None:
    users = ("lab/alice", "lab.east/alice")
    assert is_holder((), users, project=project, user="alice", principal="") is holds
    assert is_holder((project,), (), project=project, user="", principal="")
    assert is_holder((), ("p-1",), project=project, user="", principal="p-1") is (
        "." not in project
    )


@pytest.mark.parametrize(
    "policy",
    [
        {"lends": False},
        {"share": 0},
        {"projects": ("other",)},
        {"caps": (ProjectCap(project="vision", limit=Quantity()),)},
    ],
)
def test_guest_runs_on_what_it_has_booked_and_nowhere_else(
    connected: Region, policy: dict[str, Any]
) -> None:
    connected.attach("n2")
    _lend(connected, **policy)
    _reserve(connected, nodes=("n2",), projects=("vision",))
    assert _offer(connected).units_now
    start = _start(connected, WHOLE_NODE)
    assert connected.run(start.task).node == "n2"
    assert not sent(connected.assign(WHOLE_NODE)[1], StartRun)
    assert not sent(_wait(connected, HOUR_MS - 1_000), StopRun)
    assert [stop.notice_ms for stop in sent(_wait(connected, 1_000), StopRun)] == [60_000]


def test_guest_is_told_if_its_booked_nodes_do_not_fit(connected: Region) -> None:
    connected.attach("n2", capability=changed(CAPABILITY, cpu=500))
    _lend(connected, lends=False)
    _reserve(connected, nodes=("n2",), projects=("vision",))
    assert "reserved for it" in _offer(connected).refusal


def test_booking_does_not_lift_what_guests_may_do(connected: Region) -> None:
    _lend(connected, lends=False, kinds=("training",))
    _reserve(connected, projects=("vision",))
    (ack,) = sent(connected.assign(SPEC)[1], AssignAck)
    assert ack.reason == "NOT_LENT"


def test_guest_is_not_reclaimed_while_it_holds_its_node(connected: Region) -> None:
    _lend(connected, home_projects=("lab",))
    start = _start(connected, WHOLE_NODE, reclaimable=True)
    _reserve(connected, projects=("vision", "lab"))
    reclaim = CreateReclaim(
        name="reclaims/1",
        quantity=Quantity(cpu=4_000),
        deadline_ms=30_000,
        for_ms=0,
        reason="ours",
        **REQUEST,
    )
    out = connected.handle(reclaim)
    out += connected.assign(WHOLE_NODE, start.task.replace("vision", "lab"), at_home=True)[1]
    connected.restart()
    out += connected.attach("n1", runs=[start])
    assert not sent(out + _wait(connected, MINUTE_MS), StopRun)
    assert sent(connected.handle(DeleteReservation(name="reservations/r", **REQUEST)), StopRun)


def test_offer_gives_the_reason_and_waits_for_the_end(connected: Region) -> None:
    _reserve(connected, HOUR_MS, DAY_MS)
    assert _offer(connected, timeout_ms=MINUTE_MS).units_now
    assert _offer(connected, checkpoint_ms=MINUTE_MS).units_now
    offer = _offer(connected)
    assert (offer.units, offer.units_now, offer.expected_wait_ms) == (1, 0, HOUR_MS + DAY_MS)
    assert "n1 is in maintenance from" in offer.reservation


def test_offer_is_refused_while_no_end_is_known(connected: Region) -> None:
    _reserve(connected, for_ms=0)
    offer = _offer(connected)
    assert (offer.units, offer.variant) == (0, 0)
    assert offer.refusal == "n1 is in maintenance until further notice (new fans)"


def test_interruption_needs_consent(connected: Region) -> None:
    start = _start(connected)
    _start(connected, _timeout(MINUTE_MS))
    new = NodeReservation(name="r", nodes=("n1",), since_ms=connected.now.utc_ms + HOUR_MS)
    (run,) = connected.core.reservations.plan(new)
    assert (run.task, run.can_save) == (start.task, False)
    assert _failure(_reserve(connected, yes=False)) is Reason.WRONG_STATE
    assert not connected.core.pool.reservations
    assert len(sent(_reserve(connected), StopRun)) == 2


@pytest.mark.parametrize(
    ("in_ms", "fields", "reason"),
    [
        (2 * HOUR_MS - 1, {}, Reason.WRONG_STATE),
        (2 * HOUR_MS, {}, None),
        (1, {}, Reason.WRONG_STATE),
        (0, {}, None),
        (0, {"for_ms": 0}, Reason.WRONG_STATE),
        (HOUR_MS, {"nodes": ("n2",)}, None),
        (DAY_MS, {"name": "reservations/r"}, Reason.ALREADY_EXISTS),
        (DAY_MS, {"nodes": ("n9",)}, Reason.NOT_FOUND),
        (DAY_MS, {"users": ("alice",)}, Reason.INVALID_FIELD),
        (DAY_MS, {"for_ms": -1}, Reason.INVALID_FIELD),
        (-DAY_MS, {"for_ms": 0}, Reason.INVALID_FIELD),
    ],
)
def test_second_reservation(
    connected: Region, in_ms: int, fields: dict[str, Any], reason: Reason | None
) -> None:
    connected.attach("n2")
    _reserve(connected, HOUR_MS)
    assert _failure(_reserve(connected, in_ms, **{"name": "reservations/b", **fields})) is reason


def test_maintenance_takes_a_reserved_node_from_its_holder(connected: Region) -> None:
    _reserve(connected, projects=("vision",))
    start = _start(connected)
    (stop,) = sent(_reserve(connected, name="reservations/m"), StopRun)
    assert stop.task == start.task
    assert "n1 is in maintenance" in stop.reason
    assert not sent(connected.assign(SPEC)[1], StartRun)
    unavailable = {r.id: r.unavailable_nodes for r in connected.core.reservations.described()}
    assert unavailable == {"r": ("n1",), "m": ()}


def test_failed_node_stays_reserved_and_is_reported(connected: Region) -> None:
    _reserve(connected, projects=("other",))
    connected.detach("n1")
    assert connected.core.reservations.described()[0].unavailable_nodes == ("n1",)
    connected.assign(SPEC)
    assert not sent(connected.attach("n1", boot="b2", incarnation="a2"), StartRun)


def test_summary_explains_the_hardware_that_it_lacks(connected: Region) -> None:
    connected.attach("n2")
    connected.handle(QuarantineNode(node="n2", reason="noisy", actor="op", **REQUEST))
    _reserve(connected, for_ms=0)
    connected.detach("n1")
    summary = sent(_wait(connected, 2_500), Summary)[-1]
    assert not summary.classes
    assert [(group.reason, len(group.classes)) for group in summary.unavailable] == [
        ("n1 is in maintenance until further notice (new fans)", 1),
        ("n2 is quarantined until further notice (noisy)", 1),
    ]
