"""OWN: no service fails one of its own assertions or raises an unexpected exception."""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Broke


class Broken(Checker):
    """Reports every internal error as a violation."""

    invariants = ("OWN",)

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        return {Broke: self._broke}

    def _broke(self, entry: Broke) -> None:
        self.fail("OWN", entry.at_ms, f"{entry.host}: {entry.fault}")
