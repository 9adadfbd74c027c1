"""Decide which node fetches a remote input for the region, and which inputs make space for it."""

from collections import Counter
from collections.abc import Callable, Mapping

from intertie.base.values import Value, changed
from intertie.model.partners import tenant_of

STALL_MS = 60_000
"""A claim without progress for this long expires, so that a waiting node takes over."""
MAX_ENTRIES = 10_000
_MAX_READERS = 64


class CachedInput(Value, frozen=True, kw_only=True):
    """One version of a remote input of one project.

    Attributes:
        id: The ID of the cache entry, which is the same for all versions.
        project: The only project that can use it.
        version: Empty if some parts are missing.
        size: The bytes of its blobs.
        cache_key: Its name for routing (`intertie.rules.residency.cache_keys`).
        used_ms: When a node last asked for it (UTC).
        index: The digest of the blob that lists the others.
        readers: Digests of the credentials that its origin has accepted.
    """

    id: str
    project: str
    version: str
    size: int
    cache_key: str
    used_ms: int
    index: str = ""
    readers: tuple[str, ...] = ()

    def satisfies(self, wanted: CachedInput) -> bool:
        """Return whether this is the wanted version, and the caller has shown its access to it."""
        if wanted.version:
            return wanted.version == self.version
        return bool(self.version) and self.knows_reader(wanted)

    def knows_reader(self, wanted: CachedInput) -> bool:
        """Return whether the origin has accepted the caller's credentials before."""
        return not set(wanted.readers).isdisjoint(self.readers)

    def used_by(self, wanted: CachedInput) -> CachedInput:
        """Return the entry after a request that it satisfies."""
        readers = tuple(dict.fromkeys((*self.readers, *wanted.readers)))
        return changed(self, used_ms=wanted.used_ms, readers=readers[-_MAX_READERS:])


class InputClaim(Value, frozen=True, kw_only=True):
    """The right of a node to add an input. It reserves the input's size."""

    node: str
    wanted: CachedInput
    progressed_ms: int
    done_bytes: int = 0


class SiteCacheState:
    """The entries by ID, and the claims by the IDs that their nodes chose."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self.entries: dict[str, CachedInput] = {}
        self.claims: dict[str, InputClaim] = {}

    def expire_claims(self, now_ms: int) -> None:
        """Drop the claims whose nodes have stalled."""
        self.claims = {
            name: claim
            for name, claim in self.claims.items()
            if now_ms - claim.progressed_ms < STALL_MS
        }

    def claim_on(self, entry_id: str) -> InputClaim | None:
        """Return the claim on an entry, if there is one."""
        return next((each for each in self.claims.values() if each.wanted.id == entry_id), None)

    def evictions_for(
        self, wanted: CachedInput, free_bytes: int, is_home: Callable[[str], bool]
    ) -> list[CachedInput] | None:
        """Return the entries to evict so that an input fits, or None if it cannot fit.

        The guest that would use the most space loses its least recently used entry, so that no
        guest can flush the cache. Home projects give last. Uploads may take half of the disk's
        `free_bytes`, because checkpoints and results must still fit.
        """
        others = [claim.wanted for claim in self.claims.values() if claim.wanted.id != wanted.id]
        reserved = [*others, wanted]
        used = Counter[str]()
        # A new version replaces the old one, and usually shares most of its blobs.
        for each in (self.entries | {each.id: each for each in reserved}).values():
            used[tenant_of(each.project)] += self._cost(each)
        disk_excess = 2 * sum(each.size for each in reserved) - free_bytes
        claimed = {each.id for each in reserved}
        candidates: dict[str, list[CachedInput]] = {tenant_of(wanted.project): []}
        for entry in sorted(self.entries.values(), key=lambda entry: -entry.used_ms):
            if entry.id not in claimed:
                candidates.setdefault(tenant_of(entry.project), []).append(entry)
        evicted = []
        while used.total() > self._max_bytes or disk_excess > 0:
            projects = [name for name, left in candidates.items() if left]
            projects.append(tenant_of(wanted.project))
            project = max(projects, key=lambda p: (not is_home(p), used[p]))
            if not candidates[project]:
                return None
            entry = candidates[project].pop()
            evicted.append(entry)
            used[project] -= self._cost(entry)
            disk_excess -= entry.size
        return evicted

    def summary(self) -> Mapping[str, int]:
        """Return the bytes of the complete entries by cache key."""
        return {e.cache_key: e.size for e in self.entries.values() if e.version and e.cache_key}

    def _cost(self, entry: CachedInput) -> int:
        """Count a minimum for each entry, so that the size limit also bounds their number."""
        return max(entry.size, self._max_bytes // MAX_ENTRIES, 1)
