"""All ranks of a gang start together on different nodes, and one failure stops them all."""

from collections.abc import Sequence
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.pool import Location
from intertie.model.queueing import QueueInfo
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import FailureClass, OnDisconnect, Outcome, RunState, WaitReason
from intertie.model.token import Epoch
from regional.domain.runs.endpoints import choose_endpoints
from serverlib.model.agent_session import (
    OUT_OF_STEP,
    CheckpointOffer,
    CheckpointVerdict,
    StartRun,
    StopRun,
)
from serverlib.model.egress import RankEndpoint
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import CancelRun
from serverlib.runtime.effects import Tick
from tests.support.regional import (
    CAPABILITY,
    Region,
    present,
    sent,
)

GIB = 1 << 30
SECOND = 1_000


def gang(nodes: int, *, cpu: int = 3_000, move: bool = False, **changes: Any) -> TaskSpec:
    """Return a gang task. By default only one of its ranks fits on a node."""
    on_disconnect = OnDisconnect.MOVE if move else OnDisconnect.STAY
    return TaskSpec(
        run=RunSpec(command=("train",)),
        resources=Resources(cpu=cpu, memory=GIB, disk=GIB),
        gang=Gang(nodes=nodes),
        tolerance=Tolerance(on_disconnect=on_disconnect),
        **changes,
    )


@pytest.fixture
def pool(region: Region) -> Region:
    """A region with a lease and three nodes of 4 cores."""
    region.connect_federation()
    for node in ("n1", "n2", "n3"):
        region.attach(node)
    return region


def started(out: Sequence[object]) -> dict[str, StartRun]:
    """Return the start commands, by node."""
    return {node: start for node in ("n1", "n2", "n3") for start in sent(out, StartRun, node=node)}


def last_update(out: Sequence[object]) -> RunUpdate:
    """Return the last run update that was sent to the federation."""
    update: RunUpdate = sent(out, RunUpdate)[-1]
    return update


def test_ranks_start_together_with_one_token_and_rendezvous_address(pool: Region) -> None:
    _, out = pool.assign(gang(2))
    starts = started(out)
    assert len(starts) == 2
    first, second = sorted(starts.values(), key=lambda start: start.rank)
    assert (first.rank, second.rank) == (0, 1)
    assert first.nodes == second.nodes == 2
    assert first.token == second.token
    assert first.master == second.master != ""
    assert (
        first.execution.env["INTERTIE_NODE_RANK"],
        second.execution.env["INTERTIE_NODE_RANK"],
    ) == ("0", "1")
    assert second.execution.env["INTERTIE_NODES"] == "2"


def test_filtered_ranks_get_their_own_ports_unless_they_ask_for_rdma(region: Region) -> None:
    region.connect_federation()
    filtered = {"gang_network": "filtered"}
    node = changed(CAPABILITY, sandbox_tags=filtered, location=Location(fabric="ib0"))
    for number in (1, 2):
        region.attach(f"n{number}", capability=node, address=f"10.0.0.{number}")

    for ports in ("61000-61063", "61064-61127"):
        starts = started(region.assign(gang(2, cpu=100))[1])
        assert len(starts) == 2
        for name, start in starts.items():
            assert start.endpoints[start.rank] == f"10.0.0.{name[1]}:{ports}"
            assert int(start.master.rpartition(":")[2]) < 32_768, "it is no ephemeral port"
    rdma = changed(gang(2, cpu=100), gang=Gang(nodes=2, rdma=True))
    assert [start.endpoints for start in started(region.assign(rdma)[1]).values()] == [(), ()]


def test_a_mixed_gang_meets_at_a_port_that_reaches_rank_0(region: Region) -> None:
    region.connect_federation()
    for number, network in ((1, "filtered"), (2, "host")):
        node = changed(CAPABILITY, sandbox_tags={"gang_network": network})
        region.attach(f"n{number}", capability=node, address=f"10.0.0.{number}")
    start = started(region.assign(gang(2))[1])["n1"]
    assert (start.master, start.endpoints[0]) == ("10.0.0.1:61000", "10.0.0.1:61000-61127")


def test_endpoints_never_overlap_and_need_addresses_that_peers_reach() -> None:
    def choose(*nodes: tuple[str, bool], devices: int = 0) -> list[str]:
        return list(map(str, choose_endpoints(nodes, devices, [RankEndpoint(a, 61_100, 61_199)])))

    a, b = "10.0.0.1", "10.0.0.2"
    assert choose((a, True), (b, False)) == [f"{a}:61200-61327", f"{b}:0-65535"]
    crowded = choose(*[(a, True)] * 4, (b, False), devices=8)[:4]
    assert crowded == [f"{a}:{p}" for p in ("61200-65295", "65296-65535", "61000-61099", "0-65535")]
    assert choose((a, True), (a, False)) == []
    for other in ("127.0.0.1", "node2.corp", "fd00::2"):
        assert choose((a, True), (other, True)) == []


def test_the_run_runs_when_all_ranks_run_and_succeeds_when_all_succeed(pool: Region) -> None:
    task, out = pool.assign(gang(2))
    (one, first), (other, second) = started(out).items()
    assert last_update(pool.report_running(one, first)).state is not RunState.RUNNING
    assert last_update(pool.report_running(other, second)).state is RunState.RUNNING
    assert last_update(pool.report_ended(one, first)).state is RunState.RUNNING
    end = last_update(pool.report_ended(other, second))
    assert (end.state, end.outcome) == (RunState.ENDED, Outcome.SUCCEEDED)
    assert end.task == task
    assert sorted(record["rank"] for record in pool.records("run_end")) == [0, 1]


@pytest.mark.parametrize("last_rank", [0, 1])
def test_a_run_lasts_as_long_as_its_longest_rank(pool: Region, last_rank: int) -> None:
    """`bill reconcile` compares this duration with the usage of that rank."""
    starts = started(pool.assign(gang(2))[1])
    for node, start in starts.items():
        pool.report_running(node, start)
    pool.advance_ms(9 * SECOND)
    for node, start in starts.items():
        ran_ms = 9 * SECOND if start.rank == last_rank else SECOND
        out = pool.report_ended(node, start, boot_ms=ran_ms)
    assert last_update(out).useful_ms == 9 * SECOND


def test_a_queued_gang_names_no_rank_when_it_is_cancelled(pool: Region) -> None:
    pool.assign(gang(2))
    task, _ = pool.assign(gang(2))
    cancel = CancelRun(task=task, epoch=pool.run(task).token.epoch, reason="not needed")
    assert last_update(pool.from_federation(cancel)).message == "not needed"


def test_blocked_gang_uses_no_nodes_and_reports_why(pool: Region) -> None:
    pool.assign(gang(2))
    task, out = pool.assign(gang(2))
    assert not sent(out, StartRun)
    assert not pool.run(task).node
    pool.advance_ms(SECOND)
    wait = present(last_update(pool.handle(Tick())).wait)
    assert wait.reason is WaitReason.GANG_WAIT
    assert "It needs 2 nodes at once. 2 nodes are reserved for it" in wait.detail


def test_cancelling_the_last_blocked_gang_clears_the_timer(pool: Region) -> None:
    pool.assign(gang(2))
    task, _ = pool.assign(gang(2))
    pool.from_federation(CancelRun(task=task, epoch=Epoch(1, 1), reason="enough"))
    for _ in range(2):
        pool.advance_ms(700_000)
        pool.handle(Tick())
    assert pool.core.deadline is None or pool.core.deadline > pool.now_ns


def test_gang_without_enough_lease_reserves_no_nodes(region: Region) -> None:
    region.connect_federation(lease_ms=2_000)  # Too short for `move` runs.
    region.attach("n1")
    region.attach("n2")
    region.assign(gang(2, move=True))
    stay, out = region.assign(gang(1))
    assert [start.task for start in sent(out, StartRun)] == [stay]


def test_two_gangs_of_more_than_half_of_the_nodes_run_one_after_the_other(pool: Region) -> None:
    _, out = pool.assign(gang(2))
    second, _ = pool.assign(gang(2))
    (one, first), (other, rank) = started(out).items()
    assert not started(pool.report_ended(one, first)) or pool.run(second).node
    pool.report_ended(other, rank)
    assert {run.node for run in pool.live() if run.task == second} != {""}


def test_failed_rank_stops_the_others_and_determines_the_result(pool: Region) -> None:
    _, out = pool.assign(gang(3))
    starts = started(out)
    for node, start in starts.items():
        pool.report_running(node, start)
    failing = next(node for node, start in starts.items() if start.rank == 1)
    out = pool.report_ended(failing, starts.pop(failing), exit_code=7)
    assert last_update(out).state is RunState.STOPPING
    assert {effect.node for effect in out if hasattr(effect, "node")} >= set(starts)
    assert {stop.notice_ms for stop in sent(out, StopRun)} == {pool.core.timing.notice_ms}
    for node, start in starts.items():
        out = pool.report_ended(
            node, start, exit_code=None, signal=15, evidence={Evidence.STOPPED: "1"}
        )
    end = last_update(out)
    assert (end.outcome, end.failure_class) == (Outcome.FAILED, FailureClass.USER)
    assert end.exit_code == 7
    assert end.message == f"rank 1 on {failing}: it exited with code 7"
    assert [failure.node for failure in end.failures] == [failing]


def test_lost_node_stops_the_other_ranks_before_the_gang_restarts(pool: Region) -> None:
    task, out = pool.assign(gang(2, move=True))
    starts = started(out)
    for node, start in starts.items():
        pool.report_running(node, start)
    (lost_node, _), (left, start) = starts.items()
    pool.detach(lost_node)
    for _ in range(4):
        pool.advance_ms(2_000)
        for node in set(pool.sessions):
            pool.heartbeat(node)
        out = pool.renew()
    assert present(pool.core.runs.latest(task)).state in (RunState.QUEUED, RunState.STOPPING)
    out = pool.report_ended(
        left, start, exit_code=None, signal=15, evidence={Evidence.STOPPED: "1"}
    )
    retries = started(out)
    assert set(retries) == {"n1", "n2", "n3"} - {lost_node}
    assert all(new.token > start.token for new in retries.values())
    assert len({new.token for new in retries.values()}) == 1


def test_rank_that_fails_because_a_peer_is_unreachable_is_not_blamed(pool: Region) -> None:
    task, out = pool.assign(gang(2, move=True))
    starts = started(out)
    for node, start in starts.items():
        pool.report_running(node, start)
    (lost_node, _), (left, start) = starts.items()
    pool.detach(lost_node)
    pool.report_ended(left, start, exit_code=1)
    run = present(pool.core.runs.latest(task))
    assert {rank.state for rank in pool.core.runs.ranks(run)} == {
        RunState.QUEUED,
        RunState.STOPPING,
    }
    assert not any(left in rank.attempts.excluded for rank in pool.core.runs.ranks(run))


def test_queued_gang_can_be_cancelled(pool: Region) -> None:
    pool.assign(gang(2))
    task, _ = pool.assign(gang(2))
    out = pool.from_federation(CancelRun(task=task, epoch=Epoch(1, 1), reason="enough"))
    end = last_update(out)
    assert (end.task, end.state, end.outcome) == (task, RunState.ENDED, Outcome.CANCELLED)


def test_each_rank_is_metered_separately(pool: Region) -> None:
    _, out = pool.assign(gang(2))
    for node, start in started(out).items():
        pool.report_running(node, start)
        pool.sample(node, start, 1, final=True)
    held = [r for r in pool.records("usage") if r["meter"] == "cpu.held_core_ms"]
    assert sorted((r["rank"], r["quantity"]) for r in held) == [(0, 3_000), (1, 3_000)]


def test_small_runs_do_not_starve_a_gang(pool: Region) -> None:
    """Freed nodes are reserved for a gang that has aged, although a later small run would fit."""
    small = TaskSpec(run=RunSpec(command=("x",)), resources=Resources(cpu=3_000, memory=GIB))
    running = [
        (node, start) for _ in range(3) for node, start in started(pool.assign(small)[1]).items()
    ]
    waiting, _ = pool.assign(gang(2), queue=QueueInfo(project="vision", waited_ms=3_600_000))
    pool.assign(small)
    pool.report_ended(*running[0])
    assert not pool.run(waiting).node
    pool.report_ended(*running[1])
    assert pool.run(waiting).node


@pytest.mark.parametrize(("saved_ms", "reason"), [(100, ""), (101, OUT_OF_STEP)])
def test_snapshots_of_different_instants_are_not_combined(
    pool: Region, saved_ms: int, reason: str
) -> None:
    task, out = pool.assign(gang(2))
    for node, start in started(out).items():
        pool.report_running(node, start)
        offer = CheckpointOffer(task=task, token=start.token, step=1, manifest="ab" * 32, size=1)
        out = pool.from_node(node, changed(offer, instant_ms=100 if start.rank else saved_ms))
    assert [verdict.reason for verdict in sent(out, CheckpointVerdict)] == [reason, reason]
    assert (pool.run(task).checkpoint is None) == bool(reason)
