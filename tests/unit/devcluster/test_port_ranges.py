"""A development federation and the gangs that it runs listen on the same machine."""

import subprocess
import sys
from pathlib import Path

from devcluster.ports import LAST_PORT, free_ports
from serverlib.model.egress import RENDEZVOUS_PORTS


def test_no_service_can_take_the_rendezvous_port_of_a_gang() -> None:
    assert RENDEZVOUS_PORTS.start >= LAST_PORT


def test_the_kernel_cannot_give_a_free_port_to_another_socket() -> None:
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    ports = free_ports(50)
    assert len(set(ports)) == 50
    assert not [port for port in ports if first <= port <= last]


def test_a_port_is_reserved_even_before_its_service_has_started() -> None:
    ours = free_ports(250) + free_ports(250)
    program = "from devcluster.ports import free_ports; print(*free_ports(3_000))"
    theirs = map(int, subprocess.check_output([sys.executable, "-c", program]).split())
    assert len({*ours, *theirs}) == 3_500
