"""A day in a workspace: notebook, TensorBoard, ssh, rsync, an idle stop, a move and a reclaim."""

import re
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Page, expect

from tests.support.browser import open_browser
from tests.support.sites.deployment import join_node, join_region, join_user, start_federation
from tests.support.sites.host import HOME, Host
from tests.support.sites.network import Bed
from tests.support.waiting import eventually_sync
from tools.environment import NOTEBOOK_WHEELS

pytestmark = pytest.mark.heavy

SSH = f"ssh -F {HOME}/.ssh/config"
"""OpenSSH ignores HOME, which the bed has changed."""
CELL = "open('answer', 'w').write('42'); print('result', 6 * 7)"
SCALAR = """\
from tensorboard.summary import Writer
writer = Writer("runs")
writer.add_scalar("my_loss", 0.5, 1)
writer.close()
"""


def add_region(bed: Bed, federation: Host, name: str, devices: str) -> Host:
    region = bed.add_site(name).add_host(name)
    node = bed.add_site(f"{name}lab", nat=True).add_host(f"{name}1")
    join_region(federation, region, name)
    packages = {
        "network.mirrors.packages": "none",
        "python.wheel_dir": str(NOTEBOOK_WHEELS.resolve()),
    }
    join_node(region, node, settings={"fake_gpus": devices, **packages})
    return region


def wait_for(laptop: Host, state: str, region: str = "") -> Any:
    def check() -> Any:
        (found,) = laptop.json("intertie workspace list")["workspaces"]
        assert (found["state"], found["task"].get("region", "")) == (state, region), found[
            "details"
        ]
        return found

    return eventually_sync(check, 180, 3)


async def run_cell(page: Page, url: str) -> None:
    await page.goto(url.partition("?")[0])
    assert "/login" in page.url
    await page.goto(url)
    await page.locator('.jp-LauncherCard[data-category="Notebook"]').first.click(timeout=120_000)
    await expect(page.get_by_text("| Idle")).to_be_visible(timeout=120_000)
    await page.locator(".jp-Notebook .cm-content").first.fill(CELL)
    await page.keyboard.press("Shift+Enter")
    await expect(page.locator(".jp-OutputArea-output")).to_contain_text("result 42")


async def open_tensorboard(page: Page, laptop: Host) -> None:
    laptop.write("project/scalar.py", SCALAR)
    laptop.run(f"intertie task ssh-config ann; rsync -a -e '{SSH}' project ann.intertie:")
    laptop.run(f"{SSH} ann.intertie 'pip install -q --no-compile tensorboard; python project/*.py'")
    # This session stays open, and its keepalives must not count as use.
    server = laptop.start(f"{SSH} -o ServerAliveInterval=2 ann.intertie tensorboard --logdir runs")
    laptop.start("intertie task port-forward ann 6006").wait_for_ports(6006)
    eventually_sync(lambda: "6006" in server.output(), 120)
    await page.goto("http://localhost:6006")
    await expect(page.get_by_text("my_loss").first).to_be_visible()


async def test_a_workspace_behind_nat_stops_when_idle_and_moves(bed: Bed, tmp_path: Path) -> None:
    federation = bed.add_site("core").add_host("fed")
    laptop = bed.add_site("home", nat=True).add_host("laptop", client_only=True)
    start_federation(federation, settings={"allow_simulated_devices": True})
    add_region(bed, federation, "eu", "H100:1")
    east = add_region(bed, federation, "east", "A100:1")
    join_user(federation, laptop)
    chromium = tmp_path / "chromium"
    chromium.write_text(f'#!/bin/sh\nexec nsenter --net --target={laptop.pid} chromium "$@"\n')
    chromium.chmod(0o755)

    laptop.run(
        "intertie workspace create --gpus H100:1 --jupyter --memory 2GiB --idle-timeout 40s"
        " || { intertie task logs ann; exit 1; }"
    )
    opened = laptop.start("intertie workspace open")
    (url,) = eventually_sync(lambda: re.findall(r"http://\S+", opened.output()))
    async with open_browser(chromium) as notebook, open_browser(chromium) as board:
        await run_cell(notebook.page, url)
        await open_tensorboard(board.page, laptop)
        slow_typing = "for i in $(seq 12); do sleep 5; echo; done; echo exit"
        laptop.run(f"({slow_typing}) | {SSH} -tt ann.intertie")
        assert opened.wait(120) == 0
    assert "stops soon" in opened.output()
    stopped = wait_for(laptop, "STOPPED")
    assert "idle" in stopped["details"]
    assert not stopped["unsaved"]

    laptop.run("intertie workspace start --gpus A100:1 --idle-timeout 1h")
    wait_for(laptop, "RUNNING", "east")
    assert laptop.run(f"{SSH} ann.intertie 'python project/scalar.py && cat answer'") == "42"

    laptop.run(
        "intertie workspace stop; intertie workspace start --gpus 1 --set placement.prefer=[east]"
    )
    wait_for(laptop, "RUNNING", "east")
    laptop.run(f"{SSH} ann.intertie 'echo -n 43 > answer'")
    east.run("intertie pool reclaim --devices 1 --deadline 1m --reason training")
    wait_for(laptop, "RUNNING", "eu")
    assert laptop.run("echo cat answer | intertie workspace open --shell").endswith("43")
