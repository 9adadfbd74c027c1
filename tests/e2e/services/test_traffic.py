"""Requests to real replicas while proxies, regions and the federation fail, and replicas stop."""

import asyncio
import os
import signal
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

from devcluster.layout import describe
from devcluster.plan import read_plan
from intertie.base.values import changed
from intertie.model.lending import Quantity
from intertie.model.spec import (
    Accelerators,
    Kind,
    Readiness,
    Replicas,
    RunSpec,
    ServiceSpec,
    TaskSpec,
)
from intertie.model.states import Outcome, RunState, TaskState
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from tests.e2e.test_copies import EAST, WEST
from tests.support.cluster import DEV_LEASES, SMALL, RealCluster, User, connect
from tests.support.waiting import eventually

SERVER = """
import http.server, os, time

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(int(self.headers.get("work-seconds", 0)))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(os.environ["INTERTIE_TASK"].encode())

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)

http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""
SPEC = TaskSpec(
    name="echo",
    kind=Kind.SERVICE,
    run=RunSpec(command=("/usr/bin/python3", "-c", SERVER), network="none"),
    resources=changed(SMALL, cpu=500),
    service=ServiceSpec(readiness=Readiness(path="/ready?a=1&b=2")),
)


@asynccontextmanager
async def deployed(client: Client, spec: TaskSpec = SPEC) -> AsyncIterator[httpx.AsyncClient]:
    task = await client.create_task(spec)
    key = await client.create_service_key(SPEC.name)
    service = await client.wait_for_service(SPEC.name, task.id)
    [site] = [site for site in service.regions if service.count_ready(site.region)]
    async with httpx.AsyncClient(
        base_url=site.url,
        headers={"authorization": f"Bearer {key}"},
        verify=ssl.create_default_context(cadata=site.trust_pem),
        timeout=60,
        trust_env=False,
    ) as http:
        await until_served(http)
        yield http


async def until_served(http: httpx.AsyncClient) -> None:
    async def check() -> bool:
        with suppress(httpx.TransportError):
            return (await http.get("/")).status_code == 200
        return False

    await eventually(check, what="a request is served")


def proxies(directory: Path) -> list[int]:
    """Return the HAProxy processes whose working directory is below `directory`."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_proxy = (process / "comm").read_text() == "haproxy\n"
            if is_proxy and (process / "cwd").readlink().is_relative_to(directory):
                found.append(int(process.name))
    return found


async def until_no_proxy(directory: Path) -> None:
    await eventually(lambda: not proxies(directory), what=f"no HAProxy in {directory}")


async def upload_during(
    http: httpx.AsyncClient, client: Client, stop: Callable[[], Awaitable[object]]
) -> bytes:
    """Start an upload, call `stop`, and finish the upload when the replica is being stopped."""

    async def is_in_flight() -> bool:
        return (await client.get_service(SPEC.name)).regions[0].in_flight > 0

    async def is_idle() -> bool:
        return not await is_in_flight()

    async def is_stopping() -> bool:
        run = (await client.get_task(replica)).run
        return run is not None and run.state is RunState.STOPPING

    async def body() -> AsyncIterator[bytes]:
        yield b"x" * 500_000
        await eventually(is_in_flight)
        await stop()
        await eventually(is_stopping)
        yield b"y"

    replica = (await http.get("/")).text
    await eventually(is_idle)
    return (await http.post("/", content=body(), headers={"content-length": "500001"})).content


@pytest.mark.heavy
async def test_proxies_come_back_and_a_replica_drains(cluster: RealCluster, user: User) -> None:
    client = user.client
    async with deployed(client) as http:
        replica = (await http.get("/")).text
        killed = proxies(cluster.layout.root)
        assert len(killed) >= 6, "a master and a worker for the gateway, the node and the replica"
        for pid in killed:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        await until_served(http)

        answer = await upload_during(http, client, lambda: client.cancel_task(replica))

        assert answer.endswith(b"xy")
        assert (await client.wait(replica)).state is TaskState.CANCELLED
        await client.delete_service(SPEC.name)


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_serving_survives_restarts_without_the_federation(
    new_cluster: Callable[[], RealCluster],
) -> None:
    cluster = new_cluster()
    cluster.change("region", "timing", notice="30s")
    cluster.up(1)
    context = cluster.layout.context_file
    assert not proxies(cluster.layout.root), "HAProxy starts with the first service"
    async with connect(cluster) as user, deployed(user.client) as http:
        cluster.crash("federation")
        for name in ("region", "agent-1"):
            cluster.crash(name)
            await until_no_proxy(cluster.layout.process(name))
            await asyncio.to_thread(cluster.start, name)
            await until_served(http)

        await asyncio.to_thread(cluster.heal)
        async with PoolClient.from_context("dev", config=context) as pool:
            everything = Quantity(cpu=2_000)
            answer = await upload_during(
                http,
                user.client,
                lambda: pool.create_reclaim(everything, "t", deadline_ms=60_000, immediate=True),
            )
        assert answer.endswith(b"xy")
    cluster.down()
    await until_no_proxy(cluster.layout.root)


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_a_slow_model_on_the_only_gpu_queues_requests_and_is_updated(
    new_cluster: Callable[[], RealCluster],
) -> None:
    cluster = new_cluster()
    cluster.layout.save(replace(describe(agents=1), fake_gpus="H100:1"))
    cluster.up(1)
    spec = changed(SPEC, resources=changed(SPEC.resources, accelerators=Accelerators(count=1)))
    async with connect(cluster) as user, deployed(user.client, spec) as http:
        client = user.client
        before = set(proxies(cluster.layout.process("region")))
        http.headers["authorization"] = f"Bearer {await client.create_service_key(spec.name, 'b')}"
        await until_served(http)
        assert set(proxies(cluster.layout.process("region"))) <= before, "a key needs no reload"

        slow = (http.get("/", headers={"work-seconds": "11"}) for _ in range(16))
        assert [answer.status_code for answer in await asyncio.gather(*slow)] == [200] * 16

        notices = set[str]()
        update = await client.create_task(spec)
        await client.wait_for_service(
            spec.name,
            update.id,
            lambda service: notices.update(r.message for r in service.replicas),
        )
        assert any("means downtime" in notice for notice in notices), notices
        assert (await client.get_task((await http.get("/")).text)).group == update.id


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_the_only_replica_is_reclaimed_and_no_request_is_lost(
    new_cluster: Callable[[], RealCluster],
) -> None:
    cluster = new_cluster()
    cluster.leases = DEV_LEASES
    cluster.changes = {}
    plan = cluster.layout.root / "regions.toml"
    plan.write_text(f'federation = "east"\n{WEST}{EAST}')
    cluster.up(plan=read_plan(plan))
    # A start takes longer than a request can wait, as it does for a large model.
    command = ("/usr/bin/python3", "-c", f"import time; time.sleep(10)\n{SERVER}")
    settings = ServiceSpec(replicas=Replicas(min=1, max=1), request_timeout=8_000)
    spec = changed(SPEC, run=changed(SPEC.run, command=command), service=settings)
    async with connect(cluster) as user, deployed(user.client, spec) as http:
        old = await user.client.get_task((await http.get("/")).text)

        async def call_until_replaced(work_seconds: str) -> None:
            is_replaced = False
            while not is_replaced:
                is_replaced = (await user.client.get_task(str(old.name))).is_final
                answer = await http.get("/", headers={"work-seconds": work_seconds})
                assert answer.status_code == 200, answer.text

        context = cluster.layout.context_file
        async with PoolClient.from_context(f"{old.region}-operator", config=context) as pool:
            cpu = sum([node.capability.cpu async for node in pool.list_nodes() if node.capability])
            reclaim = pool.create_reclaim(Quantity(cpu=cpu), "t", deadline_ms=3_600_000)
            await asyncio.gather(*map(call_until_replaced, "0012"), reclaim)

        assert (await user.client.get_task(str(old.name))).runs[0].outcome is Outcome.RECLAIMED
        assert (await http.get("/")).headers["intertie-region"] != old.region
