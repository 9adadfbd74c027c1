"""`intertie project` and priority entitlements, on real processes."""

import json
from pathlib import Path

from tests.support.cluster import RealCluster

URGENT = "priority: guaranteed\nrun: {command: ['true']}\nresources: {cpu: 0.1, memory: 64MiB}\n"


def test_administrator_controls_the_entitlement(cluster: RealCluster, tmp_path: Path) -> None:
    task = tmp_path / "task.yaml"
    task.write_text(URGENT)
    update = ("project", "update", "demo", "--max-priority")
    admin = ("--context", "dev-admin")

    assert cluster.cli(*admin, *update, "normal").returncode == 0
    try:
        refused = cluster.cli("submit", str(task))
        assert "is not entitled to guaranteed" in refused.stderr
        assert "may not call" in cluster.cli(*update, "guaranteed").stderr
    finally:
        assert cluster.cli(*admin, *update, "guaranteed").returncode == 0
    assert cluster.cli("submit", str(task), "--wait").returncode == 0

    assert cluster.cli(*admin, "project", "create", "speech", "--weight", "3").returncode == 0
    visible = json.loads(cluster.cli("project", "list", "-o", "json").stdout)["projects"]
    assert [project["id"] for project in visible] == ["demo"]
    assert "speech" in cluster.cli(*admin, "project", "list").stdout
