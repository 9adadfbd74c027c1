"""Intertie over a WAN: `python -m bench.wan [FIGURE ...] [--minutes N] [-o json]`. Needs root.

The hosts are those of the test bed of sites (docs/internals/testing.md).

cli_round_trips: how much longer a warm `task list` and `submit` take at 150 ms than at 0 ms.

relay_vs_tcp: the download of an output from a region without a gateway, with 150 ms between any two
sites, against one plain TCP connection from that region to the same laptop.

false_restarts: tasks with `on_disconnect: move` on a node beside its scheduler and on a node at
another site, with 600 ms, 1% loss and a 10 s outage each minute. As a control, an outage that is
longer than the lease must then be counted.
"""

import argparse
import sys
import time
from collections.abc import Callable
from functools import partial

from bench.harness import TEST_BED, Figure, Report, require
from tests.support.processes import task_pids
from tests.support.sites.deployment import HELLO, Deployment, deploy, join_node
from tests.support.sites.host import Host
from tests.support.sites.network import open_bed, why_unavailable
from tests.support.waiting import eventually_sync

RTT_MS = 150
ROUNDS = 7
OUTAGE_S = 10
CONTROL_OUTAGE_S = 75
"""Longer than a node's lease of 45 s, the time to kill its tasks, and their `move_after`."""
MIB = 1 << 20
TRANSFER_TIMEOUT_S = 3_600

LARGE_OUTPUT = """
name: large
run:
  shell: true
  command: head -c {mib}M /dev/urandom > $INTERTIE_OUTPUT_DIR/data
resources: {{cpu: 0.5, memory: 256MiB, disk: {disk_mib}MiB}}
outputs: [{{path: data}}]
"""
SEND = """
import socket, sys
server = socket.create_server(("", 5001))
while True:
    with server.accept()[0] as peer:
        for _ in range(int(sys.argv[1])):
            peer.sendall(bytes(1 << 20))
"""
RECEIVE = """
import socket, sys
peer, total = socket.create_connection((sys.argv[1], 5001)), 0
while data := peer.recv(1 << 20):
    total += len(data)
assert total == int(sys.argv[2]) << 20
"""
ENDLESS = """
run: {command: [sleep, infinity], timeout: 24h}
resources: {cpu: 0.6, memory: 64MiB, disk: 64MiB}
tolerance: {on_disconnect: move, move_after: 30s, max_attempts: 10}
"""


def seconds(host: Host, script: str) -> float:
    """Return how long a script takes."""
    started = time.perf_counter()
    host.run(script, TRANSFER_TIMEOUT_S)
    return time.perf_counter() - started


def cli_round_trips(out: Report, sites: Deployment, _: argparse.Namespace) -> None:
    """Compare the best times, because other work on the machine only ever adds time."""
    laptop = sites.laptop
    laptop.write("hello.yaml", HELLO)
    laptop.run("intertie submit hello.yaml --wait; intertie task list")
    commands = {
        "list": "intertie task list",
        "submit": "intertie submit hello.yaml -o name > submitted",
    }
    took: dict[tuple[str, int], list[float]] = {}
    for _round in range(ROUNDS):
        for rtt_ms in (0, RTT_MS):
            sites.bed.set_wan(rtt_ms=rtt_ms)
            for name, command in commands.items():
                took.setdefault((name, rtt_ms), []).append(seconds(laptop, command))
            laptop.run("intertie task wait $(cat submitted)")
    trips = []
    for name in commands:
        near_s, far_s = min(took[name, 0]), min(took[name, RTT_MS])
        trips.append((far_s - near_s) * 1000 / RTT_MS)
        times = f"{far_s:.2f} s at {RTT_MS} ms, {near_s:.2f} s at 0 ms"
        out.add(Figure(f"{name}_round_trips", trips[-1], "round trips", times))
    out.add(Figure("cli_round_trips", max(trips), "round trips", "target: at most 5"))


def relay_vs_tcp(out: Report, sites: Deployment, options: argparse.Namespace) -> None:
    """Time both whole commands. The download also verifies the file and writes it to disk."""
    laptop, region, mib = sites.laptop, sites.region, options.mib
    laptop.write("large.yaml", LARGE_OUTPUT.format(mib=mib, disk_mib=mib + 64))
    laptop.run("intertie submit large.yaml --wait", TRANSFER_TIMEOUT_S)
    region.write("send.py", SEND)
    laptop.write("receive.py", RECEIVE)
    region.start(f"python send.py {mib}").wait_for_ports(5001)
    sites.bed.set_wan(rtt_ms=RTT_MS)
    tcp_s = seconds(laptop, f"python receive.py {region.dns_name} {mib}")
    relay_s = seconds(laptop, "intertie task outputs large --download large")
    assert laptop.path("large/data").stat().st_size == mib * MIB
    out.add(Figure("tcp_speed", mib / tcp_s, "MiB/s", f"{mib} MiB at {RTT_MS} ms"))
    out.add(Figure("relay_speed", mib / relay_s, "MiB/s", f"{mib} MiB at {RTT_MS} ms"))
    out.add(Figure("relay_vs_tcp", tcp_s / relay_s, "ratio", "target: at least 0.5"))


class RestartCounter:
    """Watches the processes of tasks in /proc, so that it does not depend on Intertie's reports."""

    def __init__(self, tasks: list[str]) -> None:
        self._pids = {task: eventually_sync(partial(task_pids, task), 240, 1) for task in tasks}
        self.restarts = 0

    def watch(self, duration_s: float) -> None:
        """Count each task whose processes have all ended. They never end by themselves."""
        end = time.perf_counter() + duration_s
        while (left_s := end - time.perf_counter()) > 0:
            time.sleep(min(1, left_s))
            for task, before in self._pids.items():
                now = self._pids[task] = task_pids(task)
                self.restarts += bool(before and not before & now)


def lost_runs(laptop: Host, tasks: list[str]) -> int:
    """Return how many of the tasks have an event about a lost node."""
    return sum("lost" in laptop.run(f"intertie task events {task}").lower() for task in tasks)


def false_restarts(out: Report, sites: Deployment, options: argparse.Namespace) -> None:
    """Cut the region's link, which separates it from both the federation and the far node."""
    bed, laptop = sites.bed, sites.laptop
    one_core = {"capacity.cpu": "1"}  # Each node then takes exactly one of the tasks.
    sites.node.configure("node/config.toml", one_core)
    sites.node.service.restart()
    far = bed.add_site("annex", nat=True).add_host("n2")
    join_node(sites.region, far, settings=one_core)
    laptop.write("endless.yaml", ENDLESS)
    tasks = [laptop.run("intertie submit endless.yaml -o name").strip() for _ in range(2)]
    counter = RestartCounter(tasks)

    bed.set_wan(rtt_ms=600, loss=0.01)
    for _minute in range(options.minutes):
        counter.watch(10)
        with sites.region.site.link.outage():
            counter.watch(OUTAGE_S)
        counter.watch(50 - OUTAGE_S)
    restarts, lost = counter.restarts, lost_runs(laptop, tasks)
    conditions = f"{options.minutes} min with 600 ms, 1% loss and {OUTAGE_S} s outages; target: 0"
    out.add(Figure("false_restarts", restarts, "restarts", conditions))
    out.add(Figure("false_lost_nodes", lost, "nodes", conditions))

    with far.site.link.outage():
        counter.watch(CONTROL_OUTAGE_S)
    control = f"one node cut off for {CONTROL_OUTAGE_S} s; must be 1"
    out.add(Figure("control_restarts", counter.restarts - restarts, "restarts", control))
    out.add(Figure("control_lost_nodes", lost_runs(laptop, tasks) - lost, "nodes", control))


MEASUREMENTS: dict[str, Callable[[Report, Deployment, argparse.Namespace], None]] = {
    each.__name__: each for each in (cli_round_trips, relay_vs_tcp, false_restarts)
}


def main() -> None:
    """Run each chosen measurement on new hosts."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("figures", nargs="*", metavar="FIGURE", help="default: all three")
    parser.add_argument("--minutes", type=int, default=10, help="duration of false_restarts")
    parser.add_argument("--mib", type=int, default=512, help="size of the file of relay_vs_tcp")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    if unknown := set(options.figures) - set(MEASUREMENTS):
        parser.error(f"no figure {', '.join(unknown)}; choose from {', '.join(MEASUREMENTS)}")
    require(*TEST_BED)
    if reason := why_unavailable():
        sys.exit(reason)
    out = Report("wan", options.output == "json")
    for name in options.figures or MEASUREMENTS:
        with open_bed() as bed:
            MEASUREMENTS[name](out, deploy(bed, region_options="--no-gateway"), options)


if __name__ == "__main__":
    main()
