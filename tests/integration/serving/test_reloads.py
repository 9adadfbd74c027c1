"""What a change of the gateway's configuration does to streams and to open connections."""

import asyncio
from collections.abc import AsyncIterator
from hashlib import sha256
from pathlib import Path

import pytest

from intertie.base.interfaces import NS_PER_S
from intertie.base.values import changed
from regional.adapters.serving import pools, workers
from serverlib.haproxy.process import Stat
from tests.support import serving
from tests.support.pki import TRUST_DOMAIN
from tests.support.serving import ROUTE, Campus, Site
from tests.support.waiting import eventually


@pytest.fixture
async def campus(tmp_path: Path) -> AsyncIterator[Campus]:
    async with serving.campus(tmp_path) as campus:
        yield campus


async def test_keys_limits_and_bans_change_without_a_reload(campus: Campus) -> None:
    edge = campus.edge
    await edge.load(models=("m",))
    before = await edge.gateway.workers()
    ann = campus.pki.identity("project/vision/ann")
    clients = [edge.client(), edge.client("itk_new"), edge.client("", ann.path)]

    async def statuses() -> list[int]:
        url = f"https://{edge.address}/vision/v1/models/m"
        return [(await client.get(url)).status_code for client in clients]

    assert await statuses() == [200, 401, 200]
    new = sha256(b"itk_new").hexdigest()
    await edge.load(must_reload=False, key_sha256s=(new,), key_limits={new: 1})
    assert await statuses() == [401, 200, 200]
    edge.banned_serials = frozenset({ann.current.identity.serial})
    await edge.load(must_reload=False)
    assert await statuses() == [401, 429, 403]
    assert await edge.gateway.workers() == before


@pytest.mark.heavy
async def test_a_stream_outlasts_any_number_of_reloads(
    campus: Campus, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(workers, "MAX_OLD_WORKERS", 4)
    edge = campus.edge
    await edge.load()
    replica = await edge.add_replica()
    held = asyncio.create_task(edge.client().get("/hold"))
    await eventually(lambda: replica.paths)

    async def is_within_limit() -> bool:
        return len({row.worker for row in await edge.sync()}) <= 5

    for _ in range(56):
        await edge.load()
        await edge.client("").get("/")  # Its idle connection keeps the worker alive.
        await eventually(is_within_limit)

    replica.release.set()
    assert (await held).status_code == 200


def test_the_project_that_keeps_the_most_workers_alive_loses_one() -> None:
    projects = {1: {"quiet", "noisy"}, 2: {"quiet"}, 3: {"noisy"}, 4: {"noisy"}}
    assert workers.surplus_worker(projects) == 3
    assert workers.surplus_worker(projects | {5: set()}) == 5


@pytest.mark.heavy
async def test_busy_old_workers_delay_a_reload_but_not_a_revocation(
    campus: Campus, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(workers, "MAX_OLD_WORKERS", 2)
    edge = campus.edge
    await edge.load()
    await edge.add_replica()
    async with edge.client().stream("GET", "/until-closed"):
        await edge.load()
        await eventually(lambda: any("stopped" in line for line in edge.lines))
        await edge.sync()
        edge.other_routes = (changed(ROUTE, project="speech"),)
        assert await edge.load(must_reload=False, key_sha256s=()) != edge.workers.loaded
        assert (await edge.client().get("/")).status_code == 401
        edge.now_ns += workers.RELOAD_INTERVAL_NS
        assert await edge.load(must_reload=False) == edge.workers.loaded

        edge.other_routes = ()
        edge.banned_ids = frozenset({f"spiffe://near.{TRUST_DOMAIN}/scheduler"})
        assert await edge.load(must_reload=False) == edge.workers.loaded


def test_many_replicas_do_not_shrink_the_pool_of_a_peer() -> None:
    peer = Stat("vision.inspect:queue1", "queue", "UP", 0, 0, 0, 0, True, "", 1, 0, 0)
    replicas = [
        peer._replace(backend=f"speech.s{n}:local", server=f"replica-{n}", max_active=8)
        for n in range(1_000)
    ]
    sizes = pools.pool_sizes([changed(ROUTE, peers=("near",))], [peer, *replicas])
    assert sizes.pop(("near:pool", "try")) == pools.NEAREST_POOL_SIZE
    assert sum(sizes.values()) == pools.MAX_POOLED


async def opened_connections(site: Site) -> int:
    """Return the number of TLS connections that the current worker has opened for its pools."""
    text = await site.gateway.send((await site.gateway.workers())[0], "show stat -1 2 -1")
    titles, *rows = (line.split(",") for line in text.splitlines())
    return sum(int(row[titles.index("connect")]) for row in rows if row[0].endswith(":pool"))


async def test_a_first_burst_spills_without_handshakes(
    campus: Campus, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = 10
    monkeypatch.setattr(pools, "NEAREST_POOL_SIZE", size)
    edge, near = sites = campus.edge, campus.near
    await near.load(edge, sources=("edge",))
    replica = await near.add_replica(concurrency=size)
    await edge.load(near, peers=("near",))
    warmers = {site: pools.PoolWarmer(site.gateway) for site in sites}

    async def is_warm(site: Site, min_opened: int = size) -> bool:
        opened = await opened_connections(site)
        stats = [row for row in await site.sync() if row.is_current]
        idle = sum(row.idle for row in stats if row.backend.endswith(":pool"))
        if opened >= min_opened and idle >= size:
            return True
        site.now_ns += NS_PER_S
        others = asyncio.all_tasks()
        warmers[site].update([site.route], stats, site.now_ns)
        await asyncio.gather(*asyncio.all_tasks() - others)
        return False

    await eventually(lambda: is_warm(edge))
    await near.load(edge)  # The edge must notice this, and replace its connections.
    await eventually(lambda: any("stopped" in line for line in near.lines))
    await eventually(lambda: is_warm(near))
    await eventually(lambda: is_warm(edge, 2 * size))
    assert not replica.paths

    before = [await opened_connections(site) for site in sites]
    client = edge.client()
    headers = {"intertie-warmup": "1", "intertie-pool": "current"}
    burst = asyncio.gather(*(client.get("/hold", headers=headers) for _ in range(size)))
    await eventually(lambda: len(replica.paths) == size)
    replica.release.set()
    assert {answer.status_code for answer in await burst} == {200}
    assert [await opened_connections(site) for site in sites] == before
