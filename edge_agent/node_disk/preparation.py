"""What the caches and helpers know about the preparation that they work for (ADR 40)."""

import asyncio
import os
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from edge_agent.supervisor.container.idle_helper import HelperControl
from edge_agent.supervisor.machine.linux import memory_file

PREPARED_SHARE = 0.25
"""The part of a cache that all preparations together may take from the entries of real runs."""


class Preparation:
    """One preparation.

    Args:
        directory: The name of the directory that has its pins.
        reserved_bytes: Returns the disk space that it must leave free.
    """

    def __init__(self, directory: str, reserved_bytes: Callable[[], int]) -> None:
        self.directory = directory
        self.reserved_bytes = reserved_bytes
        self.keys: set[str] = set()
        """The entries of the directory cache that it has asked for."""
        self.cancelled = asyncio.Event()
        self.ended = asyncio.Event()
        self._waiting_runs = 0
        self._helpers: dict[HelperControl, str] = {}
        self._ended_cpu_ms: Counter[str] = Counter()

    def cpu_used_ms(self) -> Counter[str]:
        """Return the CPU time of its helpers so far, by the spec field that they work for."""
        used = self._ended_cpu_ms.copy()
        for helper, field in self._helpers.items():
            used[field] += helper.cpu_ms()
        return used

    @contextmanager
    def helper(self, field: str) -> Iterator[int]:
        """Yield the file descriptor of a `HelperControl` for a new helper."""
        control = HelperControl(memory_file())
        self._helpers[control] = field
        try:
            control.set_idle(not self._waiting_runs)
            yield control.fd
        finally:
            del self._helpers[control]
            self._ended_cpu_ms[field] += control.cpu_ms()
            os.close(control.fd)

    @contextmanager
    def promoted(self) -> Iterator[None]:
        """Run this preparation's processes at normal priority while a run waits for their work."""
        self._add_waiting(1)
        try:
            yield
        finally:
            self._add_waiting(-1)

    def _add_waiting(self, count: int) -> None:
        self._waiting_runs += count
        for helper in self._helpers:
            helper.set_idle(not self._waiting_runs)
