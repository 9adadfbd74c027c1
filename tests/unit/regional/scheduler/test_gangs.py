"""Gangs: all ranks start together on different nodes, and what ends one ends the others."""

from collections.abc import Sequence
from typing import Any

import pytest

from intertie.model.agent_session import StartRun, StopRun
from intertie.model.federation_session import CancelRun, RunUpdate
from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import FailureClass, OnDisconnect, Outcome, RunState, WaitReason
from intertie.model.token import Epoch
from intertie.runtime.effects import Tick
from tests.support.regional import Ask, Region

GIB = 1 << 30
SECOND = 1_000


def gang(nodes: int, *, cpu: int = 3_000, move: bool = False, **changes: Any) -> TaskSpec:
    """A task of so many nodes, of which each has room for one rank."""
    how = OnDisconnect.MOVE if move else OnDisconnect.STAY
    return TaskSpec(
        run=RunSpec(command=("train",)),
        resources=Resources(cpu=cpu, memory=GIB, disk=GIB),
        gang=Gang(nodes=nodes),
        tolerance=Tolerance(on_disconnect=how),
        **changes,
    )


@pytest.fixture
def pool(region: Region) -> Any:
    """A region with a lease and three nodes of 4 cores."""
    region.attach_upward()
    for node in ("n1", "n2", "n3"):
        region.attach(node)
    return region


def started(ask: Ask, out: Sequence[object]) -> dict[str, StartRun]:
    """The orders to start, by node."""
    return {
        node: order for node in ("n1", "n2", "n3") for order in ask.sent(out, StartRun, node=node)
    }


def told(ask: Ask, out: Sequence[object]) -> RunUpdate:
    """The newest that the federation hears of a run."""
    update: RunUpdate = ask.sent(out, RunUpdate)[-1]
    return update


def test_ranks_start_together_under_one_token_and_know_where_to_meet(pool: Any, ask: Ask) -> None:
    _, out = pool.assign(gang(2))
    orders = started(ask, out)
    assert len(orders) == 2
    first, second = sorted(orders.values(), key=lambda order: order.rank)
    assert (first.rank, second.rank) == (0, 1)
    assert first.nodes == second.nodes == 2
    assert first.token == second.token
    assert first.master == second.master != ""
    assert (
        first.execution.env["INTERTIE_NODE_RANK"],
        second.execution.env["INTERTIE_NODE_RANK"],
    ) == ("0", "1")
    assert second.execution.env["INTERTIE_NODES"] == "2"


def test_the_run_runs_when_all_ranks_run_and_succeeds_when_all_succeed(pool: Any, ask: Ask) -> None:
    task, out = pool.assign(gang(2))
    (one, first), (other, second) = started(ask, out).items()
    assert told(ask, pool.runs_on(one, first)).state is not RunState.RUNNING
    assert told(ask, pool.runs_on(other, second)).state is RunState.RUNNING
    assert told(ask, pool.ends(one, first)).state is RunState.RUNNING
    end = told(ask, pool.ends(other, second))
    assert (end.state, end.outcome) == (RunState.ENDED, Outcome.SUCCEEDED)
    assert end.task == task
    assert sorted(record["rank"] for record in pool.records("run_end")) == [0, 1]


def test_a_gang_that_does_not_fit_holds_nothing_and_says_why_it_waits(pool: Any, ask: Ask) -> None:
    pool.assign(gang(2))
    task, out = pool.assign(gang(2))
    assert not ask.sent(out, StartRun)
    assert not pool.run(task).node
    wait = told(ask, out).wait
    assert wait is not None
    assert wait.reason is WaitReason.GANG_WAIT
    assert wait.detail == "2 nodes are needed at once; 1 of 3 have room now"


def test_when_the_last_gang_that_waited_is_cancelled_no_timer_is_left(pool: Any) -> None:
    pool.assign(gang(2))
    task, _ = pool.assign(gang(2))
    pool.said(CancelRun(task=task, epoch=Epoch(1, 1), reason="enough"))
    for _ in range(2):
        pool.pass_ms(700_000)
        pool.do(Tick())
    assert pool.core.deadline is None or pool.core.deadline > pool.now_ns


def test_a_gang_that_may_not_start_without_a_lease_keeps_no_node_from_others(
    region: Region, ask: Ask
) -> None:
    region.attach_upward(lease_ms=2_000)  # too short to live on
    region.attach("n1")
    region.attach("n2")
    region.assign(gang(2, move=True))
    stay, out = region.assign(gang(1))
    assert [order.task for order in ask.sent(out, StartRun)] == [stay]


def test_two_gangs_of_more_than_half_of_the_nodes_run_one_after_the_other(
    pool: Any, ask: Ask
) -> None:
    _, out = pool.assign(gang(2))
    second, _ = pool.assign(gang(2))
    (one, first), (other, rank) = started(ask, out).items()
    assert not started(ask, pool.ends(one, first)) or pool.run(second).node
    pool.ends(other, rank)
    assert {run.node for run in pool.live() if run.task == second} != {""}


def test_when_one_rank_fails_the_others_are_stopped_and_it_is_to_blame(pool: Any, ask: Ask) -> None:
    _, out = pool.assign(gang(3))
    orders = started(ask, out)
    for node, order in orders.items():
        pool.runs_on(node, order)
    failing = next(node for node, order in orders.items() if order.rank == 1)
    out = pool.ends(failing, orders.pop(failing), exit_code=7)
    assert told(ask, out).state is RunState.STOPPING
    assert {effect.node for effect in out if hasattr(effect, "node")} >= set(orders)
    assert {stop.notice_ms for stop in ask.sent(out, StopRun)} == {pool.core.timing.notice_ms}
    for node, order in orders.items():
        out = pool.ends(node, order, exit_code=None, signal=15, evidence={"stopped": "1"})
    end = told(ask, out)
    assert (end.outcome, end.failure_class) == (Outcome.FAILED, FailureClass.USER)
    assert end.exit_code == 7
    assert end.message == f"rank 1 on {failing}: it exited with code 7"
    assert [failure.node for failure in end.failures] == [failing]


def test_a_lost_node_frees_the_others_before_the_gang_starts_anew(pool: Any, ask: Ask) -> None:
    task, out = pool.assign(gang(2, move=True))
    orders = started(ask, out)
    for node, order in orders.items():
        pool.runs_on(node, order)
    (gone, _), (left, order) = orders.items()
    pool.detach(gone)
    for _ in range(4):
        pool.pass_ms(2_000)
        for node in set(pool.links):
            pool.heartbeat(node)
        out = pool.renew()
    assert pool.core.runs.latest(task).state in (RunState.QUEUED, RunState.STOPPING)
    out = pool.ends(left, order, exit_code=None, signal=15, evidence={"stopped": "1"})
    again = started(ask, out)
    assert set(again) == {"n1", "n2", "n3"} - {gone}
    assert all(new.token > order.token for new in again.values())
    assert len({new.token for new in again.values()}) == 1


def test_a_rank_that_gives_up_on_a_silent_one_is_not_to_blame(pool: Any, ask: Ask) -> None:
    task, out = pool.assign(gang(2, move=True))
    orders = started(ask, out)
    for node, order in orders.items():
        pool.runs_on(node, order)
    (gone, _), (left, order) = orders.items()
    pool.detach(gone)
    pool.ends(left, order, exit_code=1)
    run = pool.core.runs.latest(task)
    assert {rank.state for rank in pool.core.runs.ranks(run)} == {
        RunState.QUEUED,
        RunState.STOPPING,
    }
    assert not any(left in rank.excluded for rank in pool.core.runs.ranks(run))


def test_a_gang_that_waits_can_be_cancelled(pool: Any, ask: Ask) -> None:
    pool.assign(gang(2))
    task, _ = pool.assign(gang(2))
    out = pool.said(CancelRun(task=task, epoch=Epoch(1, 1), reason="enough"))
    end = told(ask, out)
    assert (end.task, end.state, end.outcome) == (task, RunState.ENDED, Outcome.CANCELLED)


def test_each_rank_is_metered_by_itself(pool: Any, ask: Ask) -> None:
    _, out = pool.assign(gang(2))
    for node, order in started(ask, out).items():
        pool.runs_on(node, order)
        pool.sample(node, order, 1, final=True)
    held = [r for r in pool.records("usage") if r["meter"] == "cpu.held_core_ms"]
    assert sorted((r["rank"], r["quantity"]) for r in held) == [(0, 3_000), (1, 3_000)]


def test_small_runs_do_not_starve_a_gang(pool: Any, ask: Ask) -> None:
    """What comes free is kept for the gang, though a small run that came later would fit."""
    small = TaskSpec(run=RunSpec(command=("x",)), resources=Resources(cpu=3_000, memory=GIB))
    running = [
        (node, order)
        for _ in range(3)
        for node, order in started(ask, pool.assign(small)[1]).items()
    ]
    waiting, _ = pool.assign(gang(2))
    pool.assign(small)
    pool.ends(*running[0])
    assert not pool.run(waiting).node
    pool.ends(*running[1])
    assert pool.run(waiting).node


def test_a_gang_has_its_turn_for_a_time_only(pool: Any, ask: Ask) -> None:
    small = TaskSpec(run=RunSpec(command=("x",)), resources=Resources(cpu=3_000, memory=GIB))
    running = [
        (node, order)
        for _ in range(3)
        for node, order in started(ask, pool.assign(small)[1]).items()
    ]
    pool.assign(gang(2))
    later, _ = pool.assign(small)
    pool.ends(*running[0])
    assert not pool.run(later).node
    pool.renew(2 * pool.core.timing.gang_hold_ms)
    pool.pass_ms(pool.core.timing.gang_hold_ms + 1)
    pool.heartbeat(running[1][0])
    assert pool.run(later).node
