"""Run the beacon and the prober, and send their measurements to the federation."""

import random
from collections.abc import Callable, Sequence

from intertie.latency import Transfers
from intertie.model.federation_session import BandwidthReport, Beacons, RttReport
from intertie.ports import Clock, IdSource
from intertie.transport.beacons.echo import Beacon
from regional.adapters.beacon.prober import Prober, Rhythm
from regional.adapters.federation_client import FederationLink
from regional.config import Beacon as Settings

BEACONS = "beacons"


class Ranging:
    """Measures round-trip times with probes, and bandwidth from regular blob transfers."""

    def __init__(self, settings: Settings, clock: Clock, ids: IdSource, rng: random.Random) -> None:
        self._settings = settings
        self._clock = clock
        self._transfers = Transfers()
        self._links: Callable[[], Sequence[FederationLink]] = tuple
        self._beacon = Beacon(clock, settings.listen, settings.per_second)
        rhythm = Rhythm(
            every_ms=settings.every,
            timeout_ms=settings.timeout,
            window=settings.window,
            keep_ms=settings.keep,
            via=settings.via,
        )
        self._prober = Prober(clock, ids, rng, rhythm, self._report)

    async def start(self, links: Callable[[], Sequence[FederationLink]]) -> None:
        """Start the beacon, if configured, and the prober. `clients` returns where to report."""
        self._links = links
        if self._settings.listen:
            await self._beacon.start()
        self._prober.start()

    async def stop(self) -> None:
        """Stop the beacon and the prober. Idempotent."""
        await self._prober.stop()
        await self._beacon.stop()

    @property
    def address(self) -> str:
        """The advertised host:port of the beacon, or empty if it is disabled."""
        host = self._settings.listen.rpartition(":")[0]
        return self._settings.advertise or (f"{host}:{self._beacon.port}" if host else "")

    def heard(self, message: Beacons) -> None:
        """Handle a new list of beacons from the federation."""
        self._prober.heard(message)
        # Every new session starts with this list, and a new leader has no bandwidth yet.
        self._tell_bandwidth()

    def arrived(self, size: int, took_ns: int) -> None:
        """Record a transfer of `size` bytes from the federation."""
        if self._transfers.add(size, took_ns, self._clock.now().boot_ns):
            self._tell_bandwidth()

    def _tell_bandwidth(self) -> None:
        known = self._transfers.report(self._clock.now().boot_ns)
        if known is not None:
            self._report(known)

    def _report(self, report: RttReport | BandwidthReport) -> None:
        for link in self._links():
            link.tell(BEACONS, report)
