"""Chapter: a region joins while the others work, and works once the administrator let it in."""

import asyncio

from examples.demo.scene import WEST, Scene
from intertie.sdk.contexts import load_contexts
from intertie.sdk.membership.admin import AdminClient


async def join(scene: Scene) -> None:
    """Ask by a token, be listed, be approved, start, let the nodes enrol."""
    tell, cluster = scene.tell, scene.cluster
    tell.heading(f"A region joins: {WEST} asks by a token, the administrator lets it in")
    tell.command(f"intertie dev join {WEST}")
    is_in = await asyncio.to_thread(cluster.join_region, WEST)
    tell.check(not is_in, "a token alone lets no region in")
    await _requested(scene)
    tell.command(f"intertie region approve {WEST} --reason ...")
    await asyncio.to_thread(cluster.approve_region, WEST, "contract 7")
    is_in = await asyncio.to_thread(cluster.join_region, WEST)
    tell.check(is_in, "approved: the federation certified its CA")
    await asyncio.to_thread(cluster.start_region, WEST)
    nodes = ", ".join(cluster.description.regions[WEST].agents)
    tell.fact(f"{WEST} runs; {nodes} got their certificates from it")


async def _requested(scene: Scene) -> None:
    contexts = load_contexts(scene.cluster.layout.context_file)
    async with AdminClient(contexts.get("dev-admin").federation()) as admin:
        asking = [join async for join in admin.list_joins() if join.region == WEST]
    scene.tell.check(len(asking) == 1, f"{WEST} is among those who ask to join")
