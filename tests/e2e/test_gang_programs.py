"""Programs on two nodes behave as in one directory of one host, whatever interrupts them."""

import asyncio
import functools
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Gang
from intertie.model.states import TaskState
from tests.e2e.test_shared_directories import evict
from tests.support.cluster import LARGE, RealCluster, User, connect, last_run, make_cluster
from tests.support.large_model import ML_PYTHON, Training

DATA = Path(__file__).parents[1] / "data/checkpoints"
TORCHRUN = str(Path(ML_PYTHON).parent / "torchrun")
ENV = {"OMP_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1"}

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]


@functools.cache
def undisturbed_weights(name: str) -> str:
    options = ("--standalone", "--local-addr=127.0.0.1", "--nproc-per-node=2")
    env = os.environ | ENV | {"GLOO_SOCKET_IFNAME": "lo"}
    with tempfile.TemporaryDirectory() as directory:
        command = (TORCHRUN, *options, DATA / "nfs_jobs.py", name, directory)
        printed = subprocess.check_output(command, cwd=directory, env=env, text=True)
    (weights,) = set(re.findall(r"weights \w{64}", printed))
    return str(weights)


@pytest.mark.skipif(not ML_PYTHON, reason="INTERTIE_TEST_ML_PYTHON is not set")
async def test_a_training_has_the_same_weights_after_an_eviction_and_a_killed_node(
    cluster: RealCluster, user: User
) -> None:
    await check_interrupted_training(cluster, user, "trainer")


async def check_interrupted_training(cluster: RealCluster, user: User, name: str) -> None:
    expected = await asyncio.to_thread(undisturbed_weights, name)
    command = (TORCHRUN, "nfs_jobs.py", name, "${INTERTIE_CHECKPOINT_DIR}")
    spec = user.spec("", command=command, env=ENV | {"PAUSES": "1"}, gang=Gang(nodes=2), attempts=5)
    spec = changed(spec, run=changed(spec.run, workdir="."), resources=changed(LARGE, cpu=1_000))
    task = await user.create(spec, base=DATA)
    training = Training(user, task, list)
    await training.wait_for_line("paused at 4.")
    await evict(cluster, task)
    await training.wait_for_line("paused at 12.")
    await user.client.save_checkpoint(str(task.name))
    if name == "trainer":  # Its `save_total_limit` also deletes the saves of the first run.
        paths = [file.path for file in (await user.client.get_checkpoint(str(task.name))).files]
        assert set(re.findall(r"checkpoint-(\d+)/", " ".join(paths))) == {"10", "12"}
    training.allows_failures = True
    node = last_run(training.task).nodes[0]
    cluster.crash(node)
    cluster.crash_supervisor(node)
    await asyncio.to_thread(cluster.heal)
    message = (await training.finish()).message
    warnings = ("gang.shared", "without reading")
    assert not any(text in message for text in warnings), message
    for rank in (0, 1):
        assert f"from step 12, {expected}" in (await user.logs(task, rank=rank)).decode()


@pytest.mark.skipif(not ML_PYTHON, reason="INTERTIE_TEST_ML_PYTHON is not set")
async def test_a_trainer_that_saves_elsewhere_is_held_and_then_has_the_same_weights(
    cluster: RealCluster, user: User
) -> None:
    command = (TORCHRUN, "nfs_jobs.py", "trainer", "./out")
    spec = user.spec(
        "",
        command=command,
        env=ENV | {"PAUSES": "1"},
        gang=Gang(nodes=2),
        checkpoint=CheckpointSpec(),
    )
    spec = changed(spec, run=changed(spec.run, workdir="."), resources=changed(LARGE, cpu=1_000))
    task = await user.create(spec, base=DATA)
    await Training(user, task, list).wait_for_line("paused at 4.")
    await evict(cluster, task)
    held = await user.wait_until(task, lambda found: found.held is not None, "the hold", 120)
    (shared,) = re.findall(r"gang\.shared=\[(.*?)\]", held.message)
    gang = Gang(nodes=2, shared=tuple(shared.split(", ")))
    spec = changed(spec, run=changed(spec.run, env=ENV), gang=gang, resume_from=task.id)
    task = await Training(user, await user.create(spec, base=DATA), list).finish()
    expected = await asyncio.to_thread(undisturbed_weights, "trainer")
    for rank in (0, 1):
        assert f"from step 4, {expected}" in (await user.logs(task, rank=rank)).decode()


@pytest.fixture
def three_nodes() -> Iterator[RealCluster]:
    cluster = make_cluster(3)
    try:
        cluster.up(3)
        yield cluster
    finally:
        cluster.end()


@pytest.mark.skipif(not ML_PYTHON, reason="INTERTIE_TEST_ML_PYTHON is not set")
@pytest.mark.parametrize("nodes", [2, 3])
async def test_libraries_that_lock_have_the_results_of_one_machine(
    three_nodes: RealCluster, nodes: int
) -> None:
    async with connect(three_nodes) as user:
        spec = user.spec("", command=(ML_PYTHON, "libraries.py"), env=ENV, gang=Gang(nodes=nodes))
        resources = changed(LARGE, cpu=1_000)
        spec = changed(spec, run=changed(spec.run, workdir="."), resources=resources)
        task = await user.create(spec, base=DATA / "shared_disk")
        training = Training(user, task, list)
        await training.wait_for_line("paused")
        await evict(three_nodes, task)
        assert not (await training.finish()).message
        expected = [sum(n * n for n in range(1000)), *[10 * nodes] * 6]
        for rank in range(nodes):
            assert list(map(int, (await user.logs(task, rank=rank)).split())) == expected


def model_states(seed: str, count: int, directory: Path) -> set[str]:
    roots = [directory / name for name in ("own-0", "own-1", "shared")]
    for root in roots:
        root.mkdir()
    command = (sys.executable, DATA / "gang_writer.py", "model", seed, *roots)
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.PIPE, text=True) as model:
        states = {line.removesuffix("\n") for line in islice(model.stdout or (), count)}
        model.kill()
    return states


@pytest.mark.parametrize("seed", ["1", "2"])
async def test_every_snapshot_restores_a_state_that_the_whole_gang_had(
    user: User, seed: str, tmp_path: Path
) -> None:
    program = ("python3", "-c", (DATA / "gang_writer.py").read_text())
    fields = {"gang": Gang(nodes=2), "checkpoint": CheckpointSpec(settle=25)}
    writer = await user.submit("", command=(*program, "write", seed), **fields)
    await user.wait_for_log(writer, b"\n50\n")
    restored = set()
    for _ in range(5):
        await user.client.save_checkpoint(str(writer.name))
        reader = await user.submit("", command=(*program, "read"), resume_from=writer.id, **fields)
        assert (await user.wait(reader)).state is TaskState.SUCCEEDED
        views = [(await user.logs(reader, rank=rank)).decode().strip() for rank in (0, 1)]
        restored.add(" ".join(views))
    await user.clear()
    count = int((await user.logs(writer)).split()[-2])
    assert not restored - await asyncio.to_thread(model_states, seed, count, tmp_path)
    assert len(restored) == 5
