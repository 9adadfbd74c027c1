"""L4 for messages: two hosts do not exchange messages about one run in an endless loop."""

from collections.abc import Callable, Mapping
from typing import Any

from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import MessageSent

MAX_PER_SECOND = 50
"""Limit per second for messages with the same type, task, sender and receiver."""


class MessageStormChecker(Checker):
    """Counts messages per second and reports a violation when the limit is reached."""

    invariants = ("L4",)

    def __init__(self) -> None:
        super().__init__()
        self._second = 0
        self._counts: dict[tuple[str, str, type, str, int], int] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {MessageSent: self._on_message}

    def _on_message(self, entry: MessageSent) -> None:
        task = getattr(entry.message, "task", "")
        if not task:
            return
        if entry.at_ms // 1_000 != self._second:
            self._second = entry.at_ms // 1_000
            self._counts.clear()
        sample = getattr(entry.message, "interval", 0)  # A backlog of samples is not a loop.
        key = (entry.source, entry.target, type(entry.message), task, sample)
        count = self._counts[key] = self._counts.get(key, 0) + 1
        if count == MAX_PER_SECOND:
            text = f"{entry.source} sent {entry.target} {count} messages about {task} in 1 s"
            self.fail("L4", entry.at_ms, f"{text}: {type(entry.message).__name__}")
