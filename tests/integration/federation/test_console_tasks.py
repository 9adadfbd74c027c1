"""The console's task list and submit form over HTTP, against a real replica."""

import asyncio
import html
import mmap
import re
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import httpx
import pytest

from federation.app import Application
from federation.console.pages.submit import MAX_UPLOAD_BYTES
from federation.console.pages.task_files import LOG_WINDOW_BYTES
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.base.values import changed
from intertie.model.debug import DeviceStats, RankStats
from intertie.model.gateway import Gateway
from intertie.model.money import Money
from intertie.model.spec import Budget, TaskSpec
from intertie.model.states import Outcome
from intertie.model.task import Lineage, Task
from intertie.sdk.client import Client
from intertie.wire.tasks import task_from_pb
from serverlib.model.federation_session import ReadBytes
from tests.integration.federation.test_console import HTML, new_link
from tests.integration.federation.test_metering import Granted, Log, cosign, push
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation import make_spec
from tests.support.federation_harness import (
    PARENT,
    FederationHarness,
    make_create,
    make_request_id,
    wait_for_state,
)
from tests.support.waiting import eventually

PIPELINE = """\
name: prepare
run: {command: [a]}
---
name: train
depends_on: [prepare]
run: {command: [b]}
"""


@pytest.fixture
async def replica(harness: FederationHarness) -> Application:
    harness.overrides["console.listen"] = "127.0.0.1:0"
    return await harness.start()


@pytest.fixture
async def web(harness: FederationHarness, replica: Application) -> AsyncIterator[httpx.AsyncClient]:
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=60) as client:
        form = await new_link(harness, client)
        await client.post("/login", data=form)
        yield client


async def send(
    web: httpx.AsyncClient, text: str, action: str = "submit", n: int = 1, **files: bytes
) -> httpx.Response:
    data = {"text": text, "action": action, "form_id": make_request_id(n)}
    parts = [("files", (name, content)) for name, content in (files or {"": b""}).items()]
    response = await web.post("/tasks/submit", data=data, files=parts)
    assert response.status_code == 200
    return response


async def stored(tasks: TaskServiceStub) -> list[TaskSpec]:
    listed = await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT))
    return [spec for task in listed.tasks if (spec := task_from_pb(task).spec)]


async def test_a_task_is_previewed_submitted_once_and_submitted_again(
    tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient
) -> None:
    text = f"""
name: fit
labels: {{team: "{HTML}"}}
run: {{command: [sh, script, "${{HOME}}"], workdir: ., python: packages, timeout: 90m}}
resources: {{cpu: 0.5}}
data: [{{name: table, uri: "file:table"}}]
"""
    files = {"script": b"echo hi", "packages": b"numpy", "table": b"1,2"}
    await eu.summarise()
    assert '"text-nowrap">eu<' in (await send(web, text, "preview", 1, **files)).text
    assert not await stored(tasks)
    clicks = await asyncio.gather(*(send(web, text, "submit", 1, **files) for _ in range(2)))
    clicks.append(await send(web, text, "submit", 1, **files))
    (url,) = {click.headers.get("hx-redirect", click.text) for click in clicks}
    (spec,) = await stored(tasks)
    assert [file.path for file in spec.run.files] == ["packages", "script"]
    assert spec.run.command[2] == "${HOME}"
    assert "No charges yet" in (await web.get(f"{url}/cost")).text

    form = (await web.get(f"/tasks/submit?from={url.rpartition('/')[2]}")).text
    assert HTML not in form + (await web.get(url)).text
    await send(web, html.unescape(re.findall(r"<textarea[^>]*>([^<]*)", form)[0]), n=2)
    assert await stored(tasks) == [spec, spec]


async def test_a_schedule_shows_its_times(eu: FakeRegion, web: httpx.AsyncClient) -> None:
    await eu.summarise()
    text = "run: {command: [a]}\nschedule: {cron: '@yearly', time_zone: Asia/Shanghai}\n"
    page = (await web.get((await send(web, text)).headers["hx-redirect"])).text
    assert page.count("-01-01 00:00 CST") >= 3
    assert "End schedule" in page
    assert "next run on" in (await web.get("/tasks")).text


async def test_files_are_asked_for_only_after_the_check_of_the_text(
    tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient
) -> None:
    await eu.summarise()
    text = "run: {command: [a], workdir: .}\ndata: [{name: table, uri: 'file:table'}]\n"
    for more, status in (("", 204), ("residency: {within: [BR]}", 200), ("oops: 1", 200)):
        data = {"text": text + more, "action": "check", "form_id": make_request_id(1)}
        response = await web.post("/tasks/submit", data=data, files=[("files", ("", b""))])
        assert response.status_code == status, response.text
    assert not await stored(tasks)


async def test_a_descendant_is_submitted_again_with_its_limit(
    web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = make_spec(allow_submit=True, submit_limit=Money("EUR", 40))
    root = Task(
        project="p", id="lab", spec=spec, principal="", request_id="", created_ms=1, updated_ms=1
    )
    lineage = Lineage(ancestors=("lab",), root="lab", limit=Money("EUR", 100))
    for own, expected in ((None, 40), (Money("EUR", 900), 40), (Money("EUR", 7), 7)):
        child = changed(root, spec=make_spec(budget=Budget(total=own)), lineage=lineage)
        monkeypatch.setattr(Client, "get_task", AsyncMock(side_effect=[child, root]))
        assert f"total: {expected}" in (await web.get("/tasks/submit?from=child")).text


async def test_a_task_file_cannot_reach_the_servers_files_or_network(
    tasks: TaskServiceStub, web: httpx.AsyncClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "key").write_text("private")
    monkeypatch.chdir(tmp_path)
    run = "run: {command: [a]}\n"
    cases = [(run + "latency: {origin: here, max_rtt: 9ms}", "latency.origin")]
    for path in ("key", f"{tmp_path}/key", f"../{tmp_path.name}/key", "..", str(tmp_path), "~"):
        cases += [
            (f"run: {{command: [a], workdir: '{path}'}}", "run.workdir"),
            (f"run: {{command: [a], python: {{file: '{path}'}}}}", "run.python.file"),
            (f"run: {{command: [a], files: [{{path: '{path}'}}]}}", "run.files[0].path"),
            (f"{run}data: [{{name: d, uri: 'file:{path}'}}]", "data[0].uri"),
            (f"{run}model_weights: [{{name: d, uri: 'file:{path}/'}}]", "model_weights[0].uri"),
        ]
    cases += [(run + "name: !include key", "task.yaml:2"), (f"{run}'{HTML}': 1", "&lt;script")]
    for text, field in cases:
        page = (await send(web, text, "submit", 1, other=b"x")).text
        assert field in page, text
        assert "alert-danger" in page
    assert "run.workdir" in (await send(web, "run: {command: [a], workdir: .}")).text
    assert "run.files" in (await send(web, run, "submit", 1, **{"../key": b"x"})).text
    assert not await stored(tasks)
    await send(web, "run: {command: [a], workdir: .}", "submit", 1, other=b"x")
    assert [file.path for spec in await stored(tasks) for file in spec.run.files] == ["other"]
    assert (
        "16 MiB" in (await send(web, run, "submit", 2, big=bytes(MAX_UPLOAD_BYTES + 600_000))).text
    )


async def test_a_credential_and_a_gang_without_a_launcher_are_refused(
    tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient
) -> None:
    text = "run: {command: [a], env: {HF_TOKEN: hunter2}}"
    assert "looks like a credential" in (await send(web, text, "submit", 1)).text
    gang = "run: {command: [python, -m, train]}\ngang: {nodes: 2}"
    alone = {"train.py": b"print(1)"}
    assert "gang.independent" in (await send(web, gang, "submit", 2, **alone)).text
    assert not await stored(tasks)
    aware = {"train.py": b"print(os.environ['INTERTIE_NODE_RANK'])"}
    await send(web, gang, "submit", 3, **aware)
    assert len(await stored(tasks)) == 1


async def test_a_restricted_payload_is_neither_stored_nor_logged(
    harness: FederationHarness,
    tasks: TaskServiceStub,
    eu: FakeRegion,
    web: httpx.AsyncClient,
    caplog: pytest.LogCaptureFixture,
) -> None:
    text = "run: {command: [patient], env: {patient: patient}}\n"
    text += "residency: {within: [DE/DE-HE/fra1]}"
    page = (await send(web, text, "submit", 1, records=b"patient")).text
    assert "may not pass through" in page
    await eu.detach()
    eu.gateway = Gateway(address="eu.example:1", trust_pem="-")
    await eu.attach()
    page = (await send(web, text, "submit", 1, records=b"patient")).text
    assert "Nothing was submitted or stored" in page
    assert "intertie submit task.yaml" in page
    assert not await stored(tasks)
    assert "patient" not in caplog.text
    assert not any(b"patient" in f.read_bytes() for f in harness.state.rglob("*") if f.is_file())


async def test_a_search_that_stops_early_links_to_the_tasks_with_exactly_that_name(
    tasks: TaskServiceStub, web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    for n in range(1, 60):
        name = (await tasks.CreateTask(make_create(n, name="old" if n == 1 else "new"))).name
        await tasks.CancelTask(pb.CancelTaskRequest(name=name, request_id=make_request_id(100 + n)))
    assert "exact_name" not in (await web.get("/tasks?name=old")).text
    monkeypatch.setattr("federation.server.task.lists.MAX_SCANNED", 2)
    page = (await web.get("/tasks?name=old")).text
    assert "Older tasks have not been searched yet" in page
    (link,) = re.findall(r'href="([^"]*exact_name[^"]*)"', page)
    assert (await web.get(f"/tasks{html.unescape(link)}")).text.count('<tr id="task-') == 1


async def test_a_submitted_task_can_name_an_earlier_one(web: httpx.AsyncClient) -> None:
    for n, document in enumerate(PIPELINE.split("---\n"), start=1):
        response = await send(web, document, n=n)
        assert "hx-redirect" in response.headers, response.text


async def test_tasks_are_grouped_and_a_pipeline_is_one_row(
    tasks: TaskServiceStub, web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    response = await send(web, PIPELINE)
    assert "hx-redirect" in response.headers, response.text
    for n in range(49):  # The first page ends between the two steps.
        await tasks.CreateTask(make_create(100 + n, labels={"team": HTML} if n < 3 else {}))
    page = (await web.get("/tasks")).text
    assert page.count('<tr id="pipeline-') == 1
    assert "0 of 2 steps succeeded" in page
    (steps,) = re.findall(r'href="([^"]*pipeline%3D[^"]*)"', page)
    assert (await web.get(html.unescape(steps))).text.count('<tr id="task-') == 2

    page = (await web.get("/tasks?group_by=label:team&state=PENDING")).text
    assert HTML not in page
    assert "Tasks in total: 51." in page
    links = re.findall(r'class="fw-medium" href="([^"]*)"', page)
    pages = [await web.get(html.unescape(link)) for link in links]
    assert [each.text.count('<tr id="task-') for each in pages] == [48, 3]
    assert "Did you mean state?" in (await web.get("/tasks?group_by=stat")).text
    monkeypatch.setattr("federation.server.task.lists.MAX_PAGE", 10)
    assert "partial: they cover 10 tasks" in (await web.get("/tasks?group_by=state")).text


async def test_usage_combines_the_ranks_of_a_run(
    tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stats(*_: object) -> list[RankStats]:
        busy = DeviceStats(index=0, model="H100", utilization_percent=90, memory_bytes=1 << 30)
        idle = changed(busy, utilization_percent=10, error=HTML)
        return [
            RankStats(rank=0, cpu_millis=1_500, memory_bytes=1, devices=(busy,)),
            RankStats(rank=1, cpu_millis=1_000, devices=(idle,)),
        ]

    monkeypatch.setattr(Client, "task_stats", stats)
    monkeypatch.setattr(Client, "task_stats_history", AsyncMock(return_value=[]))
    name = (await tasks.CreateTask(make_create())).name
    await wait_for_state(tasks, name, "RUNNING")
    page = (await web.get(f"/{name}/usage")).text
    for text in (">2.5<", ">50%<", ">2.0GiB<", "&lt;script"):
        assert text in page
    assert "usage-memory" not in page, "one rank did not report it"


async def test_a_running_task_has_its_user_its_score_and_one_set_of_plots(
    tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient
) -> None:
    name = (await tasks.CreateTask(make_create())).name
    await wait_for_state(tasks, name, "RUNNING")
    await eu.report(name, started_ms=1)

    async def started_page() -> str:
        page = (await web.get(f"/{name}")).text
        assert "Whole task" in page
        return page

    page = await eventually(started_page)
    assert ">ann</dd>" in page
    assert f"/{name}/usage" in page
    assert "/record?plots=none" in page
    page = (await web.get(f"/{name}?plots=whole")).text
    assert f"/{name}/usage" not in page
    assert "/record?plots=whole" in page
    page = (await web.get(f"/{name}/placement")).text
    assert "Data transfer" in page
    assert ">~" in page, "the run time is assumed"


async def test_a_failed_member_has_its_reason(
    tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient
) -> None:
    array = (await tasks.CreateTask(make_create(array=1))).name
    member = await eventually(lambda: next(iter(eu.runs), ""))
    await wait_for_state(tasks, member, "RUNNING")
    await eu.end(member, Outcome.FAILED)
    await wait_for_state(tasks, member, "FAILED")
    assert ">USER" in (await web.get(f"/{array}/members")).text


async def test_a_finished_task_shows_its_metered_usage(
    harness: FederationHarness, replica: Application, tasks: TaskServiceStub, web: httpx.AsyncClient
) -> None:
    log = Log()
    eu = harness.region(replica.address, log_vkey=log.signer.key.vkey)
    await eu.attach()
    name = (await tasks.CreateTask(make_create())).name
    await wait_for_state(tasks, name, "RUNNING")
    await eu.end(name)
    await wait_for_state(tasks, name, "SUCCEEDED")
    assert "not reported the totals" in (await web.get(f"/{name}/usage")).text

    task = await tasks.GetTask(pb.GetTaskRequest(name=name))
    granted = Granted(name.rpartition("/")[2], task.runs[0].grant_sha256)
    quantities = {"cpu.held_core_ms": 100, "cpu.used_core_ms": 40}
    quantities |= {"mem.held_mib_ms": 1_000, "mem.used_mib_ms": 250}
    log.add(*(granted.usage(1, meter=meter, quantity=n) for meter, n in quantities.items()))
    scheduler = MeteringServiceStub(harness.channel(replica.address, "eu:scheduler"))
    await push(scheduler, log)
    await cosign(scheduler, log.request(0))
    page = (await web.get(f"/{name}/usage")).text
    for text in (">40% of the request<", ">25% of the request<", ">40ms<"):
        assert text in page


async def test_a_restart_that_has_replaced_the_log_is_shown(
    tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient
) -> None:
    name = (await tasks.CreateTask(make_create())).name
    await wait_for_state(tasks, name, "RUNNING")
    assert "was restarted" not in (await web.get(f"/{name}")).text
    eu.runs[name] = replace(eu.runs[name], placements=2)
    await eu.end(name)
    await wait_for_state(tasks, name, "SUCCEEDED")
    eu.logs[name, "stdout"] = b"without times"
    eu.logs[name, "stderr"] = b"a warning"
    shown = (await web.get(f"/{name}/log")).text
    assert "was restarted" in shown
    assert "a warning" in shown


async def test_only_the_end_of_a_huge_log_is_read(
    tasks: TaskServiceStub, eu: FakeRegion, web: httpx.AsyncClient
) -> None:
    name = (await tasks.CreateTask(make_create())).name
    await wait_for_state(tasks, name, "RUNNING")
    with mmap.mmap(-1, 1 << 30) as log:  # Untouched pages take no memory.
        log[-4:] = b"last"
        logs: dict[tuple[str, str], Any] = eu.logs
        logs[name, "stdout"] = log
        part = (await web.get(f"/{name}/log")).json()
        logs.clear()
    assert part["text"].endswith("last")
    assert (len(part["text"]), part["skipped"]) == (LOG_WINDOW_BYTES, True)
    assert sum(isinstance(message, ReadBytes) for message in eu.received) < 20
