"""Three labs share their machines, as docs/start/lab.md says. Each has a worker with 8 GPUs.

Each comes from the same line, so all have the region `lab` and the project `lab-team`. `north` and
`east` lend to each other. `west` is behind NAT, and lends to both. The hosts run the checkout under
systemd. Only their leases and simulated devices differ from a lab. The last tests destroy labs.
"""

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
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
from tests.support.sites.runbook import code_blocks, mount_shared_disk, wait_until_prints
from tests.support.waiting import eventually_sync

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.hosts,
    pytest.mark.skipif(not Path("/lib/systemd/systemd").exists(), reason="needs systemd"),
]

INVITE_EAST, REPORT = map(str.strip, code_blocks(PAGE, "Share machines"))
STOP_SHARING = code_blocks(PAGE, "Stop sharing")[0].strip()
SERVERS = "intertie-federation-fed-1 intertie-regional-lab"
SUBMIT = "intertie submit --workdir '' --cpu 0.1 --memory 64MiB --disk 64MiB"
WAIT_S = 180
# Each run adds a line to the checkpoint, and prints how many it has.
COUNT_RUNS = "cd ${INTERTIE_CHECKPOINT_DIR:-.}; date >> runs; echo run $(wc -l < runs)"


@dataclass
class SharingLab:
    """`name` is what the other labs call it. A restore replaces `head`."""

    name: str
    head: Host
    worker: Host
    is_dead: bool = False

    def start(self, name: str, options: str) -> str:
        """Submit a task whose process has `name`, wait until it runs, and return its region."""
        self.head.run(
            f"{SUBMIT} --name {name} {options} -- bash -c '{COUNT_RUNS}; exec -a {name} sleep 3600'"
        )
        self.wait_until_running(name)
        return str(self.task(name)["runs"][-1]["region"])

    def check_works(self, name: str) -> None:
        """Submit, read a log, cancel and invite."""
        assert self.start(name, only("lab")) == "lab"
        wait_until_prints(self.head, f"intertie task logs {name}", "run 1")
        self.head.run(f"intertie task cancel {name}")
        eventually_sync(lambda: not self.pid_of(name), WAIT_S, 1)
        assert "For bob" in self.head.run("intertie server init --invite bob")

    def partners(self) -> dict[str, Any]:
        listed = self.head.json("intertie pool partner list")["partners"]
        return {each["name"]: each for each in listed}

    @contextmanager
    def power_cut(self) -> Iterator[None]:
        """Disconnect the head, and kill its servers. `Host.power_off` would be for good."""
        self.head.run(f"""
            ip link set eth0 down
            systemctl kill --kill-whom=main --signal=KILL {SERVERS}
            systemctl stop {SERVERS}""")
        try:
            yield
        finally:
            self.head.run(f"""
                ip link set eth0 up
                ip route add default via {self.head.site.router.address}
                systemctl start {SERVERS}""")
        wait_until_prints(self.head, "intertie task list -o json", "tasks")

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

    def hours(self) -> dict[str, dict[str, Decimal]]:
        """Return the rows of the report by partner. The lab's own has the empty name."""
        keys = ("home", "lent", "borrowed", "lost")
        rows = self.head.json(REPORT)["rows"]
        return {row["partner"]: {key: Decimal(row[f"{key}_hours"]) for key in keys} for row in rows}


Labs = tuple[SharingLab, SharingLab, SharingLab]


def only(region: str) -> str:
    return f"--set 'placement={{only: [{region}]}}'"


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


def start_lab(site: Site, host: str, name: str) -> SharingLab:
    init = code_blocks(PAGE, "Start the head")[0].partition("/opt/intertie/bin/")[2]
    head = add_host(site, host)
    printed = head.run(init.replace("head.example.net", head.dns_name))
    assert "lab is the home of lab-team" in printed
    worker = add_host(site, f"{host}-worker")
    worker.run(line_after("On each worker", printed))
    return SharingLab(name, head, worker)


def line_for_lab(printed: str) -> str:
    """Return the printed line, which must bring a token and no software."""
    line = line_after("On the head of", printed)
    assert re.fullmatch(r"echo intertie1\.[\w.@:-]+ \| intertie server init[ \w-]+", line)
    return line


def share_both_ways(north: SharingLab, east: SharingLab) -> list[str]:
    """Run the three commands, and return the two lines."""
    printed = north.head.run(f"{INVITE_EAST} 2>&1")
    print(printed)
    assert re.search(r"must reach \S+:7443 and \S+:7444", " ".join(printed.split()))
    line = line_for_lab(printed)
    printed = east.head.run(f"{line} 2>&1")
    print(printed)
    return_line = line_for_lab(printed)
    assert "intertie1." not in north.head.run(return_line)
    return [line, return_line]


@pytest.fixture(scope="module")
def separate_labs(module_bed: Bed) -> Labs:
    return (
        start_lab(module_bed.add_site("campus"), "head", "head-example-net"),
        start_lab(module_bed.add_site("institute"), "east", "east"),
        start_lab(module_bed.add_site("clinic", nat=True), "west", "west"),
    )


@pytest.fixture(scope="module")
def pasted_lines(separate_labs: Labs) -> list[str]:
    north, east, west = separate_labs
    lines = share_both_ways(north, east)
    for borrower in (north, east):
        line = line_for_lab(borrower.head.run("intertie server init --invite-lab west"))
        line = line.replace("east-example-net", east.name)  # The lender may choose the name.
        assert "intertie1." not in west.head.run(f"{line} --lend-only")
    return lines


def wait_for_idle_regions(lab: SharingLab, count: int) -> None:
    def is_idle() -> bool:
        listed = lab.head.run("intertie region list -o wide")
        assert len(re.findall(r" REACHABLE +\w+ +1 +\S+ +8 ", listed)) == count, listed
        return True

    eventually_sync(is_idle, WAIT_S, 1)


@pytest.fixture
def labs(module_bed: Bed, separate_labs: Labs, pasted_lines: list[str]) -> Iterator[Labs]:
    """Yield the labs with all their GPUs free."""
    for borrower in separate_labs[:2]:
        wait_for_idle_regions(borrower, 3)
    yield separate_labs
    for each in separate_labs:
        if not each.is_dead:
            each.cancel_all()


def test_commands_can_be_repeated_and_mistakes_get_a_remedy(
    labs: Labs, pasted_lines: list[str]
) -> None:
    north, east, west = labs
    line, return_line = pasted_lines
    for lab, command in ((north, INVITE_EAST), (east, line), (north, return_line)):
        assert "intertie1." not in lab.head.run(command)
    listed = north.head.run("intertie server init")
    assert "partner east: you lend (connected); you borrow (reachable)" in listed
    assert "partner west: you do not lend; you borrow (reachable)" in listed
    assert west.head.json("intertie project show")["trust"]["regions"] == ["lab"]

    unused = line_for_lab(north.head.run("intertie server init --invite-lab south"))
    behind_nat = line_for_lab(west.head.run("intertie server init --invite-lab south"))
    mistakes = (
        (north, unused, "own"),
        (east, unused.replace(north.name, "west"), "Replace that name"),
        (east, unused.replace(north.name, "twice"), north.name),
        (west, return_line.replace("--share-with east", "--share-with late"), "east"),
        (north, behind_nat, "west.example.net:7444"),
        (north, "intertie server init --invite-lab lab", "another name"),
        (north, "intertie server init --share-with east", "--invite-lab"),
        (north, "intertie server init --stop-sharing eats", "does not know"),
    )
    before = [each.partners().keys() for each in labs]
    for lab, command, remedy in mistakes:
        print(refused := refusal(lab.head, command))
        assert remedy in refused
    assert [each.partners().keys() for each in labs] == before
    for lab in (north, west):
        lab.head.run("intertie server init --stop-sharing south")
        assert "south" not in lab.head.json("intertie project show")["trust"]["regions"]


def test_a_borrower_gets_its_secret_log_and_shell_and_sees_nothing_else(labs: Labs) -> None:
    north, east, _ = labs
    for lab in (north, east):
        lab.head.run(f"echo -n key-of-{lab.name} | intertie secret set KEY")
    east.start("private", f"{only('lab')} --set 'run.secrets=[KEY]'")
    north.start("private", f"{only('east')} --set 'run.secrets=[KEY]'")
    for lab in (north, east):
        wait_until_prints(lab.head, "intertie task logs private", "run 1")
        assert lab.name in lab.head.run("intertie task exec private -- sh -c 'echo ${KEY#key-}'")
    task = east.task("private")["name"]
    for context in ("lab", "lab-admin"):
        client = f"intertie --context {context}"
        assert "run 1" not in refusal(north.head, f"{client} task logs {task}")
        assert task not in north.head.run(f"{client} task list --project lab-team -o json")
    assert f"lab-team.{north.name}" in east.head.run("intertie pool run list")


def test_work_stays_at_home_borrows_and_is_reported(labs: Labs) -> None:
    north, east, _ = labs
    assert north.start("own", "--gpus 8") == "lab"
    assert north.start("borrower", "--gpus 2 --set 'placement={never: [west]}'") == "east"
    assert "reclaimable guest" in north.head.run("intertie task show borrower")
    assert "reclaimable guest" in east.head.run("intertie pool run list")

    assert east.start("colleague", f"--gpus 8 {only('lab')}") == "lab"
    assert not east.pid_of("borrower")
    north.head.run("intertie task cancel own")
    north.wait_until_running("borrower")
    stopped, *_, current = north.task("borrower")["runs"]
    assert "owner" in stopped["cause"].lower()
    assert current["region"] == "lab"

    for each in labs:
        each.cancel_all()

    def check_reports() -> bool:
        ours = north.hours()
        theirs = east.hours()
        assert ours["east"]["lost"] > 0
        assert ours["east"]["borrowed"] == theirs[north.name]["lent"]
        for each, rows in ((north, ours), (east, theirs)):
            keys = ("home", "borrowed", "lost")
            totals = {key: sum(row[key] for row in rows.values()) for key in keys}
            assert totals == pytest.approx(hours_of_runs(each), rel=Decimal("0.05"))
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
            is_home = run["region"] == "lab"
            hours["home" if is_home else "borrowed"] += devices * (useful + lost)
            hours["lost"] += 0 if is_home else devices * lost
    return hours


async def test_a_lab_sees_its_home_and_hours_in_the_console(labs: Labs, tmp_path: Path) -> None:
    east = labs[1]
    east.start("short", f"--gpus 1 {only('lab')}")
    east.cancel_all()
    wait_until_prints(east.head, REPORT, "lab")
    async with open_browser(chromium_on(east.head, east.head, tmp_path)) as browser:
        page = browser.page
        await page.goto(east.head.run("intertie ui").split()[-1])
        await page.get_by_role("button", name="Sign in").click()
        await expect(page.get_by_role("group", name="Homes")).to_contain_text("Agreed")
        await browser.check("home")
        await page.get_by_role("link", name="Billing").click()
        await page.get_by_role("link", name="Sharing").click()
        await expect(page.get_by_role("row", name="lab").first).to_be_visible()
        await browser.check("sharing")


@pytest.mark.parametrize("cut", range(3), ids=("north", "east", "west"))
def test_a_head_without_power_costs_the_others_only_their_guests(labs: Labs, cut: int) -> None:
    off = labs[cut]
    others = [each for each in labs if each is not off]
    borrower = others[0]
    for each in others:
        each.start(f"training-{cut}", f"--checkpoint {only('lab')}")
    pids = [each.pid_of(f"training-{cut}") for each in others]
    guest = f"guest-{cut}"
    prefer = f"--set 'placement={{prefer: [{off.name}], only: [{off.name}, lab]}}'"
    assert borrower.start(guest, f"--checkpoint {prefer}") == off.name
    visitor = f"visitor-{cut}"
    if has_visitor := off.name != "west":
        off.start(visitor, f"--checkpoint {only('west')}")

    with off.power_cut():
        for each in others:
            each.check_works(f"meanwhile-{cut}")
        eventually_sync(lambda: borrower.pid_of(guest), WAIT_S, 1)
        assert not off.pid_of(guest)
        eventually_sync(lambda: not labs[2].pid_of(visitor), WAIT_S, 1)
    if has_visitor:
        eventually_sync(lambda: labs[2].pid_of(visitor), WAIT_S, 1)
        wait_until_prints(off.head, f"intertie task logs {visitor}", "run 2")
    assert [each.pid_of(f"training-{cut}") for each in others] == pids


def test_init_gives_an_old_lab_its_home_but_undoes_no_choice(labs: Labs) -> None:
    head = labs[1].head
    head.write("lending.yaml", "{projects: [lab-team, other], notice: 2m, home_projects: []}")
    head.run("intertie pool lend lending.yaml --reason test")
    head.run("intertie project update lab-team --home none")
    head.run("intertie server init")
    assert not head.json("intertie project show").get("home")
    before = head.json("intertie pool lending")
    assert not before.get("home_projects")

    head.run(f"rm {STATE}/home-*")  # As after the restore of single servers.
    head.run("intertie server init")
    wait_until_prints(head, "intertie project show", "AGREED")
    after = head.json("intertie pool lending")
    assert (after["projects"], after["notice"]) == (before["projects"], before["notice"])


def test_one_command_ends_both_directions_and_the_labs_can_share_again(labs: Labs) -> None:
    north, east, west = labs
    pairs = ((north, east), (east, north))
    for lab, other in pairs:
        lab.head.run(f"{SUBMIT} --name result {only(other.name)} --wait -- echo from afar")
        lab.start("own-work", only("lab"))
        prefer = f"--set 'placement={{prefer: [{other.name}], never: [west]}}'"
        assert lab.start(f"away-{lab.name}", f"--checkpoint --gpus 1 {prefer}") == other.name
    north.start("elsewhere", only("west"))
    untouched = ((north, "own-work"), (east, "own-work"), (west, "elsewhere"))
    pids = [lab.pid_of(name) for lab, name in untouched]

    print(north.head.run(f"{STOP_SHARING} 2>&1", WAIT_S))
    assert not north.partners()
    for lab, other in pairs:
        wait_until_prints(lab.head, f"intertie task logs away-{lab.name}", "run 2")
        assert lab.pid_of(f"away-{lab.name}")
        assert lab.head.run("intertie task logs result") == "from afar\n"
        assert "LEFT" in lab.head.json(f"intertie region show {other.name}")["state"]
    assert [lab.pid_of(name) for lab, name in untouched] == pids
    wait_until_prints(east.head, "intertie server init", f"--stop-sharing {north.name}")
    assert "shares nothing" in north.head.run(STOP_SHARING)
    assert north.hours()["east"]["borrowed"] == east.hours()[north.name]["lent"] > 0

    share_both_ways(north, east)
    north.name += "-2"
    east.name += "-2"
    for lab, other in pairs:
        assert lab.start("again", only(other.name)) == other.name


def test_a_lab_is_restored_while_a_partner_is_dead(module_bed: Bed, labs: Labs) -> None:
    north, east, west = labs
    page = "operate/run-a-lab.md"
    mount_shared_disk(north.head)
    north.head.run(f"{code_blocks(page, 'Back up each night')[0]}mv {STATE}/recovery.key /mnt/")
    large = "sh -c 'head -c 20M /dev/urandom > $INTERTIE_OUTPUT_DIR/large'"
    east.head.run(f"{SUBMIT} --name large {only(north.name)} --wait -- {large}")
    east.start("stranded", only(north.name))
    north.start("lost", f"--checkpoint --set 'placement={{prefer: [{east.name}]}}'")
    assert "saved the backup" in north.head.run("intertie server init --invite-lab south")
    west.head.run(f"{SUBMIT} --name sweep --set array=2 -- bash -c 'exec -a sweep sleep 3600'")
    eventually_sync(lambda: len(west.pid_of("sweep").split()) == 2, WAIT_S, 1)
    sweep = west.pid_of("sweep")

    for host in (east.head, east.worker, north.head):
        host.power_off()
    east.is_dead = True
    old = north.head
    north.head = add_host(old.site, "spare")
    module_bed.set_name(old.dns_name, north.head.address)
    mount_shared_disk(north.head)
    restore = code_blocks(page, "Restore on a new head")[0].partition("/opt/intertie/bin/")[2]
    print(north.head.run(f"cd /mnt; 2>&1 {restore}", WAIT_S))
    north.head.run("intertie admin confirm-restore --yes")
    north.check_works("restored")
    assert north.start("borrows-again", only("west")) == "west"
    assert west.pid_of("sweep") == sweep
    north.head.run("intertie server backup save")

    def stored_mib() -> int:
        return int(north.head.run(f"du -sm {STATE}/region/state/blobs").split()[0])

    assert stored_mib() >= 20
    print(refused := refusal(north.head, STOP_SHARING))
    (discard,) = re.findall(r"intertie server init \S+ \S+ --discard", refused)
    assert "--yes" in refusal(north.head, discard)
    print(north.head.run(f"{discard} --yes 2>&1", WAIT_S))
    eventually_sync(lambda: stored_mib() < 20, WAIT_S, 1)
    assert not north.pid_of("stranded")
    assert "partner east" not in north.head.run("intertie server init")
