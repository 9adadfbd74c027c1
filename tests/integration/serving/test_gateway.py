"""The gateway's rules, checked against real HAProxy processes."""

import asyncio
import os
import signal
import socket
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import grpc.aio
import httpx
import pytest

from intertie.base.clock import SystemClock
from intertie.base.programs import program
from intertie.identity.load import load
from intertie.model.spec import ServiceProtocol
from regional.adapters.serving.files import REPLAY_BYTES
from regional.adapters.serving.load import load_report
from regional.adapters.serving.requests import RequestLog
from serverlib.haproxy import config
from serverlib.telemetry.registry import Metrics
from tests.support import serving
from tests.support.pki import TRUST_DOMAIN, Forgery
from tests.support.serving import KEY, ROUTE, Campus, Replica
from tests.support.waiting import eventually


@pytest.fixture
async def campus(tmp_path: Path) -> AsyncIterator[Campus]:
    async with serving.campus(tmp_path) as campus:
        yield campus


async def fill(client: httpx.AsyncClient, replica: Replica) -> asyncio.Task[httpx.Response]:
    """Send a request that must reach `replica`, and that stays there until its `release`."""
    request = asyncio.create_task(client.get("/hold"))
    await eventually(lambda: "/hold" in replica.paths)
    return request


async def test_only_the_keys_and_users_of_the_service_get_through(campus: Campus) -> None:
    edge, pki = campus.edge, campus.pki
    banned = pki.directory("project/vision/eve")
    edge.banned_serials = frozenset({load(banned, TRUST_DOMAIN).identity.serial})
    await edge.load(campus.near, campus.far, sources=("near",))
    replica = await edge.add_replica()
    forged = {"intertie-caller": "project:vision", "intertie-check": "1", "intertie-stage": "9"}

    answer = await edge.client().get("/v1/models?a=1", headers=forged | {"x-forwarded-for": "x"})
    assert (answer.status_code, answer.headers["intertie-region"]) == (200, "edge")
    seen = answer.json()
    assert (seen["path"], seen["x-forwarded-for"]) == ("/v1/models?a=1", "127.0.0.1")
    assert not [name for name in seen if name.startswith(("intertie-", "authorization"))]

    near_id = f"spiffe://near.{TRUST_DOMAIN}/scheduler"
    user_id = f"spiffe://{TRUST_DOMAIN}/project/vision/ann"
    far = [f"spiffe://far.{TRUST_DOMAIN}/scheduler"]
    callers = {
        "user": (pki.directory("project/vision/ann"), 200),
        "source": (pki.directory("near:scheduler"), 200),
        "nobody": (None, 401),
        "banned user": (banned, 403),
        "other project": (pki.directory("project/vision-two/ann"), 403),
        "other region": (pki.directory("far:scheduler"), 425),
        "node of a source": (pki.directory("near:node/n1"), 503),
        "region as user": (pki.forge(Forgery(far, common_name=user_id), pki.regions["far"]), 425),
        "region as source": (pki.forge(Forgery(far, common_name=near_id), pki.regions["far"]), 425),
    }
    for name, (identity, status) in callers.items():
        answer = await edge.client("", identity).get(
            "/", headers={"intertie-caller": "project:vision"}
        )
        assert answer.status_code == status, name
    assert (await edge.client("itk_other").get("/")).status_code == 401
    assert (await edge.client().get(f"https://{edge.address}/vision/other/")).status_code == 404
    assert len(replica.paths) == 3

    # A revoked key stops working even on a connection that the previous worker still holds.
    client = edge.client()
    assert (await client.get("/")).status_code == 200
    await edge.load(key_sha256s=(), sources=())
    await eventually(lambda: any("stopped" in line for line in edge.lines))
    assert (await client.get("/")).status_code == 401

    for intruder in (None, pki.directory("edge:node/n2"), pki.directory("near:scheduler")):
        with pytest.raises((httpx.TransportError, ssl.SSLError)):
            await edge.client("", intruder).get(
                f"https://{edge.node_address}/", headers={"intertie-replica": "replica-0"}
            )


async def test_a_redirect_stays_within_the_service(campus: Campus) -> None:
    edge = campus.edge
    await edge.load()
    await edge.add_replica()
    own, prefix = f"https://{edge.address}", "/vision/inspect"
    unchanged = [f"{prefix}/a", f"{own}{prefix}/a", "https://example.org/a", "//example.org/", "a/"]
    expected = {target: target for target in unchanged} | {
        "/": f"{prefix}/",
        "/a/?b=1,2": f"{prefix}/a/?b=1,2",
        f"http://{edge.address}/a/": f"{own}{prefix}/a/",
    }
    client = edge.client()
    for target, location in expected.items():
        answer = await client.get("/", headers={"redirect-to": target})
        assert answer.headers["location"] == location
    by_header = {"redirect-to": "/a", "intertie-service": "vision/inspect"}
    assert (await client.get(f"{own}/", headers=by_header)).headers["location"] == "/a"


async def test_a_request_that_is_not_grpc_must_use_http_1(campus: Campus) -> None:
    await campus.edge.load()
    tls = ssl.create_default_context(cadata=campus.edge.peer.gateway.trust_pem)
    tls.set_alpn_protocols(["h2", "http/1.1"])
    host, port = campus.edge.address.split(":")
    name = f"scheduler.edge.{TRUST_DOMAIN}"
    _, writer = await asyncio.open_connection(host, int(port), ssl=tls, server_hostname=name)
    assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == "http/1.1"
    writer.transport.abort()

    tls.set_alpn_protocols(["h2"])
    reader, writer = await asyncio.open_connection(host, int(port), ssl=tls, server_hostname=name)
    settings_frame = bytes.fromhex("000000 04 00 00000000")
    get_frame = bytes.fromhex("000006 01 05 00000001 828784010161")  # GET https://a/
    writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings_frame + get_frame)
    assert b"Use HTTP/1.1" in await reader.readuntil(b"}}")
    writer.transport.abort()


async def test_requests_spill_nearest_first_then_queue(campus: Campus) -> None:
    edge, near, far = campus.edge, campus.near, campus.far
    await near.load(edge, far, sources=("edge",), peers=("edge", "far"))
    await far.load(edge, sources=("edge",))
    await edge.load(near, far, peers=("near", "far"), sources=("near",))
    replicas = [await site.add_replica() for site in (edge, near, far)]
    for backend in ("queue1", "queue2"):
        await edge.wait_for(backend, "queue", status="UP")
    client = edge.client()

    held = [await fill(client, replica) for replica in replicas[:2]]
    small = await client.post("/", content=b"x" * REPLAY_BYTES)
    assert (small.headers["intertie-region"], small.json()["size"]) == ("far", REPLAY_BYTES)
    await edge.wait_for("queue1", "queue", status="NOLB")
    await edge.wait_for("queue2", "queue", status="UP")
    large = await client.post("/", content=b"x" * 5_000_000)
    assert (large.headers["intertie-region"], large.json()["size"]) == ("far", 5_000_000)

    held.append(await fill(client, replicas[2]))
    waiting = asyncio.create_task(client.get("/"))
    await edge.wait_for("local", "BACKEND", queued=1)
    metrics = Metrics()
    requests = RequestLog(metrics, "edge", SystemClock())
    [report] = load_report([ROUTE], await edge.sync(), {}, requests).services
    assert (report.in_flight, report.queued, report.spilled) == (1, 1, 2)
    for replica in replicas:
        replica.release.set()
    answers = await asyncio.gather(*held, waiting)
    assert [a.headers["intertie-region"] for a in answers] == ["edge", "near", "far", "edge"]

    await eventually(lambda: sum(line.startswith("request ") for line in edge.lines) == 6)
    for line in edge.lines:
        requests.add(line)
    labels = {"project": "vision", "service": "inspect"}
    value = metrics.registry.get_sample_value
    assert value("intertie_service_requests_total", labels | {"code": "200"}) == 6
    assert value("intertie_service_spills_total", labels | {"region": "far"}) == 3


@pytest.mark.heavy
async def test_full_regions_share_the_queue_by_their_replicas(campus: Campus) -> None:
    edge, near = campus.edge, campus.near
    await near.load(edge, sources=("edge",))
    await edge.load(near, peers=("near",))
    replicas = [await site.add_replica() for site in (edge, near, near)]
    await edge.wait_for("queue1", "queue", status="UP")
    client = edge.client()
    requests = [await fill(client, replicas[0])]
    requests += [asyncio.create_task(client.get("/hold")) for _ in range(2)]
    await eventually(lambda: all(replica.paths for replica in replicas))

    for site, queued in [(edge, 1), (near, 1), (edge, 2), (near, 2), (near, 3), (edge, 3)]:
        requests.append(asyncio.create_task(client.get("/")))
        await site.wait_for("local", "BACKEND", queued=queued)

    for replica in replicas:
        replica.release.set()
    assert {answer.status_code for answer in await asyncio.gather(*requests)} == {200}
    assert sum(len(replica.paths) for replica in replicas) == len(requests)


@pytest.mark.heavy
async def test_a_request_waits_for_the_first_replica_but_not_for_a_full_one(campus: Campus) -> None:
    edge = campus.edge
    await edge.load()
    client = edge.client()
    first = asyncio.create_task(client.post("/hold", content=b"x" * 1_000_000))
    await eventually(lambda: "waiting" in edge.lines)
    requests = RequestLog(Metrics(), "edge", SystemClock())
    assert load_report([ROUTE], await edge.sync(), {}, requests).services[0].queued == 1
    await edge.load(queue_timeout_ms=50)
    replica = await edge.add_replica()
    await eventually(lambda: replica.paths)

    for body in (b"", b"x" * (REPLAY_BYTES + 1)):
        refused = await edge.client().post("/", content=body)
        assert (refused.status_code, refused.headers["retry-after"]) == (503, "1")
    replica.release.set()
    assert (await first).status_code == 200
    assert replica.paths == ["/hold"]


@pytest.mark.heavy
async def test_a_request_waits_if_the_peer_has_just_lost_its_last_replica(campus: Campus) -> None:
    edge, near = campus.edge, campus.near
    await near.load(edge, sources=("edge",))
    await edge.load(near, peers=("near",))
    await near.add_replica()
    await edge.wait_for("queue1", "queue", status="UP")
    near.servers.clear()
    await near.sync()

    request = asyncio.create_task(edge.client().post("/", content=b"1"))
    await eventually(lambda: "waiting" in edge.lines)
    await edge.add_replica()

    assert (await request).headers["intertie-region"] == "edge"


@pytest.mark.heavy
@pytest.mark.parametrize("idempotent", [False, True])
async def test_an_executed_request_is_retried_only_if_idempotent(
    campus: Campus, idempotent: bool
) -> None:
    edge, near = campus.edge, campus.near
    await near.load(edge, sources=("edge",))
    await edge.load(near, peers=("near",), idempotent=idempotent)
    broken, good = await edge.add_replica(), await near.add_replica()
    await edge.wait_for("queue1", "queue", status="UP")
    assert (await edge.client().get("/early")).status_code == 503
    broken.drops = True

    answer = await edge.client().post("/pay", content=b"1")

    assert (answer.status_code, good.paths) == ((200, ["/pay"]) if idempotent else (502, []))
    assert idempotent or broken.paths == ["/early", "/pay"]


async def test_streams_pass_through_a_peer_and_survive_a_reload(campus: Campus) -> None:
    edge, near = campus.edge, campus.near
    await near.load(edge, sources=("edge",))
    await edge.load(near, peers=("near",))
    replica = await near.add_replica()
    await edge.wait_for("queue1", "queue", status="UP")

    host, port = edge.address.split(":")
    reader, writer = await asyncio.open_connection(host, port, ssl=edge.tls())
    writer.write(
        f"GET /vision/inspect/ws HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {KEY}\r\n"
        "connection: upgrade\r\nupgrade: websocket\r\n"
        "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n".encode()
    )
    assert b" 101 " in await reader.readuntil(b"\r\n\r\n")
    await edge.load(near)
    writer.write(b"ping\n")
    assert await reader.readline() == b"ping\n"
    writer.transport.abort()

    async with edge.client().stream("GET", "/events") as events:
        assert await anext(events.aiter_lines()) == "data: 1"
        await near.load(edge)
        near.servers.clear()  # A drain must see the requests of the previous worker.
        assert any(row.active for row in await near.sync() if row.server == "replica-0")
        replica.release.set()


async def test_grpc_streams_and_statuses_pass_through_a_peer(campus: Campus) -> None:
    async def echo(
        requests: AsyncIterator[bytes], context: grpc.aio.ServicerContext[bytes, bytes]
    ) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request
        await context.abort(grpc.StatusCode.OUT_OF_RANGE, "the end")

    handlers: dict[str, Any] = {"Echo": grpc.stream_stream_rpc_method_handler(echo)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("t.T", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    edge, near = campus.edge, campus.near
    await near.load(edge, sources=("edge",), protocol=ServiceProtocol.GRPC)
    await edge.load(near, peers=("near",), protocol=ServiceProtocol.GRPC)
    tls = grpc.ssl_channel_credentials(edge.peer.gateway.trust_pem.encode())
    options = [("grpc.ssl_target_name_override", f"scheduler.edge.{TRUST_DOMAIN}")]
    metadata = (("intertie-service", "vision/inspect"), ("authorization", f"Bearer {KEY}"))
    try:
        await near.add_replica(port)
        async with grpc.aio.secure_channel(edge.address, tls, options) as channel:
            method: Any = channel.stream_stream("/t.T/Echo")
            call = method(metadata=metadata)
            for message in (b"a", b"b" * 1_000_000):
                await call.write(message)
                assert await call.read() == message
            await call.done_writing()
            assert await call.code() == grpc.StatusCode.OUT_OF_RANGE
            assert (await call.initial_metadata())["intertie-region"] == "near"
            unary: Any = channel.unary_unary("/t.T/Echo")
            refused = unary(b"a", metadata=metadata[:1])
            assert await refused.code() == grpc.StatusCode.UNAUTHENTICATED
            assert "Bearer KEY" in await refused.details()
    finally:
        await server.stop(0)


@pytest.mark.heavy
async def test_connections_wait_while_a_killed_proxy_starts_again(campus: Campus) -> None:
    edge = campus.edge
    await edge.load()
    await edge.add_replica()
    [worker] = await edge.gateway.workers()
    os.kill(worker, signal.SIGKILL)
    await eventually(lambda: not edge.gateway.is_running)
    request = asyncio.create_task(edge.client().get("/"))
    await edge.load()
    assert (await request).status_code == 200


async def test_a_ban_applies_to_a_connection_of_the_previous_worker(campus: Campus) -> None:
    edge = campus.edge
    await edge.load()
    await edge.add_replica()
    eve, ann = (campus.pki.directory(f"project/vision/{name}") for name in ("eve", "ann"))
    clients = [edge.client("", user) for user in (eve, ann)]
    assert [(await client.get("/")).status_code for client in clients] == [200, 200]

    edge.banned_serials = frozenset({load(eve, TRUST_DOMAIN).identity.serial})
    await edge.load()
    await eventually(lambda: any("stopped" in line for line in edge.lines))

    assert (await clients[0].get("/")).status_code == 403
    upload = await clients[1].post("/", content=b"x" * 1_000_000)
    assert upload.status_code == 200
    assert "intertie-certificate" not in upload.json()


async def test_one_address_caller_or_project_cannot_take_all_connections(
    campus: Campus, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(config, "MAX_CONNECTIONS", 200)
    edge = campus.edge
    await edge.load()
    replica = await edge.add_replica()
    with ExitStack() as idle:
        for address in (edge.address, edge.node_address):
            host, port = address.split(":")
            for _ in range(200):
                connection = idle.enter_context(socket.socket())
                connection.bind(("127.0.0.9", 0))
                connection.connect_ex((host, int(port)))  # HAProxy resets those over the limit.
        assert (await edge.client().get("/")).status_code == 200

    client = edge.client()
    held = [asyncio.create_task(client.get("/hold")) for _ in range(40)]
    await edge.wait_for("local", "BACKEND", queued=39)
    assert (await client.get("/")).status_code == 503
    client = edge.client("", campus.pki.directory("project/vision/ann"))
    held += [asyncio.create_task(client.get("/hold")) for _ in range(10)]
    await edge.wait_for("local", "BACKEND", queued=49)
    refused = await client.get("/")
    assert (refused.status_code, refused.headers["retry-after"]) == (503, "1")
    replica.release.set()
    assert {answer.status_code for answer in await asyncio.gather(*held)} == {200}
    assert (await client.get("/")).status_code == 200


@pytest.mark.heavy
@pytest.mark.parametrize("size", [1, 4 * REPLAY_BYTES])
async def test_a_request_avoids_a_dead_node_before_its_health_check_fails(
    campus: Campus, size: int
) -> None:
    edge = campus.edge
    await edge.load()
    replica = await edge.add_replica()
    await edge.add_replica()
    for kind in ("pool", "sockets"):  # The health checks of `local` keep passing.
        key = f"vision.inspect:{kind}", "replica-1"
        edge.servers[key] = edge.servers[key].replace(edge.node_address, "127.0.0.1:1")
    await edge.load()
    await eventually(lambda: any("stopped" in line for line in edge.lines))

    for _ in range(4):
        answer = await edge.client().post("/", content=bytes(size))
        assert (answer.status_code, answer.json().get("size")) == (200, size)
    assert len(replica.paths) == 4


def is_haproxy_2_6() -> bool:
    return b"version 2.6." in subprocess.check_output([program("haproxy"), "-v"])


@pytest.mark.heavy
@pytest.mark.parametrize("size", [1, REPLAY_BYTES + 1])
async def test_queued_requests_move_on_when_the_last_replica_goes(
    campus: Campus, size: int
) -> None:
    if size > REPLAY_BYTES and not is_haproxy_2_6():
        pytest.skip("later versions answer 503 to the queue of a backend without servers")
    edge, near = campus.edge, campus.near
    await near.load(edge, sources=("edge",))
    await edge.load(near, peers=("near",), queue_timeout_ms=3_600_000)
    replica = await edge.add_replica()
    await edge.wait_for("queue1", "queue", status="DOWN")
    held = await fill(edge.client(), replica)
    queued = asyncio.gather(*(edge.client().post("/", content=bytes(size)) for _ in range(3)))
    await edge.wait_for("local", "BACKEND", queued=3)

    await near.add_replica()
    edge.servers.clear()
    await edge.wait_for("local", "BACKEND", queued=0)

    assert [answer.headers.get("intertie-region") for answer in await queued] == ["near"] * 3
    replica.release.set()
    assert (await held).status_code == 200


async def test_a_node_or_region_cannot_pose_as_another(campus: Campus) -> None:
    edge, near, far = campus.edge, campus.near, campus.far
    await far.load(edge, sources=("edge",))
    off_campus = await far.add_replica()
    near.address = far.address
    # The failing TLS handshakes count towards this timeout.
    await edge.load(near, peers=("near",), request_timeout_ms=3_000)
    impostor = await edge.add_replica()
    edge.servers = {key: text.replace("n1.node", "n2.node") for key, text in edge.servers.items()}
    await edge.load(near)

    answer = await edge.client().get("/")

    assert (answer.status_code, impostor.paths, off_campus.paths) == (503, [], [])
