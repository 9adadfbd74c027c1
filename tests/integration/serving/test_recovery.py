"""The proxies of gateways and nodes recover from faults without an operator."""

import os
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from serverlib.haproxy.process import CONFIG
from tests.support import serving
from tests.support.serving import Site
from tests.support.waiting import eventually


@pytest.fixture
async def edge(tmp_path: Path) -> AsyncIterator[Site]:
    async with serving.campus(tmp_path) as campus:
        await campus.edge.load()
        await campus.edge.add_replica()
        yield campus.edge


async def test_a_node_reloads_also_after_an_invalid_configuration(edge: Site) -> None:
    with pytest.raises(OSError, match="unknown keyword"):
        await edge.node.load({CONFIG: "invalid\n"})
    assert (await edge.client().get("/")).status_code == 200

    for _ in range(3):  # Each renewal of the node's certificate causes a reload.
        before = await edge.node.workers()
        await edge.load_node()
        assert (await edge.node.workers())[0] not in before
    assert (await edge.client().get("/")).status_code == 200


@pytest.mark.heavy
@pytest.mark.parametrize("name", ["master.sock", "internal.sock"])
async def test_a_deleted_socket_is_replaced(edge: Site, tmp_path: Path, name: str) -> None:
    (tmp_path / "edge/gateway" / name).unlink()
    await edge.load(must_reload=False)
    await edge.sync()
    assert (await edge.client().get("/")).status_code == 200


@pytest.mark.heavy
async def test_a_dead_worker_is_replaced_while_an_old_one_is_finishing(edge: Site) -> None:
    async with edge.client().stream("GET", "/until-closed"):
        await edge.load()
        await edge.sync()
        worker = (await edge.gateway.workers())[0]
        os.kill(worker, signal.SIGTERM)
        await eventually(lambda: not Path(f"/proc/{worker}").exists())
        assert not edge.gateway.is_running
        await edge.load(must_reload=False)
    assert (await edge.client().get("/")).status_code == 200


@pytest.mark.heavy
@pytest.mark.parametrize("target", ["/dev/full", "/dev/null"], ids=["full disk", "invalid file"])
async def test_a_failed_reload_is_retried_and_delays_no_revocation(
    edge: Site, tmp_path: Path, target: str
) -> None:
    before = await edge.gateway.workers()
    identity = tmp_path / "edge/gateway/identity.pem"
    identity.unlink()
    identity.symlink_to(target)
    await edge.load()
    assert (await edge.client().get("/")).status_code == 200
    await edge.load(key_sha256s=())
    assert (await edge.client().get("/")).status_code == 401
    assert await edge.gateway.workers() == before

    identity.unlink()
    await edge.load(must_reload=False)
    assert (await edge.gateway.workers())[0] not in before
