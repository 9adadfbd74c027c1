"""What visitors, tenants and regions can make the console spend is limited."""

import asyncio
from collections.abc import AsyncIterator

import httpx
import pytest

from federation.app import Application
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.model.spec import RunSpec
from tests.integration.federation.test_console import new_link
from tests.integration.federation.test_console_tasks import send
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import FederationHarness, make_create, wait_for_state
from tests.support.waiting import let_pass

DIGEST = "0" * 64


@pytest.fixture
async def replica(harness: FederationHarness) -> Application:
    harness.overrides["console.listen"] = "127.0.0.1:0"
    return await harness.start()


@pytest.fixture
async def web(harness: FederationHarness, replica: Application) -> AsyncIterator[httpx.AsyncClient]:
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=60) as client:
        await client.post("/login", data=await new_link(harness, client))
        yield client


async def send_and_stall(web: httpx.AsyncClient, text: str) -> bytes:
    """Send the start of a request, and return what the server sends until it disconnects."""
    reader, writer = await asyncio.open_connection(web.base_url.host, web.base_url.port)
    try:
        writer.write(text.encode())
        async with asyncio.timeout(30):
            return await reader.read()
    except ConnectionResetError:
        return b""
    finally:
        writer.close()


def post(web: httpx.AsyncClient, path: str) -> str:
    """Return the headers of a request whose body never comes."""
    headers = {
        "host": web.base_url.netloc.decode(),
        "origin": web.headers["origin"],
        "cookie": "; ".join(f"{name}={value}" for name, value in web.cookies.items()),
        "content-type": "multipart/form-data; boundary=x",
        "content-length": "9",
    }
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"POST {path} HTTP/1.1\r\n{lines}\r\n"


async def test_stalled_and_surplus_connections_are_closed(
    web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("serverlib.console.server.HEADERS_TIMEOUT_S", 0.2)
        patch.setattr("serverlib.console.visit.FORM_TIMEOUT_S", 0.2)
        patch.setattr("federation.console.pages.submit.UPLOAD_TIMEOUT_S", 0.2)
        texts = ("", "GET / HT", post(web, "/login"), post(web, "/tasks/submit"))
        silent, partial, form, upload = await asyncio.gather(
            *(send_and_stall(web, text) for text in texts)
        )
    assert silent == partial == b""
    assert b"did not arrive in time" in form
    assert b"to send" in upload
    monkeypatch.setattr("serverlib.console.server.MAX_CONNECTIONS", 0)
    assert await send_and_stall(web, "GET / HTTP/1.0\r\n\r\n") == b""


@pytest.mark.heavy
async def test_a_project_has_one_form_in_memory_at_a_time(
    tasks: TaskServiceStub, web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    running, counts = list[None](), list[int]()

    async def link_pipeline(*_: object) -> list[object]:
        running.append(None)
        counts.append(len(running))
        await let_pass(0.05, "a slow form, which others could overlap")
        running.pop()
        return []

    monkeypatch.setattr("intertie.sdk.client.Client.link_pipeline", link_pipeline)
    await asyncio.gather(*(send(web, "run: {command: [a]}", "preview", n) for n in range(4)))
    assert counts == [1] * 4

    run = RunSpec(command=("x" * 100_000,), env={"A": "x" * 100_000, "B": "x" * 100_000})
    id_ = (await tasks.CreateTask(make_create(run=run))).name.rpartition("/")[2]
    assert "too large for the form" in (await web.get(f"/tasks/submit?from={id_}")).text
    assert "must not contain NUL" in (await web.get("/tasks?name=a%00b")).text


@pytest.mark.heavy
async def test_a_huge_listing_of_outputs_is_left_to_the_command_line(
    tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient
) -> None:
    cases = [
        ([f"{n}/" + "a/" * 400 + "a" for n in range(10)], "too many output files"),
        ([f"f{n}" for n in range(5_000)], "too many output files"),
        ([f"f{n}" for n in range(500)], "200 of 500 files"),
    ]
    for n, (paths, expected) in enumerate(cases):
        name = (await tasks.CreateTask(make_create(n))).name
        await wait_for_state(tasks, name, "RUNNING")
        await eu.end(name, outputs=dict.fromkeys(paths, b"x"))
        await wait_for_state(tasks, name, "SUCCEEDED")
        assert expected in (await web.get(f"/{name}/outputs")).text
