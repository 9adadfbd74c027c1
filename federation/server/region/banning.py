"""Tells regions what the federation banned, so that a region needs no etcd to know.

A region serves nobody but its own nodes and operators: of names it hears those of its own trust
domain, and nobody else's. A serial does not say whose it is, so all are told. They keep what they
hear in place of what they knew, so nothing is said before the list is known here.
"""

from collections.abc import Callable

from federation.server.region.checks import BANS
from federation.server.region.links import Link, Links
from intertie.model.federation_session import BanList
from intertie.pki.bans import Bans
from intertie.pki.spiffe import region_trust_domain


class BanNews:
    """See the module's text.

    Args:
        bans: followed from now on.
        links: of the regions.
        trust_domain: the federation's.
        is_known: whether all that stands has been read; the change that brings it tells every link.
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
        """Follow the list no longer."""
        self._bans.forget(self._changed)

    def tell(self, link: Link) -> None:
        """Say all that stands, to a region that understands it."""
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
