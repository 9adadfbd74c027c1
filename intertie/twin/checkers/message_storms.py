"""L4 for messages: two hosts do not exchange messages about one run in an endless loop."""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Sent

MOST = 50
"""Limit per second for messages with the same type, task, sender and receiver."""


class Storms(Checker):
    """Counts messages per second and reports a violation when the limit is reached."""

    invariants = ("L4",)

    def __init__(self) -> None:
        super().__init__()
        self._second = 0
        self._said: dict[tuple[str, str, type, str], int] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        return {Sent: self._sent}

    def _sent(self, entry: Sent) -> None:
        task = getattr(entry.message, "task", "")
        if not task:
            return
        if entry.at_ms // 1_000 != self._second:
            self._second = entry.at_ms // 1_000
            self._said.clear()
        what = (entry.source, entry.target, type(entry.message), task)
        times = self._said[what] = self._said.get(what, 0) + 1
        if times == MOST:
            text = f"{entry.source} sent {entry.target} {MOST} messages about {task} in one second"
            self.fail("L4", entry.at_ms, f"{text}: {type(entry.message).__name__}")
