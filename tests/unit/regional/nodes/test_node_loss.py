"""Silent nodes, nodes that come back, restarts of the region: who may start a run again."""

from typing import Any

import pytest

from intertie.model.agent_session import AckRun, AgentLease, AgentRunUpdate, StartRun, StopRun
from intertie.model.federation_session import CancelRun, LeaseGrant, RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, Reachability, RunState
from intertie.runtime.effects import Tick
from intertie.values import changed
from regional.domain.effects import RejectNode
from regional.domain.events import RenewalSent
from regional.domain.nodes.leases import LeaseDuration
from regional.domain.rows import LEASED
from tests.support.regional import Ask, Region

LEASE_MS = 6_000
OVER_MS = int(LEASE_MS * 1.002) + 1_000


def _running(region: Region, ask: Ask, spec: TaskSpec, **more: Any) -> tuple[str, StartRun]:
    task, out = region.assign(spec, **more)
    (order,) = ask.sent(out, StartRun)
    region.runs_on("n1", order)
    region.heartbeat("n1")
    return task, order


def test_a_move_run_starts_elsewhere_only_when_its_lease_is_over(linked: Region, ask: Ask) -> None:
    task, order = _running(linked, ask, ask.moving())
    linked.attach("n2")
    linked.detach("n1")
    linked.pass_ms(OVER_MS - 1)
    linked.renew()
    assert ask.sent(linked.do(Tick()), StartRun) == []
    linked.pass_ms(1)
    (again,) = ask.sent(linked.do(Tick()), StartRun, "n2")
    assert again.token == order.token.next()
    run = linked.run(task)
    assert (run.attempts.count, run.attempts.excluded, run.attempts.retries_left) == (2, (), 1)


def test_the_lease_counts_from_the_last_heartbeat_that_was_heard(linked: Region, ask: Ask) -> None:
    _running(linked, ask, ask.moving())
    linked.attach("n2")
    linked.pass_ms(4_000)
    linked.heartbeat("n1")
    linked.detach("n1")
    linked.pass_ms(OVER_MS - 1)
    linked.renew()
    assert ask.sent(linked.do(Tick()), StartRun) == []


def test_the_core_asks_to_be_woken_when_a_lease_is_over(linked: Region, ask: Ask) -> None:
    _running(linked, ask, ask.moving())
    granted_ns = linked.now_ns
    linked.detach("n1")
    linked.core.session.id = 0
    assert linked.core.deadline == granted_ns + 3_000 * 1_000_000
    linked.pass_ms(3_000)
    linked.do(Tick())
    assert linked.core.deadline == granted_ns + OVER_MS * 1_000_000


def test_a_stay_run_is_not_started_elsewhere_by_silence(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, _ = _running(linked, ask, spec)
    linked.attach("n2")
    linked.detach("n1")
    linked.pass_ms(3_600_000)
    assert ask.sent(linked.do(Tick()), StartRun) == []
    assert linked.run(task).state is RunState.RUNNING
    assert linked.core.pool.nodes["n1"].reachability is Reachability.UNKNOWN


def test_a_move_run_for_which_no_node_is_left_returns_to_the_federation(
    linked: Region, ask: Ask
) -> None:
    task, _ = _running(linked, ask, ask.moving())
    linked.detach("n1")
    linked.pass_ms(OVER_MS)
    linked.renew()
    update = ask.sent(linked.do(Tick()), RunUpdate)[-1]
    assert (update.outcome, update.excluded) == (Outcome.LOST, ())
    assert linked.run(task).state is RunState.ENDED


def test_a_run_without_tries_left_returns_to_the_federation(linked: Region, ask: Ask) -> None:
    task, _ = _running(linked, ask, ask.moving(), retries=0)
    linked.attach("n2")
    linked.detach("n1")
    linked.pass_ms(OVER_MS)
    linked.renew()
    linked.do(Tick())
    assert linked.run(task).result.outcome is Outcome.LOST


def test_what_the_node_says_after_its_run_was_given_away_is_stopped(
    linked: Region, ask: Ask
) -> None:
    _, order = _running(linked, ask, ask.moving())
    linked.attach("n2")
    linked.detach("n1")
    linked.pass_ms(OVER_MS)
    linked.renew()
    linked.do(Tick())
    out = linked.attach("n1", runs=[order])
    (stop,) = ask.sent(out, StopRun, "n1")
    assert (stop.token, stop.outcome) == (order.token, Outcome.SUPERSEDED)
    out = linked.ends("n1", order)
    assert ask.sent(out, AckRun, "n1")
    assert ask.sent(out, RunUpdate) == []


def test_a_node_that_comes_back_with_its_run_keeps_it(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, order = _running(linked, ask, spec)
    linked.detach("n1")
    out = linked.attach("n1", runs=[order])
    assert ask.kinds(out) == ["AgentWelcome"]
    assert linked.run(task).state is RunState.RUNNING


@pytest.mark.parametrize("state", [RunState.RUNNING, RunState.ENDED])
def test_an_agent_that_lost_its_journal_gets_the_order_of_what_its_supervisor_has_again(
    linked: Region, ask: Ask, spec: TaskSpec, state: RunState
) -> None:
    _, order = _running(linked, ask, spec)
    linked.detach("n1")
    out = linked.attach("n1", runs=[order], state=state, lacks_order=True)
    assert [again.token for again in ask.sent(out, StartRun)] == [order.token]
    assert ask.sent(out, StopRun) == []


def test_another_life_of_the_supervisor_is_proof_of_death(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, order = _running(linked, ask, spec)
    linked.detach("n1")
    (again,) = ask.sent(linked.attach("n1", supervisor="k2"), StartRun)
    assert again.token == order.token.next()
    assert linked.run(task).attempts.excluded == ()


@pytest.mark.parametrize("told", ["still runs", "not yet told of"])
def test_a_supervisor_with_another_journal_proves_nothing_and_gets_no_work(
    linked: Region, ask: Ask, spec: TaskSpec, told: str
) -> None:
    linked.attach("n1", supervisor="journal-1/1")
    (order,) = ask.sent(linked.assign(spec)[1], StartRun)
    if told == "still runs":
        linked.runs_on("n1", order)
    linked.detach("n1")
    out = linked.attach("n1", supervisor="journal-2/1")
    assert out == [RejectNode(node="n1", session_id=linked.links["n1"], run=order.task)]
    assert linked.run(order.task).token == order.token
    assert linked.run(order.task).is_live
    again = linked.attach("n1", supervisor="journal-1/1", runs=[order])
    assert ask.kinds(again) == ["AgentWelcome"], "the supervisor that has the run is heard"


@pytest.mark.parametrize(
    "proof", [{"supervisor": "journal-1/2"}, {"supervisor": "j/1", "boot": "b2"}]
)
def test_a_supervisor_with_the_journal_of_the_last_one_or_another_boot_proves_death(
    linked: Region, ask: Ask, spec: TaskSpec, proof: dict[str, str]
) -> None:
    linked.attach("n1", supervisor="journal-1/1")
    (order,) = ask.sent(linked.assign(spec)[1], StartRun)
    linked.runs_on("n1", order)
    linked.detach("n1")
    (again,) = ask.sent(linked.attach("n1", **proof), StartRun)
    assert again.token == order.token.next()


def test_another_boot_is_proof_of_death(linked: Region, ask: Ask, spec: TaskSpec) -> None:
    _running(linked, ask, spec)
    linked.detach("n1")
    assert len(ask.sent(linked.attach("n1", boot="b2"), StartRun)) == 1


@pytest.mark.parametrize("boot", ["b1", "b2"], ids=["container", "host"])
@pytest.mark.parametrize("disk", ["empty", "copied"])
def test_another_machine_with_the_identity_of_a_node_proves_nothing(
    linked: Region, ask: Ask, spec: TaskSpec, disk: str, boot: str
) -> None:
    task, order = _running(linked, ask, spec)
    linked.restart()
    listed = [order] if disk == "copied" else []
    out = linked.attach(
        "n1", boot=boot, supervisor="k2", machine="m2", runs=listed, state=RunState.ENDED
    )
    assert out == [RejectNode(node="n1", session_id=linked.links["n1"], run=task)]
    assert linked.run(task).state is RunState.RUNNING


def test_a_machine_that_got_another_name_is_known_by_its_supervisor_and_by_that_name_from_then_on(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    _, order = _running(linked, ask, spec)
    linked.detach("n1")
    assert ask.kinds(linked.attach("n1", machine="m2", runs=[order])) == ["AgentWelcome"]
    linked.detach("n1")
    assert ask.sent(linked.attach("n1", machine="m2", boot="b2"), StartRun)


def test_a_node_without_runs_may_come_back_as_another_machine(linked: Region, ask: Ask) -> None:
    linked.detach("n1")
    assert ask.kinds(linked.attach("n1", boot="b2", machine="m2")) == ["AgentWelcome"]


def test_the_same_supervisor_without_the_run_is_asked_and_proves_nothing(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, order = _running(linked, ask, spec)
    linked.detach("n1")
    out = linked.attach("n1")
    assert ask.sent(out, StartRun) == []
    (stop,) = ask.sent(out, StopRun)
    assert stop.token == order.token
    assert linked.run(task).state is RunState.RUNNING
    lost = AgentRunUpdate(
        task=task, token=order.token, state=RunState.ENDED, evidence={"lost": "not here"}
    )
    (again,) = ask.sent(linked.says("n1", lost), StartRun)
    assert again.token == order.token.next()


def test_a_start_that_never_arrived_is_sent_again_under_the_same_token(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    _, out = linked.assign(spec)
    (order,) = ask.sent(out, StartRun)
    linked.detach("n1")
    assert ask.sent(linked.attach("n1"), StartRun) == [order]


def test_a_restarted_region_adopts_what_runs(linked: Region, ask: Ask, spec: TaskSpec) -> None:
    task, order = _running(linked, ask, spec)
    linked.restart()
    linked.attach_upward()
    out = linked.attach("n1", runs=[order])
    assert ask.sent(out, StartRun) == []
    assert linked.core.pool.nodes["n1"].free_cpu == 3_000
    linked.ends("n1", order)
    assert linked.run(task).result.outcome is Outcome.SUCCEEDED


def test_a_restarted_region_waits_a_whole_lease_before_it_moves_anything(
    linked: Region, ask: Ask
) -> None:
    task, _ = _running(linked, ask, ask.moving())
    linked.pass_ms(60_000)
    linked.restart()
    linked.attach_upward()
    linked.attach("n2")
    linked.pass_ms(OVER_MS - 1)
    linked.renew()
    linked.do(Tick())
    assert linked.run(task).state is RunState.RUNNING
    linked.pass_ms(1)
    assert len(ask.sent(linked.do(Tick()), StartRun, "n2")) == 1


def test_a_region_that_grants_shorter_leases_now_waits_for_the_longer_ones(
    linked: Region, ask: Ask
) -> None:
    _running(linked, ask, ask.moving())
    linked.restart(timing=changed(linked.core.timing, agent_lease_ms=3_000))
    linked.attach_upward()
    linked.attach("n2")
    linked.pass_ms(OVER_MS - 1)
    linked.renew()
    assert ask.sent(linked.do(Tick()), StartRun) == []
    linked.pass_ms(1)
    assert len(ask.sent(linked.do(Tick()), StartRun, "n2")) == 1


def test_longer_leases_are_forgotten_when_they_are_over(linked: Region) -> None:
    shorter = changed(linked.core.timing, agent_lease_ms=3_000)
    linked.restart(timing=shorter)
    linked.attach("n1")
    assert linked.rows[LEASED, "nodes"] == LeaseDuration(longest_ms=6_000)
    linked.pass_ms(OVER_MS)
    linked.attach("n2")
    assert linked.rows[LEASED, "nodes"] == LeaseDuration(longest_ms=3_000)


def test_a_restarted_region_knows_the_life_under_which_it_placed(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    _, order = _running(linked, ask, spec)
    linked.restart()
    linked.attach_upward()
    (again,) = ask.sent(linked.attach("n1", supervisor="k2"), StartRun)
    assert again.token == order.token.next()


def test_a_run_that_the_region_does_not_know_is_stopped_on_the_node(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    _, order = _running(linked, ask, spec)
    linked.rows.clear()
    linked.restart()
    (stop,) = ask.sent(linked.attach("n1", runs=[order]), StopRun)
    assert stop.token == order.token
    (ack,) = ask.sent(linked.attach("n1", runs=[order], state=RunState.ENDED), AckRun)
    assert ack.token == order.token


def test_a_lease_of_a_node_is_no_longer_than_what_the_federation_left(
    region: Region, ask: Ask
) -> None:
    region.attach_upward(lease_ms=5_000)
    region.attach("n1")
    (lease,) = ask.sent(region.heartbeat("n1"), AgentLease)
    assert lease.lease_ms == 4_000
    region.pass_ms(4_500)
    (lease,) = ask.sent(region.heartbeat("n1"), AgentLease)
    assert lease.lease_ms == 0


def test_a_lease_counts_from_when_its_renewal_was_sent(region: Region) -> None:
    region.attach_upward(lease_ms=0)
    sent_ns = region.now_ns
    region.pass_ms(3_000)
    region.do(RenewalSent(seq=1, sent_ns=sent_ns))
    region.pass_ms(1_000)
    region.said(LeaseGrant(seq=1, lease_ms=10_000))
    region.do(Tick())
    assert region.core.session.lease_left_ms() == 10_000 - 4_000 - 1_000


def test_a_grant_for_a_renewal_that_was_never_sent_is_nothing(region: Region) -> None:
    region.attach_upward(lease_ms=0)
    region.said(LeaseGrant(seq=42, lease_ms=10_000))
    assert region.core.session.lease_left_ms() == 0


def test_messages_of_an_older_stream_of_a_node_are_not_heard(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, order = _running(linked, ask, spec)
    old = linked.links["n1"]
    linked.attach("n1", runs=[order])
    linked.links["n1"] = old
    assert linked.ends("n1", order) == []
    assert linked.run(task).state is RunState.RUNNING


def _killed_at_the_deadline(region: Region, order: StartRun) -> None:
    region.ends("n1", order, exit_code=None, signal=9, evidence={"deadline": "1"})


def test_a_lease_that_ended_while_the_federation_answered_is_the_regions_doing(
    linked: Region, ask: Ask
) -> None:
    task, order = _running(linked, ask, ask.moving(), retries=0)
    linked.pass_ms(LEASE_MS)
    linked.renew()
    _killed_at_the_deadline(linked, order)
    assert (linked.run(task).result.outcome, linked.run(task).cause) == (Outcome.LOST, "region")


def test_a_lease_that_ended_while_the_federation_was_away_is_its_doing_even_if_told_later(
    linked: Region, ask: Ask
) -> None:
    tasks = [_running(linked, ask, ask.moving(), retries=0) for _ in range(2)]
    linked.pass_ms(18_000)
    _killed_at_the_deadline(linked, tasks[0][1])
    ended_ms = linked.now.utc_ms
    linked.renew()
    linked.pass_ms(5_000)
    late = AgentRunUpdate(
        task=tasks[1][0],
        token=tasks[1][1].token,
        state=RunState.ENDED,
        ended_ms=ended_ms,
        signal=9,
        evidence={"deadline": "1"},
    )
    linked.says("n1", late)
    assert [linked.run(task).cause for task, _ in tasks] == ["federation", "federation"]


def test_a_run_that_its_node_may_not_run_for_residency_goes_back_as_rejected(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, out = linked.assign(spec)
    (order,) = ask.sent(out, StartRun)
    why = {"residency": "US is not in DE", "staging": "US is not in DE"}
    (update,) = ask.sent(linked.ends("n1", order, exit_code=None, evidence=why), RunUpdate)
    assert (update.outcome, update.failure_class) == (Outcome.REJECTED, None)
    assert linked.run(task).state is RunState.ENDED


@pytest.mark.parametrize("told", [RunState.STAGING, RunState.STARTING])
def test_an_order_that_a_restart_lost_is_sent_again_when_there_is_a_lease(
    linked: Region, ask: Ask, spec: TaskSpec, told: RunState
) -> None:
    (order,) = ask.sent(linked.assign(spec)[1], StartRun)
    linked.says("n1", AgentRunUpdate(task=order.task, token=order.token, state=told))
    linked.restart()
    assert not ask.sent(linked.attach("n1"), StartRun)
    assert ask.sent(linked.attach_upward(), StartRun) == [order]


def test_a_hello_without_a_run_that_is_being_stopped_does_not_prove_that_it_never_begins(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    (order,) = ask.sent(linked.assign(spec)[1], StartRun)
    linked.detach("n1")
    linked.said(CancelRun(task=order.task, epoch=order.token.epoch, reason="enough"))
    assert [stop.token for stop in ask.sent(linked.attach("n1"), StopRun)] == [order.token]
    assert linked.run(order.task).is_live


@pytest.mark.parametrize("deferred", [False, True])
def test_the_boot_before_an_order_was_sent_again_proves_no_death(
    linked: Region, ask: Ask, spec: TaskSpec, deferred: bool
) -> None:
    (order,) = ask.sent(linked.assign(spec)[1], StartRun)
    linked.restart()
    steps = [linked.attach_upward, lambda: linked.attach(supervisor="j1/2", boot="b2")]
    first, second = reversed(steps) if deferred else steps
    first()
    assert ask.sent(second(), StartRun) == [order]
    linked.runs_on("n1", order)
    linked.restart()
    linked.attach_upward()
    assert not ask.sent(linked.attach(supervisor="j2/1", boot="b2"), StartRun)
    assert linked.run(order.task).token == order.token


def test_a_supervisor_that_has_listed_a_run_as_living_is_no_proof_of_its_death(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    (order,) = ask.sent(linked.assign(spec)[1], StartRun)
    linked.detach()
    linked.attach(supervisor="k2", runs=[order])
    linked.runs_on("n1", order)
    linked.detach()
    assert not ask.sent(linked.attach(supervisor="k2"), StartRun)
