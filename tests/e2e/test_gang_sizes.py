"""Gangs of more than two ranks, and gangs whose size changes, get no other rank's own files."""

from collections.abc import AsyncIterator, Iterator

import pytest

from intertie.base.values import changed
from intertie.model.codes import HoldCode
from intertie.model.spec import CheckpointSpec, Gang, OutputSpec
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.e2e.test_checkpoints import cli
from tests.e2e.test_going_back import printed_command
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
    spec = changed(user.spec(PRELUDE + script), checkpoint=CheckpointSpec(always_restore=True))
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


@pytest.mark.parametrize(
    ("write", "before", "after", "outputs", "words"),
    [
        ("echo $rank > rows$rank", (), (), (), "'rows1' of rank 1 was not restored"),
        ("echo $rank > rows$rank", (), (), ("rows*",), "which `outputs` does not select"),
        ("echo $rank > state.pt", (), (".",), (), "'state.pt' differed between ranks"),
        ("echo 1 > ckpt/$rank.pt", ("ckpt",), (), (), "'ckpt' is no longer shared"),
        ("echo $rank > $rank.log", (), (), (), ""),
    ],
)
async def test_a_changed_gang_that_misses_files_is_held_with_its_result(
    cluster: RealCluster,
    user: User,
    write: str,
    before: tuple[str, ...],
    after: tuple[str, ...],
    outputs: tuple[str, ...],
    words: str,
) -> None:
    spec = changed(
        user.spec(PRELUDE + write),
        gang=Gang(nodes=2, shared=before),
        checkpoint=CheckpointSpec(),
        outputs=tuple(OutputSpec(path=path) for path in outputs),
    )
    first = await user.wait(await user.create(spec))
    gang = Gang(nodes=1 if before == after else 2, shared=after)
    task = await user.create(
        changed(spec, run=user.spec("true").run, gang=gang, resume_from=first.id)
    )
    task = await user.wait_until(task, lambda t: t.is_final or t.held is not None, "the end", 90)
    if words:
        assert task.held is not None, task.message
        assert task.held.code == HoldCode.RESTORE_INCOMPLETE
        assert words in task.message
        await cli(cluster, *printed_command(task.message, 1))
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
