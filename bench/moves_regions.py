"""Two regions with one simulated GPU each and production timing, for `moves.py`. Needs root."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from bench.staging_inputs import SHARDS, WEIGHT_BYTES
from bench.staging_site import distant_bucket
from bench.staging_software import publish_packages
from devcluster.plan import ClusterPlan
from intertie.formats.specfile import spec_from_dict
from intertie.model.spec import TaskSpec
from intertie.sdk.pool import PoolClient
from tests.support.cluster import RealCluster, Tables, make_cluster
from tests.support.registry import package_index
from tests.support.waiting import eventually_sync

REGIONS = ("east", "west")
_MAX_METADATA_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class TwoRegions:
    """The federation, and a task with the environment and weights of `staging.py`."""

    cluster: RealCluster
    spec: TaskSpec

    def pool(self, region: str) -> PoolClient:
        """Return a client of the region's owner."""
        return PoolClient.from_context(region, config=self.cluster.layout.context_file)

    def empty_caches(self, region: str) -> None:
        """Delete the caches of an idle region's node, and the region's inputs and checkpoints."""
        (node,) = self.cluster.description.regions[region].agents
        self.cluster.kill(node)
        eventually_sync(lambda: not self.cluster.supervisors(node))
        for name in ("cache", "trees"):
            shutil.rmtree(self.cluster.layout.process(node) / name)
        for blob in self.cluster.layout.process(region).glob("blobs/projects/*/??/*"):
            if blob.stat().st_size > _MAX_METADATA_BYTES:
                blob.unlink()
        self.cluster.up()


def other(region: str) -> str:
    """Return the other region."""
    return REGIONS[1 - REGIONS.index(region)]


@contextmanager
def two_regions(scale: float, *, is_bare: bool) -> Iterator[TwoRegions]:
    """Start the federation.

    A `scale` below 1 shrinks the weights, and uses SymPy for PyTorch. A bare task has neither.
    """
    with distant_bucket() as bucket, package_index(bucket.directory) as index_url:
        run: dict[str, object] = {"command": ["date", "+%s.%N"]}
        fields: dict[str, object] = {
            "run": run,
            "resources": {"accelerators": "H100:1", "cpu": 2, "memory": "4GiB", "disk": "6GiB"},
            "tolerance": {"interruptible": True},
        }
        if not is_bare:
            publish_packages(bucket.directory)
            for number in range(SHARDS):
                bucket.put_all(
                    {f"weights/{number}": os.urandom(int(WEIGHT_BYTES * scale / SHARDS))}
                )
            run |= {"python": ["torch" if scale >= 1 else "sympy"], "env": bucket.s3.env}
            run["public_env"] = list(bucket.s3.env)
            fields["model_weights"] = [{"name": "base", "uri": bucket.s3.uri("weights/")}]
        cluster = make_cluster()
        try:
            _start(cluster, index_url)
            yield TwoRegions(cluster, spec_from_dict(fields))
        finally:
            cluster.end()


def _start(cluster: RealCluster, index_url: str) -> None:
    def with_default_timing(_: str, tables: Tables) -> Tables:
        return tables | {"timing": {}}

    site = {"jurisdiction": "DE", "coordinates": (50.11, 8.68), "agents": 1}
    plan = {"federation": REGIONS[0], "region": [site | {"id": name} for name in REGIONS]}
    cluster.describe(plan=ClusterPlan.model_validate(plan))
    cluster.simulate_gpus("H100:1")
    cluster.rewire = with_default_timing
    for node in cluster.description.agents:
        # As on a GPU server, a task leaves CPUs and memory free.
        cluster.change(node, "capacity", cpu="8", memory="12GiB", disk="20GiB")
        cluster.change(node, "sandbox", veth=True, allow_egress=[index_url.removeprefix("http://")])
        cluster.change(node, "network", mirrors={"packages": index_url})
    cluster.up()
