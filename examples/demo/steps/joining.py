"""Step: a new region joins the running federation after an administrator approves it."""

import asyncio

from examples.demo.context import WEST, Demo
from intertie.sdk.contexts import load_contexts
from intertie.sdk.membership.admin import AdminClient


async def join(demo: Demo) -> None:
    """Request to join, approve the request, then start the region and enroll its nodes."""
    reporter, cluster = demo.reporter, demo.cluster
    reporter.heading(f"Joining: {WEST} presents a token and the administrator approves it")
    reporter.command(f"intertie dev join {WEST}")
    joined = await asyncio.to_thread(cluster.join_region, WEST)
    reporter.check(not joined, "a token alone does not admit a region")
    await _requested(demo)
    reporter.command(f"intertie region approve {WEST} --reason ...")
    await asyncio.to_thread(cluster.approve_region, WEST, "contract 7")
    joined = await asyncio.to_thread(cluster.join_region, WEST)
    reporter.check(joined, "after approval, the federation signed the region's CA certificate")
    await asyncio.to_thread(cluster.start_region, WEST)
    nodes = ", ".join(cluster.description.regions[WEST].agents)
    reporter.info(f"{WEST} is running and has issued certificates to {nodes}")


async def _requested(demo: Demo) -> None:
    contexts = load_contexts(demo.cluster.layout.context_file)
    async with AdminClient(contexts.get("dev-admin").federation()) as admin:
        pending = [join async for join in admin.list_joins() if join.region == WEST]
    demo.reporter.check(len(pending) == 1, f"{WEST} is listed in the pending join requests")
