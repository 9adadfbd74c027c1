"""Track whether a peer has confirmed this machine's wall clock.

A machine can boot with the wrong date. Irreversible actions, such as purging old data or expiring
queued tasks, wait until an authenticated peer reports a similar time. The wall clock then stays
trusted as long as it advances with the boot clock. After a jump, it must be confirmed again.
"""

from collections.abc import Mapping

from intertie.base.interfaces import NS_PER_MS, Now
from intertie.identity.profile import MAX_SKEW_MS

RECENT_MS = 600_000
"""How long a peer's clock skew is reported in the status."""
MAX_PEERS = 100
"""Maximum number of skewed peers to remember."""


class ClockTrust:
    """Compares the wall clock with the clocks that peers report."""

    def __init__(self) -> None:
        self._offset_ms: int | None = None
        self._skewed: dict[str, tuple[int, int]] = {}

    def observe(self, peer: str, ahead_ms: int, now: Now) -> None:
        """Record that an authenticated peer's clock is `ahead_ms` ahead of this one."""
        self._skewed.pop(peer, None)
        if abs(ahead_ms) <= MAX_SKEW_MS:
            self._offset_ms = _offset_ms(now)
            return
        self._skewed[peer] = (ahead_ms, now.boot_ns)
        if len(self._skewed) > MAX_PEERS:
            del self._skewed[next(iter(self._skewed))]

    def is_trusted(self, now: Now) -> bool:
        """Return whether the wall clock was confirmed and has not jumped since."""
        confirmed_offset_ms = self._offset_ms
        return (
            confirmed_offset_ms is not None
            and abs(_offset_ms(now) - confirmed_offset_ms) <= MAX_SKEW_MS
        )

    def skewed_peers(self, now: Now) -> Mapping[str, int]:
        """Return the peers with recent clock skew, and how many milliseconds each is ahead."""
        since_ns = now.boot_ns - RECENT_MS * NS_PER_MS
        return {peer: ahead for peer, (ahead, at) in self._skewed.items() if at >= since_ns}


def _offset_ms(now: Now) -> int:
    return now.utc_ms - now.boot_ns // NS_PER_MS
