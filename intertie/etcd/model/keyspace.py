"""etcd's rules on a dictionary: revisions, guarded transactions, leases, history.

One transaction makes one revision; deleting nothing makes none. A lease that ends deletes its keys.
History can be read from any revision that is not compacted. Pure: time is an argument. The contract
suite runs over it through `memory.MemoryEtcd` and through the simulator's cluster.
"""

import copy
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from intertie.etcd.errors import LeaseGoneError
from intertie.etcd.port import (
    Absent,
    Delete,
    Entry,
    Guard,
    Lease,
    Listing,
    Put,
    Remove,
    TxnResult,
    Unchanged,
    UnderLease,
    Write,
)

NANO = 1_000_000_000
Told = Callable[[Put | Delete], None]


@dataclass(slots=True)
class _HeldLease:
    ttl_s: int
    ends_ns: int
    keys: set[str] = field(default_factory=set)


class Keyspace:
    """See the module's text. `tell` gets each change as it is made."""

    def __init__(self, tell: Told | None = None) -> None:
        self.cluster = 1
        """Names the cluster: one that is restored from a snapshot is another."""
        self.revision = 1
        self.compacted = 0
        """Changes up to this revision are forgotten."""
        self._tell = tell
        self._entries: dict[str, Entry] = {}
        self._leases: dict[int, _HeldLease] = {}
        self._next_lease = 1
        self._history: list[Put | Delete] = []

    # --- keys ------------------------------------------------------------------------------------

    def get(self, key: str) -> Entry | None:
        """What stands under a key."""
        return self._entries.get(key)

    def listing(self, prefix: str) -> Listing:
        """All keys under a prefix, in order."""
        entries = [entry for key, entry in self._entries.items() if key.startswith(prefix)]
        return Listing(self.revision, tuple(sorted(entries, key=lambda entry: entry.key)))

    def apply(self, guards: tuple[Guard, ...], operations: tuple[Write | Remove, ...]) -> TxnResult:
        """Do all operations at one revision if all guards hold, else nothing.

        Raises LeaseGoneError if an operation names a lease that has ended.
        """
        assert len({o.key for o in operations}) == len(operations), "each key at most once"
        if not all(self._holds(guard) for guard in guards):
            keys = [guard.key for guard in guards if guard.key in self._entries]
            return TxnResult(False, self.revision, {key: self._entries[key] for key in keys})
        for operation in operations:
            lease = operation.lease if isinstance(operation, Write) else 0
            if lease and lease not in self._leases:
                raise LeaseGoneError(lease)
        self._commit(operations)
        return TxnResult(True, self.revision)

    # --- leases ----------------------------------------------------------------------------------

    def grant(self, ttl_s: int, now_ns: int) -> Lease:
        """Make a lease."""
        lease, self._next_lease = self._next_lease, self._next_lease + 1
        self._leases[lease] = _HeldLease(ttl_s, now_ns + ttl_s * NANO)
        return Lease(lease, ttl_s)

    def renew(self, lease: int, now_ns: int) -> Lease:
        """Renew a lease. Raises LeaseGoneError if it has ended."""
        held = self._leases.get(lease)
        if held is None:
            raise LeaseGoneError(lease)
        held.ends_ns = now_ns + held.ttl_s * NANO
        return Lease(lease, held.ttl_s)

    def revoke(self, lease: int) -> None:
        """End a lease and delete its keys; ending one that does not exist is no fault."""
        held = self._leases.get(lease)
        if held is not None:
            self._commit([Remove(key) for key in sorted(held.keys)])
            del self._leases[lease]

    def expire(self, now_ns: int) -> None:
        """End the leases whose time is over."""
        for lease in [n for n, held in self._leases.items() if held.ends_ns <= now_ns]:
            self.revoke(lease)

    def extend(self, now_ns: int) -> None:
        """Renew all leases, as a new leader does: it does not know when they were renewed last."""
        for lease in self._leases:
            self.renew(lease, now_ns)

    # --- history ---------------------------------------------------------------------------------

    def since(self, prefix: str, revision: int) -> Sequence[Put | Delete] | None:
        """The changes under a prefix from a revision on, in order; None if some are forgotten."""
        if revision <= self.compacted:
            return None
        return [c for c in self._history if revision_of(c) >= revision and _is_under(c, prefix)]

    def compact(self, revision: int) -> None:
        """Forget the changes up to a revision."""
        self.compacted = max(self.compacted, min(revision, self.revision))
        self._history = [c for c in self._history if revision_of(c) > self.compacted]

    def copied(self) -> "Keyspace":
        """A snapshot, to restore from."""
        return copy.deepcopy(self)

    # --- inside ----------------------------------------------------------------------------------

    def _holds(self, guard: Guard) -> bool:
        entry = self._entries.get(guard.key)
        match guard:
            case Absent():
                return entry is None
            case Unchanged():
                return entry is not None and entry.mod_revision == guard.mod_revision
            case UnderLease():
                return entry is not None and entry.lease == guard.lease

    def _commit(self, operations: Iterable[Write | Remove]) -> None:
        revision = self.revision + 1
        for operation in operations:
            old = self._entries.pop(operation.key, None)
            if old is not None and old.lease:
                self._leases[old.lease].keys.discard(old.key)
            if isinstance(operation, Write):
                self._changed(Put(self._write(operation, old, revision)))
            elif old is not None:
                self._changed(Delete(old.key, revision))
            else:
                continue
            self.revision = revision

    def _write(self, write: Write, old: Entry | None, revision: int) -> Entry:
        created = revision if old is None else old.create_revision
        entry = Entry(write.key, write.value, created, revision, write.lease)
        self._entries[write.key] = entry
        if write.lease:
            self._leases[write.lease].keys.add(write.key)
        return entry

    def _changed(self, change: Put | Delete) -> None:
        self._history.append(change)
        if self._tell is not None:
            self._tell(change)


def revision_of(change: Put | Delete) -> int:
    """The revision at which a change was made."""
    return change.entry.mod_revision if isinstance(change, Put) else change.revision


def _is_under(change: Put | Delete, prefix: str) -> bool:
    key = change.entry.key if isinstance(change, Put) else change.key
    return key.startswith(prefix)
