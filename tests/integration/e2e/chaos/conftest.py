"""A town to break: replicas over one PostgreSQL and etcd, regions, agents, a proxy on every link.

Its processes write their commits down, and their wall clocks can be shifted (`../watched`). Where
this machine lets us, each region has a real network to the replicas, on which packets are lost.
"""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from intertie.devcluster.cluster import Store
from intertie.devcluster.plan import Plan
from tests.support.chaos.veth import Ether
from tests.support.disks.small import SmallDisk
from tests.support.e2e_chaos_harness import (
    DISK,
    WATCHED,
    Town,
    Wires,
    ended_with_us,
)


@pytest.fixture(scope="module")
def make_town(make_federation: Callable[[Path], Any]) -> Iterator[Callable[..., Town]]:
    """Builds a town from a plan, a store and settings by process; nothing of it outlives us."""
    with contextlib.ExitStack() as stack:

        def make(plan: Plan, store: Store, changes: dict[str, Any]) -> Town:
            root = Path(tempfile.mkdtemp(prefix="itc-", dir="/tmp"))  # short, for sockets
            stack.enter_context(ended_with_us(root))
            stack.callback(shutil.rmtree, root, ignore_errors=True)
            root.chmod(0o711)
            cluster, history = make_federation(root / "dev"), root / "history"
            stack.callback(cluster.end)
            history.mkdir()
            town = Town(cluster, history, Wires(cluster))
            cluster.changes = changes
            paths = [str(WATCHED), os.environ.get("PYTHONPATH", "")]
            cluster.processes.environment = {
                "INTERTIE_HISTORY": str(history),
                "PYTHONPATH": os.pathsep.join(filter(None, paths)),
            }
            for region in plan.region:
                disk = SmallDisk.mount(root / f"disk-{region.id}", DISK)
                if disk is not None:
                    stack.callback(disk.unmount)
                    town.disks[region.id] = disk
                    cluster.change(region.id, "", store=f"sqlite:///{disk.path / 'store.sqlite'}")
            cluster.describe(plan=plan, store=store)
            town.wires.lay()
            for name, region in cluster.description.regions.items():
                ether = Ether.lay(list(region.uplinks.values()))
                if ether is not None:
                    stack.callback(ether.end)
                    town.ethers[name] = ether
            cluster.rewire = town.lead
            cluster.up()
            return town

        yield make
