"""Whether anybody has confirmed our wall clock since the start.

A machine may boot with a wrong date. What cannot be taken back (forgetting, ending what waits too
long) waits until a peer that proved who it is has told a clock close to ours. From then on the boot
clock vouches: a wall clock that is set again needs another word. Pure; must not act on anything.
"""

from collections.abc import Mapping

from intertie.pki.profile import MAX_SKEW_MS
from intertie.ports import Now

RECENT_MS = 600_000
"""For how long it is told that a peer's clock differs."""
MOST = 100
"""Peers with other clocks that are remembered."""
_MS = 1_000_000


class Agreement:
    """See the module's text."""

    def __init__(self) -> None:
        self._offset_ms: int | None = None
        self._differing: dict[str, tuple[int, int]] = {}

    def heard(self, peer: str, ahead_ms: int, now: Now) -> None:
        """A peer whose certificate holds told its clock, which is `ahead_ms` ahead of ours."""
        self._differing.pop(peer, None)
        if abs(ahead_ms) <= MAX_SKEW_MS:
            self._offset_ms = _offset_ms(now)
            return
        self._differing[peer] = (ahead_ms, now.boot_ns)
        if len(self._differing) > MOST:
            del self._differing[next(iter(self._differing))]

    def holds(self, now: Now) -> bool:
        """Whether the wall clock may be believed."""
        then_ms = self._offset_ms
        return then_ms is not None and abs(_offset_ms(now) - then_ms) <= MAX_SKEW_MS

    def differing(self, now: Now) -> Mapping[str, int]:
        """Whose clocks were refused lately, and how far they are ahead of ours (ms)."""
        since_ns = now.boot_ns - RECENT_MS * _MS
        return {peer: ahead for peer, (ahead, at) in self._differing.items() if at >= since_ns}


def _offset_ms(now: Now) -> int:
    return now.utc_ms - now.boot_ns // _MS
