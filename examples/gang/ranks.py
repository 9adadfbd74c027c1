"""Average arrays across the ranks of a gang over TCP. Rank 0 sums and broadcasts the result.

The ranks rendezvous at MASTER_ADDR and MASTER_PORT. If a rank dies, its connection breaks and the
program fails; Intertie then stops the other ranks. Outside Intertie, there is a single rank.
"""

import os
import socket
import time

import numpy as np

WAIT_TIMEOUT_S = 60.0


class Ranks:
    """The connections between this rank and the others."""

    def __init__(self) -> None:
        self.rank = int(os.environ.get("INTERTIE_NODE_RANK", "0"))
        self.count = int(os.environ.get("INTERTIE_NODES", "1"))
        self._others: list[socket.socket] = []
        if self.count == 1:
            return
        address = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
        if self.rank:
            self._others = [_connect(address)]
            self._others[0].sendall(bytes([self.rank]))
            return
        connections = {}
        with socket.create_server(address, backlog=self.count) as listener:
            listener.settimeout(WAIT_TIMEOUT_S)
            while len(connections) < self.count - 1:
                other, _ = listener.accept()
                connections[_receive(other, 1)[0]] = other
        self._others = [connections[rank] for rank in sorted(connections)]

    def mean(self, local: np.ndarray) -> np.ndarray:
        """Return the mean of an array across all ranks. Every rank gets identical bits."""
        if self.count == 1:
            return local
        if self.rank:
            self._others[0].sendall(local.tobytes())
            return _array(self._others[0], local)
        total = local.copy()
        for other in self._others:  # Use rank order, because floating-point sums depend on it.
            total += _array(other, local)
        total /= self.count
        for other in self._others:
            other.sendall(total.tobytes())
        return total


def _connect(address: tuple[str, int]) -> socket.socket:
    """Connect to rank 0, retrying because it may start later than this rank."""
    give_up_at = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        try:
            return socket.create_connection(address, timeout=WAIT_TIMEOUT_S)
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
            raise ConnectionError("another rank disconnected")
        data += part
    return bytes(data)
