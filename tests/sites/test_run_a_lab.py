"""Follow docs/operate/run-a-lab.md with a lab that the last release has set up.

The tests are the life of one lab, so each needs those before it.
"""

import json
import re
import shutil
import signal
import subprocess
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
NEXT_BUILD = "9.0.0-next"
# The agent of this version fails on a host that has the file /opt/broken.
PACK_NEXT = f"""
tar -xf "$1"
mv intertie/versions/* intertie/versions/{NEXT_BUILD}
ln -sfT versions/{NEXT_BUILD}/bin intertie/bin
agent=$(echo intertie/lib/python3.??/site-packages/edge_agent)
echo 'import os; assert not os.path.exists("/opt/broken")' >> $agent/app.py
rm -f $agent/__pycache__/app.*
tar -c --sort=name --remove-files intertie | gzip -1 > next.tar.gz
"""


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


@pytest.fixture(scope="module")
def lab(module_bed: Bed) -> AgingLab:
    return set_up_lab(module_bed)


def test_a_lab_of_the_last_release_upgrades_from_its_head(lab: AgingLab) -> None:
    task = lab.long_task()
    lab.head.run(f"rm {ARCHIVE}")
    shutil.copy(built_bundle("x86_64"), lab.head.path(ARCHIVE))
    lab.head.run(upgrade_command(lab.head), WAIT_S)
    lab.head.run(f"rm -r {STATE}/backups/before-*")  # A later test expects only its own.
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


def test_an_upgrade_stops_at_the_first_failed_worker(lab: AgingLab, tmp_path: Path) -> None:
    head = lab.head
    task = lab.long_task()
    old = build_of(head)
    subprocess.run(["sh", "-ec", PACK_NEXT, "sh", built_bundle("x86_64")], cwd=tmp_path, check=True)
    of_other_archive = upgrade_command(head)
    head.run(f"mv {ARCHIVE} old.tar.gz")
    shutil.move(tmp_path / "next.tar.gz", head.path(ARCHIVE))
    assert "another digest" in refusal(head, of_other_archive)
    assert "--yes" in refusal(head, f"intertie server upgrade {ARCHIVE}")

    lab.workers[0].run("touch /opt/broken")
    done = head.attempt(upgrade_command(head), WAIT_S)
    print(done.stdout, done.stderr)
    assert re.search("stopped at w1.*old version is running again", " ".join(done.stderr.split()))
    assert list(map(build_of, (head, *lab.workers))) == [NEXT_BUILD, old, old]
    assert head.run("ls /opt/intertie/versions").split() == [NEXT_BUILD]
    assert "older than" in refusal(head, "intertie server upgrade old.tar.gz --yes")
    head.run(f"intertie server backup inspect {STATE}/backups/before-*/ --key recovery.key")
    assert lab.long_task() == task
    lab.workers[0].run("rm /opt/broken")


def test_workers_catch_up_but_take_only_what_was_signed(lab: AgingLab) -> None:
    head = lab.head
    task = lab.long_task()
    busy, idle = lab.workers if task[0] else reversed(lab.workers)
    agent = f"intertie-agent-{idle.name}"
    timer = f"intertie-upgrade-{idle.name}.timer"
    idle.run(f"systemctl stop {timer} {agent}")
    wait_until_prints(head, "intertie pool node list | grep -cw REACHABLE", "1")
    assert "upgrades when it returns" in head.run(upgrade_command(head), WAIT_S)
    assert build_of(busy) == NEXT_BUILD
    assert lab.long_task() == task

    poll = f"intertie server upgrade --config {STATE}/node/config.toml"
    for file, problem in (("release", "is not signed"), ("[0-9a-f]*", "is not the one")):
        path = f"{STATE}/region/installers/upgrade/{file}"
        head.run(f"echo >> {path}")
        assert problem in refusal(idle, poll)
        head.run(f"truncate --size=-1 {path}")
    idle.run(f"cp {STATE}/node/identity/upgrade-key .")
    idle.run(f"{block('Keep a worker out')}; {poll}")
    idle.run(f"cp upgrade-key {STATE}/node/identity/; systemctl start {agent}")
    interrupted = idle.start(poll)
    eventually_sync(idle.path("/opt/intertie/trial").is_symlink, WAIT_S)
    interrupted.stop(signal.SIGKILL)
    assert build_of(idle) != NEXT_BUILD
    idle.run(f"systemctl start {timer}")
    eventually_sync(lambda: build_of(idle) == NEXT_BUILD, WAIT_S, 1)


def test_old_versions_go_when_the_workers_are_empty(lab: AgingLab) -> None:
    def versions() -> list[int]:
        return sorted(len(each.run("ls /opt/intertie/versions").split()) for each in lab.workers)

    eventually_sync(lambda: versions() == [1, 2], WAIT_S, 2)
    lab.laptop.run(f"{CLIENT} task cancel long")
    eventually_sync(lambda: versions() == [1, 1], WAIT_S, 2)
    lab.check_works()


def test_the_backups_of_single_servers_restore_a_lab(lab: AgingLab) -> None:
    head = lab.head
    for part in ("federation", "region"):
        config = f"{STATE}/{part}/config.toml"
        head.run(f"intertie server backup save {part}.tar --allow-unencrypted --config {config}")
    assert head.path("region.tar").stat().st_size < 10e6
    start_again = code_blocks(test_lab.PAGE, "Start again")[0]
    head.run(start_again.replace("uninstall", "uninstall --yes") + "rm -r .config")
    assert "timer" not in head.run("ls /etc/systemd/system | grep ^intertie")
    assert "For bob" in head.run(block("Restore the backups of single servers"), WAIT_S)
    head.run("intertie admin confirm-restore --yes")
    lab.check_works()


@pytest.mark.parametrize(("days_off", "day"), [(21, 21), (100, 121), (400, 521)])
def test_the_lab_returns_after_a_long_time(lab: AgingLab, days_off: int, day: int) -> None:
    for host in (*lab.workers, lab.head, lab.laptop):
        host.run("systemctl stop 'intertie-*'")
        host.set_clock_ahead(days=day)
    for host in (lab.head, *lab.workers):
        host.run("systemctl start $(ls /etc/systemd/system/multi-user.target.wants)")
    wait_until_prints(lab.head, "intertie project show", "ann")
    lab.head.run("intertie --context lab-admin project list")
    if days_off > 90:
        remedy = re.search(
            r"intertie server init --invite ann", refusal(lab.laptop, f"{CLIENT} task list")
        )
        assert remedy is not None
        lab.laptop.run(line_after("For ann", lab.head.run(remedy[0])))
    lab.check_works()
    conditions = json.loads(lab.head.run("intertie status -o json"))["conditions"]
    assert [each["passed"] for each in conditions if each["name"] == "certificate"] == [True, True]
