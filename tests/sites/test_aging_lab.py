"""A lab meets failing upgrades, a restore of its single servers, and months without power.

The tests are the life of one lab, so each needs those before it.
"""

import json
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from tests.sites import test_lab
from tests.sites.test_lab import CLIENT, STATE, line_after, refusal
from tests.sites.test_run_a_lab import (
    ARCHIVE,
    WAIT_S,
    AgingLab,
    block,
    build_of,
    set_up_lab,
    upgrade_command,
    upgrade_to_this_version,
)
from tests.support.guest.bundle import built_bundle
from tests.support.sites.network import Bed
from tests.support.sites.runbook import code_blocks, wait_until_prints
from tests.support.waiting import eventually_sync

pytestmark = test_lab.pytestmark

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


@pytest.fixture(scope="module")
def lab(module_bed: Bed) -> AgingLab:
    lab = set_up_lab(module_bed)
    upgrade_to_this_version(lab)
    lab.head.run(f"rm -r {STATE}/backups/before-*")  # A test expects only its own.
    lab.head.run(block("Back up each night"))
    lab.head.run(f"mv {STATE}/recovery.key .")
    return lab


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
