"""Usage samples and the node's lease."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from edge_agent.domain.events import (
    Collected,
    ExtendDeadline,
    HeartbeatSent,
    MeasureUsage,
    ObservedProcess,
    RegionDown,
    StartProcess,
    UsageMeasured,
)
from edge_agent.domain.lease import Lease, LeaseMargin
from intertie.billing.metering.intervals import INTERVAL_MS
from intertie.errors import IntertieError, Reason
from serverlib.model.agent_session import AckUsage, AgentLease, PartnerLease, StartRun, UsageSample
from serverlib.model.evidence import Evidence
from tests.support.edge_agent import CoreHarness, key_of

MS = 1_000_000
MARGIN = LeaseMargin(kill_ms=2_000, delta_ms=1_000)


def measured(agent: CoreHarness, command: StartRun, cpu_ms: int = 100) -> None:
    now = agent.clock.now()
    agent.handle(
        UsageMeasured(key=key_of(command), at_ns=now.boot_ns, cpu_ms=cpu_ms, memory_peak=1 << 20)
    )


def run_for(agent: CoreHarness, command: StartRun, seconds: float) -> None:
    """Advance the clock, answering each measurement request immediately."""
    end_ns = agent.clock.now().boot_ns + round(seconds * 1e9)
    cpu_ms = 0
    while agent.clock.now().boot_ns < end_ns:
        due = min(agent.core.deadline or end_ns, end_ns)
        agent.clock.advance_ns(max(0, due - agent.clock.now().boot_ns))
        for effect in agent.tick(0):
            if isinstance(effect, MeasureUsage):
                cpu_ms += 1_000
                measured(agent, command, cpu_ms)


def test_samples_are_aligned_to_utc_minutes(agent: CoreHarness) -> None:
    agent.clock.advance(42.5)
    command = agent.start()
    process = agent.report_running(command)
    run_for(agent, command, 150)
    agent.report_exit(process, cpu_ms=5_000)
    samples = agent.samples(command)
    assert [s.end_ms % INTERVAL_MS for s in samples[:-1]] == [0, 0, 0]
    assert [s.final for s in samples] == [False, False, False, True]
    assert sum(s.boot_ms for s in samples) == agent.end(command).boot_ms == 150_000
    assert sum(s.cpu_used_ms for s in samples) == 5_000
    assert all(a.end_ms == b.start_ms for a, b in pairwise(samples))


@given(
    starts_in_ms=st.integers(0, 120_000),
    steps=st.lists(
        st.tuples(
            st.sampled_from(["run", "step", "away", "back", "restart", "ack"]),
            st.integers(1, 400_000),
        ),
        max_size=12,
    ),
    last_ms=st.integers(0, 130_000),
)
def test_samples_add_up_to_run_time_despite_failures(
    starts_in_ms: int, steps: list[tuple[str, int]], last_ms: int
) -> None:
    agent = CoreHarness().ready()
    agent.clock.advance(starts_in_ms / 1000)
    command = agent.start()
    process = agent.report_running(command)
    started_ns = agent.clock.now().boot_ns
    for what, amount in steps:
        _happen(agent, command, process, what, amount)
    run_for(agent, command, last_ms / 1000)
    if not agent.core.outbox.session:
        agent.attach()
    ran_ms = (agent.clock.now().boot_ns - started_ns) // MS
    agent.report_exit(process, cpu_ms=10**9)
    for _ in range(200):
        if any(u.boot_ms for u in agent.updates(command) if u.state.value == "ENDED") or not ran_ms:
            break
        agent.ack_all(command)
    samples = agent.samples(command)
    assert sum(s.boot_ms for s in samples) == ran_ms
    assert [s.final for s in samples] == [False] * (len(samples) - 1) + [True]
    assert all(0 <= s.boot_ms == s.end_ms - s.start_ms <= INTERVAL_MS for s in samples)
    assert all(a.end_ms == b.start_ms for a, b in pairwise(samples))
    assert agent.end(command).boot_ms == ran_ms


def _happen(
    agent: CoreHarness, command: StartRun, process: ObservedProcess, what: str, amount: int
) -> None:
    match what:
        case "run":
            run_for(agent, command, amount / 1000)
        case "step":
            agent.clock.step_utc(amount - 200_000)
        case "away" if agent.core.outbox.session:
            agent.handle(RegionDown(session=agent.session))
        case "back" if not agent.core.outbox.session:
            agent.attach()
        case "restart":
            agent.restart()
            agent.connect_supervisor(process)
        case "ack":
            agent.ack_all(command)


def test_acks_advance_sample_window(agent: CoreHarness) -> None:
    command = agent.start()
    agent.report_running(command)
    agent.clock.advance(100 * 60)
    measured(agent, command)
    sent = [m for m in agent.sent if isinstance(m, UsageSample)]
    assert [s.interval for s in sent] == list(range(1, 65))
    more = agent.receive(AckUsage(task=command.task, token=command.token, interval=10))
    assert [m.interval for m in more if isinstance(m, UsageSample)] == list(range(65, 75))


@pytest.mark.parametrize(("minutes", "is_resent"), [(19, False), (20, True)])
def test_samples_are_resent_only_when_a_record_is_overdue(
    agent: CoreHarness, minutes: int, is_resent: bool
) -> None:
    command = agent.start()
    agent.report_running(command)
    agent.clock.advance(minutes * 60)
    measured(agent, command)
    assert any(isinstance(m, UsageSample) for m in agent.tick(10)) == is_resent


def test_acknowledged_samples_are_erased(agent: CoreHarness) -> None:
    command = agent.start()
    agent.report_running(command)
    agent.clock.advance(200)
    measured(agent, command)
    stored = [key for kind, key in agent.rows if kind == "sample"]
    assert len(stored) == 3
    agent.receive(AckUsage(task=command.task, token=command.token, interval=2))
    assert len([key for kind, key in agent.rows if kind == "sample"]) == 1


# --- leases ------------------------------------------------------------------------------------


def test_lease_counts_from_heartbeat_send_time() -> None:
    lease = Lease(MARGIN)
    lease.on_heartbeat_sent(1, 10_000 * MS)
    assert lease.on_heartbeat_ack(1, 6_000)
    assert lease.stop_at_ns == 13_000 * MS
    assert lease.is_valid(12_999 * MS)
    assert not lease.is_valid(13_000 * MS)


def test_lease_subtracts_negotiated_margin() -> None:
    lease = Lease(MARGIN)
    lease.set_margin(MARGIN.negotiate(3_000, 500))
    lease.on_heartbeat_sent(1, 10_000 * MS)
    assert lease.on_heartbeat_ack(1, 6_000)
    assert lease.stop_at_ns == 12_000 * MS


def test_margin_is_unchanged_if_region_sends_none() -> None:
    assert MARGIN.negotiate(0, 0) == MARGIN


def test_kill_time_above_region_limit_is_rejected() -> None:
    with pytest.raises(IntertieError, match=r"timing\.kill") as raised:
        MARGIN.negotiate(1_999, 1_000)
    assert raised.value.reason is Reason.CONFIG_INVALID


def test_zero_lease_does_not_extend_deadline() -> None:
    lease = Lease(MARGIN)
    lease.on_heartbeat_sent(1, 10_000 * MS)
    assert lease.on_heartbeat_ack(1, 6_000)
    lease.on_heartbeat_sent(2, 11_000 * MS)
    assert not lease.on_heartbeat_ack(2, 0)
    assert lease.stop_at_ns == 13_000 * MS


def test_shorter_lease_does_not_shorten_deadline() -> None:
    lease = Lease(MARGIN)
    lease.on_heartbeat_sent(1, 10_000 * MS)
    lease.on_heartbeat_ack(1, 6_000)
    lease.on_heartbeat_sent(2, 10_500 * MS)
    assert not lease.on_heartbeat_ack(2, 4_000)
    assert lease.stop_at_ns == 13_000 * MS


@pytest.mark.parametrize("seq", [2, 7])
def test_unknown_or_duplicate_ack_is_ignored(seq: int) -> None:
    lease = Lease(MARGIN)
    lease.on_heartbeat_sent(1, 10_000 * MS)
    assert not lease.on_heartbeat_ack(seq, 6_000)
    assert lease.on_heartbeat_ack(1, 6_000)
    assert not lease.on_heartbeat_ack(1, 60_000)


def test_start_lease_counts_from_last_acked_heartbeat() -> None:
    lease = Lease(MARGIN)
    lease.on_heartbeat_sent(1, 10_000 * MS)
    assert not lease.on_start_command(60_000), "no heartbeat was answered yet"
    lease.on_heartbeat_ack(1, 6_000)
    lease.on_heartbeat_sent(2, 12_000 * MS)
    assert lease.on_start_command(8_000)
    assert lease.stop_at_ns == 15_000 * MS


def test_unacknowledged_heartbeats_are_bounded() -> None:
    lease = Lease(MARGIN)
    for seq in range(1, 1_000):
        lease.on_heartbeat_sent(seq, seq * MS)
    assert not lease.on_heartbeat_ack(1, 6_000)
    assert lease.on_heartbeat_ack(999, 6_000)


def test_move_run_waits_for_lease_and_follows_extensions(agent: CoreHarness) -> None:
    command = agent.start(is_move=True, lease_ms=0)
    assert not any(isinstance(e, StartProcess) for e in agent.effects)
    sent_ns = agent.clock.now().boot_ns
    agent.handle(HeartbeatSent(seq=1, sent_ns=sent_ns))
    agent.clock.advance(0.4)
    effects = agent.lease(1, 6_000)
    launch = next(e for e in effects if isinstance(e, StartProcess))
    assert launch.deadline_ns == sent_ns + 3_000 * MS
    agent.report_running(command)
    agent.clock.advance(1)
    agent.handle(HeartbeatSent(seq=2, sent_ns=agent.clock.now().boot_ns))
    deadline_ns = agent.clock.now().boot_ns + 3_000 * MS
    assert agent.lease(2, 6_000) == [ExtendDeadline(deadline_ns, ((command.task, command.run),))]


def test_stay_run_needs_no_lease(agent: CoreHarness) -> None:
    command = agent.start()
    assert agent.effects == [StartProcess(key_of(command), command, 0, None, "k1")]
    agent.handle(HeartbeatSent(seq=1, sent_ns=agent.clock.now().boot_ns))
    assert agent.lease(1, 6_000) == []


@pytest.mark.parametrize(("after_s", "is_expiry"), [(5, False), (46, True)])
def test_rank_that_fails_just_before_its_stop_signal_reports_the_lease(
    agent: CoreHarness, after_s: int, is_expiry: bool
) -> None:
    command = agent.start(is_move=True, nodes=2, long_lease_ms=60_000, save_ms=10_000)
    agent.handle(HeartbeatSent(seq=1, sent_ns=agent.clock.now().boot_ns))
    agent.receive(AgentLease(seq=1, lease_ms=6_000, long_lease_ms=90_000))
    process = agent.report_running(command)
    agent.clock.advance(after_s)
    agent.report_exit(process, exit_code=1)
    agent.handle(Collected(key=key_of(command)))
    assert (Evidence.DEADLINE in agent.end(command).evidence) == is_expiry


def test_run_of_a_partner_follows_only_that_partners_lease(agent: CoreHarness) -> None:
    own = agent.start(is_move=True, lease_ms=0)
    guest = agent.start(task=own.task.replace("/tasks/", ".east/tasks/"), is_move=True, lease_ms=0)

    def renew(seq: int, own_ms: int, partner_ms: int) -> list[object]:
        agent.clock.advance(0.1)
        agent.handle(HeartbeatSent(seq=seq, sent_ns=agent.clock.now().boot_ns))
        partner = PartnerLease(partner="east", lease_ms=partner_ms)
        return agent.receive(AgentLease(seq=seq, lease_ms=own_ms, partners=(partner,)))

    def started(effects: list[object]) -> list[str]:
        return [e.key.task for e in effects if isinstance(e, StartProcess)]

    assert started(renew(1, 6_000, 0)) == [own.task]
    assert started(renew(2, 0, 6_000)) == [guest.task]
    guest_deadline_ns = agent.clock.now().boot_ns + 3_000 * MS
    extensions = [e for e in renew(3, 6_000, 0) if isinstance(e, ExtendDeadline)]
    deadlines = {task: e.deadline_ns for e in extensions for task, _ in e.runs}
    assert deadlines == {own.task: guest_deadline_ns + 100 * MS, guest.task: guest_deadline_ns}
