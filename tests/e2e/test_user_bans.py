"""An operator bans one user, with the documented commands."""

import json
from pathlib import Path

import pytest

from intertie.model.states import Outcome
from intertie.sdk.pool import PoolClient
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually


@pytest.mark.heavy
async def test_a_banned_user_waits_until_the_ban_is_lifted(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    def operate(*arguments: str | Path) -> str:
        result = cluster.cli("pool", *arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    async def plan_shows_the_ban() -> bool:
        return "has banned" in str(await user.client.plan_task(user.spec("true")))

    task = await user.submit("sleep 600")
    await user.wait_running(task)
    assert task.principal in operate("run", "list")
    assert "not a pseudonym" in cluster.cli("pool", "ban", "ann", "--reason", "x").stderr
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        policy = await pool.get_lending_policy()
        try:
            operate("ban", task.principal, "--reason", "port scans")
            stopped = await user.wait_until(
                task, lambda t: t.wait is not None and "has banned" in t.wait.detail, "the ban"
            )
            assert stopped.runs[0].outcome is Outcome.RECLAIMED
            await eventually(plan_shows_the_ban)  # It arrives with the next summary.

            (tmp_path / "lending.yaml").write_text("notice: 2m")
            lent = operate("lend", tmp_path / "lending.yaml", "--reason", "x", "-o", "json")
            assert json.loads(lent)["banned_users"] == [task.principal]

            operate("ban", task.principal, "--lift", "--reason", "resolved")
            await user.wait_running(task)
        finally:
            await pool.set_lending_policy(policy, "the test is over")
