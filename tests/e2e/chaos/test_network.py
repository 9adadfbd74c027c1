"""The network namespace of the chaos tests drops packets in either direction."""

import socket
import threading
from collections.abc import Iterator

import pytest

from tests.support.chaos.veth import VirtualNetwork


def _echo(listener: socket.socket) -> None:
    with listener, listener.accept()[0] as connection:
        while data := connection.recv(100):
            connection.sendall(data)


@pytest.fixture
def echo_server() -> Iterator[tuple[VirtualNetwork, int]]:
    """Start an echo server behind the network."""
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    network = VirtualNetwork.create([port])
    if network is None:
        listener.close()
        pytest.skip("needs root and network namespaces")
    echo = threading.Thread(target=_echo, args=(listener,))
    echo.start()
    yield network, port
    network.close()
    echo.join(10)


@pytest.mark.parametrize("direction", ["up", "down"])
def test_data_sent_during_a_partition_arrives_after_it_heals(
    echo_server: tuple[VirtualNetwork, int], direction: str
) -> None:
    network, port = echo_server
    with socket.create_connection((network.address, port), 10) as connection:
        connection.sendall(b"a")
        assert connection.recv(10) == b"a"
        network.set_partition(direction, is_partitioned=True)
        connection.sendall(b"b")
        connection.settimeout(0.5)
        with pytest.raises(TimeoutError):
            connection.recv(10)
        network.set_partition(direction, is_partitioned=False)
        connection.settimeout(20)
        assert connection.recv(10) == b"b"
