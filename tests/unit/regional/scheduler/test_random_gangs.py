"""Whatever gangs and small runs come, and in whatever order they end: none is placed in part, no
node gives more than it has, and all of them run in the end.
"""

from collections.abc import Callable
from typing import Any

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from intertie.model.agent_session import StartRun
from intertie.model.federation_session import RunClosed
from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec
from tests.support.regional import Ask, Region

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
    """A region and the orders that its nodes have."""

    def __init__(self, region: Region, ask: Ask) -> None:
        self.region, self.ask = region, ask
        self.running: list[tuple[str, StartRun]] = []
        region.attach_upward()
        for node in NODES:
            region.attach(node)

    def take(self, out: list[object]) -> None:
        for node in NODES:
            self.running += [(node, order) for order in self.ask.sent(out, StartRun, node=node)]
        self.check()

    def end(self, which: int) -> None:
        node, order = self.running.pop(which % len(self.running))
        self.take(self.region.ends(node, order))
        self.take(self.region.said(RunClosed(task=order.task, token=order.token)))

    def check(self) -> None:
        placed: dict[str, list[Any]] = {}
        taken = dict.fromkeys(NODES, 0)
        for run in self.region.live():
            if run.node and run.is_live:
                taken[run.node] += run.resources.cpu
            placed.setdefault(run.task, []).append(run)
        assert max(taken.values()) <= CPU
        for ranks in placed.values():
            nodes = {run.node for run in ranks}
            assert nodes == {""} or len(nodes - {""}) == ranks[0].shape.nodes
            assert len({run.token for run in ranks}) == 1


@settings(
    max_examples=150,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    steps=st.lists(st.one_of(specs, st.integers(0, 99)), min_size=3, max_size=25),
)
def test_gangs_are_placed_as_a_whole_and_none_waits_for_ever(
    make_region: Callable[[], Region], ask: Ask, steps: list[Any]
) -> None:
    pool = Pool(make_region(), ask)
    for step in steps:
        if isinstance(step, TaskSpec):
            pool.take(pool.region.assign(step)[1])
        elif pool.running:
            pool.end(step)
    while pool.running:
        pool.end(0)
    assert not pool.region.live()
