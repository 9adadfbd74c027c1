"""The faults of `bench.consortium`."""

import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from bench.consortium_feed import restart_reader
from bench.consortium_sites import (
    ANNEX,
    FEDERATION_UNIT,
    HEIR,
    HOMES,
    LAB_TO_LOSE,
    LABS,
    NODE,
    REGION,
    TINY,
    VOLUME,
    Consortium,
    log,
    operator,
)
from bench.consortium_storage import MIN_SAVES_DURING_UPLOAD, StorageWatch
from tests.support.sites.host import Host
from tests.support.sites.runbook import wait_until_prints
from tests.support.waiting import eventually_sync

Fault = Callable[[Consortium, Host], None]
MIN_DEADLINE_S = 30
"""Also in a shortened trial, a reclaim must leave time for the notice and the kill."""
MIN_WORK_S = 30
"""How long a guest must have run in the lab that is lost."""
SLOW_LINK = "tbf rate 3mbit burst 32kb latency 300ms"
"""A large save then needs about three times as long as the steps between two saves."""
WRONG_KEY = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"
"""The first public key of RFC 8032, section 7.1."""
HANG_VOLUME = f"""
import signal
from edge_agent.supervisor.container import fuse
fuse.mount("{VOLUME}")
signal.pause()
"""
"""As `tests.support.silent_mount`, for a host that has only the bundle."""


def hang_volume(sites: Consortium) -> None:
    """Hang a site's file server. Check that `status` names it, and that other tasks run there."""
    nodes = sites.nodes_of(HEIR)
    for node in nodes:
        node.service = node.start(f"exec /opt/intertie/bin/python3 -c '{HANG_VOLUME}'")
    count = f"{operator(HEIR)} status --pool -o name | grep -c ' volume$'"
    wait_until_prints(sites.heads[HEIR], count, str(len(nodes)))
    sites.users["ann"].run(
        f"intertie submit --name beside --set placement.only=[{HEIR}] {TINY} -- true"
    )


def end_hung_volume(sites: Consortium) -> None:
    """Bring the file server back."""
    for node in sites.nodes_of(HEIR):
        node.service.stop()
        node.run(f"umount --lazy --no-canonicalize {VOLUME}")


def refuse_everything(sites: Consortium) -> None:
    """Give the annex a wrong key, so that it offers its devices and then refuses each run."""
    sites.heads[ANNEX].run(f"cp {REGION}/config.toml correct.toml")
    sites.heads[ANNEX].configure(f"{REGION}/config.toml", {"federation.grant_keys": [WRONG_KEY]})
    sites.restart_region(ANNEX)
    sites.wait_for_nodes(ANNEX)

    for _ in range(10):
        sites.users["dana"].run(
            f"intertie submit --name refused --set placement.prefer=[{ANNEX}] {TINY} -- true"
        )
        if f"regions/{ANNEX} runs" in sites.admin(HEIR, "status -o name"):
            return
    raise AssertionError(f"status does not name {ANNEX}:\n{sites.admin(HEIR, 'status')}")


def end_refusals(sites: Consortium) -> None:
    """Prepare the annex's departure. Its gateway needs the right key to hand over data."""
    cordon = f"{operator(ANNEX)} region cordon {ANNEX} --reason 'we will leave'"
    wait_until_prints(sites.heads[ANNEX], cordon, "")  # The federation may be down.
    sites.heads[ANNEX].run(f"cp correct.toml {REGION}/config.toml")
    sites.restart_region(ANNEX)


def slow_uploads(sites: Consortium, storage: StorageWatch) -> None:
    """Limit what all nodes send, until an upload has outlasted the time between saves."""
    for node in sites.nodes:
        node.run(f"tc qdisc add dev eth0 root {SLOW_LINK}")
    try:
        eventually_sync(
            lambda: storage.saves_during_upload >= MIN_SAVES_DURING_UPLOAD or sites.ended.is_set(),
            0.35 * sites.duration_s,
            every_s=1,
            what="a slow upload",
        )
    finally:
        for node in sites.nodes:
            sites.run_as_owner(node, "tc qdisc del dev eth0 root")


def _occupy(sites: Consortium, host: Host, start: str, end: str) -> None:
    sites.run_as_owner(host, start)
    sites.ended.wait(sites.duration_s / 10)
    sites.run_as_owner(host, end)


def reclaim_site(sites: Consortium, node: Host) -> None:
    """Take back all devices of a site from its guests for a while."""
    devices = 2 * LABS[node.site.name]
    deadline_s = max(MIN_DEADLINE_S, round(sites.duration_s / 20))
    times = f"--deadline {deadline_s}s --for {deadline_s + sites.duration_s / 10:.0f}s"
    reclaim = f"pool reclaim --devices {devices} {times} --reason 'our own work'"
    sites.run_as_owner(sites.heads[node.site.name], f"{operator(node.site.name)} {reclaim}")


def pause_node(sites: Consortium, node: Host) -> None:
    """Take back one machine, without the region."""
    command = f"intertie server agent {{}} --config {NODE}/config.toml"
    _occupy(sites, node, command.format("pause"), command.format("resume"))


def fill_disk(sites: Consortium, node: Host) -> None:
    """Fill a node's disk with a file of its owner, who later deletes it."""
    fill = f"(cat /dev/zero 2>&1 > {NODE}/big || true) | grep 'No space'"
    _occupy(sites, node, fill, f"rm {NODE}/big")


def kill_federation(sites: Consortium, head: Host) -> None:
    """Kill a lab's federation, so that it cannot extend the leases, and keep it off."""
    pid = sites.release_server(head, FEDERATION_UNIT)
    head.run(f"kill -KILL {pid}; systemctl stop {FEDERATION_UNIT}")


def restart_federation(sites: Consortium, head: Host) -> None:
    """Kill a federation, and start it after the time of a reboot. Its reader restarts first."""
    kill_federation(sites, head)
    restart_reader(sites, head.site.name)
    sites.ended.wait(sites.duration_s / 20)
    sites.start_server(head, FEDERATION_UNIT)


def lose_site(sites: Consortium, head: Host) -> None:
    """Switch a lab off for good, as soon as that destroys some work of a guest."""
    lab = head.site.name

    def has_work() -> bool:
        guests = (each for each in sites.running if each.node.site.name == lab)
        return any(sites.processes[each.task, lab].get(each.pid, 0) > MIN_WORK_S for each in guests)

    with sites.step("the wait for a guest in the lab to lose"):
        eventually_sync(has_work, sites.duration_s / 4, every_s=1, what=f"work in {lab}")
    lost = sorted({each.task for each in sites.running if each.node.site.name == lab})
    log.warning("%s is lost with the tasks %s", lab, lost)
    sites.lost_at_s = time.perf_counter()
    sites.lost = lab
    head.site.link.cut()  # First, so that no peer sees a connection close.
    for host in head.site.hosts:
        host.power_off()


def inject_faults(sites: Consortium, seed: int) -> None:
    """Run the faults, which may overlap. Each hits the first busy node of a random order."""

    def inject(fault: Fault, at: float, nodes: list[Host]) -> None:
        if sites.ended.wait(at * sites.duration_s):
            return
        with sites.step(fault.__name__):
            # A reclaim stops only guests.
            targets = (each for each in sites.running if each.is_guest or fault is not reclaim_site)
            busy = {program.node for program in targets}
            node = max(filter(sites.survives, nodes), key=lambda each: each in busy)
            log.warning("fault: %s (%s)", fault.__name__, node.name)
            fault(sites, node)

    def end(action: Callable[[Consortium], None], at: float) -> None:
        if not sites.ended.wait(at * sites.duration_s):
            sites.attempt(action, sites)

    rng = random.Random(seed)
    faults: list[tuple[Fault, list[Host]]] = [
        (fault, rng.sample(sites.nodes, len(sites.nodes)))
        for fault in (*[reclaim_site, pause_node] * 3, fill_disk)
    ]
    faults += [(restart_federation, [sites.heads[lab]]) for lab in HOMES.values()]
    rng.shuffle(faults)
    with ThreadPoolExecutor(len(faults) + 3) as pool:
        pool.submit(end, end_refusals, 0.3)
        pool.submit(end, end_hung_volume, 0.5)
        pool.submit(inject, lose_site, rng.uniform(0.4, 0.75), [sites.heads[LAB_TO_LOSE]])
        for position, (fault, hosts) in enumerate(faults):
            pool.submit(inject, fault, 0.9 * (position + rng.random()) / len(faults), hosts)
        try:
            sites.ended.wait(sites.duration_s)
        except KeyboardInterrupt:
            sites.ended.set()  # The pool would otherwise wait for the remaining faults.
            raise
