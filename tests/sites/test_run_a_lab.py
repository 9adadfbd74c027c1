"""Follow docs/operate/run-a-lab.md with a lab that the last release has set up.

The tests are the life of one lab, so each needs those before it.
"""

import re
import shutil
import signal
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.async_api import expect

from tests.sites import test_lab
from tests.sites.test_lab import CLIENT, STATE, chromium_on, line_after, refusal
from tests.support.browser import open_browser
from tests.support.guest.bundle import built_bundle, released_bundle
from tests.support.sites.host import Host
from tests.support.sites.network import Bed
from tests.support.sites.runbook import code_blocks, mount_shared_disk, wait_until_prints
from tests.support.waiting import eventually_sync

pytestmark = test_lab.pytestmark

PAGE = "operate/run-a-lab.md"
ARCHIVE = "intertie-new-linux-x86_64.tar.gz"
SERVERS = "intertie-federation-fed-1 intertie-regional-lab"
SUBMIT = "submit --workdir '' --cpu 0.1 --memory 64MiB --disk 64MiB"
WAIT_S = 600


@dataclass
class AgingLab:
    """A restore replaces `head`."""

    head: Host
    workers: list[Host]
    laptop: Host

    def check_works(self) -> None:
        wait_until_prints(self.head, "intertie pool node list | grep -cw REACHABLE", "2")
        assert "42" in self.laptop.run(f"{CLIENT} {SUBMIT} --follow -- expr 6 '*' 7").split()

    def long_task(self) -> list[str]:
        """Return its process ID on each worker, or ""."""
        return self.on_workers("pgrep -f '^sleep 9000'")

    def on_workers(self, command: str) -> list[str]:
        return [each.attempt(command).stdout for each in self.workers]

    def replace_head(self, name: str) -> Host:
        old = self.head
        self.head = old.site.add_host(name, bare=True)
        mount_shared_disk(self.head)
        shutil.copy(built_bundle("x86_64"), self.head.path(ARCHIVE))
        return old


def block(heading: str) -> str:
    return code_blocks(PAGE, heading)[0].strip()


def build_of(host: Host) -> str:
    return host.path("/opt/intertie/bin").readlink().parts[1]


def set_up_lab(bed: Bed) -> AgingLab:
    campus = bed.add_site("campus")
    head, *workers, laptop = (campus.add_host(n, bare=True) for n in ("head", "w1", "w2", "laptop"))
    mount_shared_disk(head)
    shutil.copy(released_bundle(), head.path(ARCHIVE))
    printed = head.run(code_blocks(test_lab.PAGE, "Start the head")[0], WAIT_S)
    for worker in workers:
        worker.run(line_after("On each worker", printed))
    laptop.run(line_after("For ann", printed))
    laptop.run(f"{CLIENT} {SUBMIT} --name long -- sleep 9000")
    lab = AgingLab(head, workers, laptop)
    eventually_sync(lambda: any(lab.long_task()), WAIT_S, 1)
    return lab


def upgrade_to_this_version(lab: AgingLab) -> None:
    lab.head.run(f"rm {ARCHIVE}")
    shutil.copy(built_bundle("x86_64"), lab.head.path(ARCHIVE))
    lab.head.run(upgrade_command(lab.head), WAIT_S)


@pytest.fixture(scope="module")
def lab(module_bed: Bed) -> AgingLab:
    return set_up_lab(module_bed)


def test_a_lab_of_the_last_release_upgrades_from_its_head(lab: AgingLab) -> None:
    task = lab.long_task()
    upgrade_to_this_version(lab)
    assert {build_of(each) for each in lab.workers} == {build_of(lab.head)}
    assert lab.long_task() == task
    lab.check_works()


def test_servers_reach_only_their_own_files(lab: AgingLab) -> None:
    head = lab.head
    exposures = re.findall(
        r"exposure level .*: ([\d.]+)", head.run(block("What the servers may do"))
    )
    print(exposures)
    assert [float(each) < 4 for each in exposures] == [True, True]
    head.run(f"cd {STATE}/federation; intertie admin ca rotate ca --root root")
    head.run(f"systemctl restart {SERVERS}")
    head.run(f"find {STATE} /opt/intertie/bin/ ! -type l > /run/all")
    for part, unit in zip(("federation", "region"), SERVERS.split(), strict=True):
        user = f"intertie-{part}"
        assert user in head.run(f"ps -o user:30 $(systemctl show --value -p MainPID {unit})")
        become = f"setpriv --reuid {user} --regid {user} --groups intertie-console"
        each = "sh -c 'while read f; do [ ! -$0 $f ] || echo $f; done'"
        own = (f"{STATE}/{part}/state", f"{STATE}/{part}/identity")
        writable = head.run(f"{become} {each} w < /run/all").split()
        assert own[0] in writable
        assert [path for path in writable if not path.startswith(own)] == []
        keys = head.run(f"grep key /run/all | {become} {each} r").split()
        needed = (*own, f"{STATE}/{part}/ca", f"{STATE}/{part}/keys", f"{STATE}/console")
        assert [path for path in keys if not path.startswith(needed)] == []
    lab.check_works()


def test_the_directory_brings_back_units_contexts_and_identities(lab: AgingLab) -> None:
    lab.head.run(
        f"systemctl disable --now {SERVERS}; rm -r /etc/systemd/system/intertie-[fr]* .config;"
        f"rm -r {STATE}/{{owner,federation/admin,region/operator}}; systemctl daemon-reload"
    )
    lab.head.run(block("Repair the head"))
    assert "lab-team" in lab.head.run("intertie --context lab-admin project list")
    assert "ann" in lab.head.run("intertie project show")
    lab.check_works()


def test_nightly_backups_are_small_encrypted_and_report_failures(lab: AgingLab) -> None:
    head = lab.head
    lab.laptop.run(f"{CLIENT} {SUBMIT} --name kept --follow -- echo canary-in-a-log")
    head.run(block("Back up each night"))
    head.run(f"mv {STATE}/recovery.key /mnt/; systemctl is-active intertie-backup-lab.timer")
    assert int(head.run("du -sm /mnt/backups").split()[0]) < 10
    assert head.attempt("grep -r -e 'PRIVATE KEY' -e canary-in /mnt/backups").returncode == 1

    night = "systemctl start intertie-backup-lab"
    head.run("cp -a /mnt/backups copy; mount -t tmpfs -o size=10m none /mnt/backups")
    refusal(head, night)
    assert "Mount its disk" in head.attempt("intertie status -o json").stdout
    head.run("cp -aT copy /mnt/backups; ! cat /dev/zero > /mnt/backups/full")
    refusal(head, night)
    assert "No space left" in head.attempt("intertie status -o json").stdout
    head.run("diff -r -x full copy /mnt/backups; umount /mnt/backups")

    # After a restore, the server would own a copy of whatever root had read through its link.
    link = f"{STATE}/region/state/stolen"
    head.run(f"ln -s {STATE}/federation/root/ca-key.pem {link}")
    head.run(f"chgrp intertie-console {STATE}/region/state")  # The server is in this group too.
    for options in ("", f"one.tar --allow-unencrypted --config {STATE}/region/config.toml"):
        assert "may not access" in refusal(head, f"intertie server backup save {options}")
    head.run(f"rm {link}; {night}")
    assert "attempt failed" not in head.attempt("intertie status -o json").stdout


def test_lost_files_return_while_the_lab_runs(lab: AgingLab) -> None:
    head = lab.head
    head.run(f"rm -r {STATE}/region/state/blobs/projects; systemctl start intertie-backup-lab")
    assert "0 still missing" in head.run(f"cd /mnt; {block('Put back lost files')}")
    assert not head.run(f"find {STATE}/region/state/blobs -user root").strip()
    assert "canary-in-a-log" in lab.laptop.run(f"{CLIENT} task logs kept")


def test_a_new_head_needs_only_the_backup_and_its_key(lab: AgingLab) -> None:
    task = lab.long_task()
    root_key = f"cat {STATE}/federation/root/ca-key.pem"
    before = lab.head.run(root_key)
    lab.laptop.run(f"{CLIENT} {SUBMIT} --name once -- sh -c 'sleep 8000; true'")
    eventually_sync(lambda: any(lab.on_workers("pgrep -f '^sleep 8000'")), WAIT_S, 1)
    lab.head.run("intertie server backup save")
    lab.on_workers("kill $(pgrep -f '^sleep 8000')")
    lab.laptop.run(f"{CLIENT} task wait once")
    old = lab.replace_head("hub")
    head = lab.head
    unpack, restore, list_held = "".join(code_blocks(PAGE, "Restore on a new head")).splitlines()
    head.run(f"{unpack}; /opt/intertie/bin/intertie server backup keygen recovery.key")
    assert "was not encrypted for" in refusal(head, restore)
    head.run("cp /mnt/recovery.key .")
    assert "old head still answers" in refusal(head, restore)
    old.power_off()
    head.site.bed.set_name(old.dns_name, head.address)
    for sign in (".intertie-backup-*/files", "lab.toml"):
        interrupted = head.start(restore)
        head.run(f"until compgen -G '{STATE}/{sign}'; do sleep 0.01; done")
        interrupted.stop(signal.SIGKILL)
    assert "For bob" in head.run(f"{restore} --invite bob", WAIT_S)
    assert "is not empty" in refusal(head, restore)
    assert head.run("intertie status -o name").count(" restore\n") == 2
    assert "--yes" in refusal(head, "intertie admin confirm-restore")
    assert head.run("intertie admin confirm-restore --yes").count("has resumed") == 2
    lab.check_works()
    assert "canary-in-a-log" in lab.laptop.run(f"{CLIENT} task logs kept")
    assert lab.long_task() == task
    assert head.run(root_key) == before
    head.run("systemctl start intertie-backup-lab")

    eventually_sync(lambda: "once" in head.run(list_held), WAIT_S, 5)
    assert not any(lab.on_workers("pgrep -f '^sleep 8000'"))
    lab.laptop.run(f"{CLIENT} task retry once")
    eventually_sync(lambda: any(lab.on_workers("pgrep -f '^sleep 8000'")), WAIT_S, 1)
    lab.laptop.run(f"{CLIENT} task cancel once")


def test_all_follow_a_new_address(lab: AgingLab) -> None:
    assert "does not lead" in refusal(lab.head, "intertie server init --host w1.example.net")
    lab.head.site.bed.set_name("head.example.net", None)
    printed = lab.head.run(block("Change the address"))
    assert "head.example.net" not in line_after("On each worker", printed)
    for worker in lab.workers:
        worker.run(line_after("Unless head.example.net", printed))
    lab.laptop.run(line_after("And on each colleague", printed))
    lab.check_works()


async def test_the_console_works_on_the_new_head(lab: AgingLab, tmp_path: Path) -> None:
    async with open_browser(chromium_on(lab.laptop, lab.head, tmp_path)) as browser:
        page = browser.page
        await page.goto(lab.head.run("intertie ui").strip())
        await page.get_by_role("button", name="Sign in").click()
        await expect(page.get_by_role("link", name="Administration")).to_be_visible()
        await browser.check("lab-overview")
        await page.get_by_role("link", name="Tasks", exact=True).first.click()
        await expect(page.get_by_role("row").filter(has_text="kept")).to_be_visible()
        await expect(page.get_by_role("columnheader", name="Cost")).to_have_count(0)
        await browser.check("lab-tasks")
        for link, text in (("Usage", "ann"), ("Manage machines", "w1")):
            await page.get_by_role("link", name=link).click()
            await expect(page.get_by_text(text, exact=True)).to_be_visible()
            await expect(page.get_by_role("link", name="Invoices")).to_have_count(0)
            await browser.check(f"lab-{link.split()[0].lower()}")


def upgrade_command(head: Host) -> str:
    digest = head.run(f"sha256sum {ARCHIVE}").split()[0]
    return block("Upgrade").replace("ARCHIVE", ARCHIVE).replace("DIGEST", digest)
