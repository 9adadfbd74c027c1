"""A development federation and the gangs that it runs listen on the same machine."""

from pathlib import Path

from devcluster.ports import FIRST_PORT, LAST_PORT, free_ports
from intertie.model.egress import RENDEZVOUS_PORTS


def test_no_service_can_take_the_rendezvous_port_of_a_gang() -> None:
    assert RENDEZVOUS_PORTS.start >= LAST_PORT


def test_the_kernel_cannot_give_a_free_port_to_another_socket() -> None:
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    ports = free_ports(50)
    assert len(set(ports)) == 50
    assert not [port for port in ports if first <= port <= last]


def test_a_free_port_cannot_belong_to_a_cluster_that_has_not_started() -> None:
    assert max(free_ports(50)) < FIRST_PORT
