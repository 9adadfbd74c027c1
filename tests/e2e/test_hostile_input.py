"""A fixed part of what `bench/hostile.py` generates. No process may exit or report a bug."""

import asyncio
from itertools import islice

import pytest

from intertie.errors import CallerError
from intertie.model.spec import Gang, RunSpec, TaskSpec
from intertie.model.states import FailureClass, TaskState
from tests.support.cluster import SMALL, RealCluster, User
from tests.support.hostile import calls, tenants, trees


def pids(cluster: RealCluster) -> set[int]:
    return {process.pid for process in cluster.processes.alive().values()}


@pytest.mark.heavy
async def test_generated_calls_are_answered(cluster: RealCluster, user: User) -> None:
    before = pids(cluster)
    drawn = islice(calls.calls(seed=1), 100)
    async with tenants.client_of(cluster.layout, "hostile") as client:
        task = await client.create_task(TaskSpec(run=RunSpec(command=("true",)), resources=SMALL))
        caller = calls.Caller(client, str(task.name))
        try:
            await client.wait(str(task.name), timeout_s=60)
            for call in drawn:
                # Few megabytes in total, so that the project's rate limit does not slow the test.
                small = call._replace(count=min(call.count, 2), copies=1, may_run=False)
                assert await caller.send(small, 30) != "INTERNAL", small
            empty_files = next(call for call in calls.calls(seed=1) if "/PlanTask" in call.method)
            empty_files = empty_files._replace(in_spec=True, path="run.files", count=2_000_000)
            assert await caller.send(empty_files, 30) == "TOO_LARGE"
        finally:
            await caller.close()
            await tenants.cancel_all(cluster.layout, "hostile")
    assert pids(cluster) == before
    assert (await user.wait(await user.submit("true"))).state is TaskState.SUCCEEDED


@pytest.mark.heavy
async def test_generated_trees_end_without_an_internal_error(
    cluster: RealCluster, user: User
) -> None:
    ran: list[trees.Tree] = []

    async def run(tree: trees.Tree) -> None:
        branches = tuple(branch._replace(count=min(branch.count, 25)) for branch in tree.branches)
        try:
            task = await trees.submit(user.client, tree._replace(branches=branches))
        except CallerError:
            return
        user.names.append(str(task.name))
        ran.append(tree)
        assert (await user.wait(task)).failure_class is not FailureClass.INTERNAL, tree

    before = pids(cluster)
    drawn = islice(trees.trees(seed=1), 20)
    by_place = {tree.place: tree for tree in drawn if tree.place != "python"}
    await asyncio.gather(*map(run, by_place.values()))
    assert ran, "every tree was refused before it reached a node"
    assert pids(cluster) == before


@pytest.mark.heavy
async def test_a_gang_must_write_each_declared_output_on_some_rank(user: User) -> None:
    """Rank 1 writes so many deep files that they are bundled, which hides their names."""
    script = f"""
        cd "$INTERTIE_OUTPUT_DIR"
        if [ "$INTERTIE_NODE_RANK" = 0 ]; then touch first; exit; fi
        mkdir -p {"a/" * 400} && cd {"a/" * 400} && touch $(seq 50)
    """
    deep = "**/?/" * 190
    outputs = ("first", f"{deep}??", f"{deep}missing")
    ended = await user.wait(await user.submit(script, gang=Gang(nodes=2), outputs=outputs))
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.USER)
    assert f"the output {deep[:20]}" in ended.message
    assert "first" not in ended.message
    ended = await user.wait(await user.submit(script, gang=Gang(nodes=2), outputs=outputs[:2]))
    assert ended.state is TaskState.SUCCEEDED
