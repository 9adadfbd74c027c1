"""The lending policy and reclaims: guests are stopped in time, and native runs never are."""

import time
from pathlib import Path
from typing import Any, TypeVar

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.base.codec import decoder, encode
from intertie.base.values import changed
from intertie.cli.pools.lending import LENDING as LENDING_VIEW
from intertie.errors import Reason
from intertie.formats.lending_file import load_lending
from intertie.model.lending import Hours, Lending, ProjectCap, Quantity, Reclaim, ReclaimState
from intertie.model.pool import NodeCapability, ResourceRequest, Summary
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Accelerators, Residency, Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome, RunState
from intertie.sdk.resources import LENDING
from regional.domain.events import CreateNative, CreateReclaim, ReturnReclaim, SetLending
from regional.domain.terms import lending_rules
from regional.domain.terms.lending_rules import Guest
from serverlib.model.agent_session import AgentRunUpdate, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import AssignAck, CancelRun, Offer, OfferRequest
from serverlib.runtime.effects import Fail, Reply, Tick
from tests.support.regional import (
    Region,
    gpus,
    sent,
)

T = TypeVar("T")
GIB = 1 << 30
NODE = NodeCapability(cpu=8_000, memory=32 * GIB, disk=64 * GIB, architecture="x86_64")
MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
MONDAY = 4 * DAY
"""1970-01-05 was a Monday."""


def task(devices: int = 1, **changes: Any) -> TaskSpec:
    resources = Resources(cpu=100, memory=GIB, disk=GIB, accelerators=Accelerators(count=devices))
    run = RunSpec(command=("x",), timeout=changes.pop("timeout", 0))
    return TaskSpec(run=run, resources=resources, **changes)


@pytest.fixture
def pool(region: Region) -> Region:
    """A region with one four-device node, after the warm-up period."""
    region.connect_federation(lease_ms=10_000_000)
    region.attach("n1", capability=changed(NODE, devices=gpus(4)))
    region.advance_ms(120_000)
    region.handle(Tick())
    return region


def lend(pool: Region, *, revision: int = -1, **policy: Any) -> list[object]:
    number = next(IDS)
    event = SetLending(
        correlation_id=number,
        policy=Lending(**policy),
        revision=revision,
        request_id=f"r{number}",
        request_digest="d",
    )
    return pool.handle(event)


def reclaim(
    pool: Region, devices: int, *, deadline_ms: int = 30_000, for_ms: int = 0
) -> list[object]:
    number = next(IDS)
    event = CreateReclaim(
        correlation_id=number,
        name=f"reclaims/{number}",
        quantity=Quantity(devices=devices),
        deadline_ms=deadline_ms,
        for_ms=for_ms,
        reason="our own training",
        request_id=f"r{number}",
        request_digest="d",
    )
    return pool.handle(event)


IDS = iter(range(1_000, 1_000_000))


def answer(out: list[object], of_type: type[T]) -> T:
    (reply,) = [e for e in out if isinstance(e, Reply)]
    assert isinstance(reply.value, of_type)
    return reply.value


def guests(pool: Region, count: int, **changes: Any) -> list[StartRun]:
    started = []
    for _ in range(count):
        _, out = pool.assign(task(**changes))
        started += sent(out, StartRun)
    return started


def test_guests_are_limited_to_the_share_and_native_runs_are_not(pool: Region) -> None:
    lend(pool, share=500)
    assert len(guests(pool, 3)) == 2
    native = CreateNative(
        correlation_id=1,
        task="projects/eu/tasks/00-0197c3a0-0000-7000-8000-00000000ffff",
        spec=task(2),
        principal="op",
        request_id="n1",
        request_digest="d",
    )
    assert len(sent(pool.handle(native), StartRun)) == 1


def test_offer_is_limited_to_the_lent_quantity(pool: Region) -> None:
    lend(pool, floor=Quantity(devices=3))
    request = OfferRequest(id="o1", resource_requests=(resources_of(task()),), count=4, hold_ms=0)
    (offer,) = sent(pool.from_federation(request), Offer)
    assert offer.units == 1


def test_offer_refused_for_quota_names_the_variant(pool: Region) -> None:
    lend(pool, floor=Quantity(devices=4))
    request = OfferRequest(id="o1", resource_requests=(resources_of(task()),), count=1, hold_ms=0)
    (offer,) = sent(pool.from_federation(request), Offer)
    assert (offer.refusal, offer.variant) == ("nothing more is lent now", 0)


def test_offer_has_no_start_estimate_if_no_ending_guest_would_help(pool: Region) -> None:
    request = OfferRequest(id="o1", resource_requests=(resources_of(task()),), count=1, hold_ms=0)
    lend(pool, floor=Quantity(devices=3))
    guests(pool, 1)
    (behind_a_guest,) = sent(pool.from_federation(request), Offer)
    assert behind_a_guest.position == 1
    lend(pool, floor=Quantity(devices=4))
    (offer,) = sent(pool.from_federation(request), Offer)
    assert (offer.units, offer.position, offer.expected_wait_ms) == (0, 0, 0)


def test_queued_guest_loses_its_start_estimate_when_nothing_is_lent(pool: Region) -> None:
    def next_steps() -> set[str]:
        pool.advance_ms(3_000)
        return {u.wait.next for u in sent(pool.handle(Tick()), RunUpdate) if u.wait is not None}

    guests(pool, 5)
    assert next_steps() == {"estimated start"}
    reclaim(pool, 4)
    assert next_steps() == {""}


def resources_of(spec: TaskSpec) -> ResourceRequest:
    needs = spec.resources.filled()
    return ResourceRequest(
        cpu=needs.cpu, memory=needs.memory, disk=needs.disk, devices=needs.accelerators.count
    )


def test_summary_includes_the_lending_terms(pool: Region) -> None:
    (before,) = sent(summary(pool), Summary)
    assert before.lending is None
    lend(pool, floor=Quantity(devices=1), kinds=("training",), share=1_000)
    (after,) = sent(summary(pool), Summary)
    assert after.lending is not None
    assert (after.lending.open, after.lending.kinds) == (True, ("training",))
    assert after.lending.left_devices == 3


def summary(pool: Region) -> list[object]:
    pool.advance_ms(60_000)
    return pool.handle(Tick())


def test_project_is_limited_to_its_cap(pool: Region) -> None:
    lend(
        pool,
        caps=(ProjectCap(project="vision", limit=Quantity(cpu=8_000, memory=32 * GIB, devices=1)),),
    )
    assert len(guests(pool, 3)) == 1


@pytest.mark.parametrize(
    ("limit", "started", "shown"),
    [
        ("{devices: 1}", 1, "1 devices"),
        ("{cpu: 0.2}", 2, "0.2 cpu"),
        ("{devices: 0}", 0, "0 devices"),
    ],
)
def test_resource_that_a_cap_omits_is_unlimited(
    pool: Region, tmp_path: Path, limit: str, started: int, shown: str
) -> None:
    (path := tmp_path / "lending.yaml").write_text(f"caps: [{{project: vision, limit: {limit}}}]")
    policy = load_lending(path)
    assert decoder(Lending)(encode(LENDING.from_pb(LENDING.to_pb(policy)))) == policy
    assert f"vision: {shown}" in [column.text(policy) for column in LENDING_VIEW.columns]
    lend(pool, caps=policy.caps)
    assert len(guests(pool, 3)) == started


@pytest.mark.parametrize(
    ("policy", "spec", "reason"),
    [
        ({"lends": False}, task(), "does not lend now"),
        ({"projects": ("chem",)}, task(), "does not lend to vision"),
        ({"kinds": ("training",)}, task(), "lends to training, not to generic"),
        (
            {"data_classes": ("public",)},
            task(residency=Residency(data_class="patients")),
            "not accept data of class patients",
        ),
        ({"longest_run": HOUR}, task(timeout=2 * HOUR), "longest run is 1h"),
        ({"longest_run": HOUR}, task(), "longest run is 1h"),
    ],
)
def test_task_outside_the_policy_is_rejected_with_the_reason(
    pool: Region, policy: dict[str, Any], spec: TaskSpec, reason: str
) -> None:
    lend(pool, **policy)
    _, out = pool.assign(spec)
    (ack,) = sent(out, AssignAck)
    assert (ack.accepted, ack.reason) == (False, "NOT_LENT")
    assert reason in ack.message


def test_a_ban_stops_and_refuses_the_runs_of_one_user(pool: Region) -> None:
    running, _ = pool.assign(task(2), principal="p-eve")
    pool.assign(task(2), principal="p-ann")
    queued, _ = pool.assign(task(), principal="p-eve")

    out = lend(pool, banned_users=("p-eve",))

    assert [stop.task for stop in sent(out, StopRun)] == [running]
    assert [each.task for each in sent(out, RunUpdate) if each.state is RunState.ENDED] == [queued]
    for principal, is_accepted in [("p-eve", False), ("p-ann", True)]:
        (ack,) = sent(pool.assign(task(), principal=principal)[1], AssignAck)
        assert ack.accepted is is_accepted


def test_candidatesget_only_lent_device_models(region: Region) -> None:
    region.connect_federation(lease_ms=10_000_000)
    devices = gpus(2)
    mixed = (changed(devices[0], model="H100"), changed(devices[1], model="L4"))
    region.attach("n1", capability=changed(NODE, devices=mixed))
    lend(region, models=("L4",))
    started = guests(region, 2)
    assert [start.devices for start in started] == [(1,)]


def test_reclaim_stops_the_cheapest_candidates_and_completes_when_they_end(pool: Region) -> None:
    started = guests(pool, 4)
    for start in started:
        pool.report_running("n1", start)
        pool.advance_ms(10_000)
    out = reclaim(pool, 2)
    stops = sent(out, StopRun)
    assert {stop.task for stop in stops} == {started[3].task, started[2].task}
    assert all(stop.outcome is Outcome.RECLAIMED for stop in stops)
    kill_ms = pool.core.timing.kill_ms
    assert all(stop.notice_ms == 30_000 - kill_ms for stop in stops)
    created = answer(out, Reclaim)
    assert (created.state, created.guests_left) == (ReclaimState.RECLAIMING, 2)
    for start in (started[2], started[3]):
        pool.report_ended("n1", start, exit_code=None, signal=15)
    (stored,) = pool.core.lender.reclaims.values()
    assert (stored.state, stored.guests_left) == (ReclaimState.RECLAIMED, 0)
    assert pool.run(started[3].task).result.outcome is Outcome.RECLAIMED


def report_upload(pool: Region, start: StartRun) -> None:
    """Report that a run's processes are dead, and that its files are being uploaded."""
    pool.sample("n1", start, 1, final=True)
    update = AgentRunUpdate(
        task=start.task, token=start.token, state=RunState.STOPPING, evidence={Evidence.EXITED: "1"}
    )
    pool.from_node("n1", update)


@pytest.mark.parametrize("exits_first", [False, True])
def test_reclaim_does_not_wait_for_uploads(pool: Region, exits_first: bool) -> None:
    (start,) = guests(pool, 1, devices=4)
    pool.report_running("n1", start)
    if exits_first:
        report_upload(pool, start)
        assert len(pool.core.pool.nodes["n1"].free_devices()) == 4
    reclaim(pool, 4)
    if not exits_first:
        report_upload(pool, start)
    (stored,) = pool.core.lender.reclaims.values()
    assert stored.state is ReclaimState.RECLAIMED
    assert pool.run(start.task).is_live
    assert not pool.core.pool.guest_usage
    native = CreateNative(
        correlation_id=1,
        task="projects/eu/tasks/00-0197c3a0-0000-7000-8000-00000000ffff",
        spec=task(4),
        principal="op",
        request_id="n1",
        request_digest="d",
    )
    assert len(sent(pool.handle(native), StartRun)) == 1
    assert pool.core.pool.nodes["n1"].available().disk == NODE.disk - 2 * GIB

    billed = pool.run(start.task).billing.billed
    for _ in range(100):
        pool.advance_ms(1_000)
        pool.heartbeat("n1")
    assert pool.run(start.task).billing.billed == billed
    pool.report_ended("n1", start, exit_code=0 if exits_first else 143)
    outcome = Outcome.SUCCEEDED if exits_first else Outcome.RECLAIMED
    assert pool.run(start.task).result.outcome is outcome
    assert pool.core.pool.nodes["n1"].available().disk == NODE.disk - GIB


def test_reclaim_shortens_the_notice_of_a_stopping_guest(pool: Region) -> None:
    (start,) = guests(pool, 1)
    pool.report_running("n1", start)
    pool.from_federation(CancelRun(task=start.task, epoch=start.token.epoch, reason="enough"))
    (stop,) = sent(reclaim(pool, 4, deadline_ms=5_000), StopRun)
    assert (stop.outcome, stop.notice_ms) == (
        Outcome.CANCELLED,
        5_000 - pool.core.timing.kill_ms,
    )


def test_reclaimed_resources_are_not_lent_until_returned(pool: Region) -> None:
    created = answer(reclaim(pool, 3), Reclaim)
    assert created.state is ReclaimState.RECLAIMED
    assert len(guests(pool, 2)) == 1
    back = ReturnReclaim(correlation_id=5, name=created.name, request_id="b", request_digest="d")
    out = pool.handle(back)
    assert answer(out, Reclaim).state is ReclaimState.RETURNED
    assert len(sent(out, StartRun)) == 1


def test_reclaim_larger_than_the_pool_names_the_field(pool: Region) -> None:
    (failed,) = [e for e in reclaim(pool, 5) if isinstance(e, Fail)]
    assert failed.error.fields[0].field == "quantity"
    assert "4 devices" in failed.error.fields[0].description
    assert pool.core.lender.reclaims == {}


def test_timed_reclaim_expires(pool: Region) -> None:
    reclaim(pool, 4, for_ms=HOUR)
    assert guests(pool, 1) == []
    pool.advance_ms(HOUR)
    assert len(sent(pool.handle(Tick()), StartRun)) == 1


def test_timed_reclaim_expires_despite_wall_clock_change(pool: Region) -> None:
    reclaim(pool, 4, for_ms=HOUR)
    assert guests(pool, 1) == []
    pool.advance_ms(HOUR)
    behind = changed(pool.now, utc_ms=pool.now.utc_ms - 10 * HOUR)
    assert len(sent(pool.core.handle(Tick(), behind), StartRun)) == 1


def test_candidatesare_stopped_when_lending_hours_end(pool: Region) -> None:
    now_ms = pool.core.now.utc_ms
    minute = now_ms % DAY // MINUTE
    lend(pool, hours=(Hours(start_minute=minute, end_minute=(minute + 30) % 1_440),))
    (start,) = guests(pool, 1)
    pool.report_running("n1", start)
    pool.advance_ms(31 * MINUTE)
    (stop,) = sent(pool.handle(Tick()), StopRun)
    assert stop.outcome is Outcome.RECLAIMED


def test_policy_update_with_stale_revision_fails(pool: Region) -> None:
    assert answer(lend(pool, revision=0, share=900), Lending).revision == 1
    (failed,) = [e for e in lend(pool, revision=0, share=100) if isinstance(e, Fail)]
    assert failed.error.reason is Reason.ETAG_MISMATCH
    assert pool.core.lender.policy.share == 900


def test_policy_and_reclaims_survive_a_restart(pool: Region) -> None:
    lend(pool, share=750)
    reclaim(pool, 1)
    pool.restart()
    assert pool.core.lender.policy.share == 750
    assert [r.quantity.devices for r in pool.core.lender.reclaims.values()] == [1]


def test_restarted_region_stops_no_candidateswhile_nodes_reconnect(pool: Region) -> None:
    pool.attach("n2", capability=changed(NODE, devices=gpus(4)))
    lend(pool, floor=Quantity(devices=4))
    started = guests(pool, 4)
    placed = {start.task: pool.run(start.task).node for start in started}
    assert set(placed.values()) == {"n1"}
    pool.restart()
    pool.connect_federation(lease_ms=10_000_000)
    capability = changed(NODE, devices=gpus(4))
    out = pool.attach("n1", capability=capability, runs=started)
    out += pool.handle(Tick())
    assert sent(out, StopRun) == []
    pool.attach("n2", capability=capability)
    pool.advance_ms(120_000)
    assert sent(pool.handle(Tick()), StopRun) == []
    assert all(pool.run(start.task).state is not RunState.STOPPING for start in started)


# --- pure rules ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("at", "is_open"),
    [
        (MONDAY + 21 * HOUR, False),
        (MONDAY + 22 * HOUR, True),
        (MONDAY + DAY + 5 * HOUR, True),
        (MONDAY + DAY + 6 * HOUR, False),
        (MONDAY + DAY + 23 * HOUR, False),
    ],
)
def test_overnight_hours_belong_to_their_start_day(at: int, is_open: bool) -> None:
    night = Hours(days=(0,), start_minute=22 * 60, end_minute=6 * 60)
    assert lending_rules.is_open((night,), at) is is_open


spans = st.builds(
    Hours,
    days=st.lists(st.integers(0, 6), min_size=1, unique=True).map(lambda d: tuple(sorted(d))),
    start_minute=st.integers(0, 1_439),
    end_minute=st.integers(0, 1_440),
)


@given(st.lists(spans, max_size=3), st.integers(0, 60 * DAY))
def test_next_change_matches_a_search_by_minute(hours: list[Hours], at: int) -> None:
    now = lending_rules.is_open(hours, at)
    change = lending_rules.next_change_ms(hours, at)
    first = (at // MINUTE + 1) * MINUTE
    slow = next(
        (
            minute
            for minute in range(first, first + 8 * DAY, MINUTE)
            if lending_rules.is_open(hours, minute) is not now
        ),
        None,
    )
    assert change == slow


def test_reclaim_larger_than_the_pool_is_invalid(pool: Region) -> None:
    (fail,) = [e for e in reclaim(pool, 5) if isinstance(e, Fail)]
    assert fail.error.reason is Reason.INVALID_FIELD
    assert "is more than the pool has" in fail.error.message
    assert not pool.core.lender.reclaims


quantities = st.builds(
    Quantity, cpu=st.integers(0, 100), memory=st.integers(0, 100), devices=st.integers(0, 8)
)
guest_lists = st.lists(st.tuples(quantities, st.integers(0, 1_000)), max_size=12)


@given(guest_lists, quantities)
def test_victims_are_chosen_only_if_needed_and_the_rest_fit(
    entries: list[tuple[Quantity, int]], amount: Quantity
) -> None:
    candidates = [Guest(f"g{i}", "p", q, ms) for i, (q, ms) in enumerate(entries)]
    victims = set(lending_rules.select_victims(candidates, amount))
    held = Quantity()
    for guest in candidates:
        if guest.key not in victims:
            held = held.plus(guest.quantity)
    assert amount.covers(held)
    total = Quantity()
    for guest in candidates:
        total = total.plus(guest.quantity)
    assert bool(victims) is not amount.covers(total)


def reference_victims(guests: list[Guest], amount: Quantity) -> list[str]:
    """Select victims with a simple quadratic reference algorithm."""
    victims: list[str] = []
    left = list(guests)
    while True:
        held = Quantity()
        for guest in left:
            held = held.plus(guest.quantity)
        if amount.covers(held):
            return victims
        over = held.minus(amount)
        costs = []
        for guest in left:
            has = [
                (getattr(guest.quantity, n), getattr(over, n)) for n in ("cpu", "memory", "devices")
            ]
            relief = sum(min(h, o) / o for h, o in has if o)
            if relief > 0:
                costs.append((not guest.interruptible, guest.unsaved_ms / relief, guest.key, guest))
        chosen = min(costs, key=lambda cost: cost[:3])[3]
        left.remove(chosen)
        victims.append(chosen.key)


sizes = st.sampled_from(
    [Quantity(cpu=1, devices=1), Quantity(cpu=9), Quantity(memory=5, devices=8)]
)


@given(
    st.lists(st.tuples(sizes, st.integers(0, 50), st.booleans()), max_size=20),
    quantities,
)
def test_victims_match_the_reference_algorithm(
    entries: list[tuple[Quantity, int, bool]], amount: Quantity
) -> None:
    candidates = [Guest(f"g{i}", "p", q, ms, may) for i, (q, ms, may) in enumerate(entries)]
    assert list(lending_rules.select_victims(candidates, amount)) == reference_victims(
        candidates, amount
    )


def test_victim_selection_is_not_quadratic() -> None:
    """The core handles no other event during the selection."""
    sizes_ = [Quantity(cpu=8, memory=64, devices=2**i) for i in range(4)]

    def cpu_s(count: int) -> float:
        candidates = [Guest(f"g{i}", "p", sizes_[i % 4], i * 7919 % 10_007) for i in range(count)]
        amount = Quantity(cpu=4 * count, memory=32 * count, devices=2 * count)
        started = time.process_time()
        assert lending_rules.select_victims(candidates, amount)
        return time.process_time() - started

    small = min(cpu_s(1_000) for _ in range(3))
    assert min(cpu_s(8_000) for _ in range(2)) < 24 * small  # 8 if linear, 64 if quadratic


def test_reclaim_of_unlent_resources_applies_when_lending_increases(pool: Region) -> None:
    lend(pool, share=0.0)
    created = answer(reclaim(pool, 4), Reclaim)
    assert (created.guests, created.state) == (0, ReclaimState.RECLAIMED)
    lend(pool)
    assert not sent(pool.assign(task())[1], StartRun)


def test_a_proposed_policy_is_rehearsed_with_the_active_reclaims(pool: Region) -> None:
    proposed = Lending(share=750)
    assert pool.core.lender.with_reclaims(proposed) == proposed
    reclaim(pool, 2)
    assert pool.core.lender.with_reclaims(proposed).floor.devices == 1 + 2


def test_the_owner_and_the_user_see_the_last_upload(pool: Region) -> None:
    (start,) = guests(pool, 1, devices=4)
    pool.report_running("n1", start)
    reclaim(pool, 4)
    reclaims = pool.core.lender.reclaims.values()
    report_upload(pool, start)
    assert [(r.state, r.uploads) for r in reclaims] == [(ReclaimState.RECLAIMED, {"n1": 0})]
    progress = StagingProgress(ProgressStep.UPLOADING, done_bytes=GIB, total_bytes=3 * GIB)
    update = AgentRunUpdate(
        task=start.task, token=start.token, state=RunState.STOPPING, progress=progress
    )
    assert sent(pool.from_node("n1", update), RunUpdate)[-1].progress == progress
    assert [r.uploads for r in reclaims] == [{"n1": 2 * GIB}]
    pool.report_ended("n1", start, exit_code=143)
    assert [r.uploads for r in reclaims] == [{}]


def colleague(pool: Region, devices: int) -> list[object]:
    name = f"projects/lab/tasks/03-01890000-0000-7000-8000-{next(IDS):012x}"
    return pool.assign(task(devices), name, at_home=True)[1]


@pytest.mark.parametrize(
    ("reclaimable", "is_waived", "is_stopped"),
    [(True, False, True), (True, True, False), (None, False, False), (False, False, False)],
)
def test_home_stops_only_guests_that_were_admitted_under_the_term(
    pool: Region, reclaimable: bool | None, is_waived: bool, is_stopped: bool
) -> None:
    (start,) = sent(pool.assign(task(), reclaimable=reclaimable)[1], StartRun)
    pool.report_running("n1", start)
    lend(pool, home_projects=("lab",), protect_guests=is_waived, notice=45_000)
    pool.restart()
    pool.connect_federation(lease_ms=10_000_000)
    pool.attach("n1", capability=changed(NODE, devices=gpus(4)), runs=[start])

    stops = sent(colleague(pool, 4), StopRun)

    assert [stop.notice_ms for stop in stops] == ([45_000] if is_stopped else [])


def test_the_region_checks_the_terms_of_an_assignment_itself(pool: Region) -> None:
    lend(pool, home_projects=("lab",))
    for claim in ({"at_home": True}, {"reclaimable": False}):
        fields: dict[str, Any] = claim
        (ack,) = sent(pool.assign(task(), **fields)[1], AssignAck)
        assert ack.reason == "NOT_LENT"
    assert len(guests(pool, 1)) == 1, "an assignment without the term"


def test_runs_at_home_use_none_of_the_lent_quantity(pool: Region) -> None:
    lend(pool, home_projects=("lab",), share=250)
    assert sent(colleague(pool, 3), StartRun)
    (start,) = guests(pool, 1)
    stops = sent(lend(pool, home_projects=("lab",), lends=False), StopRun)
    assert [stop.task for stop in stops] == [start.task]


@pytest.mark.parametrize("end_ms", [0, 2 * MINUTE])
@pytest.mark.parametrize("is_reclaim", [False, True])
def test_an_offer_says_when_a_known_end_frees_the_node(
    pool: Region, end_ms: int, is_reclaim: bool
) -> None:
    if is_reclaim:
        reclaim(pool, 4, for_ms=end_ms)
    else:
        guests(pool, 1, devices=4, timeout=end_ms)
    requests = (resources_of(task()),)
    request = OfferRequest(
        id="o1", resource_requests=requests, count=1, hold_ms=0, wants_known_wait=True
    )
    (offer,) = sent(pool.from_federation(request), Offer)
    assert end_ms <= offer.known_wait_ms <= 1.5 * end_ms
