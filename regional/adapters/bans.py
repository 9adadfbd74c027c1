"""The ban list that the federation last sent to this region.

The list is saved in a file, so that bans still apply if the region restarts while the federation is
unreachable.
"""

import json
from pathlib import Path

from intertie.base import lookup
from intertie.identity.files import read_private, write_private
from serverlib.identity.bans import SESSION, Bans
from serverlib.model.federation_session import BanList


class FederationBans:
    """Applies the federation's list to `bans`, and saves it in the state `directory`."""

    def __init__(self, directory: Path, bans: Bans) -> None:
        self._path = directory / "federation-bans.json"
        self._bans = bans
        self._last = BanList()

    def load(self) -> None:
        """Apply the list that an earlier process saved."""
        if lookup.exists(self._path):
            stored = json.loads(read_private(self._path))
            self._apply(BanList(ids=tuple(stored["ids"]), serials=tuple(stored["serials"])))

    def update(self, message: BanList) -> bool:
        """Apply a list immediately, then save it. Return whether it changed."""
        if message == self._last:
            return False
        self._apply(message)
        stored = {"ids": message.ids, "serials": message.serials}
        write_private(self._path, json.dumps(stored).encode())
        return True

    def _apply(self, message: BanList) -> None:
        self._last = message
        self._bans.replace(message.serials, message.ids, SESSION)
