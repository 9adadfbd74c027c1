"""A federation whose nodes can reach a test registry and a wheel directory."""

import contextlib
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from devcluster import configs, sandbox
from devcluster.plan import read_plan
from intertie.model.lending import Quantity
from intertie.sdk.pool import PoolClient
from tests.support.cluster import RealCluster, Tables, make_cluster
from tests.support.registry import Registry, running_registry

Settings = Mapping[str, configs.Table]

_REGION = """
[[region]]
id = "{id}"
jurisdiction = "DE"
place = "Frankfurt"
coordinates = [50.11, 8.68]
agents = {agents}
"""


@dataclass(frozen=True)
class SoftwareCluster:
    """The federation, and the sources of its software."""

    cluster: RealCluster
    registry: Registry
    private_registry: Registry
    wheels: Path

    def agents(self, region: str) -> list[str]:
        """Return the process names of a region's agents."""
        regions = self.cluster.description.regions.values()
        return [name for each in regions if each.id == region for name in each.agents]

    @contextlib.asynccontextmanager
    async def reclaimed(self, region: str) -> AsyncIterator[None]:
        """Let the owner of a region take back all of its CPUs for the duration of the context."""
        async with PoolClient.from_context(region, config=self.cluster.layout.context_file) as pool:
            cpu = sum([node.capability.cpu async for node in pool.list_nodes() if node.capability])
            reclaim = await pool.create_reclaim(Quantity(cpu=cpu), "a test", deadline_ms=60_000)
            try:
                yield
            finally:
                await pool.cancel_reclaim(reclaim.name)


@contextlib.contextmanager
def software_cluster(
    regions: Mapping[str, int],
    settings: Settings | None = None,
    by_region: Mapping[str, Settings] | None = None,
) -> Iterator[SoftwareCluster]:
    """Run regions with the given numbers of agents. `settings` are added to each agent's tables.

    The nodes have no package index unless `settings` names one.
    """
    cluster = make_cluster()
    cluster.changes = {}
    root = cluster.layout.root
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.end)
        registries: Sequence[Registry] = [
            stack.enter_context(running_registry(root / name, private=name == "private"))
            for name in ("public", "private")
        ]
        addresses = [registry.address for registry in registries]
        wheels = root / "wheels"
        wheels.mkdir()
        added: Tables = {
            "sandbox": sandbox.settings(addresses, ()),
            "network": {"mirrors": {"packages": "none"}},
            "python": {"wheel_dir": str(wheels)},
        }

        site = SoftwareCluster(cluster, registries[0], registries[1], wheels)

        def configure(name: str, tables: Tables) -> Tables:
            for region in regions:
                if name in site.agents(region):
                    for changes in (added, settings or {}, (by_region or {}).get(region, {})):
                        for table, values in changes.items():
                            tables[table] = {**tables.get(table, {}), **values}
            return tables

        cluster.rewire = configure
        plan = root / "regions.toml"
        described = (_REGION.format(id=name, agents=count) for name, count in regions.items())
        plan.write_text(f'federation = "{next(iter(regions))}"\n{"".join(described)}')
        cluster.up(plan=read_plan(plan))
        yield site
