"""Rate-limit invalid join tokens per client address.

A 256-bit secret cannot be guessed; this only limits the cost of attempts. Valid tokens are never
counted.
"""

from collections import OrderedDict

from intertie.errors import Reason, error
from intertie.ports import Now

MAX_FAILURES = 20
"""Invalid tokens allowed per address within `WINDOW_NS`."""
WINDOW_NS = 60 * 1_000_000_000
MAX_ADDRESSES = 10_000


class JoinThrottle:
    """Counts recent failures per address. Not thread-safe."""

    def __init__(self) -> None:
        self._failures: OrderedDict[str, list[int]] = OrderedDict()

    def check(self, address: str, now: Now) -> None:
        """Raise RATE_LIMITED if the address has failed too often."""
        recent = self._recent(address, now)
        if len(recent) >= MAX_FAILURES:
            wait_ms = (recent[0] + WINDOW_NS - now.boot_ns) // 1_000_000 + 1
            raise error(
                Reason.RATE_LIMITED,
                f"{address} presented {len(recent)} invalid join tokens within a minute.",
                remedy="Wait, then retry with the complete token.",
                retry_after_ms=wait_ms,
            )

    def record_failure(self, address: str, now: Now) -> int:
        """Record a failure and return the number of failures in the current window."""
        recent = self._recent(address, now)
        recent.append(now.boot_ns)
        self._failures[address] = recent
        self._failures.move_to_end(address)
        while len(self._failures) > MAX_ADDRESSES:
            self._failures.popitem(last=False)
        return len(recent)

    def _recent(self, address: str, now: Now) -> list[int]:
        since = now.boot_ns - WINDOW_NS
        return [at for at in self._failures.get(address, ()) if at > since]
