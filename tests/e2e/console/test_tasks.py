"""A user's main path through the console, in Chromium."""

import asyncio
import re
from pathlib import Path
from urllib.parse import urljoin

import pytest
from playwright.async_api import Page, expect

from intertie.base.values import changed
from intertie.model.spec import Residency, Resources
from tests.support.browser import Browser
from tests.support.cluster import RealCluster, User

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]

TRAIN = """seq 1 300000; echo '<img src=x onerror=alert(1)>'
while [ ! -e "$1" ]; do sleep 0.2; done; echo 'epoch 2: loss 0.08'
echo '<b>' > "$INTERTIE_OUTPUT_DIR"/report.html"""
PIPELINE = """\
name: prepare
labels: {team: speech}
run: {command: [sh, prepare.sh]}
resources: {cpu: 0.1, memory: 64MiB}
---
name: fit
labels: {team: speech}
depends_on: [prepare]
run: {command: [python3, -c, "import time; time.sleep(600)"]}  # sleep may use less than 1 MiB
resources: {cpu: 0.2, memory: 128MiB}
estimate: {duration: 10m}
budget: {total: 5 EUR}
"""
ATTACHED = """\
name: "{name}"
run: {{command: [./run.sh]}}
outputs: [{{path: "*.txt"}}]
resources: {{cpu: 0.1, memory: 64MiB}}
"""


async def open_task(page: Page, name: str) -> None:
    await page.get_by_role("link", name="Tasks", exact=True).click()
    await page.get_by_role("link", name=name, exact=True).click()


async def test_a_user_follows_tasks(cluster: RealCluster, user: User, browser: Browser) -> None:
    page, release = browser.page, cluster.layout.root / "release"
    await browser.sign_in(cluster)
    await page.get_by_role("link", name="Tasks", exact=True).click()
    await expect(page.get_by_text("No tasks yet")).to_be_visible()
    await browser.check("empty")

    await user.submit("echo 'KeyError: lr' >&2; exit 3", name="evaluate", attempts=2)
    await user.submit("true", name="sweep", array=3)
    await user.create(changed(user.spec("true", name="huge"), resources=Resources(cpu=64_000)))
    labels = {"team": "vision"}
    await user.submit(TRAIN, str(release), name="train", labels=labels)
    await expect(page.get_by_text("3 of 3 members succeeded")).to_be_visible()
    await expect(page.locator("tbody tr")).to_have_count(4)
    await browser.check("tasks")

    await page.keyboard.press("/")
    await page.keyboard.type("train\n")
    await expect(page.locator("tbody tr")).to_have_count(1)
    assert "name=train" in page.url

    await open_task(page, "train")
    log = page.locator("log-tail pre")
    await expect(log).to_contain_text("300000\n<img src=x onerror=alert(1)>")
    await expect(log).to_contain_text("Part of the log is not shown")
    release.touch()
    await expect(log).to_contain_text("epoch 2")
    async with page.expect_download() as download:
        await page.get_by_role("link", name="report.html").click()
    assert await asyncio.to_thread(Path(await (await download.value).path()).read_text) == "<b>\n"
    await browser.check("task")

    await open_task(page, "huge")
    await expect(page.get_by_text("Not suitable")).to_be_visible()
    await browser.check("waiting")
    await page.get_by_role("button", name="Cancel task").click()
    await expect(page.get_by_role("heading", level=1)).to_contain_text("Cancelled")

    inside = Residency(within=(cluster.description.regions["region"].jurisdiction,))
    await user.wait(await user.submit("echo secret", name="private", residency=inside))
    await open_task(page, "private")
    await expect(page.get_by_text("intertie task show")).to_be_visible()
    await browser.check("restricted")

    await open_task(page, "evaluate")
    await page.get_by_role("button", name="Retry").click()
    await expect(page.locator(".timeline-grid")).to_contain_text("Run 2")
    await expect(page.locator(".timeline-grid")).to_contain_text("Staging")
    await expect(page.get_by_role("button", name="Retry")).to_be_visible()
    await page.get_by_label("Stream").select_option("stderr")
    await expect(log).to_contain_text("KeyError")
    await browser.check("failed")

    cluster.crash("federation")
    await expect(page.locator("#offline")).to_be_visible()
    await asyncio.to_thread(cluster.heal)
    await expect(page.locator("#offline")).to_be_hidden()
    browser.errors.clear()  # the requests that failed meanwhile

    await page.get_by_role("button", name="简体中文").click()
    await expect(page.get_by_role("heading", name="时间线")).to_be_visible()
    await browser.check("chinese")
    await page.get_by_role("button", name="退出登录").click()
    await expect(page.get_by_text("intertie ui")).to_be_visible()
    await browser.check("login")


async def test_a_user_submits_a_pipeline(
    cluster: RealCluster, user: User, browser: Browser
) -> None:
    page = browser.page
    await browser.sign_in(cluster)
    await page.get_by_role("link", name="Tasks", exact=True).click()
    await page.get_by_role("link", name="Submit a task").click()
    await page.get_by_role("button", name="Preview").click()
    await expect(page.locator("#preview")).to_contain_text("It would run in")
    await page.get_by_label("Files for the work directory").set_input_files(
        {"name": "prepare.sh", "mimeType": "text/plain", "buffer": b"echo prepared"}
    )
    text, submit = page.get_by_label("Task file"), page.get_by_role("button", name="Submit")
    await text.fill(PIPELINE.replace("64MiB", "64 apples"))
    async with page.expect_request("**/tasks/submit") as check:
        await submit.click()
    assert "filename=" not in ((await check.value).post_data or "filename=")
    await expect(page.locator("#preview")).to_contain_text("resources.memory line 4")
    await expect(text).to_have_value(re.compile("apples"))
    await browser.check("submit-error")

    await text.fill(PIPELINE)
    await page.get_by_role("button", name="Preview").click()
    await expect(page.get_by_role("heading", name="Plan: fit")).to_be_visible()
    await browser.check("submit")
    await submit.dblclick()
    await page.get_by_text("1 of 2 steps succeeded").click()
    assert await user.client.count_tasks("labels.team = speech") == 2
    await browser.check("pipeline")

    await page.get_by_label("Group by").select_option("label:team")
    await page.get_by_role("button", name="Filter").click()
    await expect(page.get_by_text("Tasks in total")).to_be_visible()
    await browser.check("groups")
    await page.get_by_role("link", name="speech").click()
    await page.get_by_role("link", name="fit", exact=True).click()
    await expect(page.get_by_role("img", name="Memory", exact=True)).to_be_visible()
    await expect(page.get_by_role("img", name="CPU cores", exact=True)).to_be_visible()
    await expect(page.get_by_text(re.compile(r"^In \S+$"))).to_be_visible()
    progress = page.get_by_text(re.compile(r"^started .* ago"))
    await expect(progress).not_to_have_text(await progress.inner_text(), timeout=60_000)
    await browser.check("usage")
    await page.get_by_role("button", name="Cancel task").click()
    await expect(page.get_by_text("Mean memory usage")).to_be_visible(timeout=60_000)
    await browser.check("usage-totals")
    await page.get_by_role("link", name="Submit again").click()
    await expect(text).to_have_value(re.compile("duration: 10m"))


async def test_a_restricted_output_is_relayed_where_residency_allows_it(
    cluster: RealCluster, user: User, browser: Browser
) -> None:
    inside = Residency(within=(cluster.description.regions["region"].jurisdiction,))
    script = 'echo 1 > "$INTERTIE_OUTPUT_DIR"/result.txt'
    task = await user.wait(await user.submit(script, outputs=["result.txt"], residency=inside))
    assert task.spec is not None
    assert task.spec.payload is not None
    await browser.sign_in(cluster)
    await browser.page.goto(urljoin(browser.page.url, f"/{task.name}"))
    async with browser.page.expect_download():
        await browser.page.get_by_role("link", name="result.txt").click()


@pytest.mark.parametrize("name", ["微调", "évaluation #2"])
async def test_an_attached_script_runs_under_a_name_in_any_script(
    cluster: RealCluster, user: User, browser: Browser, name: str
) -> None:
    page = browser.page
    await browser.sign_in(cluster)
    await browser.open("/tasks/submit")
    await page.get_by_label("Task file").fill(ATTACHED.format(name=name))
    script = f'#!/bin/sh\necho "it ran" | tee "$INTERTIE_OUTPUT_DIR/{name}.txt"\n'

    async def submit(text: str) -> None:
        await page.get_by_label("Files for the work directory").set_input_files(
            {"name": "run.sh", "mimeType": "text/plain", "buffer": text.encode()}
        )
        await page.get_by_role("button", name="Submit").click()

    await submit(script.replace("\n", "\r\n"))
    await expect(page.locator("#preview")).to_contain_text("Windows line ends")
    await submit(script)
    await expect(page.locator("h1")).to_contain_text(f"{name} Succeeded")
    await expect(page.locator("log-tail pre")).to_contain_text("it ran")
    async with page.expect_download() as download:
        await page.get_by_role("link", name=f"{name}.txt").click()
    assert (await download.value).suggested_filename == f"{name}.txt"

    await page.get_by_role("link", name="Submit again").click()
    await expect(page.get_by_label("Task file")).to_have_value(re.compile(name))
    await browser.open("/tasks?group_by=name")
    await page.get_by_role("link", name=name).click()
    await expect(page.locator("td.name > a")).to_have_text([name])
    await browser.open("/tasks")
    await page.get_by_label("Name", exact=True).fill(name[0])
    await page.keyboard.press("Enter")
    await expect(page.locator("td.name > a")).to_have_text([name])
