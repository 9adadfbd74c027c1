"""Wait until a development federation can run tasks.

A process is healthy as soon as it serves, even if it cannot connect to its peer. `dev up`, the
demo and the tests all use this definition of ready.
"""

from tenacity import Retrying, retry_if_exception_type, stop_after_delay, wait_fixed

from devcluster.admin import ADMIN, run_blocking
from devcluster.cluster import Cluster
from intertie.base.timeouts import scaled
from intertie.errors import IntertieError
from intertie.model.pool import Summary
from intertie.model.states import Reachability, RegionState
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient

TIMEOUT_S = scaled(60.0)


def wait_ready(cluster: Cluster, timeout_s: float = TIMEOUT_S) -> None:
    """Wait until all processes run and are connected, and the router knows of the nodes.

    Raises:
        IntertieError: UNREACHABLE with the name and last log lines of a process that is not.
    """
    retrying = Retrying(
        retry=retry_if_exception_type(IntertieError),
        stop=stop_after_delay(timeout_s),
        wait=wait_fixed(scaled(0.1)),
        reraise=True,
    )
    retrying(lambda: run_blocking(_check(cluster)))


async def _check(cluster: Cluster) -> None:
    config, description = cluster.layout.context_file, cluster.description
    for name in cluster.names:
        if name not in cluster.processes.alive():
            raise cluster.processes.startup_error(name, "has exited")
    async with Client.from_context(ADMIN, config=config) as client:
        members = {region.id: region async for region in client.list_regions()}
    for name, region in description.present.items():
        member = members.get(region.id)
        if member is not None and member.state in (RegionState.LEFT, RegionState.REMOVED):
            continue
        if member is None or member.reachability is not Reachability.REACHABLE:
            raise cluster.processes.timeout_error(name, "did not connect to the federation")
        context = name if description.is_delayed else ADMIN
        async with PoolClient.from_context(context, config=config) as pool:
            nodes = {node.id: node async for node in pool.list_nodes()}
        for agent in region.agents:
            if agent not in nodes or nodes[agent].reachability is not Reachability.REACHABLE:
                raise cluster.processes.timeout_error(agent, "did not connect to its region")
        # The summary follows a node's arrival with a delay, and omits nodes that take no work.
        usable = sum(nodes[agent].quarantine is None for agent in region.agents)
        if member.summary is None or _count_nodes(member.summary) < usable:
            raise cluster.processes.timeout_error(name, "did not report all of its nodes")


def _count_nodes(summary: Summary) -> int:
    return sum(each.nodes - each.startable for each in summary.classes if not each.is_secondary)
