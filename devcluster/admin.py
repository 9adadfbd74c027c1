"""Administrator calls to a running development cluster, made from synchronous code."""

import asyncio
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

from devcluster.identities import issue_user
from devcluster.layout import PROJECT, Layout
from intertie.model.project import ProjectSettings
from intertie.model.spec import Priority
from intertie.rules.residency import Policy
from intertie.sdk.contexts import load_contexts
from intertie.sdk.policy.client import PolicyClient
from intertie.sdk.projects import ProjectClient

ADMIN = "dev-admin"
REASON = "intertie dev up"


def run_blocking[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine in a separate thread, so that this also works inside an event loop."""
    with ThreadPoolExecutor(1, "dev-admin") as pool:
        return pool.submit(asyncio.run, coroutine).result()


async def create_project(layout: Layout) -> None:
    """Create the development project, entitled to every priority class, unless it exists."""
    federation = load_contexts(layout.context_file).get(ADMIN).federation()
    async with ProjectClient(federation) as client:
        if PROJECT not in [project.id async for project in client.list()]:
            settings = ProjectSettings(max_priority=Priority.GUARANTEED)
            await client.set(PROJECT, settings, create=True, reason=REASON)


async def add_project(layout: Layout, project: str) -> None:
    """Create another project, and a context of that name for one user. Raises ALREADY_EXISTS."""
    contexts = load_contexts(layout.context_file)
    async with ProjectClient(contexts.get(ADMIN).federation()) as client:
        await client.set(project, ProjectSettings(), create=True, reason=REASON)
    identity = issue_user(layout, project)
    context = replace(contexts.get("dev"), name=project, project=project, identity=str(identity))
    replace(contexts, by_name={**contexts.by_name, project: context}).save()


async def set_initial_policy(layout: Layout, policy: Policy) -> bool:
    """Set the residency policy unless one has ever been set. Return whether it was set."""
    federation = load_contexts(layout.context_file).get(ADMIN).federation()
    async with PolicyClient(federation) as client:
        current = await client.get()
        if current.revision > 0:
            return False
        await client.set(policy, etag=current.etag, reason=REASON)
        return True
