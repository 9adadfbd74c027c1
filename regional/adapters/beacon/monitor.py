"""Run the beacon and the prober, and send their measurements to the federation."""

import random
from collections.abc import Callable, Sequence

from intertie.base.interfaces import Clock, IdSource
from regional.adapters.beacon.prober import Prober, ProbeSettings
from regional.adapters.federation_client import FederationClient
from regional.config import BeaconSection as Settings
from regional.domain.transfer_rates import TransferRates
from serverlib.model.federation_session import BandwidthReport, Beacon, Beacons, RttReport
from serverlib.rpc.beacon_echo import BeaconServer

MAX_ECHOES_PER_S = 400
_MIN_PROBE_AGE_MS = 60_000
_LOOPBACK_OF_WILDCARD = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}  # noqa: S104 - compared, not bound


class NetworkMonitor:
    """Measures round-trip times with probes, and bandwidth from regular blob transfers."""

    def __init__(
        self, region: str, settings: Settings, clock: Clock, ids: IdSource, rng: random.Random
    ) -> None:
        self._region = region
        self._settings = settings
        self._clock = clock
        self._transfers = TransferRates()
        self._clients: Callable[[], Sequence[FederationClient]] = tuple
        self._beacon = BeaconServer(clock, settings.listen, MAX_ECHOES_PER_S, self._is_misdirected)
        probing = ProbeSettings(
            interval_ms=settings.interval,
            timeout_ms=settings.timeout,
            window=settings.window,
            max_age_ms=max(_MIN_PROBE_AGE_MS, 2 * settings.window * settings.interval),
            via=settings.via,
        )
        self._prober = Prober(clock, ids, rng, probing, self._report)

    async def start(self, clients: Callable[[], Sequence[FederationClient]]) -> None:
        """Start the beacon, if configured, and the prober. `clients` returns where to report."""
        self._clients = clients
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

    def set_beacons(self, message: Beacons) -> None:
        """Handle a new list of beacons from the federation."""
        beacons = [each for each in message.beacons if each.region != self._region]
        if self._settings.listen:
            # Behind NAT, the advertised address often does not lead back to this machine.
            host = self._settings.listen.rpartition(":")[0]
            address = f"{_LOOPBACK_OF_WILDCARD.get(host, host)}:{self._beacon.port}"
            beacons.append(Beacon(region=self._region, address=address))
        self._prober.set_beacons(Beacons(beacons=tuple(beacons)))
        # Every new session starts with this list, and a new leader has no bandwidth yet.
        self._report_bandwidth()

    def on_transfer(self, size: int, took_ns: int) -> None:
        """Record a transfer of `size` bytes from the federation."""
        if self._transfers.add(size, took_ns, self._clock.now().boot_ns):
            self._report_bandwidth()

    def _is_misdirected(self, datagram: bytes) -> bool:
        """Return whether our probe of another region has reached our own beacon.

        That happens if the region advertises an address such as localhost, and a reply would make
        it look close.
        """
        return self._prober.target_of(datagram) not in (None, self._region)

    def _report_bandwidth(self) -> None:
        report = self._transfers.report(self._clock.now().boot_ns)
        if report is not None:
            self._report(report)

    def _report(self, report: RttReport | BandwidthReport) -> None:
        for client in self._clients():
            client.send(client.number, report)
