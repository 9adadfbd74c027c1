"""Two replicas, three etcd members, PostgreSQL and HAProxy, as docs/operate/production.md says.

`pytest --log-cli-level=INFO` shows the durations behind the page's table of failures.
"""

import json
import logging
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import pytest

from tests.support.sites import deployment as steps
from tests.support.sites import submitter
from tests.support.sites.deployment import HELLO, PRICES
from tests.support.sites.host import COMMAND_TIMEOUT_S, Host
from tests.support.sites.network import Bed, Site
from tests.support.sites.packages import add_server
from tests.support.sites.runbook import LONG, follow_section, mount_shared_disk, wait_until_prints
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.heavy

PAGE = "operate/production.md"
RECONCILE = "intertie bill reconcile && echo consistent"
CREATE_TOKEN = "intertie admin token create --role client --project vision --name bo -o name"
"""Tokens are stored in etcd, so this command shows whether etcd accepts writes."""
ETCD_METRICS = (
    "curl -sSf --cacert etcd-server/ca.pem --cert etcd-server/cert.pem --key etcd-server/key.pem "
    "https://$(hostname -f):2379/metrics"
)

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Unit:
    """A systemd unit on a host."""

    host: Host
    name: str

    def log(self) -> str:
        return (self.host.directory / "units.log").read_text(encoding="utf-8")

    def watch_log(self, text: str) -> Callable[[], object]:
        """Return a function that waits until the unit has logged a text since this call."""
        start = len(self.log())
        return lambda: eventually_sync(
            lambda: text in self.log()[start:], COMMAND_TIMEOUT_S, what=f"{self.name}: {text}"
        )

    @contextmanager
    def killed(self) -> Iterator[None]:
        """Send SIGKILL to all its processes, and keep systemd from restarting it until the end."""
        self.host.write(f"/etc/systemd/system/{self.name}.d/kill.conf", "[Service]\nRestart=no\n")
        self.host.run("systemctl daemon-reload")
        # This can report an error for a process that is already gone, so check the state instead.
        self.host.attempt(f"systemctl kill --signal KILL {self.name}")
        state = f"systemctl show --value --property ActiveState {self.name}"
        eventually_sync(lambda: self.host.run(state).strip() in ("failed", "inactive"))
        yield
        self.host.run(f"systemctl start --no-block {self.name}")


class Production:
    """The hosts of the page. The constructor starts etcd and PostgreSQL."""

    def __init__(self, site: Site) -> None:
        self.etcd = [Unit(site.add_host(f"etcd{n}", bare=True), "etcd.service") for n in (1, 2, 3)]
        self.database = Unit(site.add_host("db", bare=True), "postgresql@15-main.service")
        self.balancer = Unit(site.add_host("fed", bare=True), "haproxy.service")
        self.first = Unit(add_server(site, "fed1"), "intertie-federation-fed-1.service")
        self.second = Unit(add_server(site, "fed2"), "intertie-federation-fed-2.service")
        self.admin = self.first.host
        mount_shared_disk(self.first.host, self.second.host)
        self.first.host.run("mkdir /mnt/blobs")

        issuer, *others = (member.host for member in self.etcd)
        follow_section(issuer, PAGE, "Create certificates for etcd")
        for host in others:
            issuer.copy_to(host, "etcd-server")
        issuer.copy_to(self.first.host, "etcd-client")
        for member in self.etcd:
            follow_section(member.host, PAGE, "Start etcd")
        follow_section(self.database.host, PAGE, "Start PostgreSQL")
        self.database.host.copy_to(self.first.host, "db.pem")

    def start_replicas(self) -> None:
        follow_section(self.first.host, PAGE, "Start the first replica")
        self.first.host.copy_to(self.second.host, "replica.tar")
        follow_section(self.second.host, PAGE, "Start the second replica")
        follow_section(self.balancer.host, PAGE, "Start the load balancer")

    def wait_until_healthy(self) -> None:
        def check() -> bool:
            conditions = self.admin.json("intertie status")["conditions"]
            for name in ("etcd", "etcd members", "replicas", "store"):
                results = {each.get("passed") for each in conditions if each["name"] == name}
                assert results == {True}, conditions
            return True

        eventually_sync(check, COMMAND_TIMEOUT_S, 1, what="a healthy federation")

    def etcd_leader(self) -> Unit:
        (leader,) = (m for m in self.etcd if "etcd_server_is_leader 1" in m.host.run(ETCD_METRICS))
        return leader

    def leader_and_standby(self) -> tuple[Unit, Unit]:
        log = self.first.log()
        if log.rfind("became leader") > log.rfind("became standby"):
            return self.first, self.second
        return self.second, self.first


class Workload:
    """Runs `tests.support.sites.submitter` on a user's host."""

    def __init__(self, host: Host) -> None:
        self.host = host
        host.write("submitter.py", Path(submitter.__file__).read_text(encoding="utf-8"))
        host.run("touch acknowledged started errors")
        self._process = host.start(f"python submitter.py {host.address}")

    def lines(self, file: str) -> list[str]:
        assert self._process.is_running(), self._process.output()
        return self.host.path(file).read_text(encoding="utf-8").splitlines()

    def check_new_task_succeeds(self, when: str) -> None:
        start_s = time.perf_counter()
        # The next acknowledgement may belong to a request from before this call.
        index = len(self.lines("acknowledged")) + 1
        eventually_sync(lambda: self.lines("acknowledged")[index:], COMMAND_TIMEOUT_S, what=when)
        acknowledged_s = time.perf_counter() - start_s
        self.host.run(f"intertie task wait {self.lines('acknowledged')[index]}")
        _log.info(
            "%s: acknowledged after %.0f s, succeeded after %.0f s; %d errors so far",
            *(when, acknowledged_s, time.perf_counter() - start_s, len(self.lines("errors"))),
        )

    def stop(self) -> None:
        self.host.write("stop", "")
        eventually_sync(lambda: "stopped submitting" in self._process.output(), COMMAND_TIMEOUT_S)


def kill_etcd_member(production: Production, workload: Workload, member: Unit) -> None:
    with member.killed():
        workload.check_new_task_succeeds(f"without {member.host.name}")
        production.admin.run(CREATE_TOKEN)
    production.wait_until_healthy()


def kill_etcd(production: Production, workload: Workload) -> None:
    # Replicas prefer the first member that responds, so they use each one when it is killed.
    for member in production.etcd:
        kill_etcd_member(production, workload, member)
    kill_etcd_member(production, workload, production.etcd_leader())

    with production.etcd[0].killed(), production.etcd[1].killed():
        wait_until_prints(production.admin, "intertie status", "not held")
        workload.check_new_task_succeeds("without a majority of etcd")
        assert production.admin.attempt(CREATE_TOKEN).returncode
    production.wait_until_healthy()


def kill_database(production: Production, workload: Workload) -> None:
    leader, _ = production.leader_and_standby()
    wait_for_step_down = leader.watch_log("lost leadership")
    with production.database.killed():
        wait_for_step_down()
    workload.check_new_task_succeeds("after the return of PostgreSQL")
    production.wait_until_healthy()


def kill_replicas(production: Production, workload: Workload) -> None:
    leader, standby = production.leader_and_standby()
    for role, replica in (("standby", standby), ("leader", leader), ("new leader", standby)):
        wait_for_return = replica.watch_log("became standby")
        with replica.killed():
            workload.check_new_task_succeeds(f"without the {role}")
        wait_for_return()
        production.wait_until_healthy()


def replace_leader_host(production: Production, workload: Workload) -> None:
    """Unlike a killed process, a host without power does not reset its connections."""
    if production.leader_and_standby()[0] is production.second:
        production.second.host.run(f"systemctl restart {production.second.name}")
        production.wait_until_healthy()
    lost = production.first.host
    lost.run(
        "intertie server backup save /mnt/fed.tar --config fed/config.toml --allow-unencrypted"
    )
    lost.power_off()
    workload.check_new_task_succeeds("without the leader's host")

    spare = add_server(lost.site, "spare")
    mount_shared_disk(spare)
    lost.site.bed.set_name(lost.dns_name, spare.address)
    production.database.host.copy_to(spare, "db.pem")
    spare.run("intertie server backup restore /mnt/fed.tar --dir fed --keep-store --systemd")
    production.admin = spare
    production.wait_until_healthy()


def check_tasks_ran_once(workload: Workload) -> None:
    user, acknowledged = workload.host, workload.lines("acknowledged")
    user.run("intertie task wait --label kind=short")
    assert sorted(workload.lines("started")) == sorted(acknowledged)
    tasks = user.json("intertie task list --all")["tasks"]
    assert len(tasks) == len(acknowledged)
    long = user.json("intertie task show long")
    assert "RUNNING" in long["state"]
    assert len(long["runs"]) == 1


def check_bill(admin: Host, tasks: int) -> None:
    wait_until_prints(admin, RECONCILE, "consistent")
    admin.run(
        "intertie bill close --early\n"
        "intertie bill invoice INV-000001 -o json > invoice.json\n"
        "intertie bill metering pull logs\n"
        "intertie bill feed --cursor feed.cursor --out feed.jsonl\n"
        "intertie bill verify invoice.json --logs logs\n"
        "intertie bill verify feed.jsonl --logs logs --invoice invoice.json"
    )
    events = [json.loads(line) for line in admin.run("cat feed.jsonl").splitlines()]
    entries = [event for event in events if "sequence" in event]
    assert len({entry["id"] for entry in entries}) == len(entries)
    charges = [entry["data"] for entry in entries]
    assert len({each["ResourceId"] for each in charges if each.get("ResourceId")}) == tasks
    due = Decimal(json.loads(admin.run("cat invoice.json"))["invoice"]["due"])
    assert sum(Decimal(each["BilledCost"]) for each in charges) == due > 0


def test_tasks_run_and_are_billed_once_while_each_part_is_killed(bed: Bed) -> None:
    bed.set_wan(rtt_ms=150)
    production = Production(bed.add_site("core"))
    follow_section(production.admin, PAGE, "Create the federation")
    production.admin.run("rm -r fed/root")
    production.start_replicas()
    token = follow_section(production.admin, PAGE, "Add a region").split()[-1]
    campus = bed.add_site("campus")
    region, node = add_server(campus, "eu"), campus.add_host("n1")
    # At the usual price, these short tasks would cost less than a cent.
    region.write("prices.yaml", PRICES.replace("0.02", "9"))
    follow_section(region, PAGE, "On the region's host", TOKEN=token)
    wait_until_prints(region, "intertie pool node list && echo serving", "serving")
    steps.join_node(region, node)
    user = bed.add_site("office").add_host("user", client_only=True)
    token = production.admin.run(
        "intertie admin token create --role client --project vision --name ann -o name"
    )
    user.run(f"intertie join {token}")
    workload = Workload(user)
    workload.check_new_task_succeeds("at the start")
    production.wait_until_healthy()

    kill_etcd(production, workload)
    kill_database(production, workload)
    kill_replicas(production, workload)
    wait_for_disconnect = Unit(region, "intertie-regional-eu.service").watch_log("session ended")
    with production.balancer.killed():
        wait_for_disconnect()
    workload.check_new_task_succeeds("after the return of the load balancer")
    replace_leader_host(production, workload)

    workload.stop()
    check_tasks_ran_once(workload)
    user.run("intertie task cancel long")
    wait_until_prints(user, "intertie task show long", "CANCELLED")
    check_bill(production.admin, tasks=len(workload.lines("acknowledged")))


def test_a_federation_on_sqlite_grows_to_two_replicas(bed: Bed) -> None:
    production = Production(bed.add_site("core"))
    first, campus = production.first.host, bed.add_site("campus")
    region, node = campus.add_host("eu"), campus.add_host("n1")
    laptop, intruder, visitor = (
        campus.add_host(name, client_only=True) for name in ("laptop", "intruder", "visitor")
    )
    bed.set_name("fed.example.net", first.address)
    first.dns_name = "fed.example.net"
    steps.start_federation(first)
    steps.join_region(first, region, "eu")
    steps.join_node(region, node)
    steps.join_user(first, laptop)
    steps.join_user(first, intruder, name="mallory")
    laptop.write("hello.yaml", HELLO)
    laptop.write("long.yaml", LONG)
    laptop.run("intertie submit hello.yaml --wait")
    wait_until_prints(first, RECONCILE, "consistent")
    first.run("intertie bill close --early")
    invoice = laptop.json("intertie bill invoice INV-000001")
    laptop.run("intertie submit long.yaml")
    wait_until_prints(laptop, "intertie task show long", "RUNNING")
    process = node.run("pgrep -x sleep")
    banned = "spiffe://intertie.example/project/vision/mallory"
    first.run(f"intertie admin identity revoke {banned} --reason test")
    token = first.run(CREATE_TOKEN)

    first.service.stop()
    follow_section(first, "operate/postgresql.md", "Move a federation from SQLite")
    follow_section(first, "operate/postgresql.md", "Add replicas")
    production.start_replicas()
    bed.set_name("fed.example.net", production.balancer.host.address)
    production.wait_until_healthy()
    first.run(f"systemctl stop {production.first.name}")

    laptop.run("intertie submit hello.yaml --set name=migrated --wait")
    assert laptop.json("intertie bill invoice INV-000001") == invoice
    assert "hello from far away" in laptop.run("intertie task logs hello")
    wait_until_prints(laptop, "intertie task show long", "RUNNING")
    assert node.run("pgrep -x sleep") == process, "the task was never restarted"
    assert "banned" in intruder.attempt("intertie task list").stderr.lower()
    visitor.run(f"intertie join {token}")
