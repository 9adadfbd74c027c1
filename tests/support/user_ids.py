"""Ranges of user IDs for the tasks of test agents. Agents on one machine must not share any."""

import socket

from devcluster.configs import UIDS_PER_AGENT

_FIRST_UIDS = range(200_000, 280_000, UIDS_PER_AGENT)


class UserIdRanges:
    """Reserves ranges against all test processes. An abstract socket is the lock of a range."""

    def __init__(self) -> None:
        self._first_uids: dict[str, int] = {}
        self._locks: list[socket.socket] = []

    def first_uid(self, agent: str) -> int:
        """Return the first of `UIDS_PER_AGENT` IDs. An agent keeps its range until `release`."""
        if agent not in self._first_uids:
            self._first_uids[agent] = self._reserve()
        return self._first_uids[agent]

    def release(self) -> None:
        """Free all ranges. Call it when the agents and their tasks have stopped."""
        self._first_uids.clear()
        while self._locks:
            self._locks.pop().close()

    def _reserve(self) -> int:
        lock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._locks.append(lock)
        for first in _FIRST_UIDS:
            try:
                lock.bind(f"\0intertie-test-uids/{first}")
            except OSError:
                continue
            return first
        raise AssertionError("all ranges of user IDs are reserved")
