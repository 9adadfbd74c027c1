"""The CLI reports the true state of a real federation, and rejects mistyped names."""

from pathlib import Path

import pytest

from intertie.model.spec import Estimate
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually_sync


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("--context dev-billing bill statement --payer dmeo", "unknown payer 'dmeo'"),
        ("--context dev-admin task list --project dmeo", "unknown project 'dmeo'"),
        ("task list --filter region=suzhou-cor", "the nearest is suzhou-core"),
        ("bill statement --since 2026-02-01 --until 2026-01-01", "is not before --until"),
    ],
)
def test_a_mistyped_query_is_an_error(cluster: RealCluster, command: str, message: str) -> None:
    done = cluster.cli(*command.split())
    assert done.returncode != 0
    assert message in done.stderr


@pytest.mark.usefixtures("user")
async def test_validation_reports_a_task_that_cannot_run(
    cluster: RealCluster, tmp_path: Path
) -> None:
    file = tmp_path / "task.yaml"
    file.write_text("run: {command: [id], workdir: .}\ngang: {nodes: 3}\nplacement: {never: [x1]}")

    def warns() -> bool:
        stderr = cluster.cli("submit", file, "--validate-only").stderr
        assert "placement.never: unknown region 'x1'" in stderr
        return "needs 3 nodes, suzhou-core has 2" in stderr

    eventually_sync(warns, what="a summary with both nodes")
    assert cluster.cli("submit", file, "--validate-only", "--fail-if-unmatched").returncode != 0


async def test_a_task_past_its_estimate_is_overdue_and_a_cancelled_one_is_stopping(
    cluster: RealCluster, user: User
) -> None:
    task = await user.submit("sleep 600", estimate=Estimate(duration=1))
    await user.wait_running(task)
    assert "overdue by" in cluster.cli("task", "explain", task.id).stdout
    assert "STOPPING: stopping run 1" in cluster.cli("task", "cancel", task.id).stdout


@pytest.mark.heavy
@pytest.mark.short_leases
@pytest.mark.alone
async def test_node_list_shows_how_long_a_node_is_unreachable(
    cluster: RealCluster, user: User
) -> None:
    run = await user.wait_running(await user.submit("sleep 600"))
    try:
        cluster.crash(run.node)
        eventually_sync(lambda: "unreachable for " in cluster.cli("pool", "node", "list").stdout)
        cluster.crash("region")
        cluster.start("region")
        eventually_sync(lambda: "unreachable since " in cluster.cli("pool", "node", "list").stdout)
    finally:
        cluster.heal()
