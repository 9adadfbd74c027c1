"""Queue order, reservations, backfill and preemption, through the region's core."""

import re
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from federation.domain.routing.fitting import free_units
from intertie.base.values import changed
from intertie.model.arrays import member_id
from intertie.model.lending import Lending, ProjectCap, Quantity
from intertie.model.queueing import QueueInfo
from intertie.model.run_update import RunUpdate
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    Estimate,
    Gang,
    Priority,
    Resources,
    RunSpec,
    ServiceSpec,
    TaskSpec,
    Tolerance,
    WorkspaceSpec,
)
from intertie.model.states import Outcome, Party, RunState
from intertie.model.token import Epoch
from intertie.model.units import parse_millis
from intertie.model.validate import resource_requests
from intertie.rules.scheduling.order import OrderMode, OrderPolicy
from intertie.rules.scheduling.settings import QueuePolicy, SchedulerSettings
from regional.domain.events import CreateNative, SchedulerChanged, SetLending
from regional.domain.pool.classes import NodeClasses
from regional.domain.scheduler.backfill import BackfillScheduler
from regional.domain.scheduler.interface import ClusterState, SchedulingPlan
from regional.domain.scheduler.loop import SchedulingLoop
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import CancelRun, Offer, OfferRequest
from serverlib.rules.queue_order import UserShares
from serverlib.runtime.effects import Tick
from tests.support.configs import region_site
from tests.support.regional import (
    CAPABILITY,
    SITE,
    Region,
    gpus,
    new_region,
    present,
    sent,
    task_name,
)

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
SERVING = {"services": "true", "task_network": "filtered"}
NODE = changed(CAPABILITY, cpu=64_000, memory=512 << 30, devices=gpus(8), sandbox_tags=SERVING)
GUARANTEED, OPPORTUNISTIC = Priority.GUARANTEED, Priority.OPPORTUNISTIC


def job(devices: int, *, timeout: int = 0, interruptible: bool = False, **more: Any) -> TaskSpec:
    return TaskSpec(
        run=RunSpec(command=("train",), timeout=timeout),
        resources=Resources(accelerators=Accelerators(count=devices)),
        tolerance=Tolerance(interruptible=interruptible),
        **more,
    )


@pytest.fixture
def pool(region: Region) -> Region:
    """A region with a long lease and one node of eight devices, which sorts by arrival."""
    queue = QueuePolicy(order=OrderPolicy(mode=OrderMode.ARRIVAL))
    region.restart(site=changed(SITE, max_queue=100_000, queue=queue))
    region.connect_federation(lease_ms=30 * DAY)
    region.attach("n1", capability=NODE)
    return region


def start(pool: Region, spec: TaskSpec, **more: Any) -> StartRun:
    """Assign a run that starts at once."""
    task, out = pool.assign(spec, **more)
    (command,) = sent(out, StartRun)
    pool.report_running(pool.run(task).node, command)
    return command


def stopped(pool: Region, command: StartRun) -> list[object]:
    node = pool.run(command.task).node
    return pool.report_ended(
        node, command, exit_code=None, signal=15, evidence={Evidence.STOPPED: "1"}
    )


def tasks(out: Sequence[object], of_type: type[StartRun] | type[StopRun]) -> list[str]:
    return [message.task for message in sent(out, of_type)]


def wait(pool: Region, ms: int) -> list[object]:
    pool.advance_ms(ms)
    return pool.handle(Tick())


def lend(pool: Region, policy: Lending) -> None:
    pool.handle(
        SetLending(correlation_id=1, request_id="l", request_digest="d", policy=policy, revision=-1)
    )


def offer(pool: Region, spec: TaskSpec) -> Offer:
    request = OfferRequest(
        id="o",
        resource_requests=resource_requests(spec),
        count=1,
        hold_ms=0,
        queue=QueueInfo(project="vision", priority=spec.priority, principal="p-1"),
        timeout_ms=spec.run.timeout,
    )
    (answer,) = sent(pool.from_federation(request), Offer)
    return answer


# --- preemption ----------------------------------------------------------------------------------


def test_guaranteed_run_preempts_a_full_node_and_gets_all_that_it_frees(pool: Region) -> None:
    small = job(1, priority=OPPORTUNISTIC)
    victims = [start(pool, small) for _ in range(8)]
    large, out = pool.assign(job(8, priority=GUARANTEED))
    assert {(s.outcome, s.notice_ms) for s in sent(out, StopRun)} == {(Outcome.PREEMPTED, 10_000)}
    started = []
    for victim in victims:
        started += tasks(pool.assign(small)[1], StartRun)
        out = stopped(pool, victim)
        started += tasks(out, StartRun)
    assert started == [large]
    end = next(update for update in sent(out, RunUpdate) if update.task == victims[-1].task)
    assert "a task of a higher priority (guaranteed) needs its resources" in end.message


def test_victim_is_the_run_that_loses_the_least_work(pool: Region) -> None:
    spec = job(4, priority=OPPORTUNISTIC, checkpoint=CheckpointSpec(write_time=MINUTE))
    old = start(pool, spec)
    wait(pool, 10 * MINUTE)
    start(pool, spec)
    wait(pool, 10 * MINUTE)
    pool.checkpoint("n1", old, step=1, at_ms=19 * MINUTE)
    (stop,) = sent(pool.assign(job(4))[1], StopRun)
    assert (stop.task, stop.notice_ms) == (old.task, MINUTE)


def test_one_large_victim_makes_space_for_several_runs(pool: Region) -> None:
    victim = start(pool, job(4, priority=OPPORTUNISTIC))
    wait(pool, MINUTE)
    other = start(pool, job(4, priority=OPPORTUNISTIC))
    stops = [task for _ in range(4) for task in tasks(pool.assign(job(1))[1], StopRun)]
    assert stops == [other.task]
    assert len(tasks(stopped(pool, other), StartRun)) == 4
    assert pool.run(victim.task).state is RunState.RUNNING


def test_nothing_is_preempted_if_that_would_not_be_enough(pool: Region) -> None:
    start(pool, job(4, priority=OPPORTUNISTIC))
    start(pool, job(4))
    assert not sent(pool.assign(job(8, priority=GUARANTEED))[1], StopRun)


def test_owner_preempts_any_guest_but_interruptible_ones_first(pool: Region) -> None:
    fixed = start(pool, job(4, priority=GUARANTEED))
    flexible = start(pool, job(4, priority=GUARANTEED, interruptible=True))
    for n, victim in enumerate((flexible, fixed)):
        native = CreateNative(
            correlation_id=n,
            request_id=str(n),
            request_digest="d",
            task=task_name(1_000 + n).replace("vision", "eu"),
            spec=job(4),
            principal="op",
        )
        assert tasks(pool.handle(native), StopRun) == [victim.task]
        assert tasks(stopped(pool, victim), StartRun) == [native.task]
        assert pool.run(victim.task).cause is Party.OWNER


def test_less_served_run_preempts_after_the_quantum_and_keeps_its_turn(pool: Region) -> None:
    served = start(pool, job(8, interruptible=True))
    new, out = pool.assign(job(8, interruptible=True))
    assert not sent(out + wait(pool, 10 * MINUTE - 1), StopRun)
    assert tasks(wait(pool, 1), StopRun) == [served.task]
    (command,) = sent(stopped(pool, served), StartRun)
    pool.report_running("n1", command)
    info = QueueInfo(project="vision", attained_ms=8 * 10 * MINUTE)
    _, out = pool.assign(job(8, interruptible=True), served.task, epoch=Epoch(1, 2), queue=info)
    assert command.task == new
    assert not sent(out + wait(pool, 10 * MINUTE), StopRun)


@pytest.mark.parametrize("step_s", [3600, -3600])
def test_step_of_the_wall_clock_does_not_change_the_quantum(pool: Region, step_s: int) -> None:
    served = start(pool, job(8, interruptible=True))
    pool.clock_off_ms = 1000 * step_s
    _, out = pool.assign(job(8, interruptible=True))
    assert not sent(out + wait(pool, 10 * MINUTE - 1), StopRun)
    assert tasks(wait(pool, 1), StopRun) == [served.task]


def test_restart_during_preemption_stops_no_further_run(pool: Region) -> None:
    pool.attach("n2", capability=NODE)
    commands = [start(pool, job(8, priority=OPPORTUNISTIC)) for _ in range(2)]
    large, out = pool.assign(job(8, priority=GUARANTEED))
    pool.assign(job(1, priority=OPPORTUNISTIC))
    commands.sort(key=lambda command: command.task in tasks(out, StopRun))
    pool.restart()
    out = pool.connect_federation()
    for command in commands:  # The victim's node reconnects last.
        out += pool.attach(pool.run(command.task).node, capability=NODE, runs=[command])
    assert tasks(out, StopRun) == [commands[1].task]
    assert tasks(stopped(pool, commands[1]), StartRun) == [large]


@pytest.mark.parametrize(
    "policy",
    [
        Lending(share=500),
        Lending(
            caps=(
                ProjectCap(project="vision", limit=Quantity(cpu=9_000, memory=1 << 40, devices=4)),
            )
        ),
    ],
)
def test_preemption_also_frees_lending_quota(pool: Region, policy: Lending) -> None:
    lend(pool, policy)
    small = job(1, priority=OPPORTUNISTIC)
    victims = {command.task: command for command in (start(pool, small) for _ in range(4))}
    assert offer(pool, job(2)).preempts == 2
    large, out = pool.assign(job(2))
    pool.assign(small)
    ends = [tasks(stopped(pool, victims[task]), StartRun) for task in tasks(out, StopRun)]
    assert ends == [[], [large]]


def test_blocker_that_has_restarted_is_no_longer_awaited(pool: Region) -> None:
    """Seed 5983: a run was stopped for a retry and ran again, but still counted as leaving."""
    restarted = pool.run(start(pool, job(4, priority=GUARANTEED)).task).key
    victim = pool.run(start(pool, job(4, priority=OPPORTUNISTIC)).task).key
    pool.assign(job(4))
    state = pool.core._scheduling.cluster_state()
    (reservation,) = state.previous.reservations
    stale = changed(reservation, blockers=(restarted, victim))
    state = replace(state, previous=changed(state.previous, reservations=(stale,)))
    plan = BackfillScheduler(QueuePolicy()).schedule(state)
    assert [each.blockers for each in plan.reservations] == [(victim,)]


def test_a_reservation_keeps_its_quota_although_a_later_one_leaves_some(pool: Region) -> None:
    pool.attach("n2", capability=NODE)
    lend(pool, Lending(share=500))
    short = start(pool, job(2, timeout=HOUR))
    start(pool, job(5, timeout=DAY))
    first, _ = pool.assign(job(3))  # It needs the last lent device, and those of `short`.
    pool.assign(job(4))  # It needs those of both runs, and leaves one device.
    assert not sent(pool.assign(job(1))[1], StartRun)
    assert tasks(stopped(pool, short), StartRun) == [first]


def test_preemption_can_be_switched_off(pool: Region) -> None:
    pool.restart(site=changed(SITE, queue=QueuePolicy(preemption=frozenset())))
    pool.connect_federation()
    pool.attach("n1", capability=NODE)
    start(pool, job(8, priority=OPPORTUNISTIC))
    assert not sent(pool.assign(job(8, priority=GUARANTEED))[1], StopRun)


def test_gang_preempts_only_on_the_nodes_that_it_needs(pool: Region) -> None:
    for node in ("n2", "n3"):
        pool.attach(node, capability=NODE)
    start(pool, job(8, priority=OPPORTUNISTIC))
    wait(pool, MINUTE)
    young = start(pool, job(8, priority=OPPORTUNISTIC))
    gang, out = pool.assign(job(8, gang=Gang(nodes=2)))
    assert tasks(out, StopRun) == [young.task]
    assert not sent(pool.assign(job(1, priority=OPPORTUNISTIC))[1], StartRun)
    assert tasks(stopped(pool, young), StartRun) == [gang, gang]


# --- reservations and backfill -------------------------------------------------------------------


@pytest.mark.parametrize(
    ("spec", "starts"),
    [
        (job(1), False),
        (job(1, estimate=Estimate(duration=1_000)), False),
        (job(1, timeout=2 * HOUR, estimate=Estimate(duration=1_000)), False),
        (job(1, timeout=30 * MINUTE), True),
        (job(1, interruptible=True), True),
        (job(1, priority=OPPORTUNISTIC), True),
        (job(0), True),
    ],
)
def test_backfill_needs_an_enforced_end(pool: Region, spec: TaskSpec, *, starts: bool) -> None:
    start(pool, job(4, timeout=HOUR))
    pool.assign(job(8))
    assert bool(sent(pool.assign(spec)[1], StartRun)) is starts


def test_short_timeout_is_found_behind_long_ones(pool: Region) -> None:
    start(pool, job(4, timeout=HOUR))
    for spec in (job(8), job(1, timeout=3 * HOUR), job(1, timeout=2 * HOUR)):
        pool.assign(spec)
    short, out = pool.assign(job(1, timeout=MINUTE))
    assert tasks(out, StartRun) == [short]


def test_estimate_of_a_blocker_opens_no_backfill_window(pool: Region) -> None:
    start(pool, job(4, estimate=Estimate(duration=DAY)))
    pool.assign(job(8))
    assert not sent(pool.assign(job(1, timeout=HOUR))[1], StartRun)


def test_holder_preempts_its_backfill_when_the_blocker_ends_early(pool: Region) -> None:
    blocker = start(pool, job(4))
    large, _ = pool.assign(job(8))
    backfill = start(pool, job(4, interruptible=True))
    assert tasks(pool.report_ended("n1", blocker), StopRun) == [backfill.task]
    assert tasks(stopped(pool, backfill), StartRun) == [large]


def test_backfill_that_stages_too_long_is_stopped_in_time(pool: Region) -> None:
    start(pool, job(4, timeout=5 * MINUTE))
    pool.assign(job(8))
    slow, _ = pool.assign(job(4, timeout=MINUTE))
    assert not sent(wait(pool, 5 * MINUTE - 1), StopRun)
    assert tasks(wait(pool, 1), StopRun) == [slow]


def test_reservation_moves_away_from_a_run_that_never_ends(pool: Region) -> None:
    pool.attach("n2", capability=NODE)
    ending = start(pool, job(5))
    wait(pool, 1_000)
    endless = start(pool, job(5))
    pool.assign(job(8))

    def reserved() -> tuple[str, ...]:
        return pool.core.queue_reporter.status().reservations[0].nodes

    assert reserved() == (pool.run(endless.task).node,)
    wait(pool, MINUTE)
    start(pool, job(1))
    pool.report_ended(pool.run(ending.task).node, ending)
    wait(pool, 10 * MINUTE)
    assert reserved() == (pool.run(ending.task).node,)


def test_cancelling_the_holder_frees_its_reservation(pool: Region) -> None:
    start(pool, job(4))
    large, _ = pool.assign(job(8))
    small, _ = pool.assign(job(1))
    pool.from_federation(CancelRun(task=large, epoch=Epoch(1, 1), reason="enough"))
    assert tasks(wait(pool, 100), StartRun) == [small]


def test_mass_cancellation_causes_no_pass_and_no_preemption(
    pool: Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    start(pool, job(8))
    passes, schedule = [], BackfillScheduler.schedule

    def counting(self: BackfillScheduler, state: ClusterState) -> SchedulingPlan:
        passes.append(state.now_ms)
        return schedule(self, state)

    monkeypatch.setattr(BackfillScheduler, "schedule", counting)
    spec = job(1)
    for task in [pool.assign(spec)[0] for _ in range(10_000)]:
        pool.from_federation(CancelRun(task=task, epoch=Epoch(1, 1), reason="enough"))
    assert (len(passes), len(pool.core.queue)) == (1, 0)


# --- order and status ----------------------------------------------------------------------------


def test_projects_share_by_weight_and_usage_survives_a_restart(pool: Region) -> None:
    running: deque[StartRun] = deque()
    for n in range(24):
        project, weight = ("large", 3) if n % 2 else ("small", 1)
        info = QueueInfo(project=project, weight=weight)
        task = task_name(n).replace("vision", project)
        running += sent(pool.assign(job(8), task, queue=info)[1], StartRun)
    turns = Counter[str]()
    for _ in range(12):
        pool.advance_ms(MINUTE)
        turns[running[0].task.split("/")[1]] += 1
        running += sent(pool.report_ended("n1", running.popleft()), StartRun)
    assert turns["large"] == 9
    before = pool.core.queue_reporter.status().shares
    pool.restart()
    after = pool.core.queue_reporter.status().shares
    assert [s.usage_ms for s in after] == pytest.approx([s.usage_ms for s in before], rel=0.01)


def test_run_times_survive_a_restart_and_order_the_queue() -> None:
    pool = configured("queue.order=short_first")
    for name, run_ms in (("train", 2 * HOUR), ("eval", 2 * MINUTE)):
        running = start(pool, job(8, name=name))
        pool.advance_ms(run_ms)
        pool.report_ended("n1", running)
    pool.restart()
    pool.connect_federation(lease_ms=30 * DAY)
    pool.attach("n1", capability=NODE)
    running = start(pool, job(8))
    long, short = (pool.assign(job(8, name=name))[0] for name in ("train", "eval"))
    wait(pool, 5_000)
    assert "Shorter tasks may go first" in present(pool.run(long).wait).detail
    assert present(pool.run(short).wait).detail.startswith("Next in line")
    assert tasks(pool.report_ended("n1", running), StartRun) == [short]


def test_returning_task_keeps_its_age_and_deadlines_go_by_slack(pool: Region) -> None:
    start(pool, job(8))
    infos = [{}, {"waited_ms": HOUR}, {"slack_ms": 2 * HOUR}, {"slack_ms": HOUR}]
    queued = [pool.assign(job(8), queue=QueueInfo(project="vision", **i))[0] for i in infos]  # type: ignore[arg-type]  # integers only
    assert [run.task for run in pool.core.queue_reporter.status().runs] == queued[::-1]


def test_position_and_start_estimate_reach_run_updates_and_offers(pool: Region) -> None:
    began_ms = pool.now.utc_ms
    start(pool, job(4, timeout=HOUR))
    first, _ = pool.assign(job(8, estimate=Estimate(duration=HOUR)))
    second, _ = pool.assign(job(8))
    updates = sent(wait(pool, 10 * MINUTE), RunUpdate)
    waits = {update.task: present(update.wait) for update in updates}
    assert len(updates) <= 4  # A steady estimate is not repeated.
    assert [waits[task].position for task in (first, second)] == [1, 2]
    assert waits[first].detail.startswith(
        "Next in line. It waits for 8 accelerators on n1. That node is reserved for it"
    )
    assert waits[second].detail.startswith("Position 2 in the queue of ")
    assert waits[first].next_ms - began_ms == pytest.approx(HOUR, abs=MINUTE)
    assert waits[second].next_ms - began_ms == pytest.approx(2 * HOUR, abs=MINUTE)
    urgent = offer(pool, job(8, priority=GUARANTEED))
    assert (urgent.position, urgent.units, urgent.units_now) == (1, 1, 0)
    assert urgent.expected_wait_ms == pytest.approx(50 * MINUTE, abs=MINUTE)
    assert offer(pool, job(1, timeout=MINUTE)).units_now == 1
    assert offer(pool, job(1)).position == 3


def test_network_delay_does_not_reorder_the_queue(pool: Region) -> None:
    start(pool, job(8))
    info = QueueInfo(project="vision", as_of_ms=pool.now.utc_ms)
    pool.advance_ms(50)
    first, _ = pool.assign(job(8), queue=info)
    # The same age at the federation, but sent later and delivered at once.
    second, _ = pool.assign(job(8), queue=changed(info, waited_ms=50, as_of_ms=pool.now.utc_ms))
    assert [run.task for run in pool.core.queue_reporter.status().runs] == [first, second]


@pytest.mark.parametrize("interruptible", [False, True])
def test_estimates_assume_an_hour_until_a_run_has_ended(pool: Region, interruptible: bool) -> None:
    spec = job(8, interruptible=interruptible)
    running = start(pool, spec)
    # An interruptible run can be preempted after its quantum and its grace period.
    first_ms = 10 * MINUTE + 10_000 if interruptible else 60 * MINUTE
    assert offer(pool, spec).expected_wait_ms == pytest.approx(first_ms, abs=1_000)
    pool.advance_ms(5_000)
    pool.report_ended("n1", running, boot_ms=5_000)
    start(pool, spec)
    assert offer(pool, spec).expected_wait_ms == pytest.approx(5_000, abs=1_000)


def test_estimates_ignore_the_run_times_of_other_projects(pool: Region) -> None:
    pool.report_ended("n1", start(pool, job(8), task=task_name(99).replace("vision", "speech")))
    start(pool, job(8))
    assert offer(pool, job(8)).expected_wait_ms == pytest.approx(60 * MINUTE, abs=1_000)


def test_a_run_far_beyond_its_prediction_is_of_unknown_length(pool: Region) -> None:
    first = start(pool, job(8))
    pool.advance_ms(5_000)
    pool.report_ended("n1", first, boot_ms=5_000)
    start(pool, job(8))
    pool.advance_ms(10_000)
    assert offer(pool, job(8)).expected_wait_ms == pytest.approx(10_000, abs=1_000)
    pool.advance_ms(6_000)
    assert offer(pool, job(8)).expected_wait_ms > 59 * MINUTE


@pytest.mark.parametrize("interruptible", [False, True])
def test_wait_says_if_fair_share_may_preempt(pool: Region, interruptible: bool) -> None:
    start(pool, job(8, interruptible=interruptible))
    own, _ = pool.assign(job(1))
    other, _ = pool.assign(job(1), task_name(99).replace("vision", "speech"))
    wait(pool, 5_000)
    assert "by preempting" not in present(pool.run(own).wait).detail
    assert ("by preempting" in present(pool.run(other).wait).detail) is interruptible


def test_estimates_grow_while_no_run_ends(pool: Region) -> None:
    start(pool, job(8))
    for _ in range(3):
        pool.assign(job(8))
    wait(pool, HOUR)
    waits = [run.next_ms - pool.now.utc_ms for run in pool.core.queue_reporter.status().runs]
    assert waits == pytest.approx([HOUR, 2 * HOUR, 3 * HOUR], abs=MINUTE)


def test_holder_of_the_first_reservation_has_the_first_position(pool: Region) -> None:
    start(pool, job(4))
    holder, _ = pool.assign(job(8))
    wait(pool, MINUTE)
    other, _ = pool.assign(job(1), task_name(99).replace("vision", "speech"))
    assert [run.task for run in pool.core.queue_reporter.status().runs] == [holder, other]


# --- runtime settings ----------------------------------------------------------------------------


def test_new_settings_sort_the_queue_again(pool: Region) -> None:
    running = start(pool, job(8, interruptible=True))
    served, _ = pool.assign(job(8), queue=QueueInfo(project="vision", attained_ms=2 * HOUR))
    wait(pool, 1_000)
    pool.assign(job(8))  # It goes first while there are feedback levels.
    fifo = QueuePolicy(order=OrderPolicy(level_limits_ms=(), usage_half_life_ms=HOUR))
    pool.handle(SchedulerChanged(SchedulerSettings(queue=fifo)))
    assert not sent(wait(pool, 20 * MINUTE), StopRun)
    assert tasks(pool.report_ended("n1", running), StartRun) == [served]


def test_new_settings_start_a_pass(pool: Region) -> None:
    pool.handle(SchedulerChanged(SchedulerSettings(queue=QueuePolicy(preemption=frozenset()))))
    victim = start(pool, job(8, priority=OPPORTUNISTIC))
    assert not sent(pool.assign(job(8, priority=GUARANTEED))[1], StopRun)
    assert tasks(pool.handle(SchedulerChanged(SchedulerSettings())), StopRun) == [victim.task]


# --- the [queue] section -------------------------------------------------------------------------


def configured(*settings: str, **constants: Any) -> Region:
    """Return a region like `pool` that has these settings, and other constants in its policy."""
    region = new_region()
    site = region_site("queue.order=arrival", *settings)
    region.restart(site=changed(site, queue=changed(site.queue, **constants)))
    region.connect_federation(lease_ms=30 * DAY)
    region.attach("n1", capability=NODE)
    return region


@pytest.mark.parametrize(("half_life", "left"), [("1m", 0.25), ("2m", 0.5)])
def test_past_usage_fades_with_the_half_life(half_life: str, left: float) -> None:
    pool = configured(f"queue.usage_half_life={half_life}")
    running = start(pool, job(8))
    wait(pool, MINUTE)
    pool.report_ended("n1", running)
    (before,) = pool.core.queue_reporter.status().shares
    wait(pool, 2 * MINUTE)
    (after,) = pool.core.queue_reporter.status().shares
    assert after.usage_ms / before.usage_ms == pytest.approx(left, rel=0.01)


@pytest.mark.parametrize(("factor", "is_first"), [(0.5, True), (2, False)])
def test_ageing_lets_a_served_run_pass_newer_ones(factor: float, is_first: bool) -> None:
    order = OrderPolicy(mode=OrderMode.ARRIVAL, ageing_factor=factor, level_limits_ms=(MINUTE,))
    pool = configured(order=order)
    running = start(pool, job(8))
    served, _ = pool.assign(job(8), queue=QueueInfo(project="vision", attained_ms=2 * HOUR))
    wait(pool, MINUTE)
    new, _ = pool.assign(job(8))
    assert tasks(pool.report_ended("n1", running), StartRun) == [served if is_first else new]


@pytest.mark.parametrize(("depth", "starts"), [(1, False), (3, True)])
def test_backfill_looks_only_as_deep_as_configured(depth: int, starts: bool) -> None:
    pool = configured(backfill_depth=depth)
    start(pool, job(4, timeout=HOUR))
    for spec in (job(8), job(1, timeout=3 * HOUR), job(1, timeout=2 * HOUR)):
        pool.assign(spec)
    assert bool(sent(pool.assign(job(1, timeout=MINUTE))[1], StartRun)) is starts


@pytest.mark.parametrize("limit", [1, 2])
def test_only_the_configured_number_of_runs_preempt_at_once(limit: int) -> None:
    pool = configured(max_preemptions=limit)
    for _ in range(4):
        start(pool, job(2, priority=OPPORTUNISTIC))
    stops = [stop for _ in range(3) for stop in sent(pool.assign(job(2))[1], StopRun)]
    assert len(stops) == limit


@pytest.mark.parametrize(("cost", "stops_new"), [("1s", True), ("1h", False)])
def test_restart_cost_is_weighed_against_lost_work(cost: str, stops_new: bool) -> None:
    pool = configured(restart_cost_ms=parse_millis(cost))
    old_and_small = start(pool, job(2, priority=OPPORTUNISTIC))
    wait(pool, 10 * MINUTE)
    new_and_large = start(pool, job(6, priority=OPPORTUNISTIC))
    victim = new_and_large if stops_new else old_and_small
    assert tasks(pool.assign(job(2))[1], StopRun) == [victim.task]


@pytest.mark.parametrize(("review", "moves"), [("2m", True), ("1h", False)])
def test_reservation_moves_only_at_its_review(review: str, moves: bool) -> None:
    pool = configured(review_ms=parse_millis(review))
    pool.attach("n2", capability=NODE)
    ending = start(pool, job(5))
    wait(pool, 1_000)
    endless = start(pool, job(5))
    pool.assign(job(8))
    wait(pool, MINUTE)
    start(pool, job(1))
    pool.report_ended(pool.run(ending.task).node, ending)
    wait(pool, 2 * MINUTE)
    (reservation,) = pool.core.queue_reporter.status().reservations
    assert reservation.nodes == (pool.run((ending if moves else endless).task).node,)


@pytest.mark.parametrize(("limit", "is_first"), [("1m", True), ("6h", False)])
def test_bypassed_run_goes_before_a_project_with_less_usage(limit: str, is_first: bool) -> None:
    pool = configured(max_bypass_ms=parse_millis(limit), reservations=1)
    running = start(pool, job(4, timeout=HOUR))
    other = task_name(99).replace("vision", "speech")
    pool.assign(job(8), other, queue=QueueInfo(project="speech"))
    bypassed, _ = pool.assign(job(8))
    passing = start(pool, job(1, timeout=10 * MINUTE))
    wait(pool, 2 * MINUTE)
    pool.report_ended("n1", passing)
    assert tasks(pool.report_ended("n1", running), StartRun) == [bypassed if is_first else other]


# --- services and workspaces ---------------------------------------------------------------------


def replica(devices: int, name: str = "web", **more: Any) -> TaskSpec:
    return job(devices, name=name, service=ServiceSpec(), **more)


def replica_name(revision: int, index: int = 0) -> str:
    return member_id(task_name(revision << 24), index)


@pytest.mark.parametrize(
    ("nodes", "replicas", "expected"), [(1, 2, [2]), (2, 4, [2, 2]), (6, 6, [2, 2, 2])]
)
@pytest.mark.parametrize("in_one_pass", [False, True])
def test_the_replicas_of_each_revision_spread_over_three_nodes(
    pool: Region, nodes: int, replicas: int, expected: list[int], in_one_pass: bool
) -> None:
    for number in range(2, nodes + 1):
        pool.attach(f"n{number}", capability=NODE)
    for revision in (1, 2):
        names = [replica_name(revision, index) for index in range(replicas)]
        with pytest.MonkeyPatch.context() as patch:
            if in_one_pass:
                patch.setattr(SchedulingLoop, "schedule", lambda _: None)
            for name in names:
                pool.assign(replica(1), name)
        wait(pool, 1)
        assert all(pool.run(name).node for name in names)
        assert list(Counter(pool.run(name).node for name in names).values()) == expected


@pytest.mark.parametrize("drain_ms", [0, 10 * MINUTE])
@pytest.mark.parametrize(
    ("old", "new", "is_reserved"),
    [
        (replica(8), replica(8), True),
        (replica(8), replica(8, "other"), False),
        (replica(1), replica(8), False),
        (replica(8, interruptible=True), replica(8), False),
    ],
)
def test_an_update_gets_what_its_old_replica_frees_but_cannot_otherwise_pass_the_queue(
    pool: Region, old: TaskSpec, new: TaskSpec, is_reserved: bool, drain_ms: int
) -> None:
    first = start(pool, old, task=replica_name(1))
    rival, _ = pool.assign(job(8))
    wait(pool, 1_000)
    second, _ = pool.assign(new, replica_name(2))
    pool.from_federation(CancelRun(task=first.task, epoch=Epoch(1, 1), reason="replaced"))
    wait(pool, drain_ms)
    assert tasks(stopped(pool, first), StartRun) == [second if is_reserved else rival]


@pytest.mark.parametrize("blocker", [replica(8), job(8, workspace=WorkspaceSpec())])
def test_a_run_without_an_end_gives_no_start_estimate(pool: Region, blocker: TaskSpec) -> None:
    start(pool, blocker)
    queued = [pool.assign(job(devices))[0] for devices in (8, 8, 1)]
    wait(pool, 2_000)
    for task in queued:
        status = present(pool.run(task).wait)
        assert (status.next, status.next_ms) == ("starts when a workspace or service stops", 0)
        assert re.search(r"It waits for \d accelerators? on (a node such as )?n1", status.detail)
    assert offer(pool, job(8)).expected_wait_ms > 30 * DAY


def test_a_reservation_prefers_a_run_that_ends_to_a_younger_service(pool: Region) -> None:
    start(pool, job(8))
    pool.attach("n2", capability=NODE)
    wait(pool, 1_000)
    start(pool, replica(8))
    task, _ = pool.assign(job(8))
    wait(pool, 2_000)
    status = present(pool.run(task).wait)
    assert "on n1. That node is reserved" in status.detail
    assert status.next == "estimated start"


def test_a_workspace_is_expected_to_reach_its_timeout(pool: Region) -> None:
    start(pool, job(8, timeout=DAY, workspace=WorkspaceSpec()))
    assert offer(pool, job(8)).expected_wait_ms == pytest.approx(DAY, abs=MINUTE)


def test_a_queued_run_names_what_it_lacks(pool: Region) -> None:
    start(pool, changed(job(0), resources=Resources(memory=NODE.memory, disk=NODE.disk)))
    task, _ = pool.assign(job(1))
    wait(pool, 2_000)
    assert "It waits for memory and disk on n1" in present(pool.run(task).wait).detail


def test_free_units_count_the_disk(pool: Region) -> None:
    spec = changed(job(0), resources=Resources(disk=NODE.disk // 3))
    start(pool, spec)
    classes = NodeClasses()
    classes.count(pool.core.pool.available().nodes["n1"], 1)
    assert free_units(resource_requests(spec)[0], classes.summary()) == 2


def test_a_colleague_gets_the_next_free_place_and_then_an_equal_share(pool: Region) -> None:
    running = deque(start(pool, job(2), principal="ann") for _ in range(4))
    users = {pool.assign(job(2), principal="ann")[0]: "ann" for _ in range(8)}
    wait(pool, 10_000)
    users |= {pool.assign(job(2), principal="bob")[0]: "bob" for _ in range(8)}
    order = []
    for _ in range(12):
        wait(pool, 10_000)
        (command,) = sent(pool.report_ended("n1", running.popleft()), StartRun)
        pool.report_running("n1", command)
        running.append(command)
        order.append(users[command.task])
    assert order[0] == "bob"
    assert 6 <= order.count("bob") <= 7


def test_users_take_turns_although_their_usage_has_decayed_to_nothing() -> None:
    users = UserShares()
    users.allocate("ann", 8, DAY)
    users.allocate("ann", -8, 2 * DAY)
    assert users.turn("bob", 9 * DAY) < users.turn("ann", 9 * DAY)


def test_a_large_run_keeps_its_reservation_when_a_colleagues_turn_comes(pool: Region) -> None:
    start(pool, job(2), principal="bob")
    wait(pool, MINUTE)  # A reservation waits for the youngest runs.
    sweep = [start(pool, job(1), principal="ann") for _ in range(6)]
    pool.assign(job(1), principal="ann")
    large, _ = pool.assign(job(6), principal="bob")
    started = []
    for command in sweep:
        started += tasks(wait(pool, MINUTE) + pool.report_ended("n1", command), StartRun)
    assert started == [large]
