"""Gangs of more than two ranks, and gangs whose size changes, get no other rank's own files."""

from collections.abc import AsyncIterator, Iterator

import pytest

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Gang
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.e2e.test_shared_directories import PRELUDE, evict
from tests.support.cluster import RealCluster, User, make_cluster

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    cluster = make_cluster(agents=4)
    try:
        cluster.up(4)
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        user = User(client)
        yield user
        await user.clear()


async def views(user: User, task: Task, nodes: int) -> list[str]:
    ended = await user.wait(task, 120)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    return [" ".join((await user.logs(task, rank=n)).decode().split()) for n in range(nodes)]


async def test_moves_add_no_files_to_any_of_four_ranks(cluster: RealCluster, user: User) -> None:
    """With the others' files, a rank would exceed the limit of entries, and get no snapshot."""
    script = """
    if [ $run = 3 ]; then ls; find . -type f | wc -l; exec cat $shared/shard*; fi
    mkdir -p own$rank; seq -f own$rank/$run-%g 300 | xargs touch
    echo $run$rank > $shared/shard$rank; touch $shared/$run-$rank
    for other in 0 1 2 3; do await $shared/$run-$other; done
    echo ready$run; sleep 600
    """
    task = await user.submit(PRELUDE + script, gang=Gang(nodes=4), checkpoint=CheckpointSpec())
    for run in (1, 2):
        await user.wait_for_log(task, b"ready%d" % run)
        await user.client.save_checkpoint(str(task.name), timeout_s=90)
        await evict(cluster, task)
    assert await views(user, task, 4) == [f"own{rank} 600 20 21 22 23" for rank in range(4)]


async def test_a_gang_grows_and_shrinks_without_a_merge(user: User) -> None:
    script = """
    ls; cat $shared/first || echo shared > $shared/first; touch own$rank
    cd $INTERTIE_OUTPUT_DIR; find * -type f || true; touch rows$rank
    """
    spec = user.spec(PRELUDE + script)
    task = await user.wait(await user.create(spec))
    for expected, warning in (
        (["own0 shared rows0", "shared", "shared"], "the gang has grown"),
        (["own0 shared rank-2/rows2 rows0", "own1 shared rows1"], "'own2' of rank 2 was not"),
        (["own0 shared rank-1/rows1 rank-2/rows2 rows0"], "'own1' of rank 1 was not"),
    ):
        gang = Gang(nodes=len(expected))
        task = await user.create(changed(spec, gang=gang, resume_from=task.id))
        assert await views(user, task, gang.nodes) == expected
        assert warning in (await user.wait(task)).message
