"""The in-memory list of banned serials and SPIFFE IDs.

gRPC does not support certificate revocation lists, so this is the only revocation mechanism. Bans
come from several sources, and each source replaces only its own entries. Listeners are notified of
every change, so that open streams can be closed immediately.
"""

from collections.abc import Callable, Iterable

from intertie.identity.identity import Identity
from intertie.identity.serials import is_banned

Listener = Callable[[], None]
OWN, ETCD, SESSION = "own", "etcd", "link"
"""Sources of bans: this service, etcd, and the federation session."""


class Bans:
    """The union of the bans from all sources. Not thread-safe."""

    def __init__(self) -> None:
        self._sources: dict[str, tuple[frozenset[str], frozenset[str]]] = {}
        self._serials: frozenset[str] = frozenset()
        self._ids: frozenset[str] = frozenset()
        self._listeners: list[Listener] = []

    @property
    def serials(self) -> frozenset[str]:
        """Banned serials as lower-case hex without leading zeros."""
        return self._serials

    @property
    def ids(self) -> frozenset[str]:
        """Banned SPIFFE IDs."""
        return self._ids

    def has_source(self, source: str) -> bool:
        """Return whether a list, possibly empty, was received from this source."""
        return source in self._sources

    def covers(self, identity: Identity) -> bool:
        """Return whether the identity's serial or SPIFFE ID is banned."""
        if not self._serials and not self._ids:
            return False
        return is_banned(identity.serial, self._serials) or str(identity) in self._ids

    def ban(self, *, serials: Iterable[str] = (), ids: Iterable[str] = ()) -> None:
        """Add bans to this service's own list."""
        own_serials, own_ids = self._sources.get(OWN, (frozenset(), frozenset()))
        self.replace(own_serials.union(serials), own_ids.union(ids))

    def replace(self, serials: Iterable[str], ids: Iterable[str], source: str = OWN) -> None:
        """Replace all bans from one source and notify the listeners."""
        found = frozenset(serial.lower().lstrip("0") for serial in serials), frozenset(ids)
        self._sources[source] = found
        self._serials = frozenset().union(*(serials for serials, _ in self._sources.values()))
        self._ids = frozenset().union(*(ids for _, ids in self._sources.values()))
        for listener in tuple(self._listeners):
            listener()

    def listen(self, listener: Listener) -> None:
        """Call `listener` after each change."""
        self._listeners.append(listener)

    def unlisten(self, listener: Listener) -> None:
        """Stop calling `listener`."""
        self._listeners.remove(listener)
