"""The example pipeline over a real S3 server: preprocess, sweep and evaluate."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.cluster import RealCluster
from tests.support.s3_server import S3Server

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(400)]

EXAMPLE = Path(__file__).parents[2] / "examples" / "pipeline"


def test_the_pipeline_fails_without_its_corpus_and_continues_once_it_is_there(
    new_cluster: Callable[[], RealCluster], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster()
    with S3Server(tmp_path / "s3") as s3:
        cluster.change("agent-1", "sandbox", allow_egress=[s3.address])
        cluster.up(cluster.agents)
        for name, value in s3.env.items():
            monkeypatch.setenv(name, value)
            assert cluster.cli("secret", "set", name, "--from-env").returncode == 0

        failed = cluster.cli("submit", EXAMPLE / "pipeline-s3.yaml", "--wait")
        assert failed.returncode == 10, failed.stderr
        assert "its upstream task preprocess failed" in failed.stderr

        lines = (EXAMPLE / "corpus.txt").read_bytes().splitlines(keepends=True)
        s3.put("corpus/1.txt", b"".join(lines[:10]))
        s3.put("corpus/more/2.txt", b"".join(lines[10:]))
        assert cluster.cli("task", "retry", "preprocess").returncode == 0
        done = cluster.cli("task", "wait", "preprocess", "sweep", "evaluate", timeout_s=240)
        assert done.returncode == 0, done.stderr
        report = json.loads(s3.get("results/report.json"))
    assert (report["models"], report["best"]["order"]) == (6, 3)
    assert report["test_loss"] < 3
