"""For any mix of gangs and small runs: no partial placement, oversubscription or starvation."""

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import StartRun
from serverlib.model.federation_session import RunClosed
from tests.support.properties import examples
from tests.support.regional import (
    Region,
    new_region,
    sent,
)

GIB = 1 << 30
NODES = ("n1", "n2", "n3", "n4")
CPU = 4_000

specs = st.builds(
    lambda nodes, cpu: TaskSpec(
        run=RunSpec(command=("x",)),
        resources=Resources(cpu=cpu, memory=GIB, disk=GIB),
        gang=Gang(nodes=nodes),
    ),
    st.integers(1, len(NODES)),
    st.sampled_from([1_000, 2_000, 3_000, 4_000]),
)


class Pool:
    """A region and the start commands that its nodes have received."""

    def __init__(self, region: Region) -> None:
        self.region = region
        self.running: list[tuple[str, StartRun]] = []
        region.connect_federation()
        for node in NODES:
            region.attach(node)

    def deliver(self, out: list[object]) -> None:
        for node in NODES:
            self.running += [(node, start) for start in sent(out, StartRun, node=node)]
        self.check()

    def end(self, which: int) -> None:
        node, start = self.running.pop(which % len(self.running))
        self.deliver(self.region.report_ended(node, start))
        self.deliver(self.region.from_federation(RunClosed(task=start.task, token=start.token)))

    def check(self) -> None:
        placed: dict[str, list[RegionRank]] = {}
        taken = dict.fromkeys(NODES, 0)
        for run in self.region.live():
            if run.node and run.is_live:
                taken[run.node] += run.resources.cpu
            placed.setdefault(run.task, []).append(run)
        assert max(taken.values()) <= CPU
        for ranks in placed.values():
            nodes = {run.node for run in ranks}
            assert nodes == {""} or len(nodes - {""}) == ranks[0].resources.nodes
            assert len({run.token for run in ranks}) == 1


@settings(
    max_examples=examples(150),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
@given(
    steps=st.lists(st.one_of(specs, st.integers(0, 99)), min_size=3, max_size=25),
)
def test_gangs_are_placed_whole_and_all_eventually_run(steps: list[TaskSpec | int]) -> None:
    pool = Pool(new_region())
    for step in steps:
        if isinstance(step, TaskSpec):
            pool.deliver(pool.region.assign(step)[1])
        elif pool.running:
            pool.end(step)
    while pool.running:
        pool.end(0)
    assert not pool.region.live()
