"""Simulated host clocks, each with its own drift and offset.

The boot clock includes suspended time, like CLOCK_BOOTTIME (assumption C2 in
docs/internals/guarantees.md). The wall clock may be wrong and may jump.
"""

from intertie.base.interfaces import Now
from tests.simulator.engine.loop import MS, Loop

UTC_MS = 1_800_000_000_000
"""Time of a correct wall clock at the start of the simulation."""
INITIAL_BOOT_NS = 1_000 * MS
"""Initial value of a boot clock. Real code never reads a boot clock at 0."""
MILLION = 1_000_000


class HostClock:
    """The boot clock and the wall clock of one host.

    Args:
        loop: Source of the true time.
        host: Host name, used in boot IDs.
        ppm: Drift relative to the true time, in parts per million.
        offset_ms: Error of the wall clock.
    """

    def __init__(self, loop: Loop, host: str, *, ppm: int = 0, offset_ms: int = 0) -> None:
        self._loop = loop
        self._host = host
        self._ppm = ppm
        self._boot = 1
        self.boot_id = f"{host}-boot1"
        """ID of the current boot."""
        self._booted_ns = loop.now_ns
        self.offset_ms = offset_ms
        self.uncounted_ns = 0

    def reboot(self) -> None:
        """Restart the boot clock with a new boot ID."""
        self._boot += 1
        self.boot_id = f"{self._host}-boot{self._boot}"
        self._booted_ns = self._loop.now_ns
        self.uncounted_ns = 0

    def on_resume(self, ns: int) -> None:
        """Do nothing: the boot clock includes suspended time."""

    @property
    def boot_ns(self) -> int:
        """Current value of the boot clock."""
        since_ns = self._loop.now_ns - self._booted_ns
        return since_ns + since_ns * self._ppm // MILLION - self.uncounted_ns + INITIAL_BOOT_NS

    def now(self) -> Now:
        """Read both clocks."""
        true_ns = self._loop.now_ns
        counted_ms = (true_ns + true_ns * self._ppm // MILLION) // MS
        return Now(self.boot_ns, self.boot_id, UTC_MS + counted_ms + self.offset_ms)

    def true_ns(self, boot_ns: int) -> int:
        """Return the true time at which the boot clock reaches `boot_ns`, rounded up."""
        counted = boot_ns - INITIAL_BOOT_NS + self.uncounted_ns
        return self._booted_ns + counted * MILLION // (MILLION + self._ppm) + 1
