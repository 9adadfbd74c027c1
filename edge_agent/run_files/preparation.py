"""What the caches and helpers know about the preparation that they work for (ADR 40)."""

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from edge_agent.supervisor.container.idle_helper import HelperControl
from edge_agent.supervisor.machine.linux import memory_file

PREPARED_SHARE = 0.25
"""The part of a cache that all preparations together may take from the entries of real runs."""


class Preparation:
    """One preparation. `reserved_bytes` returns the disk space that it must leave free."""

    def __init__(self, reserved_bytes: Callable[[], int]) -> None:
        self.reserved_bytes = reserved_bytes
        self.keys: set[str] = set()
        """The entries of the directory cache that it has asked for."""
        self.cancelled = asyncio.Event()
        self.ended = asyncio.Event()
        self._waiting_runs = 0
        self._helpers: set[HelperControl] = set()
        self._ended_cpu_ms = 0

    @property
    def cpu_used_ms(self) -> int:
        """The CPU time of all its helpers so far."""
        return self._ended_cpu_ms + sum(helper.cpu_ms() for helper in self._helpers)

    @contextmanager
    def helper(self) -> Iterator[int]:
        """Yield the file descriptor of a `HelperControl` for a new helper."""
        control = HelperControl(memory_file())
        self._helpers.add(control)
        try:
            control.set_idle(not self._waiting_runs)
            yield control.fd
        finally:
            self._helpers.remove(control)
            self._ended_cpu_ms += control.cpu_ms()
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


current_preparation: ContextVar[Preparation | None] = ContextVar(
    "intertie_preparation", default=None
)
"""None while the current task works for a real run."""
