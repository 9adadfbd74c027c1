"""The clocks of one host: each counts at its own rate, from its own beginning.

The boot clock counts suspended time (CLOCK_BOOTTIME, assumption C2); the wall clock may be wrong
and may step. `slept` is where a host tells how long it was suspended: a clock that does not count
suspends, as a mutant has it, subtracts that.
"""

from intertie.ports import Now
from intertie.twin.engine.loop import MS, Loop

UTC_MS = 1_800_000_000_000
"""What a wall clock that is right shows as the world begins."""
FIRST_NS = 1_000 * MS
"""What a boot clock shows first: no real one is read at 0."""
MILLION = 1_000_000


class HostClock:
    """See the module's text.

    Args:
        loop: true time.
        ppm: how much faster than true time it counts, in millionths.
        offset_ms: how far the wall clock is off.
    """

    def __init__(self, loop: Loop, host: str, *, ppm: int = 0, offset_ms: int = 0) -> None:
        self._loop = loop
        self._host = host
        self._ppm = ppm
        self._boot = 1
        self.boot_id = f"{host}-boot1"
        """Names the present boot."""
        self._booted_ns = loop.now_ns
        self.offset_ms = offset_ms
        self.slept_ns = 0

    def reboot(self) -> None:
        """The boot clock begins again."""
        self._boot += 1
        self.boot_id = f"{self._host}-boot{self._boot}"
        self._booted_ns = self._loop.now_ns
        self.slept_ns = 0

    def slept(self, ns: int) -> None:
        """The host was suspended for so long: the boot clock has counted it."""

    @property
    def boot_ns(self) -> int:
        """The boot clock."""
        since_ns = self._loop.now_ns - self._booted_ns
        return since_ns + since_ns * self._ppm // MILLION - self.slept_ns + FIRST_NS

    def now(self) -> Now:
        """Both clocks."""
        true_ns = self._loop.now_ns
        counted_ms = (true_ns + true_ns * self._ppm // MILLION) // MS
        return Now(self.boot_ns, self.boot_id, UTC_MS + counted_ms + self.offset_ms)

    def true_ns(self, boot_ns: int) -> int:
        """The true time at which the boot clock will have reached this, no earlier."""
        counted = boot_ns - FIRST_NS + self.slept_ns
        return self._booted_ns + counted * MILLION // (MILLION + self._ppm) + 1
