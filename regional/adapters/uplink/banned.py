"""What the federation banned of this region's own, as it said last by a link.

It is kept in a file, so that a region that starts while the federation is away goes on refusing who
was banned.
"""

import json
from pathlib import Path

from intertie.model.federation_session import BanList
from intertie.pki.bans import LINK, Bans
from intertie.pki.files import read_private, write_private

FEATURE = "bans"
"""That both sides of a link understand `BanList`."""


class FederationBans:
    """See the module's text.

    Args:
        directory: of the region's state.
        bans: what this process goes by.
    """

    def __init__(self, directory: Path, bans: Bans) -> None:
        self._path = directory / "federation-bans.json"
        self._bans = bans
        self._last = BanList()

    def load(self) -> None:
        """Take over what was said to an earlier process."""
        if self._path.exists():
            kept = json.loads(read_private(self._path))
            self._take(BanList(ids=tuple(kept["ids"]), serials=tuple(kept["serials"])))

    def heard(self, message: BanList) -> bool:
        """The federation says who is banned now. Refused here at once, then kept.

        Returns whether that is news.
        """
        if message == self._last:
            return False
        self._take(message)
        kept = {"ids": message.ids, "serials": message.serials}
        write_private(self._path, json.dumps(kept).encode())
        return True

    def _take(self, message: BanList) -> None:
        self._last = message
        self._bans.replace(message.serials, message.ids, LINK)
