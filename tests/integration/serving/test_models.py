"""A project's `/v1`, prompt affinity, key limits and token counts, with real HAProxy processes."""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import Any

import httpx
import pytest

from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.model.spec import ServiceAffinity
from regional.adapters.serving import files
from regional.adapters.serving.models.usage import TokenUsage
from tests.support import serving
from tests.support.serving import KEY, ROUTE, Campus, Site
from tests.support.tcp import tcp_server
from tests.support.waiting import eventually

MODEL = "org/Model-7B:q4"
CHAT = "/chat/completions"
SYSTEM = 'Say "model": "secret" \\ 你好\n' * 500
USAGE = {
    "prompt_tokens": 7,
    "details": {"total_tokens": 1},
    "completion_tokens": 2,
    "total_tokens": 9,
}


@dataclass
class Models:
    """Replicas of MODEL. With the header `hold`, a response lasts until its caller leaves."""

    campus: Campus
    stack: AsyncExitStack
    active: Counter[str] = field(default_factory=Counter)

    async def add_replica(self, name: str, site: Site | None = None, concurrency: int = 4) -> None:
        port = await self.stack.enter_async_context(tcp_server(partial(self._handle, name)))
        await (site or self.campus.edge).add_replica(port, concurrency)

    def client(self, key: str = KEY) -> httpx.AsyncClient:
        client = self.campus.edge.client(key)
        client.base_url = httpx.URL(f"https://{self.campus.edge.address}/vision/v1")
        return client

    def usage(self) -> list[tuple[int, ...]]:
        tokens = TokenUsage(SystemClock())
        for line in self.campus.edge.lines:
            tokens.add(line)
        return [
            (u.requests, u.uncounted, u.prompt_tokens, u.completion_tokens)
            for u in tokens.of(ROUTE)
        ]

    async def _handle(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = dict(line.split(": ", 1) for line in lines)
            body = await reader.readexactly(int(headers["content-length"]))
            head = f"replica: {name}\r\nseen: {first.split()[1]} {sha256(body).hexdigest()}"
            reply = (
                json.loads(body)["reply"] if b'"reply"' in body else json.dumps({"usage": USAGE})
            )
            if headers.get("hold") != "silent":
                writer.write(
                    f"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n{head}\r\n\r\n".encode()
                )
                writer.write(f"{len(reply):x}\r\n{reply}\r\n".encode())
            if "hold" in headers:
                self.active[name] += 1
                with suppress(OSError):
                    await reader.read()
                self.active[name] -= 1
            elif "crash" not in headers:
                writer.write(b"0\r\n\r\n")
        writer.close()


@pytest.fixture
async def models(tmp_path: Path) -> AsyncIterator[Models]:
    async with AsyncExitStack() as stack, serving.campus(tmp_path) as campus:
        edge = campus.edge
        edge.other_routes = (
            changed(ROUTE, name="private", models=("secret",), key_sha256s=()),
            changed(ROUTE, project="speech", models=("foreign",)),
        )
        await edge.load(models=(MODEL,), affinity=ServiceAffinity.PROMPT)
        yield Models(campus, stack)
        assert not [line for line in edge.lines + campus.near.lines if "runtime error" in line]


def chat(*turns: object, model: str = MODEL) -> dict[str, Any]:
    roles = ["system", *["user", "assistant"] * len(turns)]
    pairs = zip([SYSTEM, *turns], roles, strict=False)
    return {"messages": [{"content": text, "role": role} for text, role in pairs], "model": model}


async def chunks(body: bytes, size: int = 7_001) -> AsyncIterator[bytes]:
    for at in range(0, len(body), size):
        yield body[at : at + size]


@pytest.mark.heavy
async def test_a_body_of_any_size_reaches_its_model_unchanged(models: Models) -> None:
    await models.add_replica("a")
    client = models.client()
    for text in ("hi", SYSTEM * 50, '\\"' * 200_001, Random(0).randbytes(15 << 20).hex()):
        body = json.dumps(chat(text)).replace("/", "\\/").encode()
        for content in (body, chunks(body)):
            answer = await client.post(f"{CHAT}?a=1", content=content)
            assert answer.headers.get("seen") == f"/v1{CHAT}?a=1 {sha256(body).hexdigest()}", answer
            assert answer.headers["intertie-service"] == "vision/inspect"
    form: Any = {"file": bytes(1 << 20), "model": (None, MODEL)}
    assert (await client.post("/audio/transcriptions", files=form)).status_code == 200
    assert (await client.post(CHAT, json=chat(), headers={"expect": "100-continue"})).is_success
    await eventually(lambda: models.usage() == [(10, 0, 70, 20)])


async def test_a_key_sees_only_its_models_and_errors_have_the_shape_of_openai(
    models: Models,
) -> None:
    client = models.client()
    assert [model["id"] for model in (await client.get("/models")).json()["data"]] == [MODEL]
    assert (await client.get("/models/org%2FModel-7B:q4")).json()["id"] == MODEL
    assert (await client.get("/models/secret")).status_code == 404
    assert (await client.get("/files")).json()["error"]["code"] == "unknown_url"
    for key in ("", "itk_other"):
        assert (await models.client(key).get("/models")).status_code == 401
    good = json.dumps(chat("hi"))
    unknown = [json.dumps(chat(SYSTEM * 50, model=name)) for name in ("secret", "foreign", '"é\n')]
    for status, code, bodies in [
        (404, "model_not_found", [*unknown, good[:-1] + ', "model": "secret"}']),
        (400, "invalid_json", ["", good[:-1], good[:99], good + "x", '{"a":1,}', "[" * 900_000]),
        (400, "missing_required_parameter", ["{}", '{"model": 1}', f"[{good}]", f'{{"a":{good}}}']),
        (413, "request_too_large", [json.dumps(chat("x" * (33 << 20)))]),
    ]:
        for body in bodies:
            for content in (body, chunks(body.encode(), 100_000)):
                answer = await client.post(CHAT, content=content)
                error = answer.json()["error"]
                assert (answer.status_code, error.get("code")) == (status, code), body[:80]
                assert error.keys() == {"message", "type", "param", "code"}


async def test_a_key_reaches_only_v1_unless_the_owner_opens_all_paths(models: Models) -> None:
    await models.add_replica("a")
    client = models.client()

    async def status(path: str) -> int:
        target = {"target": f"/vision/inspect{path}".encode()}  # httpx would remove the dots.
        return (await client.post("/", json={}, extensions=target)).status_code

    assert await status("/v1/tokenize") == 200
    for path in ("/update_weights_from_disk", "/v1", "/v1/../sleep", "/v1/%2e%2e%2Fsleep", "/v1x/"):
        assert await status(path) == 403, path
    await models.campus.edge.load(models=(MODEL,), all_paths=True)
    assert await status("/update_weights_from_disk") == 200


@pytest.mark.heavy
async def test_cors_and_public_access_are_those_of_the_model(models: Models) -> None:
    edge, page = models.campus.edge, {"origin": "https://app.example"}
    edge.other_routes = (
        changed(ROUTE, name="other", models=("other",), cors=("https://b.example",)),
    )
    await edge.load(cors=(page["origin"],), public=True)
    await models.add_replica("a")
    client = models.client("")
    preflight = await client.options(CHAT, headers=page | {"access-control-request-method": "POST"})
    for answer in (preflight, await client.post(CHAT, json=chat(), headers=page)):
        assert answer.is_success
        assert answer.headers["access-control-allow-origin"] == page["origin"]
    for headers, expected in [
        ({}, [MODEL]),
        ({"x-api-key": KEY}, [MODEL, "other"]),
        ({"x-api-key": KEY, "origin": "https://b.example"}, ["other"]),
    ]:
        listed = (await client.get("/models", headers=headers)).json()["data"]
        assert [model["id"] for model in listed] == expected


async def test_conversations_spread_and_each_keeps_its_replica(models: Models) -> None:
    edge, near, client = models.campus.edge, models.campus.near, models.client()
    await near.load(edge, sources=("edge",), models=(MODEL,), affinity=ServiceAffinity.PROMPT)
    for name in "ab":
        await models.add_replica(name, near)
    await edge.load(near, peers=("near",))

    async def replicas(bodies: list[dict[str, Any]]) -> list[str]:
        return [(await client.post(CHAT, json=body)).headers["replica"] for body in bodies]

    questions = [f"question {n}" for n in range(12)]
    first = await replicas([chat(text) for text in questions])
    assert set(first) == {"a", "b"}
    near.servers = dict(reversed(near.servers.items()))
    await near.load(edge)
    later = [chat([{"type": "text", "text": text}], "yes", SYSTEM * 20) for text in questions]
    assert await replicas(later[::-1]) == first[::-1]

    first = await replicas([{"prompt": SYSTEM + text + "?", "model": MODEL} for text in questions])
    assert set(first) == {"a", "b"}
    later = [{"prompt": f"{SYSTEM}{text}? Yes. Why?", "model": MODEL} for text in questions]
    assert await replicas(later[::-1]) == first[::-1]


@pytest.mark.heavy
async def test_a_hot_prompt_uses_all_replicas_and_a_caller_can_cancel(models: Models) -> None:
    await models.campus.edge.load(queue_timeout_ms=50)
    for name in "ab":
        await models.add_replica(name)
    post = partial(models.client().post, CHAT, json=chat("hi"), headers={"hold": "silent"})
    requests: list[asyncio.Task[httpx.Response]] = []
    for _ in range(4):
        requests.extend(asyncio.create_task(post()) for _ in "ab")
        await eventually(lambda: models.active == dict.fromkeys("ab", len(requests) // 2))
    assert (await models.client().post(CHAT, json=chat("x" * (8 << 20)))).status_code == 503
    for request in requests:
        request.cancel()
    await eventually(lambda: models.active.total() == 0)
    await eventually(lambda: models.usage() == [(8, 8, 0, 0)])


@pytest.mark.heavy
async def test_tokens_are_counted_only_from_a_final_usage(models: Models) -> None:
    await models.add_replica("a")
    client, event = models.client(), f"data: {json.dumps({'usage': USAGE})}\n\n"
    done = event * 2 + "data: [DONE]\n\n"
    for reply in (done, event):  # The caller reads each event while the response is still open.
        body = chat() | {"reply": reply}
        async with client.stream("POST", CHAT, json=body, headers={"hold": "1"}) as stream:
            assert await anext(stream.aiter_text(len(reply))) == reply
    await eventually(lambda: models.usage() == [(2, 1, 7, 2)])
    await models.campus.edge.load()
    for document in (
        {"usage": {"prompt_tokens": 100, "total_tokens": 100}, "data": [0.5] * 500_000},
        {"content": event, "usage": None},
        {"usage": {"output_tokens": 5}},
        {"usage": USAGE | {"total_tokens": 50}},
    ):
        answer = await client.post(CHAT, json=chat() | {"reply": json.dumps(document)})
        assert answer.json() == document
    with pytest.raises(httpx.HTTPError):
        (await client.post(CHAT, json=chat(), headers={"crash": "1"})).raise_for_status()
    assert (await models.campus.edge.client().post(f"/v1{CHAT}", json=chat())).is_success
    await eventually(lambda: models.usage() == [(8, 5, 114, 4)])


async def test_the_limit_of_a_key_covers_all_urls_and_survives_a_reload(models: Models) -> None:
    edge, limited = models.campus.edge, sha256(b"itk_limited").hexdigest()
    await edge.load(key_sha256s=(*ROUTE.key_sha256s, limited), key_limits={limited: 2})
    client = models.client("itk_limited")
    assert [(await client.get("/models")).status_code for _ in range(3)] == [200, 200, 429]
    await edge.load()
    answer = await edge.client("itk_limited").post("/", content=bytes(8 << 20))
    assert answer.json()["error"]["code"] == "rate_limit_exceeded"
    assert 1 < int(answer.headers["retry-after"]) <= 30
    assert (await models.client().get("/models")).status_code == 200


@pytest.mark.heavy
async def test_large_requests_wait_for_a_first_replica_and_release_their_memory(
    models: Models,
) -> None:
    edge, client = models.campus.edge, models.client()
    body = json.dumps(chat(Random(0).randbytes(15 << 20).hex())).encode()
    await edge.load(request_timeout_ms=300)
    for _ in range(10):  # Together they exceed the memory of a project.
        assert "No replica" in (await client.post(CHAT, content=body)).text

    async def interrupted() -> AsyncIterator[bytes]:
        yield body[:-1]
        raise EOFError

    await edge.load(request_timeout_ms=60_000)
    for _ in range(10):
        with pytest.raises(EOFError):
            await client.post(CHAT, content=interrupted())
    requests = [asyncio.create_task(client.post(CHAT, content=body)) for _ in range(4)]
    await edge.wait_for("wait", "BACKEND", active=4)
    assert (await client.post(CHAT, content=body)).json()["error"]["code"] == "overloaded"
    requests.pop().cancel()
    await eventually(lambda: models.usage() == [(1, 1, 0, 0)])
    await edge.load()
    await models.add_replica("a")
    for answer in await asyncio.gather(*requests):
        assert answer.headers["seen"].endswith(sha256(body).hexdigest())


@pytest.mark.heavy
async def test_large_responses_arrive_whole(models: Models) -> None:
    await models.add_replica("a", concurrency=8)
    client, rng = models.client(), Random(0)
    for _ in range(8):
        replies = [rng.randbytes(rng.randrange(1 << 20)).hex() for _ in range(8)]
        posts = (client.post(CHAT, json=chat() | {"reply": reply}) for reply in replies)
        pairs = zip(await asyncio.gather(*posts), replies, strict=True)
        assert all(answer.text == reply for answer, reply in pairs)


@pytest.mark.heavy
async def test_tokens_are_counted_for_other_spellings_of_a_path(models: Models) -> None:
    await models.add_replica("a")
    for path in ("completion%73", "completions/"):
        url = f"https://{models.campus.edge.address}/vision/inspect/v1/{path}"
        assert (await models.client().post(url, json=chat())).is_success
    await eventually(lambda: models.usage() == [(2, 0, 14, 4)])


@pytest.mark.heavy
async def test_a_diverted_conversation_stays_at_its_new_replica(models: Models) -> None:
    for name in "ab":
        await models.add_replica(name, concurrency=1)
    client = models.client()
    async with client.stream("POST", CHAT, json=chat("hi"), headers={"hold": "1"}) as held:
        bodies = [chat(f"question {n}") for n in range(12)]
        for body in bodies:
            assert (await client.post(CHAT, json=body)).is_success
    await models.campus.edge.wait_for("local", "BACKEND", active=0)
    for body in bodies:
        assert (await client.post(CHAT, json=body)).headers["replica"] != held.headers["replica"]


@pytest.mark.heavy
async def test_slow_json_passes_unchanged_and_a_slow_response_is_uncounted(models: Models) -> None:
    await models.add_replica("a")
    reply = json.dumps([{"usage": {}}] * 20_000 + [{"usage": USAGE}])
    body = json.dumps(chat() | {"slow": [[]] * 100_000, "reply": reply}).encode()
    posts = (models.client().post(CHAT, content=each) for each in (body, body, chunks(body)))
    for answer in await asyncio.gather(*posts):
        assert answer.headers["seen"].endswith(sha256(body).hexdigest())
        assert answer.text == reply
    await eventually(lambda: models.usage() == [(3, 3, 0, 0)])


@pytest.mark.heavy
async def test_tokens_of_the_anthropic_api_are_counted(models: Models) -> None:
    await models.add_replica("a")
    usage = {"input_tokens": 7, "cache_read_input_tokens": 100, "output_tokens": 1}
    start, delta, stop = (
        f"event: {kind}\ndata: {json.dumps({'type': kind, **fields})}\n\n"
        for kind, fields in dict[str, Any](
            message_start={"message": {"usage": usage}},
            message_delta={"usage": {"output_tokens": 20}},
            message_stop={},
        ).items()
    )
    whole = json.dumps({"type": "message", "usage": usage})
    for reply in (whole, start + delta + stop, start, start + delta, start + stop):
        assert (await models.client().post("/messages", json=chat() | {"reply": reply})).is_success
    await eventually(lambda: models.usage() == [(5, 3, 214, 21)])


async def stalled_upload(models: Models, size: int, source: str) -> asyncio.StreamReader:
    """Send an anonymous request from the address `source`, without its last byte."""
    edge = models.campus.edge
    host, port = edge.address.split(":")
    reader, writer = await asyncio.open_connection(
        host, port, ssl=edge.tls(), local_addr=(source, 0)
    )
    models.stack.callback(lambda: writer.transport.abort())
    head = f"POST /vision/v1{CHAT} HTTP/1.1\r\nhost: x\r\ncontent-length: {size}\r\n\r\n"
    writer.write(head.encode())
    async for piece in chunks(b'{"prompt": "'.ljust(size - 1, b"x"), 1 << 20):
        writer.write(piece)
        await writer.drain()
    return reader


@pytest.mark.heavy
@pytest.mark.parametrize(("addresses", "key"), [(8, KEY), (1, "")])
async def test_stalled_uploads_leave_memory_for_other_callers(
    models: Models, addresses: int, key: str
) -> None:
    await models.campus.edge.load(public=True)
    await models.add_replica("a")
    for n in range(8):
        await stalled_upload(models, 32 << 20, f"127.0.0.{2 + n % addresses}")
    assert (await models.client(key).post(CHAT, json=chat("x" * (24 << 20)))).status_code == 200
    assert (await models.client("").post(CHAT, json=chat("hi"))).status_code == 200


@pytest.mark.heavy
async def test_a_body_has_a_deadline(models: Models, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "BODY_TIMEOUT_S", 2)
    edge = models.campus.edge
    await edge.load(public=True)
    await eventually(lambda: any("stopped" in line for line in edge.lines))
    reader = await stalled_upload(models, 1 << 20, "127.0.0.2")
    assert b" 408 " in await reader.readuntil(b"\r\n\r\n")
    assert b'"code": "request_timeout"' in await reader.readuntil(b"}}")

    async def is_released() -> bool:
        return not any(row.active for row in await edge.sync())

    await eventually(is_released)
