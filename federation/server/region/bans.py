"""Send the federation's ban list to regions, which have no access to etcd.

A region receives only the banned identities of its own trust domain. It receives all banned serial
numbers, because a serial number does not identify its region. Each message replaces the region's
list, so nothing is sent until the complete list is loaded.
"""

from collections.abc import Callable

from federation.server.region.sessions import Link, Links
from federation.server.region.validation import BANS
from intertie.model.federation_session import BanList
from intertie.pki.bans import Bans
from intertie.pki.spiffe import region_trust_domain


class BanNews:
    """Sends the ban list to all connected regions whenever it changes.

    Args:
        bans: The list to watch.
        links: The sessions of the regions.
        trust_domain: The federation's trust domain.
        is_loaded: Returns whether the list is complete. Loading it counts as a change.
    """

    def __init__(
        self, bans: Bans, links: Links, trust_domain: str, is_known: Callable[[], bool]
    ) -> None:
        self._bans = bans
        self._links = links
        self._trust_domain = trust_domain
        self._is_known = is_known
        bans.listen(self._changed)

    async def stop(self) -> None:
        """Stop watching the list."""
        self._bans.forget(self._changed)

    def tell(self, link: Link) -> None:
        """Send the current list to one region, if it supports bans."""
        if BANS in link.hello.features and self._is_known():
            link.send(self._of(link.hello.region))

    def _of(self, region: str) -> BanList:
        own = f"spiffe://{region_trust_domain(region, self._trust_domain)}/"
        return BanList(
            ids=tuple(sorted(id_ for id_ in self._bans.ids if id_.startswith(own))),
            serials=tuple(sorted(self._bans.serials)),
        )

    def _changed(self) -> None:
        for link in self._links:
            self.tell(link)
