"""A federation and a region move to empty hosts, with the commands of docs/operate/backup.md."""

import pytest

from tests.support.sites.deployment import HELLO, deploy, wait_for_nodes
from tests.support.sites.host import HOME
from tests.support.sites.network import Bed
from tests.support.sites.runbook import LONG, follow_section, mount_shared_disk, wait_until_prints

pytestmark = pytest.mark.heavy

PAGE = "operate/backup.md"
CONFIRM = "intertie admin confirm-restore --yes"


def test_federation_and_region_are_restored_on_empty_hosts(bed: Bed) -> None:
    bed.set_wan(rtt_ms=150)
    old = deploy(bed)
    laptop = old.laptop
    federation = bed.add_site("spare").add_host("fed-new")
    region = old.region.site.add_host("eu-new")
    mount_shared_disk(old.federation, federation)
    laptop.write("hello.yaml", HELLO)
    laptop.write("long.yaml", LONG)
    laptop.run("intertie submit long.yaml && intertie submit hello.yaml --wait")
    wait_until_prints(laptop, "intertie task show long", "RUNNING")
    process = old.node.run("pgrep -x sleep")

    public_key = follow_section(federation, PAGE, "Create a key").split()[-1]
    follow_section(old.federation, PAGE, "Backup", PUBLIC_KEY=public_key)
    follow_section(old.federation, PAGE, "Schedule backups", PUBLIC_KEY=public_key)
    old.federation.service.restart()
    wait_until_prints(old.federation, "ls /mnt/backups || true", ".tar.age")
    old.federation.power_off()
    bed.set_name("fed.example.net", federation.address)
    follow_section(federation, PAGE, "Restore the federation")
    wait_until_prints(federation, CONFIRM, "the federation has resumed")

    wait_until_prints(federation, "intertie region list", " REACHABLE")
    assert "hello from far away" in laptop.run("intertie task logs hello")
    visitor = laptop.site.add_host("visitor", client_only=True)
    token = federation.run(
        "intertie admin token create --role client --project speech --name bo -o name"
    )
    visitor.run(f"intertie join {token.strip()} --endpoint fed.example.net:7444")

    save = "intertie server backup save eu.tar.age --config eu/config.toml"
    old.region.run(f"{save} --recipient {public_key}")
    old.region.copy_to(region, "eu.tar.age")
    federation.copy_to(region, "backup.key")
    laptop.run("intertie submit hello.yaml --set name=after-backup --wait")
    old.region.power_off()
    bed.set_name("eu.example.net", region.address)
    follow_section(region, PAGE, "Restore a region")
    wait_until_prints(region, CONFIRM, "the region has resumed")
    schedule = {"backup.url": f"{HOME}/backups", "backup.allow_unencrypted": True}
    region.configure("eu/config.toml", schedule)
    region.service.restart()
    wait_until_prints(region, "intertie server backup inspect backups", "region-eu")

    wait_for_nodes(region, old.node)
    laptop.run("intertie submit hello.yaml --set name=after-restore --wait")
    assert "hello from far away" in laptop.run("intertie task logs after-restore")
    wait_until_prints(laptop, "intertie task show long", "RUNNING")
    assert old.node.run("pgrep -x sleep") == process, "the task was never restarted"
    token = region.run("intertie admin token create --role node -o name").strip()
    region.site.add_host("n2").run(
        f"intertie join {token} --endpoint eu.example.net:7172 --dir node"
    )
    laptop.run("intertie task cancel long")
    wait_until_prints(federation, "intertie bill reconcile && echo consistent", "consistent")
