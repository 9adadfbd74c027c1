"""When a run may start again after node outages, node restarts and scheduler restarts."""

from collections.abc import Callable
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.run_update import RunUpdate
from intertie.model.spec import CheckpointSpec, TaskSpec
from intertie.model.states import Outcome, Party, Reachability, RunState
from regional.domain.effects import RejectNode
from regional.domain.events import RenewalSent
from regional.domain.pool.leases import LeaseDuration
from regional.domain.rows import LEASED
from serverlib.model.agent_session import AckRun, AgentLease, AgentRunUpdate, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import CancelRun, LeaseGrant
from serverlib.runtime.effects import Tick
from tests.support.regional import (
    Region,
    message_types,
    move_spec,
    sent,
)

LEASE_MS = 6_000
EXPIRY_MS = int(LEASE_MS * 1.002) + 1_000


def _running(region: Region, spec: TaskSpec, **more: Any) -> tuple[str, StartRun]:
    task, out = region.assign(spec, **more)
    (start,) = sent(out, StartRun)
    region.report_running("n1", start)
    region.heartbeat("n1")
    return task, start


def test_move_run_starts_elsewhere_only_after_the_lease_expires(connected: Region) -> None:
    task, start = _running(connected, move_spec())
    connected.attach("n2")
    connected.detach("n1")
    connected.advance_ms(EXPIRY_MS - 1)
    connected.renew()
    assert sent(connected.handle(Tick()), StartRun) == []
    connected.advance_ms(1)
    (retry,) = sent(connected.handle(Tick()), StartRun, "n2")
    assert retry.token == start.token.next()
    run = connected.run(task)
    assert (run.attempts.count, run.attempts.excluded, run.attempts.retries_left) == (2, (), 1)


def test_lease_counts_from_the_last_received_heartbeat(connected: Region) -> None:
    _running(connected, move_spec())
    connected.attach("n2")
    connected.advance_ms(4_000)
    connected.heartbeat("n1")
    connected.detach("n1")
    connected.advance_ms(EXPIRY_MS - 1)
    connected.renew()
    assert sent(connected.handle(Tick()), StartRun) == []


def test_core_sets_a_timer_for_the_lease_expiry(connected: Region) -> None:
    _running(connected, move_spec())
    granted_ns = connected.now_ns
    connected.detach("n1")
    connected.core.sessions.own.id = 0
    assert connected.core.deadline == granted_ns + 3_000 * 1_000_000
    connected.advance_ms(3_000)
    connected.handle(Tick())
    assert connected.core.deadline == granted_ns + EXPIRY_MS * 1_000_000


def test_stay_run_is_not_rescheduled_while_its_node_is_unreachable(
    connected: Region, spec: TaskSpec
) -> None:
    task, _ = _running(connected, spec)
    connected.attach("n2")
    connected.detach("n1")
    connected.advance_ms(3_600_000)
    assert sent(connected.handle(Tick()), StartRun) == []
    assert connected.run(task).state is RunState.RUNNING
    assert connected.core.pool.nodes["n1"].reachability is Reachability.UNKNOWN


def test_move_run_without_another_node_returns_to_the_federation(connected: Region) -> None:
    task, _ = _running(connected, move_spec())
    connected.detach("n1")
    connected.advance_ms(EXPIRY_MS)
    connected.renew()
    update = sent(connected.handle(Tick()), RunUpdate)[-1]
    assert (update.outcome, update.excluded) == (Outcome.LOST, ())
    assert connected.run(task).state is RunState.ENDED


def test_run_without_retries_returns_to_the_federation(connected: Region) -> None:
    task, _ = _running(connected, move_spec(), retries=0)
    connected.attach("n2")
    connected.detach("n1")
    connected.advance_ms(EXPIRY_MS)
    connected.renew()
    connected.handle(Tick())
    assert connected.run(task).result.outcome is Outcome.LOST


def test_rescheduled_run_is_stopped_when_its_old_node_returns(connected: Region) -> None:
    _, start = _running(connected, move_spec())
    connected.attach("n2")
    connected.detach("n1")
    connected.advance_ms(EXPIRY_MS)
    connected.renew()
    connected.handle(Tick())
    out = connected.attach("n1", runs=[start])
    (stop,) = sent(out, StopRun, "n1")
    assert (stop.token, stop.outcome) == (start.token, Outcome.SUPERSEDED)
    out = connected.report_ended("n1", start)
    assert sent(out, AckRun, "n1")
    assert sent(out, RunUpdate) == []


def test_reconnecting_node_keeps_its_run(connected: Region, spec: TaskSpec) -> None:
    task, start = _running(connected, spec)
    connected.detach("n1")
    out = connected.attach("n1", runs=[start])
    assert message_types(out) == ["AgentWelcome"]
    assert connected.run(task).state is RunState.RUNNING


@pytest.mark.parametrize("state", [RunState.RUNNING, RunState.ENDED])
def test_agent_without_journal_gets_the_start_command_again(
    connected: Region, spec: TaskSpec, state: RunState
) -> None:
    _, start = _running(connected, spec)
    connected.detach("n1")
    out = connected.attach("n1", runs=[start], state=state, needs_start_command=True)
    assert [retry.token for retry in sent(out, StartRun)] == [start.token]
    assert sent(out, StopRun) == []


def test_supervisor_restart_is_proof_of_death(connected: Region, spec: TaskSpec) -> None:
    task, start = _running(connected, spec)
    connected.detach("n1")
    (retry,) = sent(connected.attach("n1", supervisor="k2"), StartRun)
    assert retry.token == start.token.next()
    assert connected.run(task).attempts.excluded == ()


@pytest.mark.parametrize("phase", ["running", "not reported"])
def test_supervisor_with_another_journal_is_rejected(
    connected: Region, spec: TaskSpec, phase: str
) -> None:
    connected.attach("n1", supervisor="journal-1/1")
    (start,) = sent(connected.assign(spec)[1], StartRun)
    if phase == "running":
        connected.report_running("n1", start)
    connected.detach("n1")
    out = connected.attach("n1", supervisor="journal-2/1")
    assert out == [RejectNode(node="n1", session_id=connected.sessions["n1"], run=start.task)]
    assert connected.run(start.task).token == start.token
    assert connected.run(start.task).is_live
    retry = connected.attach("n1", supervisor="journal-1/1", runs=[start])
    assert message_types(retry) == ["AgentWelcome"], "the original supervisor is accepted"


@pytest.mark.parametrize(
    "proof", [{"supervisor": "journal-1/2"}, {"supervisor": "j/1", "boot": "b2"}]
)
def test_successor_supervisor_or_reboot_is_proof_of_death(
    connected: Region, spec: TaskSpec, proof: dict[str, Any]
) -> None:
    connected.attach("n1", supervisor="journal-1/1")
    (start,) = sent(connected.assign(spec)[1], StartRun)
    connected.report_running("n1", start)
    connected.detach("n1")
    (retry,) = sent(connected.attach("n1", **proof), StartRun)
    assert retry.token == start.token.next()


def test_reboot_is_proof_of_death(connected: Region, spec: TaskSpec) -> None:
    _running(connected, spec)
    connected.detach("n1")
    assert len(sent(connected.attach("n1", boot="b2"), StartRun)) == 1


@pytest.mark.parametrize("boot", ["b1", "b2"], ids=["container", "host"])
@pytest.mark.parametrize("disk", ["empty", "copied"])
def test_other_machine_with_the_same_node_identity_is_rejected(
    connected: Region, spec: TaskSpec, disk: str, boot: str
) -> None:
    task, start = _running(connected, spec)
    connected.restart()
    listed = [start] if disk == "copied" else []
    out = connected.attach(
        "n1", boot=boot, supervisor="k2", machine="m2", runs=listed, state=RunState.ENDED
    )
    assert out == [RejectNode(node="n1", session_id=connected.sessions["n1"], run=task)]
    assert connected.run(task).state is RunState.RUNNING


def test_renamed_machine_is_recognized_by_its_supervisor(connected: Region, spec: TaskSpec) -> None:
    _, start = _running(connected, spec)
    connected.detach("n1")
    assert message_types(connected.attach("n1", machine="m2", runs=[start])) == ["AgentWelcome"]
    connected.detach("n1")
    assert sent(connected.attach("n1", machine="m2", boot="b2"), StartRun)


def test_a_node_without_runs_may_come_back_as_another_machine(connected: Region) -> None:
    connected.detach("n1")
    assert message_types(connected.attach("n1", boot="b2", machine="m2")) == ["AgentWelcome"]


def test_run_missing_from_the_same_supervisor_is_probed(connected: Region, spec: TaskSpec) -> None:
    task, start = _running(connected, spec)
    connected.detach("n1")
    out = connected.attach("n1")
    assert sent(out, StartRun) == []
    (stop,) = sent(out, StopRun)
    assert stop.token == start.token
    assert connected.run(task).state is RunState.RUNNING
    lost = AgentRunUpdate(
        task=task, token=start.token, state=RunState.ENDED, evidence={Evidence.LOST: "not here"}
    )
    (retry,) = sent(connected.from_node("n1", lost), StartRun)
    assert retry.token == start.token.next()


def test_lost_start_command_is_resent_with_the_same_token(
    connected: Region, spec: TaskSpec
) -> None:
    _, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.detach("n1")
    assert sent(connected.attach("n1"), StartRun) == [start]


def test_restarted_region_adopts_running_runs(connected: Region, spec: TaskSpec) -> None:
    task, start = _running(connected, spec)
    connected.restart()
    connected.connect_federation()
    out = connected.attach("n1", runs=[start])
    assert sent(out, StartRun) == []
    assert connected.core.pool.nodes["n1"].available().cpu == 3_000
    connected.report_ended("n1", start)
    assert connected.run(task).result.outcome is Outcome.SUCCEEDED


def test_restarted_region_waits_a_full_lease_before_rescheduling(connected: Region) -> None:
    task, _ = _running(connected, move_spec())
    connected.advance_ms(60_000)
    connected.restart()
    connected.connect_federation()
    connected.attach("n2")
    connected.advance_ms(EXPIRY_MS - 1)
    connected.renew()
    connected.handle(Tick())
    assert connected.run(task).state is RunState.RUNNING
    connected.advance_ms(1)
    assert len(sent(connected.handle(Tick()), StartRun, "n2")) == 1


def test_region_waits_for_longer_leases_from_before_the_restart(connected: Region) -> None:
    _running(connected, move_spec())
    connected.restart(timing=changed(connected.core.timing, agent_lease_ms=3_000))
    connected.connect_federation()
    connected.attach("n2")
    connected.advance_ms(EXPIRY_MS - 1)
    connected.renew()
    assert sent(connected.handle(Tick()), StartRun) == []
    connected.advance_ms(1)
    assert len(sent(connected.handle(Tick()), StartRun, "n2")) == 1


def test_region_waits_for_long_leases_from_before_the_restart(connected: Region) -> None:
    _running(connected, changed(move_spec(), checkpoint=CheckpointSpec()))
    timing = connected.core.timing
    connected.restart(timing=changed(timing, long_lease_ms=10_000))
    connected.connect_federation()
    connected.attach("n2")
    for _ in range(timing.long_lease_ms // 2_000):
        connected.advance_ms(2_000)
        connected.renew()
        assert sent(connected.handle(Tick()), StartRun) == []
    connected.advance_ms(2_000)
    assert len(sent(connected.handle(Tick()), StartRun, "n2")) == 1


def test_shorter_lease_duration_is_stored_after_old_leases_expire(connected: Region) -> None:
    shorter = changed(connected.core.timing, agent_lease_ms=3_000)
    connected.restart(timing=shorter)
    connected.attach("n1")
    assert connected.rows[LEASED, "nodes"] == LeaseDuration(longest_ms=6_000, long_lease_ms=480_000)
    connected.advance_ms(EXPIRY_MS)
    connected.attach("n2")
    assert connected.rows[LEASED, "nodes"] == LeaseDuration(longest_ms=3_000, long_lease_ms=480_000)


def test_placement_incarnation_survives_a_restart(connected: Region, spec: TaskSpec) -> None:
    _, start = _running(connected, spec)
    connected.restart()
    connected.connect_federation()
    (retry,) = sent(connected.attach("n1", supervisor="k2"), StartRun)
    assert retry.token == start.token.next()


def test_orphan_run_is_stopped(connected: Region, spec: TaskSpec) -> None:
    _, start = _running(connected, spec)
    connected.rows.clear()
    connected.restart()
    (stop,) = sent(connected.attach("n1", runs=[start]), StopRun)
    assert stop.token == start.token
    (ack,) = sent(connected.attach("n1", runs=[start], state=RunState.ENDED), AckRun)
    assert ack.token == start.token


def test_node_lease_is_limited_by_the_federation_lease(region: Region) -> None:
    region.connect_federation(lease_ms=5_000)
    region.attach("n1")
    (lease,) = sent(region.heartbeat("n1"), AgentLease)
    assert lease.lease_ms == 4_000
    region.advance_ms(4_500)
    (lease,) = sent(region.heartbeat("n1"), AgentLease)
    assert lease.lease_ms == 0


def test_a_lease_counts_from_when_its_renewal_was_sent(region: Region) -> None:
    region.connect_federation(lease_ms=0)
    sent_ns = region.now_ns
    region.advance_ms(3_000)
    region.handle(RenewalSent(seq=1, sent_ns=sent_ns))
    region.advance_ms(1_000)
    region.from_federation(LeaseGrant(seq=1, lease_ms=10_000))
    region.handle(Tick())
    assert region.core.sessions.own.lease_left_ms() == 10_000 - 4_000 - 1_000


def test_grant_for_an_unknown_renewal_is_ignored(region: Region) -> None:
    region.connect_federation(lease_ms=0)
    region.from_federation(LeaseGrant(seq=42, lease_ms=10_000))
    assert region.core.sessions.own.lease_left_ms() == 0


def test_messages_from_a_replaced_agent_session_are_ignored(
    connected: Region, spec: TaskSpec
) -> None:
    task, start = _running(connected, spec)
    old = connected.sessions["n1"]
    connected.attach("n1", runs=[start])
    connected.sessions["n1"] = old
    assert connected.report_ended("n1", start) == []
    assert connected.run(task).state is RunState.RUNNING


def _killed_at_the_deadline(region: Region, start: StartRun) -> None:
    region.report_ended("n1", start, exit_code=None, signal=9, evidence={Evidence.DEADLINE: "1"})


def test_lease_expiry_is_attributed_to_the_region_if_the_federation_was_up(
    connected: Region,
) -> None:
    task, start = _running(connected, move_spec(), retries=0)
    connected.advance_ms(LEASE_MS)
    connected.renew()
    _killed_at_the_deadline(connected, start)
    assert (connected.run(task).result.outcome, connected.run(task).cause) == (
        Outcome.LOST,
        "region",
    )


def test_lease_expiry_during_a_federation_outage_is_attributed_to_the_federation(
    connected: Region,
) -> None:
    tasks = [_running(connected, move_spec(), retries=0) for _ in range(2)]
    connected.advance_ms(18_000)
    _killed_at_the_deadline(connected, tasks[0][1])
    ended_ms = connected.now.utc_ms
    connected.renew()
    connected.advance_ms(5_000)
    late = AgentRunUpdate(
        task=tasks[1][0],
        token=tasks[1][1].token,
        state=RunState.ENDED,
        ended_ms=ended_ms,
        signal=9,
        evidence={Evidence.DEADLINE: "1"},
    )
    connected.from_node("n1", late)
    assert [connected.run(task).cause for task, _ in tasks] == ["federation", Party.FEDERATION]


def test_residency_violation_on_the_node_ends_the_run_as_rejected(
    connected: Region, spec: TaskSpec
) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    why = {"residency": "US is not in DE", Evidence.STAGING: "US is not in DE"}
    (update,) = sent(connected.report_ended("n1", start, exit_code=None, evidence=why), RunUpdate)
    assert (update.outcome, update.failure_class) == (Outcome.REJECTED, None)
    assert connected.run(task).state is RunState.ENDED


@pytest.mark.parametrize("state", [RunState.STAGING, RunState.STARTING])
def test_lost_start_command_is_deferred_until_there_is_a_lease(
    connected: Region, spec: TaskSpec, state: RunState
) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    connected.from_node("n1", AgentRunUpdate(task=start.task, token=start.token, state=state))
    connected.restart()
    assert not sent(connected.attach("n1"), StartRun)
    assert sent(connected.connect_federation(), StartRun) == [start]


def test_unlisted_stopping_run_gets_the_stop_command_again(
    connected: Region, spec: TaskSpec
) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    connected.detach("n1")
    connected.from_federation(CancelRun(task=start.task, epoch=start.token.epoch, reason="enough"))
    assert [stop.token for stop in sent(connected.attach("n1"), StopRun)] == [start.token]
    assert connected.run(start.task).is_live


@pytest.mark.parametrize("deferred", [False, True])
def test_resent_start_binds_the_run_to_the_new_supervisor(
    connected: Region, spec: TaskSpec, deferred: bool
) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    connected.restart()
    steps: list[Callable[[], list[object]]] = [
        connected.connect_federation,
        lambda: connected.attach(supervisor="j1/2", boot="b2"),
    ]
    first, second = reversed(steps) if deferred else steps
    first()
    assert sent(second(), StartRun) == [start]
    connected.report_running("n1", start)
    connected.restart()
    connected.connect_federation()
    assert not sent(connected.attach(supervisor="j2/1", boot="b2"), StartRun)
    assert connected.run(start.task).token == start.token


def test_listed_live_run_is_bound_to_the_new_supervisor(connected: Region, spec: TaskSpec) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    connected.detach()
    connected.attach(supervisor="k2", runs=[start])
    connected.report_running("n1", start)
    connected.detach()
    assert not sent(connected.attach(supervisor="k2"), StartRun)
