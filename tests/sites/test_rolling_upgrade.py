"""Two labs of the last release share machines, and upgrade one after the other.

Each has its own federation and one worker, and runs a task at home and one as the other's guest.
They follow docs/operate/upgrade.md. The devices are simulated. Each test needs those before it.
"""

import shutil
from dataclasses import dataclass, field

import pytest

from tests.sites import test_lab
from tests.sites.test_lab import line_after
from tests.sites.test_three_labs import SharingLab, share_both_ways, wait_for_idle_regions
from tests.sites.test_upgrade import INSTALL_S, WAIT_S, add_node_host, blocking, submit, upgrade_lab
from tests.support.guest.bundle import released_bundle
from tests.support.sites.host import Host
from tests.support.sites.network import Bed, Site
from tests.support.sites.runbook import code_blocks, wait_until_prints
from tests.support.waiting import eventually_sync

pytestmark = test_lab.pytestmark


@dataclass
class Partners:
    """`pids` has the process of each long task, by the task's name."""

    north: SharingLab
    east: SharingLab
    pids: dict[str, str] = field(default_factory=dict)

    @property
    def long_tasks(self) -> dict[str, tuple[SharingLab, SharingLab]]:
        """The lab that submits each long task, and the lab that runs it."""
        return {
            "north-own": (self.north, self.north),
            "north-guest": (self.north, self.east),
            "east-own": (self.east, self.east),
            "east-guest": (self.east, self.north),
        }

    def running_pids(self) -> dict[str, str]:
        return {
            name: lender.worker.attempt(f"pgrep -f '^{name} 9000'").stdout.strip()
            for name, (_, lender) in self.long_tasks.items()
        }

    def check_works(self, stage: str) -> None:
        """Run a new task beside each long one, and check that those still have their processes."""
        for name, (owner, lender) in self.long_tasks.items():
            new = f"{name}-{stage}"
            script = f'echo {new} > "$INTERTIE_OUTPUT_DIR/result"'
            submit(owner.head, new, script, region_name(owner, lender))
            owner.head.run(f"intertie task wait {new}", WAIT_S)
            owner.head.run(f"intertie task outputs {new} --download {new}")
            assert owner.head.run(f"cat {new}/result") == f"{new}\n"
            wait_until_prints(owner.head, f"intertie task logs {name}", "started")
        assert self.running_pids() == self.pids


def region_name(owner: SharingLab, lender: SharingLab) -> str:
    return "lab" if owner is lender else lender.name


def version_of(host: Host) -> str:
    return host.path("/opt/intertie/bin").readlink().parts[1]


def install_old_lab(site: Site, host: str, name: str) -> SharingLab:
    head = add_node_host(site, host, "H100:8")
    worker = add_node_host(site, f"{host}-worker", "H100:8")
    archive = released_bundle()
    shutil.copy(archive, head.path(archive.name))
    init = code_blocks(test_lab.PAGE, "Start the head")[0]
    printed = head.run(init.replace("head.example.net", head.dns_name), INSTALL_S)
    worker.run(line_after("On each worker", printed), INSTALL_S)
    return SharingLab(name, head, worker)


@pytest.fixture(scope="module")
def partners(module_bed: Bed) -> Partners:
    north = install_old_lab(module_bed.add_site("campus"), "head", "head-example-net")
    east = install_old_lab(module_bed.add_site("institute"), "east", "east")
    share_both_ways(north, east)
    for lab in (north, east):
        wait_for_idle_regions(lab, 2)
    return Partners(north, east)


@pytest.fixture
def labs(module_bed: Bed, partners: Partners) -> Partners:
    return partners


def test_both_labs_work_with_the_old_version(labs: Partners) -> None:
    for name, (owner, lender) in labs.long_tasks.items():
        submit(owner.head, name, blocking(name), region_name(owner, lender), gpu="H100:1")
    eventually_sync(lambda: all(labs.running_pids().values()), WAIT_S, 1)
    labs.pids = labs.running_pids()
    labs.check_works("old")


def test_the_labs_share_while_only_one_has_upgraded(labs: Partners) -> None:
    upgrade_lab(labs.north.head)
    assert version_of(labs.north.worker) == version_of(labs.north.head)
    assert version_of(labs.east.worker) != version_of(labs.north.head)
    labs.check_works("mixed")


def test_the_tasks_outlive_both_upgrades_and_run_once(labs: Partners) -> None:
    upgrade_lab(labs.east.head)
    assert version_of(labs.east.worker) == version_of(labs.north.head)
    labs.check_works("new")
    for name, (owner, lender) in labs.long_tasks.items():
        lender.worker.run(f"kill {labs.pids[name]}")
        assert owner.head.run(f"intertie task logs {name} --follow --stdout") == (
            "started\nfinished\n"
        )
        owner.head.run(f"intertie task wait {name}", WAIT_S)
        (run,) = owner.task(name)["runs"]
        assert run["placements"] == 1


def test_both_labs_agree_on_the_hours_that_they_have_lent(labs: Partners) -> None:
    def check_hours() -> bool:
        for borrower, lender in ((labs.north, labs.east), (labs.east, labs.north)):
            borrowed = borrower.hours()[lender.name]["borrowed"]
            assert borrowed == lender.hours()[borrower.name]["lent"] > 0
        return True

    eventually_sync(check_hours, WAIT_S, 2)
