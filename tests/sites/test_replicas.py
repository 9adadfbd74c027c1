"""A federation grows from SQLite to two replicas behind HAProxy, as the documentation describes."""

import pytest

from devcluster.postgres import postgres_programs
from tests.support.sites.deployment import HELLO, deploy, join_user
from tests.support.sites.host import COMMAND_TIMEOUT_S, Host
from tests.support.sites.network import Bed
from tests.support.sites.runbook import LONG, follow_section, mount_shared_disk, wait_until_prints
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.heavy

PAGE = "operate/high-availability.md"
RECONCILE = "intertie bill reconcile && echo consistent"
BANNED = "spiffe://intertie.example/project/vision/mallory"


def start_postgres(host: Host) -> None:
    """Start a server as Debian's package does, but open to the network."""
    programs, data = postgres_programs(), "/run/postgresql/data"
    host.run(
        "install -d -o postgres /run/postgresql\n"
        f"runuser -u postgres -- {programs}/initdb --no-sync {data}\n"
        f"echo 'host all all all scram-sha-256' >> {data}/pg_hba.conf"
    )
    server = host.start(f"runuser -u postgres -- {programs}/postgres -D {data} -h 0.0.0.0")
    eventually_sync(lambda: "ready to accept" in server.output(), COMMAND_TIMEOUT_S)


def test_a_migrated_federation_survives_the_loss_of_its_leader(bed: Bed) -> None:
    bed.set_wan(rtt_ms=150)
    deployment = deploy(bed)
    first, laptop = deployment.federation, deployment.laptop
    second, database, balancer = map(first.site.add_host, ("fed2", "db", "lb"))
    bed.set_name("fed1.example.net", first.address)
    mount_shared_disk(first, second)
    laptop.write("hello.yaml", HELLO)
    laptop.write("long.yaml", LONG)
    laptop.run("intertie submit hello.yaml --wait")
    wait_until_prints(first, RECONCILE, "consistent")
    first.run("intertie bill close --early")
    invoice = laptop.json("intertie bill invoice INV-000001")
    laptop.run("intertie submit long.yaml")
    wait_until_prints(laptop, "intertie task show long", "RUNNING")
    process = deployment.node.run("pgrep -x sleep")
    intruder = laptop.site.add_host("intruder", client_only=True)
    join_user(first, intruder, name="mallory")
    first.run(f"intertie admin identity revoke {BANNED} --reason test")
    token = first.run(
        "intertie admin token create --role client --project vision --name bo -o name"
    )

    start_postgres(database)
    follow_section(database, "operate/postgresql.md", "Create the database")
    first.service.stop()
    follow_section(first, "operate/postgresql.md", "Move the store")
    assert laptop.json("intertie bill invoice INV-000001") == invoice

    follow_section(database, PAGE, "Start etcd")
    first.service.stop()
    database.copy_to(first, "etcd/client", "fed/etcd")
    follow_section(first, PAGE, "Configure the first replica")
    wait_until_prints(first, "intertie region list", " REACHABLE")
    first.copy_to(second, "replica.tar")
    follow_section(second, PAGE, "Add the second replica")
    follow_section(balancer, PAGE, "Put HAProxy in front")
    bed.set_name("fed.example.net", balancer.address)
    laptop.run("intertie submit hello.yaml --set name=acknowledged")

    first.run("intertie server backup save /mnt/fed.tar --config fed/config.toml")
    assert "became leader" not in second.service.output()
    first.power_off()
    laptop.run("intertie submit hello.yaml --set name=during-failover --wait")

    assert "became leader" in second.service.output()
    wait_until_prints(laptop, "intertie task logs acknowledged", "hello from far away")
    wait_until_prints(laptop, "intertie task show long", "RUNNING")
    assert deployment.node.run("pgrep -x sleep") == process, "the task was never restarted"
    visitor = laptop.site.add_host("visitor", client_only=True)
    visitor.run(f"intertie join {token.strip()} --endpoint fed.example.net:7444")

    spare = first.site.add_host("spare")
    mount_shared_disk(spare)
    bed.set_name("fed1.example.net", spare.address)
    spare.run("intertie server backup restore /mnt/fed.tar --dir fed --keep-store")
    replacement = spare.start("intertie server federation serve --config fed/config.toml")
    eventually_sync(lambda: "became standby" in replacement.output(), COMMAND_TIMEOUT_S)
    assert "banned" in intruder.attempt("intertie task list").stderr.lower()
    laptop.run("intertie task cancel long")
    wait_until_prints(spare, RECONCILE, "consistent")
