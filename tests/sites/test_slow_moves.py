"""Moves over slow links: each save crosses each hop once, and a failure midway loses nothing."""

import signal

import pytest

from tests.support.sites.deployment import wait_for_nodes
from tests.support.sites.network import Bed
from tests.support.sites.slow_links import PausingJob, SlowSites, deploy_slow_sites
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.heavy

MIB = 128
STALLED = 0.5e6
"""In bytes per second. An upload outlasts any step of a test."""
SLOW = 8e6
FAST = 30e6
RESUMED = "restarts on n1 with its files while its last snapshot uploads"


@pytest.fixture(scope="module")
def sites(module_bed: Bed) -> SlowSites:
    return deploy_slow_sites(module_bed)


def resumed_during_its_upload(sites: SlowSites) -> PausingJob:
    sites.limit(FAST, FAST)
    job = sites.submit({"only": ["eu"]}, MIB, saves_once=False)
    sites.limit(STALLED, FAST)
    sites.preempt("eu")
    job.pause_before(1)
    assert RESUMED in job.ask("events -o json")
    return job


def wait_for_bytes(sites: SlowSites, before: dict[str, int], *hosts: str) -> None:
    def has_two_chunks() -> bool:
        return sum(sites.received_bytes()[host] - before[host] for host in hosts) > 16 << 20

    eventually_sync(has_two_chunks, 60, what=f"chunks at {hosts}")


def test_each_kept_save_crosses_each_hop_once(sites: SlowSites) -> None:
    sites.limit(SLOW * 2, SLOW * 2)
    before = sites.received_bytes()
    job = sites.submit({"prefer": ["eu"]}, MIB, keeps=2)
    job.wait_for_event("us has a copy")
    with sites.paused("n1"):
        job.pause_before(1)
    job.cancel()
    job.wait_for_event("eu has a copy")
    saves = {host: (n - before[host]) / (MIB << 20) for host, n in sites.received_bytes().items()}
    hops = (saves["eu"], saves["us"], saves["n2"] + saves["n3"])
    assert all(2 <= hop < 2.4 for hop in hops), saves


def test_a_move_survives_failures_on_every_hop(sites: SlowSites) -> None:
    sites.limit(SLOW, SLOW)
    job = sites.submit({"prefer": ["eu"]}, 2 * MIB)
    before = sites.received_bytes()
    with sites.paused("n1"):
        wait_for_bytes(sites, before, "n2", "n3")
        assert "RECLAIMED" not in job.ask("events"), "chunks arrive before the upload has ended"
        with sites.bed.sites["far"].link.outage():
            for name in ("n1", "eu", "us"):
                sites.hosts[name].service.stop(signal.SIGKILL)
                sites.hosts[name].service.start()
        sites.limit(FAST, FAST)
        wait_for_nodes_of(sites)
        job.pause_before(1)
    job.cancel()


def wait_for_nodes_of(sites: SlowSites) -> None:
    for region, nodes in (("eu", ["n1"]), ("us", ["n2", "n3"])):
        sites.hosts[region].service.wait_for_ports(7171)
        wait_for_nodes(sites.hosts[region], *(sites.hosts[node] for node in nodes))


def test_a_second_interruption_and_a_restart_during_the_first_upload(sites: SlowSites) -> None:
    job = resumed_during_its_upload(sites)
    sites.preempt("eu")
    sites.hosts["n1"].service.stop(signal.SIGKILL)
    sites.hosts["n1"].service.start()
    sites.limit(FAST, FAST)
    job.pause_before(2)
    job.cancel()


def test_a_node_that_is_lost_during_the_upload_is_reported(sites: SlowSites) -> None:
    job = resumed_during_its_upload(sites)
    sites.hosts["n1"].power_off()
    remove = "intertie pool node remove n1 --yes --reason burned"
    eventually_sync(lambda: not sites.hosts["eu"].attempt(remove).returncode, 120, 2)
    job.wait_for_event("did not finish, so the task has no checkpoint")
