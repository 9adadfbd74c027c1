"""`intertie project` and priority entitlements, on real processes."""

import json
import random
from pathlib import Path
from typing import Any

import pytest

from intertie.model.states import TaskState
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually_sync

URGENT = "priority: guaranteed\nrun: {command: ['true']}\nresources: {cpu: 0.1, memory: 64MiB}\n"


@pytest.mark.heavy
def test_administrator_controls_the_entitlement(cluster: RealCluster, tmp_path: Path) -> None:
    task = tmp_path / "task.yaml"
    task.write_text(URGENT)
    update = ("project", "update", "demo", "--max-priority")
    admin = ("--context", "dev-admin")

    assert cluster.cli(*admin, *update, "normal").returncode == 0
    try:
        refused = cluster.cli("submit", str(task))
        assert "is not entitled to guaranteed" in refused.stderr
        assert "may not change" in cluster.cli(*update, "guaranteed").stderr
    finally:
        assert cluster.cli(*admin, *update, "guaranteed").returncode == 0
    assert cluster.cli("submit", str(task), "--wait").returncode == 0

    assert cluster.cli(*admin, "project", "create", "speech", "--weight", "3").returncode == 0
    visible = json.loads(cluster.cli("project", "list", "-o", "json").stdout)["projects"]
    assert [project["id"] for project in visible] == ["demo"]
    assert "speech" in cluster.cli(*admin, "project", "list").stdout


async def test_a_prepaid_project_waits_for_money_and_its_balance_matches_its_bill(
    cluster: RealCluster, user: User
) -> None:
    def admin(*arguments: str) -> Any:
        result = cluster.cli("--context", "dev-admin", *arguments, "-o", "json")
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    admin("bill", "account", "create", "acme", "--name", "Acme Ltd")
    admin("bill", "account", "add-package", "acme", "0.000001 EUR", "--id", "first")
    admin("project", "update", "demo", "--payer", "acme", "--monthly-budget", "900 EUR")
    try:
        task = await user.submit("true")
        await user.wait_until(task, lambda t: bool(t.wait and "acme has" in t.wait.detail), "wait")
        admin("bill", "account", "add-package", "acme", "1 EUR", "--expires", "30d")
        assert (await user.wait(task)).state is TaskState.SUCCEEDED
    finally:
        admin("project", "update", "demo", "--payer", "demo", "--monthly-budget", "none")

    def settled() -> Any:
        status = admin("bill", "account", "show", "acme")
        return status if status["reserved"] == {"EUR": "0"} else None

    used_nanos = 1_000_001_000 - int(eventually_sync(settled, what="rating")["balances"]["EUR"])
    total = admin("bill", "statement", "--payer", "acme")["statement"]["totals"][0]["amount"]
    assert used_nanos > 0
    assert abs(used_nanos - int(total["nanos"])) <= 501, "a statement rounds to 1e-6"
    assert "may read only" in cluster.cli("bill", "account", "show", "acme").stderr


@pytest.mark.heavy
def test_uploads_are_refused_at_the_quota(cluster: RealCluster, tmp_path: Path) -> None:
    (tmp_path / "data").write_bytes(random.Random(0).randbytes(2 << 20))
    task = tmp_path / "task.yaml"
    task.write_text("run: {command: ['true'], workdir: .}\nresources: {cpu: 0.1, memory: 64MiB}\n")
    update = ("--context", "dev-admin", "project", "update", "demo", "--max-stored-bytes")
    assert cluster.cli(*update, "1MiB").returncode == 0
    try:
        assert "--max-stored-bytes" in cluster.cli("submit", task).stderr
    finally:
        assert cluster.cli(*update, "default").returncode == 0
    assert cluster.cli("submit", task, "--wait").returncode == 0
    project = json.loads(cluster.cli("project", "show", "demo", "-o", "json").stdout)
    assert int(project["quota_usage"]["stored_bytes"]) >= 2 << 20
