"""The ranks of a gang start together. These tests connect the cores of a region and two agents."""

import pytest

from edge_agent.domain.events import RunKey, Staged, StagingFailed, StartProcess
from intertie.model.run_conditions import ConditionKind
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec
from intertie.model.states import RunState
from serverlib.model.agent_session import LaunchRun, StartRun, StopRun
from serverlib.model.evidence import Evidence
from tests.support.edge_agent import CoreHarness
from tests.support.regional import Region, sent
from tests.unit.regional.runs.test_overhead import wait

NODES = ("n1", "n2")
SPEC = TaskSpec(
    run=RunSpec(command=("true",), setup="true"), resources=Resources(cpu=3_000), gang=Gang(nodes=2)
)


class StagingGang:
    def __init__(self, region: Region) -> None:
        self.region = region
        region.connect_federation()
        for node in NODES:
            region.attach(node, address=f"{node}.example")
        out = region.assign(SPEC)[1]
        self.starts = {node: sent(out, StartRun, node)[0] for node in NODES}
        self.key = RunKey(self.starts["n1"].task, self.starts["n1"].token)
        self.agents = {node: CoreHarness().ready() for node in NODES}
        for node, start in self.starts.items():
            self.agents[node].receive(start)

    def exchange(self, *, lost_to: str = "") -> list[object]:
        outs: list[object] = []
        while node := next((node for node in NODES if self.agents[node].sent), ""):
            out = self.region.from_node(node, self.agents[node].sent.pop(0))
            outs += out
            for target in set(NODES) - {lost_to}:
                for command in sent(out, LaunchRun, target) + sent(out, StopRun, target):
                    self.agents[target].receive(command)
        return outs

    def stage(self, node: str, *, lost_to: str = "") -> list[object]:
        self.agents[node].handle(Staged(key=self.key, resumed_step=0))
        return self.exchange(lost_to=lost_to)

    def reconnect(self, node: str) -> None:
        self.region.attach(node, runs=[self.starts[node]], state=RunState.STARTING)
        self.agents[node].attach()
        self.exchange()

    def started(self) -> list[str]:
        effects = ((node, each) for node in NODES for each in self.agents[node].effects)
        return [node for node, effect in effects if isinstance(effect, StartProcess)]


@pytest.mark.parametrize(("delay_s", "billed_s"), [(50, 0), (174, 114)])
def test_ranks_start_together_and_pay_alike(region: Region, delay_s: int, billed_s: int) -> None:
    gang = StagingGang(region)
    assert gang.starts["n1"].addresses[gang.starts["n2"].rank] == "n2.example"
    update = sent(gang.stage("n1"), RunUpdate)[-1]
    (delay,) = update.conditions
    assert (delay.kind, delay.rank) == (ConditionKind.DELAYS_GANG, update.nodes.index("n2"))
    wait(region, delay_s, NODES)
    assert not gang.started()
    gang.stage("n2")
    assert gang.started() == ["n1", "n2"]
    assert [rank.run_ms for rank in region.live()] == [billed_s * 1_000] * 2


@pytest.mark.parametrize("is_launch_lost", [False, True])
def test_the_wait_survives_restarts(region: Region, is_launch_lost: bool) -> None:
    gang = StagingGang(region)
    gang.stage("n1")
    if is_launch_lost:
        gang.stage("n2", lost_to="n1")
    region.restart()
    region.connect_federation()
    gang.agents["n1"].restart()
    gang.agents["n1"].connect_supervisor()
    for node in NODES:
        gang.reconnect(node)
    if not is_launch_lost:
        assert not gang.started()
        gang.stage("n2")
    assert gang.started() == ["n1", "n2"]


def test_ranks_wait_for_a_staged_peer_that_is_disconnected(region: Region) -> None:
    gang = StagingGang(region)
    gang.stage("n1")
    region.detach("n1")
    gang.stage("n2")
    assert not gang.started()
    gang.reconnect("n1")
    assert gang.started() == ["n1", "n2"]


def test_no_rank_starts_if_one_cannot_stage(region: Region) -> None:
    gang = StagingGang(region)
    gang.stage("n1")
    gang.agents["n2"].handle(
        StagingFailed(key=gang.key, message="no", evidence=Evidence.STAGING_USER)
    )
    end = sent(gang.exchange(), RunUpdate)[-1]
    assert (end.state, end.run_ms, gang.started()) == (RunState.ENDED, 0, [])
