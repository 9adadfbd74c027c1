"""Fixtures for chaos tests; see `tests.support.chaos_cluster`."""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from devcluster.cluster import StoreChoice
from devcluster.plan import ClusterPlan
from tests.support.chaos.veth import VirtualNetwork
from tests.support.chaos_cluster import (
    DISK,
    INSTRUMENTED,
    ChaosCluster,
    ProxyMesh,
    cleanup_on_exit,
)
from tests.support.cluster import DEV_LEASES, RealCluster
from tests.support.disks.small import SmallDisk


@pytest.fixture(scope="module")
def make_chaos_cluster() -> Iterator[Callable[..., ChaosCluster]]:
    """Return a factory that starts a cluster from a plan, a store and per-process settings."""
    with contextlib.ExitStack() as stack:

        def make(plan: ClusterPlan, store: StoreChoice, changes: dict[str, Any]) -> ChaosCluster:
            # Unix socket paths must be short.
            root = Path(tempfile.mkdtemp(prefix="itc-", dir="/tmp"))
            stack.enter_context(cleanup_on_exit(root))
            stack.callback(shutil.rmtree, root, ignore_errors=True)
            root.chmod(0o711)
            cluster, history = RealCluster(root / "dev"), root / "history"
            stack.callback(cluster.end)
            history.mkdir()
            chaos_cluster = ChaosCluster(cluster, history, ProxyMesh(cluster))
            cluster.changes = changes
            cluster.leases = DEV_LEASES
            paths = [str(INSTRUMENTED), os.environ.get("PYTHONPATH", "")]
            cluster.processes.environment = {
                "INTERTIE_HISTORY": str(history),
                "PYTHONPATH": os.pathsep.join(filter(None, paths)),
            }
            for region in plan.region:
                disk = SmallDisk.mount(root / f"disk-{region.id}", DISK)
                if disk is not None:
                    stack.callback(disk.unmount)
                    chaos_cluster.disks[region.id] = disk
                    cluster.change(region.id, "", store=f"sqlite:///{disk.path / 'store.sqlite'}")
            cluster.describe(plan=plan, store=store)
            chaos_cluster.proxy.start()
            for name, described in cluster.description.regions.items():
                network = VirtualNetwork.create(list(described.uplinks.values()))
                if network is not None:
                    stack.callback(network.close)
                    chaos_cluster.networks[name] = network
            cluster.rewire = chaos_cluster.reroute
            cluster.up()
            return chaos_cluster

        yield make
