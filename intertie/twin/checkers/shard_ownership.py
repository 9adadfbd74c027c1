"""I5 for shards: epochs increase, each epoch has one leader, and stale epochs cannot write.

A fenced replica must also back off before it acquires the shards again. Otherwise two replicas
could take the shards from each other forever and make no progress.
"""

from collections.abc import Callable, Mapping
from typing import Any

from federation.domain.election import MIN_BACKOFF_MS
from federation.domain.restore.generation import GENERATION
from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Owned, PutBack

DRIFT_MS = 10
"""Tolerance for clock drift during the backoff."""


class Owners(Checker):
    """Checks shard acquisitions and writes against the newest epoch of each shard."""

    invariants = ("I5",)

    def __init__(self) -> None:
        super().__init__()
        self._newest: dict[int, Owned] = {}
        self._refused: dict[str, int] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        return {Owned: self._owned, PutBack: self._put_back}

    def _put_back(self, entry: PutBack) -> None:
        """After a federation restore, epochs continue from the values in the backup."""
        if any(kind == GENERATION for kind, _, _ in entry.rows):
            self._newest.clear()

    def _owned(self, entry: Owned) -> None:
        newest = self._newest.get(entry.shard)
        match entry.what:
            case "fenced" if newest is not None and newest.process != entry.process:
                self._refused[entry.process] = entry.at_ms
            case "acquired":
                if newest is not None and entry.epoch <= newest.epoch:
                    self.fail("I5", entry.at_ms, _told(newest, entry))
                since_ms = entry.at_ms - self._refused.get(entry.process, -MIN_BACKOFF_MS)
                if since_ms < MIN_BACKOFF_MS - DRIFT_MS:
                    text = f"{_told(newest, entry)}, which was fenced {since_ms} ms earlier"
                    self.fail("I5", entry.at_ms, text)
                self._newest[entry.shard] = entry
            case "written":
                if newest is None or (entry.epoch, entry.process) != (newest.epoch, newest.process):
                    self.fail("I5", entry.at_ms, _told(newest, entry))


def _told(newest: Owned | None, entry: Owned) -> str:
    return f"shard {entry.shard}, owned by {_of(newest)}, was {entry.what} by {_of(entry)}"


def _of(entry: Owned | None) -> str:
    return f"{entry.process} at epoch {entry.epoch}" if entry is not None else "no replica"
