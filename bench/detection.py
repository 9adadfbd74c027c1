"""How soon a loss is noticed: `python -m bench.detection [-o json]`.

Real processes with the default timing. An agent, then the scheduler, is killed (SIGKILL) or falls
silent (SIGSTOP); the figure is the longest time until its operator or a client reads that it is no
longer REACHABLE.
"""

import asyncio
import os
import signal
import time
from collections.abc import Awaitable, Callable

from bench.harness import Figure, Report, report
from bench.processes import federation, pids
from intertie.devcluster import configs
from intertie.devcluster.cluster import Cluster
from intertie.model.states import Reachability
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from tests.support.waiting import eventually

ROUNDS = 3
FAULTS = (("dead", signal.SIGKILL, 3), ("silent", signal.SIGSTOP, 15))
Seen = Callable[[], Awaitable[Reachability]]


class ByDefault(Cluster):
    """Without the short times of a development federation."""

    def _config(self, name: str) -> dict[str, configs.Table]:
        return super()._config(name) | {"timing": {}}


async def noticed_s(cluster: Cluster, name: str, fault: signal.Signals, seen: Seen) -> float:
    """Strike one process, and start it again afterwards."""

    async def is_reachable() -> bool:
        return await seen() is Reachability.REACHABLE

    await eventually(is_reachable)
    os.kill(pids(cluster)[name], fault)
    began = time.perf_counter()
    while await is_reachable():  # noqa: ASYNC110 - another process changes it
        await asyncio.sleep(0.02)
    took = time.perf_counter() - began
    cluster.kill(name)
    cluster.start(name)
    return took


async def measure(cluster: Cluster, out: Report) -> None:
    """Each fault, of a node and of a region."""
    config, region = cluster.layout.context_file, cluster.description.regions["region"].id
    async with (
        Client.from_context("dev", config=config) as client,
        PoolClient.from_context("dev", config=config) as pool,
    ):

        async def of_node() -> Reachability:
            nodes = [node async for node in pool.list_nodes()]
            return nodes[0].reachability if nodes else Reachability.UNKNOWN

        async def of_region() -> Reachability:
            return (await client.get_region(region)).reachability

        for what, name, seen in (("node", "agent-1", of_node), ("region", "region", of_region)):
            for how, fault, aim_s in FAULTS:
                times = [await noticed_s(cluster, name, fault, seen) for _ in range(ROUNDS)]
                out.add(Figure(f"{how}_{what}_s", max(times), "s", f"aim: {aim_s} s"))


def main() -> None:
    """Start a federation, measure, stop it."""
    out = report("detection", __doc__ or "")
    with federation(1, ByDefault) as cluster:
        asyncio.run(measure(cluster, out))


if __name__ == "__main__":
    main()
