"""The scale benchmark works at a small size: its peers connect, run tasks and survive a restart."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(300)]


def test_light_peers_survive_a_restart_of_their_server() -> None:
    sizes = ("--regions", "4", "--agents", "8", "--watch", "3s", "--tasks", "0")
    result = subprocess.run(
        [sys.executable, "-m", "bench.scale", *sizes, "-o", "json"],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    figures = {
        line["metric"]: line["value"] for line in map(json.loads, result.stdout.splitlines())
    }
    for kind in ("regions", "agents"):
        assert figures[f"{kind}.false_losses"] == figures[f"{kind}.failed_tasks"] == 0
        assert figures[f"{kind}.recovery_s"] >= figures[f"{kind}.restart_s"] > 0
