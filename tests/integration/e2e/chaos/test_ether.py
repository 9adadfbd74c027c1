"""A network on which packets are lost one way or both: what a cable that is pulled looks like."""

import socket
import threading
from collections.abc import Iterator

import pytest

from tests.support.chaos.veth import Ether


def _echo(listener: socket.socket) -> None:
    with listener, listener.accept()[0] as connection:
        while said := connection.recv(100):
            connection.sendall(said)


@pytest.fixture
def far() -> Iterator[tuple[Ether, int]]:
    """Somebody beyond such a network who repeats what they hear."""
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    ether = Ether.lay([port])
    if ether is None:
        listener.close()
        pytest.skip("this machine lets us make no network: it takes root and network namespaces")
    echo = threading.Thread(target=_echo, args=(listener,))
    echo.start()
    yield ether, port
    ether.end()
    echo.join(10)


@pytest.mark.parametrize("way", ["up", "down"])
def test_what_is_sent_while_a_way_is_cut_is_silent_and_comes_when_it_heals(
    far: tuple[Ether, int], way: str
) -> None:
    ether, port = far
    with socket.create_connection((ether.address, port), 10) as connection:
        connection.sendall(b"a")
        assert connection.recv(10) == b"a"
        ether.cut(way, is_cut=True)
        connection.sendall(b"b")
        connection.settimeout(0.5)
        with pytest.raises(TimeoutError):
            connection.recv(10)
        ether.cut(way, is_cut=False)
        connection.settimeout(20)
        assert connection.recv(10) == b"b"
