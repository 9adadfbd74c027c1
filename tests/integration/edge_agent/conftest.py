"""Real agents with real supervisors, in this process or in one of their own, and a scripted region."""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

from tests.support.edge_agent_harness import Agent, Site, alive
from tests.support.pki import federation_pki


@pytest.fixture(name="alive")
def _alive() -> Callable[[int], bool]:
    return alive


@pytest.fixture
def root() -> Iterator[Path]:
    """Below pytest's own directories no other user may go."""
    directory = Path(tempfile.mkdtemp(prefix="agent-"))
    directory.chmod(0o711)
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture
async def site(root: Path, tmp_path: Path) -> AsyncIterator[Site]:
    """A region that serves."""
    site = Site(root, federation_pki(tmp_path, regions=["eu", "us"]))
    await site.region.up()
    yield site
    for agent in site.agents:
        await agent.down()
    for agent in site.agents:
        await asyncio.to_thread(agent.clean)
    await site.region.down()
    assert not site.region.errors


@pytest.fixture
async def agent(site: Site) -> Agent:
    """One agent that is attached."""
    agent = site.agent()
    await agent.up()
    await site.region.attached("n1")
    return agent
