"""Tasks, services and bills in Chromium, against a real replica."""

import re
from collections.abc import AsyncIterator

import pytest
from playwright.async_api import Dialog, expect

from federation.app import Application
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.console_service_pb2 import CreateConsoleLinkRequest
from intertie.api.federation.v1.console_service_pb2_grpc import ConsoleServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.values import changed
from intertie.model.gateway import Gateway
from intertie.model.spec import Kind, Parameter, Replicas, ServiceSpec, WorkspaceSpec
from intertie.model.states import Outcome, RunState
from serverlib.model.service_routes import ServiceLoad, ServiceLoadReport
from tests.support.browser import Browser, open_browser
from tests.support.fakes.region_client import LARGE_POOL, FakeRegion
from tests.support.federation_harness import (
    PARENT,
    FederationHarness,
    make_create,
    wait_for_state,
)
from tests.support.waiting import eventually

pytestmark = pytest.mark.heavy

WARNED = """\
resources: {cpu: 1, memory: 1GiB}
run: {variants: [{command: [a], resources: {cpu: 2}}]}
"""
"""The parser warns about this task file, so the form stays after a submission."""


@pytest.fixture
async def replica(harness: FederationHarness) -> Application:
    harness.overrides = {"jurisdiction": "DE/DE-HE", "console.listen": "127.0.0.1:0"}
    return await harness.start()


@pytest.fixture
async def eu(harness: FederationHarness, replica: Application) -> FakeRegion:
    gateway = Gateway(address="127.0.0.1:1", trust_pem="-", service_address="127.0.0.1:2")
    nodes = changed(LARGE_POOL, tags={"services": "true", "task_network": "filtered"})
    region = harness.region(replica.address, gateway=gateway, classes=(nodes,))
    await region.attach()
    return region


@pytest.fixture
async def browser(harness: FederationHarness, replica: Application) -> AsyncIterator[Browser]:
    async with open_browser() as opened:
        await sign_in(harness, opened, "project/demo/ann")
        yield opened


async def sign_in(harness: FederationHarness, browser: Browser, identity: str) -> None:
    stub = ConsoleServiceStub(harness.channel(harness.applications[-1].address, identity))
    await browser.follow_link((await stub.CreateConsoleLink(CreateConsoleLinkRequest())).url)


async def deploy(tasks: TaskServiceStub, eu: FakeRegion) -> str:
    """Deploy the service `chat` with two ready replicas, and return the task of its revision."""
    service = ServiceSpec(replicas=Replicas(min=2, max=2))
    task = await tasks.CreateTask(make_create(9, name="chat", kind=Kind.SERVICE, service=service))
    await eventually(lambda: len(replicas_of(eu, task.name)) == 2)
    await report_ready(eu, *replicas_of(eu, task.name))
    return str(task.name)


def replicas_of(eu: FakeRegion, revision: str) -> list[str]:
    return [name for name in eu.runs if name[:-6] == revision[:-6]]


async def report_ready(eu: FakeRegion, *replicas: str) -> None:
    load = ServiceLoad(project="demo", name="chat", ready=replicas)
    await eu.send(ServiceLoadReport(services=(load,)))


async def test_the_buttons_of_a_service_say_what_they_stop(
    tasks: TaskServiceStub, eu: FakeRegion, browser: Browser
) -> None:
    page, revision = browser.page, await deploy(tasks, eu)
    questions: list[Dialog] = []
    page.on("dialog", lambda dialog: questions.append(dialog))
    await browser.open(f"/{replicas_of(eu, revision)[0]}")
    await expect(page.locator("main form button")).to_have_text(["Stop replica"])
    await browser.open(f"/{revision}")
    await expect(page.locator("main form button")).to_have_text(["Stop service"])
    await browser.check("revision")
    await page.get_by_role("button", name="Stop service").click()
    await wait_for_state(tasks, revision, "CANCELLED")
    assert "Stop the service chat? All its replicas stop" in questions[0].message


async def test_each_page_has_the_true_state_of_a_service(
    tasks: TaskServiceStub, eu: FakeRegion, browser: Browser
) -> None:
    revision = await deploy(tasks, eu)
    replicas = replicas_of(eu, revision)
    places = {
        "/projects/demo/services/chat": "h1",
        "/services": "tbody",
        "/tasks": "tbody",
        f"/{revision}": "h1",
    }
    for ready, state in ((2, "Serving"), (1, "Degraded"), (0, "Unavailable")):
        await report_ready(eu, *replicas[:ready])
        for path, place in places.items():
            await browser.open(path)
            await expect(browser.page.locator(f"{place} .state")).to_have_text(state)
    await browser.open("/projects/demo/services/chat")
    await expect(browser.page.locator("main .status-green")).to_have_count(0)
    await browser.check("service-unavailable")


async def test_an_edited_task_file_is_a_new_task(
    tasks: TaskServiceStub, eu: FakeRegion, browser: Browser
) -> None:
    page = browser.page
    await browser.open("/tasks/submit")
    for name in ("first", "first", "second"):
        await page.get_by_label("Task file").fill(f"name: {name}\n{WARNED}")
        async with page.expect_response("**/tasks/submit"):
            await page.get_by_role("button", name="Submit", exact=True).click()
        await expect(page.locator("#preview")).to_contain_text("Submitted with warnings")
    listed = await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT))
    assert [task.spec.name for task in listed.tasks] == ["second", "first"]


async def test_a_task_shows_its_wait_and_no_stale_placement(
    tasks: TaskServiceStub, eu: FakeRegion, browser: Browser
) -> None:
    page, eu.runs_at_once = browser.page, False
    name = (await tasks.CreateTask(make_create())).name
    await eu.run_of(name)
    await eu.report(name, state=RunState.QUEUED)
    await browser.open(f"/{name}")
    timeline = page.locator(".timeline-grid")
    await expect(timeline).to_contain_text(re.compile(r"Queued\s+Waited [1-9]\d*s"))
    await expect(page.get_by_role("columnheader", name="Now")).to_be_visible()
    await eu.end(name)
    await expect(page.locator("h1")).to_contain_text("Succeeded")
    await expect(page.get_by_text("The offers when run 1 was assigned")).to_be_visible()
    await expect(page.get_by_role("columnheader", name="Now")).to_have_count(0)
    await expect(timeline).to_contain_text(re.compile(r"Waited [1-9]\d*s"))


async def test_the_region_filter_finds_sweeps_and_services(
    harness: FederationHarness, tasks: TaskServiceStub, eu: FakeRegion, browser: Browser
) -> None:
    failed = (await tasks.CreateTask(make_create(1, name="failed", array=1))).name
    member = await eventually(lambda: next(iter(eu.runs), ""))
    await wait_for_state(tasks, member, "RUNNING")
    await eu.end(member, Outcome.FAILED)
    await wait_for_state(tasks, failed, "FAILED")
    await tasks.CreateTask(make_create(2, name="sweep", array=2))
    await tasks.CreateTask(make_create(3, name="single"))
    await deploy(tasks, eu)
    await harness.region(harness.applications[-1].address, "us").attach()
    names = browser.page.locator("td.name > a")
    await browser.open("/tasks?region=eu")
    await expect(names).to_have_text(["chat", "single", "sweep", "failed"])
    await browser.check("tasks-by-region")
    await browser.open("/tasks?region=us")
    await expect(browser.page.get_by_text("No matching tasks")).to_be_visible()


async def test_the_form_keeps_and_applies_each_filter(
    harness: FederationHarness, replica: Application, tasks: TaskServiceStub, browser: Browser
) -> None:
    page, labels = browser.page, {"team": "deep vision"}
    bob = harness.tasks(replica.address, "project/demo/bob")
    await tasks.CreateTask(make_create(1, name="anns", labels=labels))
    await bob.CreateTask(make_create(2, name="bobs", labels=labels))
    await bob.CreateTask(make_create(3, name="other"))
    await browser.open("/tasks?user=bob")
    for label in ("team=deep vision", " team = deep vision "):
        await page.get_by_label("Label", exact=True).fill(label)
        async with page.expect_navigation():
            await page.get_by_role("button", name="Filter").click()
        await expect(page.locator("td.name > a")).to_have_text(["bobs"])
    await browser.open("/tasks?group_by=label:team")
    await page.get_by_role("link", name="deep vision").click()
    await expect(page.locator("td.name > a")).to_have_text(["bobs", "anns"])
    await page.get_by_label("Label", exact=True).fill("my team=vision")
    await page.keyboard.press("Enter")
    await expect(page.locator(".field-error")).to_contain_text("Label: 'my team' is not the key")


async def test_a_sweep_shows_its_metrics_and_a_member_its_parameters(
    tasks: TaskServiceStub, eu: FakeRegion, browser: Browser
) -> None:
    page, matrix = browser.page, (Parameter(name="LR", values=("0.1", "0.003")),)
    array = (await tasks.CreateTask(make_create(name="tune", matrix=matrix))).name
    await eventually(lambda: len(eu.runs) == 2)
    good, bad = sorted(eu.runs)
    for member in (good, bad):
        await wait_for_state(tasks, member, "RUNNING")
    await eu.end(good, outputs={"metrics.json": b'{"loss": 0.25, "accuracy": 0.75}'})
    reason = "CUDA out of memory in /opt/conda/lib/python3.11/site-packages/torch/nn/module.py " * 3
    await eu.report(bad, state=RunState.ENDED, outcome=Outcome.FAILED, message=reason)
    await wait_for_state(tasks, array, "FAILED")
    await browser.open(f"/{array}")
    await expect(page.locator(".sweep")).to_contain_text("CUDA out of memory")
    await expect(page.locator(".sweep")).to_contain_text("0.25")
    await browser.check("sweep-with-failure")
    await browser.check_table_fits("sweep-with-failure")

    await page.get_by_role("link", name="tune[1]").click()
    await expect(page.locator("dl > div", has_text="LR")).to_contain_text("0.003")
    await browser.check("member")
    await page.get_by_role("link", name="All members").click()
    await page.wait_for_url(f"**/{array}")


async def test_only_who_may_change_a_task_gets_its_buttons(
    harness: FederationHarness, tasks: TaskServiceStub, eu: FakeRegion, browser: Browser
) -> None:
    task = (await tasks.CreateTask(make_create(1))).name
    await tasks.CreateTask(
        make_create(2, name="lab", kind=Kind.WORKSPACE, workspace=WorkspaceSpec())
    )
    await wait_for_state(tasks, task, "RUNNING")
    for identity, count in (("project/demo/ann", 1), ("project/demo/bob", 0), ("admin/root", 1)):
        await sign_in(harness, browser, identity)
        for path in (f"/{task}", "/workspaces"):
            await browser.open(path)
            await expect(browser.page.locator("main form[method=post]")).to_have_count(count)


async def test_a_member_of_a_cancelled_array_has_no_retry(
    tasks: TaskServiceStub, eu: FakeRegion, browser: Browser
) -> None:
    page, array = browser.page, (await tasks.CreateTask(make_create(array=2))).name
    member = await eventually(lambda: next(iter(eu.runs), ""))
    await wait_for_state(tasks, member, "RUNNING")
    await eu.end(member, Outcome.FAILED)
    await browser.open(f"/{member}")
    await expect(page.get_by_role("button", name="Retry")).to_be_visible()
    await page.get_by_role("link", name="All members").click()
    await page.get_by_role("button", name="Cancel all members").click()
    await wait_for_state(tasks, array, "CANCELLED")
    await browser.open(f"/{member}")
    await expect(page.get_by_role("button", name="Retry")).to_have_count(0)


async def test_a_button_that_comes_too_late_returns_to_its_page(
    tasks: TaskServiceStub, eu: FakeRegion, browser: Browser
) -> None:
    page, task = browser.page, (await tasks.CreateTask(make_create(name="train"))).name
    await wait_for_state(tasks, task, "RUNNING")
    await page.route(f"**/{task}?", lambda route: route.abort())  # No live update.
    await browser.open(f"/{task}")
    await eu.end(task)
    await wait_for_state(tasks, task, "SUCCEEDED")
    await page.get_by_role("button", name="Cancel task").click()
    await expect(page.locator("#action-problem")).to_contain_text("SUCCEEDED")
    await expect(page.locator("h1")).to_contain_text("train")
