"""Averages arrays over the ranks of a gang, by TCP: the first adds up, the others send and wait.

Where they meet is in MASTER_ADDR and MASTER_PORT. A rank that is gone breaks the connection, and
the program ends with the error: Intertie then ends the other ranks. Without Intertie there is one.
"""

import os
import socket
import time

import numpy as np

WAIT_TIMEOUT_S = 60.0


class Ranks:
    """All ranks, connected."""

    def __init__(self) -> None:
        self.rank = int(os.environ.get("INTERTIE_NODE_RANK", "0"))
        self.count = int(os.environ.get("INTERTIE_NODES", "1"))
        self._others: list[socket.socket] = []
        if self.count == 1:
            return
        place = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
        if self.rank:
            self._others = [_dial(place)]
            self._others[0].sendall(bytes([self.rank]))
            return
        found = {}
        with socket.create_server(place, backlog=self.count) as door:
            door.settimeout(WAIT_TIMEOUT_S)
            while len(found) < self.count - 1:
                other, _ = door.accept()
                found[_receive(other, 1)[0]] = other
        self._others = [found[rank] for rank in sorted(found)]

    def mean(self, mine: np.ndarray) -> np.ndarray:
        """The average of an array over all ranks; each rank gets the very same bits."""
        if self.count == 1:
            return mine
        if self.rank:
            self._others[0].sendall(mine.tobytes())
            return _array(self._others[0], mine)
        total = mine.copy()
        for other in self._others:  # in the order of their ranks: sums of floats depend on it
            total += _array(other, mine)
        total /= self.count
        for other in self._others:
            other.sendall(total.tobytes())
        return total


def _dial(place: tuple[str, int]) -> socket.socket:
    """The first rank may start a little later than this one."""
    give_up_at = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        try:
            return socket.create_connection(place, timeout=WAIT_TIMEOUT_S)
        except OSError:
            if time.monotonic() > give_up_at:
                raise
            time.sleep(0.1)


def _array(other: socket.socket, like: np.ndarray) -> np.ndarray:
    return np.frombuffer(_receive(other, like.nbytes), like.dtype).reshape(like.shape)


def _receive(other: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        part = other.recv(size - len(data))
        if not part:
            raise ConnectionError("another rank is gone")
        data += part
    return bytes(data)
