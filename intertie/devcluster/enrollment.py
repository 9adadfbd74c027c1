"""What the administrator of a development federation does when it is set up.

Calls to the running federation, made from synchronous code. Must not start processes.
"""

import asyncio
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

from intertie.devcluster.layout import Layout
from intertie.residency import Policy
from intertie.sdk.contexts import load_contexts
from intertie.sdk.policy.client import PolicyClient

ADMIN = "dev-admin"
REASON = "intertie dev up"

T = TypeVar("T")


def finished(work: Coroutine[Any, Any, T]) -> T:
    """The result of asynchronous work, also where an event loop runs already."""
    with ThreadPoolExecutor(1, "dev-office") as pool:
        return pool.submit(asyncio.run, work).result()


async def set_first_policy(layout: Layout, policy: Policy) -> bool:
    """Make a policy hold where none was ever set; what somebody set since stays."""
    federation = load_contexts(layout.context_file).get(ADMIN).federation()
    async with PolicyClient(federation) as client:
        standing = await client.get()
        if standing.revision > 0:
            return False
        await client.set(policy, etag=standing.etag, reason=REASON)
        return True
