"""Interfaces between pure code and the outside world: the clock and IDs.

The implementations are in `intertie.base.clock`. The tests in `tests/contract` run against all
implementations of an interface.
"""

from typing import Protocol

from intertie.base.values import Value

NS_PER_MS = 1_000_000
NS_PER_S = 1_000_000_000


class Now(Value, frozen=True):
    """The current time on both clocks.

    `boot_ns` is CLOCK_BOOTTIME, which includes suspend and is comparable only within one `boot_id`.
    All leases and deadlines use it. `utc_ms` is for display and records.
    """

    boot_ns: int
    boot_id: str
    utc_ms: int


class Clock(Protocol):
    """The source of time. All code reads the time through this interface."""

    def now(self) -> Now:
        """Return both clocks, read together."""
        ...


class IdSource(Protocol):
    """The source of identifiers and secrets."""

    def uuid7(self) -> str:
        """Return a UUIDv7 (RFC 9562) in its canonical text form."""
        ...

    def token_hex(self, n_bytes: int) -> str:
        """Return `n_bytes` of unpredictable bytes as hex."""
        ...


class StoredEvent(Value, frozen=True):
    """A stored change log entry. Sequence numbers start at 1 and have no gaps.

    `link` is its hash chain link (`intertie.rules.audit.chain`), if the store is chained.
    """

    shard: int
    seq: int
    key: str
    scope: str
    body: bytes
    link: bytes = b""


class FencedError(Exception):
    """Another process now owns the shard. The in-memory core may be stale and must be discarded."""


class StoreUnavailableError(Exception):
    """The store failed or did not respond, for example with a full disk or a lost connection.

    The commit may or may not have been applied. Read the store to find out.
    """
