"""A region is uninstalled only when the federation has all of its usage."""

import pytest

from tests.support.cluster import make_cluster
from tests.support.waiting import eventually_sync
from tools.environment import ROOT


@pytest.mark.heavy
def test_a_region_first_reports_its_usage() -> None:
    cluster = make_cluster(agents=1)
    uninstall = ("server", "uninstall", "--yes", "--config", cluster.layout.config("region"))

    def is_uninstalled() -> bool:
        cluster.start("region")
        assert "still running" in cluster.cli(*uninstall).stderr
        cluster.processes.stop("region")
        return cluster.cli(*uninstall).returncode == 0

    try:
        cluster.up()
        cluster.crash("federation")
        done = cluster.cli("pool", "submit-native", ROOT / "examples/no-op/task.yaml", "--wait")
        assert done.returncode == 0, done.stderr
        cluster.processes.stop("region")
        assert "The federation has not acknowledged" in cluster.cli(*uninstall).stderr

        cluster.start("federation")
        eventually_sync(is_uninstalled, 120, what="the region has sent its records")
        assert list(cluster.layout.process("region").rglob("log.key"))
    finally:
        cluster.end()
