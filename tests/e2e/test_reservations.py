"""An operator reserves nodes, and users see why their tasks wait, on real processes."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from devcluster.layout import REGION
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually

RESERVE = ("pool", "reservation", "create", "test", "--nodes", "agent-*", "--reason", "new fans")
DELETE = ("pool", "reservation", "delete", "test")


@pytest.fixture(autouse=True)
def _no_reservation_is_left(cluster: RealCluster) -> Iterator[None]:
    yield
    cluster.cli(*DELETE)


async def _cli(cluster: RealCluster, *arguments: str | Path, succeeds: bool = True) -> str:
    result = await asyncio.to_thread(cluster.cli, *arguments)
    assert (result.returncode == 0) is succeeds, result.stderr
    return " ".join((result.stdout + result.stderr).split())


async def _wait_for_reason(cluster: RealCluster, task: Task, text: str) -> None:
    async def is_explained() -> bool:
        return text in await _cli(cluster, "task", "explain", task.id)

    await eventually(is_explained, what=text)


async def test_maintenance_asks_interrupts_explains_and_ends(
    cluster: RealCluster, user: User
) -> None:
    task = await user.submit("sleep 600", attempts=1)
    await user.wait_running(task)
    question = await _cli(cluster, *RESERVE, succeeds=False)
    assert all(text in question for text in (task.id, "cannot save", "--yes"))
    await _cli(cluster, *RESERVE, "--yes")
    await _wait_for_reason(cluster, task, "are in maintenance until further notice (new fans)")
    listed = json.loads(await _cli(cluster, "pool", "reservation", "list", "-o", "json"))
    assert [each["nodes"] for each in listed["reservations"]] == [["agent-1", "agent-2"]]
    assert "new fans" in await _cli(cluster, "pool", "node", "list")

    await _cli(cluster, *DELETE)
    await user.wait_running(task)
    runs = (await user.client.get_task(str(task.name))).runs
    assert [run.outcome for run in runs] == [Outcome.PREEMPTED, None]


async def test_customer_runs_on_booked_nodes_while_nothing_is_lent(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    policy = tmp_path / "lending.yaml"
    lend = ("pool", "lend", policy, "--reason", "test")
    policy.write_text("lends: false")
    await _cli(cluster, *lend)
    try:
        task = await user.submit("true")
        await _wait_for_reason(cluster, task, "does not lend")
        await _cli(cluster, *RESERVE, "--project", user.client.project, "--for", "1h", "--yes")
        assert (await user.wait(task)).state is TaskState.SUCCEEDED
    finally:
        policy.write_text("lends: true")
        await _cli(cluster, *lend)


async def test_misspelled_holder_is_named_at_once_and_in_the_list(
    cluster: RealCluster, user: User
) -> None:
    project = user.client.project
    await user.wait(await user.submit("true"))
    holders = ("--project", project, "--project", f"{project}x", "--user", f"{project}/alcie")
    assert "--yes" in await _cli(cluster, *RESERVE, "--since", "+30d", *holders, succeeds=False)
    created = await _cli(cluster, *RESERVE, "--since", "+30d", "--yes", *holders)
    for text in (created, await _cli(cluster, "pool", "reservation", "list")):
        assert text.count("warning: test: the region has no recent run of") == 2
        assert f"of {project}x" in text
        assert f"of {project}/alcie" in text


async def test_context_with_a_project_and_a_region_can_cordon_that_region(
    cluster: RealCluster,
) -> None:
    try:
        assert "CORDONED" in await _cli(cluster, "region", "cordon", REGION, "--reason", "test")
    finally:
        await _cli(cluster, "region", "uncordon", REGION, "--reason", "test")
