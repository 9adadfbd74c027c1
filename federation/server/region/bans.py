"""Send the federation's ban list to regions, which have no access to etcd.

A region receives the banned identities of its own trust domain, or all of them if it has a gateway.
It receives all banned serial numbers, because a serial number does not identify its region. Each
message replaces the region's list, so nothing is sent until the complete list is loaded.
"""

from collections.abc import Callable

from federation.server.region.sessions import RegionSession, RegionSessions
from intertie.identity.spiffe import region_trust_domain
from serverlib.identity.bans import Bans
from serverlib.model.federation_session import BanList, RegionHello


class BanPublisher:
    """Sends the ban list to all connected regions whenever it changes.

    Args:
        bans: The list to watch.
        sessions: The sessions of the regions.
        trust_domain: The federation's trust domain.
        is_loaded: Returns whether the list is complete. Loading it counts as a change.
    """

    def __init__(
        self, bans: Bans, sessions: RegionSessions, trust_domain: str, is_loaded: Callable[[], bool]
    ) -> None:
        self._bans = bans
        self._sessions = sessions
        self._trust_domain = trust_domain
        self._is_loaded = is_loaded
        bans.listen(self._on_change)

    async def stop(self) -> None:
        """Stop watching the list."""
        self._bans.unlisten(self._on_change)

    def send(self, session: RegionSession) -> None:
        """Send the current list to one region, once it is loaded."""
        if self._is_loaded():
            session.send(self._list_for(session.hello))

    def _list_for(self, hello: RegionHello) -> BanList:
        own = f"spiffe://{region_trust_domain(hello.region, self._trust_domain)}/"
        return BanList(
            ids=tuple(
                sorted(id_ for id_ in self._bans.ids if hello.gateway or id_.startswith(own))
            ),
            serials=tuple(sorted(self._bans.serials)),
        )

    def _on_change(self) -> None:
        for session in self._sessions:
            self.send(session)
