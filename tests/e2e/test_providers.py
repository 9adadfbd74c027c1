"""A region without nodes starts pilots through the example command provider."""

import asyncio
import contextlib
import glob
import json
import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.model.spec import Accelerators, Gang
from intertie.model.states import TaskState
from tests.support.cluster import SMALL, RealCluster, connect, last_run
from tests.support.pilot_cluster import list_pilots, pilot_cluster
from tests.support.providers import command_provider
from tests.support.waiting import eventually


def find(directory: Path, pattern: str) -> list[Path]:
    """Return the matching paths. `Path.glob` fails if a pilot removes its directory meanwhile."""
    names = glob.glob(pattern, root_dir=directory)  # noqa: PTH207 - see above
    return [directory / name for name in names]


@pytest.fixture(scope="module")
def machines() -> Iterator[Path]:
    """Return the provider's state directory, on a short path that the users of tasks can enter."""
    directory = Path(tempfile.mkdtemp(prefix="it-"))
    directory.chmod(0o711)
    yield directory
    for pid_file in find(directory, "*/*.pid"):
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):
            os.kill(int(pid_file.read_text()), signal.SIGKILL)
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture(scope="module")
def cluster(machines: Path) -> Iterator[RealCluster]:
    crash = ["sh", "-c", "echo the driver is missing >&2; exit 1"]
    with pilot_cluster(
        local=command_provider(machines, idle_timeout="1s"),
        broken=command_provider(machines, accelerators="H100:8", agent=crash, cpu=1, max_pilots=1),
    ) as running:
        yield running


async def test_a_gang_starts_two_pilots_which_are_released_when_idle(
    cluster: RealCluster, machines: Path
) -> None:
    async with connect(cluster) as user:
        task = await user.wait(await user.submit("echo $INTERTIE_NODES", gang=Gang(nodes=2)))
        assert task.state is TaskState.SUCCEEDED, task
        assert await user.logs(task) == b"2\n"
        assert last_run(task).node.startswith("pilot-local-")
    await eventually(lambda: not find(machines, "*/pilot-local-*"), what="released pilots")
    assert not find(machines, "intertie-pilot-*"), "a pilot left its scratch directory"


async def test_the_task_and_the_operator_learn_why_pilots_crash(cluster: RealCluster) -> None:
    async with connect(cluster) as user:
        gpu = changed(SMALL, accelerators=Accelerators(count=1, model=("H100",)))
        task = await user.create(changed(user.spec("true"), resources=gpu))

        async def is_explained() -> bool:
            explained = await asyncio.to_thread(cluster.cli, "task", "explain", task.id)
            assert "the driver is missing" in explained.stdout
            return True

        # The reason changes while the region tries another pilot.
        await eventually(is_explained)
        listed = await asyncio.to_thread(cluster.cli, "pool", "node", "list", "-o", "json")
    assert "provider broken: a pilot ended before it joined: the driver" in listed.stderr
    assert "pilots" in json.loads(listed.stdout)


@pytest.mark.heavy
async def test_a_region_that_dies_while_it_submits_adopts_the_pilot(machines: Path) -> None:
    table = command_provider(machines, idle_timeout="1s")
    marker = machines / "killed"
    script = f'"$@" || exit; [ "$4" != submit -o -e {marker} ] || {{ >{marker}; kill -9 $PPID; }}'
    table["command"] = ["sh", "-c", script, "sh", *table["command"]]
    marker.touch()  # A new provider first starts one pilot to learn what its nodes offer.
    with pilot_cluster(once=table) as cluster:
        await eventually(lambda: list_pilots(cluster, "ended"), what="the end of the first pilot")
        await eventually(lambda: not find(machines, "*/pilot-once-*"), what="no pilot")
        marker.unlink()
        async with connect(cluster) as user:
            task = await user.submit("true")
            await eventually(lambda: marker.exists() and "region" not in cluster.processes.alive())
            (submitted,) = find(machines, "*/pilot-once-*.lock")
            await asyncio.to_thread(cluster.heal)
            task = await user.wait(task)
        assert (task.state, last_run(task).node) == (TaskState.SUCCEEDED, submitted.stem)
        await eventually(lambda: not find(machines, "*/pilot-once-*"), what="no pilot")


@pytest.mark.heavy
def test_check_reports_each_provider(cluster: RealCluster) -> None:
    arguments = (
        "server",
        "region",
        "serve",
        "--config",
        cluster.layout.config("region"),
        "--check",
    )
    assert "providers.local: ok, the cluster can hold 4 pilots" in cluster.cli(*arguments).stdout
    failed = cluster.cli(*arguments, "--set", 'providers.local.command=["/missing"]')
    assert failed.returncode == 2
    assert "providers.local: cannot run /missing" in failed.stderr
