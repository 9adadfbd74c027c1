"""Fixtures that run real agents and supervisors against a scripted region."""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from edge_agent.selftest.checks import check_node
from edge_agent.selftest.result import Support
from tests.support.edge_agent_harness import Agent, Site
from tests.support.pki import federation_pki


@pytest.fixture
def root() -> Iterator[Path]:
    """A directory that the users of tasks can traverse, unlike pytest's `tmp_path`."""
    directory = Path(tempfile.mkdtemp(prefix="agent-"))
    directory.chmod(0o711)
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture
async def site(root: Path, tmp_path: Path) -> AsyncIterator[Site]:
    """A running scripted region. Its agents are stopped after the test."""
    site = Site(root, federation_pki(tmp_path, regions=["eu", "us"]))
    await site.region.up()
    yield site
    for agent in site.agents:
        await agent.down()
    for agent in site.agents:
        await asyncio.to_thread(agent.clean)
    site.user_ids.release()
    await site.region.down()
    assert not site.region.errors


@pytest.fixture(scope="module")
def check_node_once() -> Callable[..., Awaitable[Support]]:
    """Run the real self-test once, and give its result to all agents with default settings."""
    results: list[Support] = []

    async def check(*arguments: Any) -> Support:
        if not results:
            results.append(await check_node(*arguments))
        return results[0]

    return check


@pytest.fixture
async def agent(site: Site, check_node_once: Callable[..., Awaitable[Support]]) -> Agent:
    """An agent that is connected to the region."""
    agent = site.agent()
    with mock.patch("edge_agent.assembly.node.check_node", check_node_once):
        await agent.up()
    await site.region.attached("n1")
    return agent
