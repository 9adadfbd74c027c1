"""An in-memory view of committed state, for readers.

During a commit, the core holds changes that may still be discarded, so readers use this view.
Values are immutable and shared with the core, so each costs one pointer.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from collections.abc import Set as AbstractSet
from types import MappingProxyType

IndexFunction = Callable[[object], Collection[str]]
"""Returns the distinct terms under which a value can be found. It depends only on the value."""

_EMPTY: Mapping[str, object] = MappingProxyType({})


class CommittedView:
    """Committed values by kind and key. `indexes` has a function for each kind with an index."""

    def __init__(self, indexes: Mapping[str, IndexFunction] = MappingProxyType({})) -> None:
        self._kinds: dict[str, dict[str, object]] = {}
        self._indexes = indexes
        self._keys: dict[str, dict[str, set[str]]] = {kind: {} for kind in indexes}

    def get(self, kind: str, key: str) -> object | None:
        """Return the committed value, or None if it is not in the view."""
        return self._kinds.get(kind, _EMPTY).get(key)

    def values(self, kind: str) -> Iterator[object]:
        """Return a snapshot of the values of a kind. Later commits do not affect it."""
        return iter(list(self._kinds.get(kind, _EMPTY).values()))

    def count(self, kind: str) -> int:
        """Return the number of values of a kind."""
        return len(self._kinds.get(kind, _EMPTY))

    def keys_with(self, kind: str, term: str) -> AbstractSet[str]:
        """Return the keys of the values with an index term. The next commit may change the set."""
        return self._keys[kind].get(term, frozenset())

    def put(self, kind: str, key: str, value: object) -> None:
        """Set a value. Only the runtime calls this."""
        if kind in self._indexes:
            self._reindex(kind, key, self._indexes[kind](value))
        self._kinds.setdefault(kind, {})[key] = value

    def drop(self, kind: str, key: str) -> None:
        """Remove a value. Only the runtime calls this."""
        if kind in self._indexes:
            self._reindex(kind, key, ())
        self._kinds.get(kind, {}).pop(key, None)

    def _reindex(self, kind: str, key: str, terms: Collection[str]) -> None:
        keys = self._keys[kind]
        old = self.get(kind, key)
        for term in () if old is None else self._indexes[kind](old):
            keys[term].remove(key)
            if not keys[term]:
                del keys[term]
        for term in terms:
            keys.setdefault(term, set()).add(key)
