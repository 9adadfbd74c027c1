"""Two labs share their machines, as docs/start/lab.md says. Each has a worker with 8 GPUs.

The hosts run the checkout under systemd. Only their leases and simulated devices differ from a lab.
"""

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import expect

from devcluster import timing
from tests.sites.test_lab import PAGE, STATE, chromium_on, line_after, refusal
from tests.support.browser import open_browser
from tests.support.sites.host import Host
from tests.support.sites.network import Bed, Site
from tests.support.sites.runbook import code_blocks, wait_until_prints
from tests.support.waiting import eventually_sync

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.hosts,
    pytest.mark.skipif(not Path("/lib/systemd/systemd").exists(), reason="needs systemd"),
]

SHARE_WITH_EAST, SHARE_WITH_LAB, REPORT, STOP_SHARING = code_blocks(PAGE, "Share machines")
FEDERATION = "intertie-federation-fed-1"
WAIT_S = 180


@dataclass(frozen=True)
class SharingLab:
    name: str
    head: Host
    worker: Host

    def start(self, name: str, options: str) -> str:
        """Submit a task whose process has `name`, wait until it runs, and return its region."""
        self.head.run(
            f"intertie submit --workdir '' --name {name} --cpu 0.1 --memory 64MiB --disk 64MiB "
            f"{options} -- bash -c 'date > state; exec -a {name} sleep 3600'"
        )
        self.wait_until_running(name)
        return str(self.task(name)["runs"][-1]["region"])

    def task(self, name: str) -> Any:
        return self.head.json(f"intertie task show {name}")

    def wait_until_running(self, name: str) -> None:
        eventually_sync(lambda: "RUNNING" in self.task(name)["state"], WAIT_S, 1, what=name)

    def pid_of(self, name: str) -> str:
        """Return the ID of a task's process on the worker, or ""."""
        return self.worker.attempt(f"pgrep -f '^{name} 3600'").stdout

    def cancel_all(self) -> None:
        for task in self.head.json("intertie task list")["tasks"]:
            if not task.get("end_time"):
                self.head.run(f"intertie task cancel {task['name']}")

    def hours(self) -> dict[str, Decimal]:
        (row,) = self.head.json(REPORT.strip())["rows"]
        assert row["home"] == self.name
        return {key: Decimal(row[f"{key}_hours"]) for key in ("home", "lent", "borrowed", "lost")}


Labs = tuple[SharingLab, SharingLab]


def add_host(site: Site, name: str) -> Host:
    host = site.add_host(name, bare=True)
    host.run(f"ln -s {Path(sys.executable).with_name('intertie')} /usr/local/bin/")
    settings = ["AGENT_FAKE_GPUS=H100:8", "FEDERATION_ALLOW_SIMULATED_DEVICES=true"]
    timings = {"FEDERATION": timing.FEDERATION, "REGIONAL": timing.REGION, "AGENT": timing.AGENT}
    for service, durations in timings.items():
        settings += (f"{service}_TIMING__{key.upper()}={text}" for key, text in durations.items())
    lines = "".join(f"Environment=INTERTIE_{setting}\n" for setting in settings)
    host.write("/etc/systemd/system/intertie-.service.d/labs.conf", f"[Service]\n{lines}")
    return host


def start_lab(head: Host, name: str, command: str) -> SharingLab:
    printed = head.run(command)
    assert f"{name} is the home of {name}-team" in printed
    worker = add_host(head.site, f"{name}-worker")
    worker.run(line_after("On each worker", printed))
    return SharingLab(name, head, worker)


@pytest.fixture(scope="module")
def shared_labs(module_bed: Bed) -> Labs:
    campus = module_bed.add_site("campus")
    init = code_blocks(PAGE, "Start the head")[0].partition("/opt/intertie/bin/")[2]
    lab = start_lab(add_host(campus, "head"), "lab", init)
    (invite,) = code_blocks(PAGE, "Add a second lab")
    line = line_after("On the head of east", lab.head.run(invite))
    head = add_host(module_bed.add_site("institute"), "east")
    east = start_lab(head, "east", f"{line} --host {head.address} --jurisdiction FR")
    printed = lab.head.run(f"{SHARE_WITH_EAST.strip()} 2>&1")
    assert SHARE_WITH_LAB in printed
    assert "can be interrupted there" in printed
    east.head.run(SHARE_WITH_LAB)
    return lab, east


@pytest.fixture
def labs(module_bed: Bed, shared_labs: Labs) -> Iterator[Labs]:
    """Yield both labs with all their GPUs free."""

    def is_idle() -> bool:
        listed = shared_labs[0].head.run("intertie region list -o wide")
        return len(re.findall(r" REACHABLE +\w+ +1 +\S+ +8 ", listed)) == 2

    eventually_sync(is_idle, WAIT_S, 1)
    yield shared_labs
    for each in shared_labs:
        each.cancel_all()


def test_work_stays_at_home_borrows_and_is_reported(labs: Labs) -> None:
    lab, east = labs
    assert lab.start("own", "--gpus 8") == "lab"
    assert lab.start("borrower", "--gpus 2") == "east"
    assert "reclaimable guest" in lab.head.run("intertie task show borrower")
    assert "reclaimable guest" in east.head.run("intertie pool run list")

    assert east.start("colleague", "--gpus 8") == "east"
    assert not east.pid_of("borrower")
    lab.head.run("intertie task cancel own")
    lab.wait_until_running("borrower")
    stopped, *_, current = lab.task("borrower")["runs"]
    assert "owner" in stopped["cause"].lower()
    assert current["region"] == "lab"

    for each in labs:
        each.cancel_all()

    def check_reports() -> bool:
        ours = lab.hours()
        theirs = east.hours()
        assert ours["lost"] > 0
        assert (ours["borrowed"], ours["lent"]) == (theirs["lent"], theirs["borrowed"])
        for each, hours in ((lab, ours), (east, theirs)):
            assert {key: hours[key] for key in ("home", "borrowed", "lost")} == pytest.approx(
                hours_of_runs(each), rel=Decimal("0.05")
            )
        return True

    eventually_sync(check_reports, WAIT_S, 2)
    print(*(each.head.run(REPORT) for each in labs))


def hours_of_runs(lab: SharingLab) -> dict[str, Decimal]:
    """Sum the times of the lab's runs, which do not come from the metering logs."""
    hours = dict.fromkeys(("home", "borrowed", "lost"), Decimal(0))
    for listed in lab.head.json("intertie task list")["tasks"]:
        task = lab.task(listed["name"])
        devices = task["spec"]["resources"].get("accelerators", {}).get("count", 0)
        for run in task["runs"]:
            useful, lost = (Decimal(run.get(key, "0s")[:-1]) / 3600 for key in ("useful", "lost"))
            is_home = run["region"] == lab.name
            hours["home" if is_home else "borrowed"] += devices * (useful + lost)
            hours["lost"] += 0 if is_home else devices * lost
    return hours


async def test_the_second_lab_sees_its_home_and_hours_in_the_console(
    labs: Labs, tmp_path: Path
) -> None:
    lab, east = labs
    east.start("short", "--gpus 1 --set 'placement={only: [east]}'")
    east.cancel_all()
    wait_until_prints(east.head, REPORT, "east")
    async with open_browser(chromium_on(east.head, lab.head, tmp_path)) as browser:
        page = browser.page
        await page.goto(east.head.run("intertie ui").split()[-1])
        await page.get_by_role("button", name="Sign in").click()
        await expect(page.get_by_role("group", name="Homes")).to_contain_text("Agreed")
        await browser.check("home")
        await page.get_by_role("link", name="Billing").click()
        await page.get_by_role("link", name="Sharing").click()
        await expect(page.get_by_role("row", name="east")).to_be_visible()
        await browser.check("sharing")


@pytest.mark.parametrize("outage", ["federation", "head"])
def test_a_training_at_home_outlasts_the_lease_of_a_guest(labs: Labs, outage: str) -> None:
    lab, east = labs
    training = f"training-{outage}"
    guest = f"guest-{outage}"
    for each in labs:
        assert each.start(training, "--checkpoint --gpus 1") == each.name
    assert east.start(guest, "--checkpoint --set 'placement={only: [lab]}'") == "lab"
    pids = [each.pid_of(training) for each in labs]
    assert all((*pids, lab.pid_of(guest)))

    # A shutdown of the first lab's head stops both services at once.
    units = FEDERATION if outage == "federation" else f"{FEDERATION} intertie-regional-lab"
    lab.head.run(f"systemctl stop {units}")
    try:
        assert "east-team" in east.head.run("intertie pool lending")
        eventually_sync(lambda: not lab.pid_of(guest), WAIT_S, 1)
    finally:
        lab.head.run(f"systemctl start {units}")
    eventually_sync(lambda: lab.pid_of(guest), WAIT_S, 1)
    for each in labs:
        each.wait_until_running(training)
        assert len(each.task(training)["runs"]) == 1
    assert [each.pid_of(training) for each in labs] == pids


def test_sharing_can_be_repeated_and_stopped(labs: Labs) -> None:
    lab, east = labs
    policy = lab.head.json("intertie pool lending")
    lab.head.run(SHARE_WITH_EAST)
    assert "east" in refusal(lab.head, "intertie server init --share-with eats")
    assert lab.head.json("intertie pool lending") == policy

    lab.start("away", "--set 'placement={only: [east]}'")
    east.start("visitor", "--set 'placement={only: [lab]}'")
    (remedy,) = re.findall("intertie project trust .* --stop-runs", refusal(lab.head, STOP_SHARING))
    lab.head.run(remedy)
    lab.head.run(STOP_SHARING)
    eventually_sync(lambda: not east.pid_of("away"), WAIT_S, 1)
    assert lab.pid_of("visitor")
    assert lab.head.json("intertie pool lending")["projects"] == ["lab-team"]
    assert lab.head.json("intertie project show")["trust"]["regions"] == ["lab"]
    lab.head.run(SHARE_WITH_EAST)


def test_init_gives_an_old_lab_its_home_but_undoes_no_choice(labs: Labs) -> None:
    head = labs[1].head
    head.write("lending.yaml", "{projects: [east-team, lab-team], notice: 2m, home_projects: []}")
    head.run("intertie pool lend lending.yaml --reason test")
    head.run("intertie project update east-team --home none")
    head.run("intertie server init")
    assert not head.json("intertie project show").get("home")
    before = head.json("intertie pool lending")
    assert not before.get("home_projects")

    head.run(f"rm {STATE}/home-*")  # As after the restore of single servers.
    head.run("intertie server init")
    wait_until_prints(head, "intertie project show", "AGREED")
    after = head.json("intertie pool lending")
    assert (after["projects"], after["notice"]) == (before["projects"], before["notice"])
