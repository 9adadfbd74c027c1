"""A new region joins the running federation after an administrator approves it."""

import asyncio

from intertie.sdk.contexts import load_contexts
from intertie.sdk.membership.admin import AdminClient
from tests.e2e.tour.context import WEST, Tour


async def join(tour: Tour) -> None:
    """Request to join, approve the request, then start the region and enroll its nodes."""
    cluster = tour.cluster
    joined = await asyncio.to_thread(cluster.join_region, WEST)
    assert not joined, "a token alone does not admit a region"
    await _requested(tour)
    await asyncio.to_thread(cluster.approve_region, WEST, "contract 7")
    joined = await asyncio.to_thread(cluster.join_region, WEST)
    assert joined, "after approval, the federation signed the region's CA certificate"
    await asyncio.to_thread(cluster.start_region, WEST)


async def _requested(tour: Tour) -> None:
    contexts = load_contexts(tour.cluster.layout.context_file)
    async with AdminClient(contexts.get("dev-admin").federation()) as admin:
        pending = [join async for join in admin.list_joins() if join.region == WEST]
    assert len(pending) == 1
