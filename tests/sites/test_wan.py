"""Slow and lossy links, outages, blocked ports, and DNS names that vanish."""

import asyncio
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.support.sites.deployment import (
    HELLO,
    Deployment,
    join_node,
    join_region,
    join_user,
    start_federation,
)
from tests.support.sites.host import COMMAND_TIMEOUT_S, Host
from tests.support.sites.network import Bed
from tests.support.waiting import eventually_sync, let_pass

pytestmark = pytest.mark.heavy

OUTAGE_S = 10
COUNTER = """\
name: counter
run:
  command: [sh, -c, "i=0; until [ -e stop ]; do i=$((i+1)); echo $i; sleep 0.5; done; echo end"]
resources: {cpu: 0.1, memory: 128MiB, disk: 64MiB}
tolerance: {on_disconnect: move}
"""
SERVICE = """\
name: web
kind: service
run: {command: [python3, -m, http.server, "8000"]}
resources: {cpu: 0.2, memory: 128MiB, disk: 64MiB}
"""
CALLER = """\
import intertie

@intertie.function(cpu=0.1, memory="256MiB", disk="64MiB")
def double(x):
    return 2 * x

print(double.remote(21))
"""


@pytest.fixture(scope="module")
def sites(module_bed: Bed) -> Deployment:
    """Return a deployment with a gateway, in which each hop crosses the WAN."""
    bed = module_bed
    federation = bed.add_site("core").add_host("fed")
    region = bed.add_site("campus").add_host("eu")
    node = bed.add_site("edge").add_host("n1")
    laptop = bed.add_site("home", nat=True).add_host("laptop", client_only=True)
    start_federation(federation)
    join_region(federation, region, "eu", "--services")
    join_node(region, node, "--services")
    join_user(federation, laptop)
    return Deployment(bed, federation, region, node, laptop)


@pytest.fixture(autouse=True)
def reset_links(sites: Deployment) -> Iterator[None]:
    yield
    sites.bed.set_wan()


@contextmanager
def dropped(host: Host, *ports: int, hook: str = "input") -> Iterator[None]:
    """Drop packets to TCP ports, as a router does that does not forward them."""
    host.run(
        "nft add table inet blocked\n"
        f"nft 'add chain inet blocked ports {{ type filter hook {hook} priority 0; }}'\n"
        + "\n".join(f"nft add rule inet blocked ports tcp dport {port} drop" for port in ports)
    )
    try:
        yield
    finally:
        host.run("nft delete table inet blocked")


def wait_for_probes(sites: Deployment, expected: str) -> list[dict[str, Any]]:
    """Wait until `status` reports this result for both advertised addresses of the region."""

    def conditions() -> list[dict[str, Any]]:
        reported = sites.federation.json("intertie status")["conditions"]
        return [each for each in reported if each["name"] in ("gateway", "service port")]

    wanted = [f"eu.example.net:{port}: {expected}" for port in (7174, 7175)]
    eventually_sync(lambda: [c["have"] for c in conditions()] == wanted, COMMAND_TIMEOUT_S, 2)
    return conditions()


def test_runs_and_streams_survive_an_outage_on_each_hop(sites: Deployment) -> None:
    laptop = sites.laptop
    sites.bed.set_wan(rtt_ms=600, loss=0.01)
    laptop.write("counter.yaml", COUNTER)
    laptop.run("intertie submit counter.yaml")
    logs = laptop.start("intertie task logs counter --follow")
    wait = laptop.start("intertie task wait counter")
    eventually_sync(lambda: "\n2\n" in logs.output(), COMMAND_TIMEOUT_S, 0.5)
    pipe = subprocess.PIPE
    session = laptop.popen("intertie task exec -i counter -- cat", stdin=pipe, stdout=pipe)
    assert session.stdin is not None
    assert session.stdout is not None
    print("ready", file=session.stdin, flush=True)
    assert session.stdout.readline() == "ready\n"

    for host in (sites.region, sites.laptop):  # The region's link carries both of its hops.
        with host.site.link.outage():
            print(host.name, file=session.stdin, flush=True)
            listing = laptop.start("intertie task list")
            asyncio.run(let_pass(OUTAGE_S, "an outage"))
        assert session.stdout.readline() == f"{host.name}\n"
        assert listing.wait() == 0, listing.output()
    session.stdin.close()
    assert session.wait(COMMAND_TIMEOUT_S) == 0
    laptop.run("intertie task exec counter -- touch stop || true")  # The task may end first.

    assert wait.wait() == 0, wait.output()
    assert logs.wait() == 0, logs.output()
    notices = ("notice: ", "cost: ")
    lines = [line for line in logs.output().splitlines() if not line.startswith(notices)]
    assert lines == [*map(str, range(1, len(lines))), "end"]
    assert len(laptop.json("intertie task show counter")["runs"]) == 1
    assert "UNKNOWN" not in laptop.run("intertie task events counter")


def test_a_blocked_gateway_is_reported_and_calls_fall_back(sites: Deployment) -> None:
    laptop = sites.laptop
    laptop.write("hello.yaml", HELLO)
    laptop.write("calls/caller.py", CALLER)
    wait_for_probes(sites, "reachable")

    with dropped(sites.region, 7174, 7175):
        assert not any(each.get("passed") for each in wait_for_probes(sites, "no answer"))
        laptop.run("intertie submit hello.yaml --wait")
        logs = laptop.attempt("intertie task logs hello")
        call = laptop.attempt("cd calls; python3 caller.py")

    assert (logs.stdout, logs.stderr) == ("hello from far away\n", "")
    assert call.stdout == "42\n", call.stderr
    assert "Cannot reach the gateway of eu: no answer. Calls run as separate tasks" in call.stderr
    wait_for_probes(sites, "reachable")


def test_a_client_that_cannot_reach_a_healthy_gateway_says_so(sites: Deployment) -> None:
    laptop = sites.laptop
    laptop.write("hello.yaml", HELLO)
    laptop.write("calls/caller.py", CALLER)
    laptop.run("intertie submit hello.yaml --name firewalled --wait")

    with dropped(laptop, 7174, hook="output"):
        logs = laptop.attempt("intertie task logs firewalled")
        call = laptop.attempt("cd calls; python3 caller.py")

    assert logs.stdout == "hello from far away\n"
    assert "Cannot reach the gateway of eu: no answer. Trying the federation's relay" in logs.stderr
    assert call.stdout == "42\n", call.stderr
    assert "Calls run as separate tasks" in call.stderr


def test_a_distant_replica_is_ready_once_the_port_of_its_node_is_open(sites: Deployment) -> None:
    sites.bed.set_wan(rtt_ms=600)
    sites.laptop.write("web.yaml", SERVICE)

    def node_ports() -> list[str]:
        conditions = sites.region.json("intertie status --pool")["conditions"]
        return [each["have"] for each in conditions if each["name"] == "service port"]

    with dropped(sites.node, 7176):
        deploy = sites.laptop.start("intertie service deploy web.yaml")
        reported = eventually_sync(node_ports, COMMAND_TIMEOUT_S, 2)

    assert reported == [f"{sites.node.address}:7176: no answer"]
    assert deploy.wait() == 0, deploy.output()
    assert node_ports() == []
    wait_for_probes(sites, "reachable")
    sites.laptop.run("intertie service delete web")


def test_members_reconnect_while_a_name_does_not_resolve(sites: Deployment) -> None:
    federation = sites.federation
    sites.bed.set_name(federation.dns_name, None)
    try:
        failed = sites.laptop.attempt("intertie task list")
        federation.service.restart()
        eventually_sync(
            lambda: "REACHABLE" in federation.run("intertie region list").split(),
            COMMAND_TIMEOUT_S,
            2,
        )
    finally:
        sites.bed.set_name(federation.dns_name, federation.address)

    assert "Cannot reach fed.example.net:7443: its name does not resolve." in failed.stderr
    sites.laptop.run("intertie task list")


def test_a_join_outlasts_an_outage(sites: Deployment) -> None:
    host = sites.laptop.site.add_host("desktop", client_only=True)
    options = "--role client --project vision --name bob -o name"
    token = sites.federation.run(f"intertie admin token create {options}").strip()
    sites.bed.set_wan(rtt_ms=600, loss=0.01)

    with host.site.link.outage():
        join = host.start(f"intertie join {token} --endpoint {sites.federation.dns_name}:7444")
        asyncio.run(let_pass(OUTAGE_S, "an outage"))

    assert join.wait() == 0, join.output()


def test_errors_tell_an_outage_from_dropped_large_packets(sites: Deployment) -> None:
    laptop, link = sites.laptop, sites.laptop.site.link
    command = "intertie --retry-timeout 1s task list"

    with link.outage():
        in_outage = laptop.attempt(command).stderr
    link.set(max_packet_bytes=1400)
    with_small_mtu = laptop.attempt(command).stderr

    assert "Cannot reach fed.example.net:7443: no answer." in in_outage
    assert "the TLS handshake timed out" in with_small_mtu
    assert "MTU" in with_small_mtu
    assert "certificate" not in in_outage + with_small_mtu
