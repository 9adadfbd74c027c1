"""Probe the beacons of other regions periodically and report the round-trip times.

Rounds and probes have random jitter, so that regions that start together do not probe together.
Each beacon has at most one probe in flight, and a slow beacon does not delay the others.
"""

import asyncio
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock, IdSource
from intertie.rules.latency.probe import probe
from intertie.rules.latency.window import Window
from intertie.transport.beacon_probe import measure_rtt_us
from serverlib.model.federation_session import Beacons, RoundTrip, RttReport

MAX_BEACONS = 256
"""Maximum number of beacons that one region probes. The rest stay unmeasured."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeSettings:
    """Probe settings. See the `beacon` section of the configuration."""

    interval_ms: int
    timeout_ms: int
    window: int
    max_age_ms: int
    via: Mapping[str, str] = field(default_factory=dict)


class Prober:
    """Probes the beacons that the federation lists.

    Args:
        clock: Times the probes.
        ids: Generates nonces.
        rng: Generates jitter.
        settings: Intervals and address overrides.
        report: Sends the measurements. Delivery is best effort.
    """

    def __init__(
        self,
        clock: Clock,
        ids: IdSource,
        rng: random.Random,
        settings: ProbeSettings,
        report: Callable[[RttReport], None],
    ) -> None:
        self._clock = clock
        self._ids = ids
        self._rng = rng
        self._settings = settings
        self._report = report
        self._addresses: dict[str, str] = {}
        self._windows: dict[str, tuple[str, Window]] = {}
        self._in_flight: set[str] = set()
        self._targets: dict[bytes, str] = {}
        """The region of each probe that awaits its echo."""
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the background task. It is idle until `set_beacons` is called."""
        self._task = asyncio.create_task(self._run(), name="beacon prober")

    async def stop(self) -> None:
        """Stop probing. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None

    def set_beacons(self, message: Beacons) -> None:
        """Replace the list of beacons to probe.

        A changed address resets a beacon's samples. A beacon that is briefly absent keeps them.
        """
        named = {b.region: self._settings.via.get(b.region, b.address) for b in message.beacons}
        self._addresses = dict(sorted(named.items())[:MAX_BEACONS])

    def target_of(self, datagram: bytes) -> str | None:
        """Return the region to which this prober has just sent a datagram, or None."""
        return self._targets.get(datagram)

    async def _run(self) -> None:
        interval_s = self._settings.interval_ms / 1000
        async with asyncio.TaskGroup() as group:
            while True:
                for region in sorted(self._addresses.keys() - self._in_flight):
                    self._in_flight.add(region)
                    group.create_task(self._probe(region, self._addresses[region], interval_s / 2))
                await asyncio.sleep(interval_s * (0.75 + self._rng.random() / 2))
                self._send_report()

    async def _probe(self, region: str, address: str, max_jitter_s: float) -> None:
        await asyncio.sleep(max_jitter_s * self._rng.random())
        nonce = bytes.fromhex(self._ids.token_hex(16))
        timeout_s = self._settings.timeout_ms / 1000
        self._targets[probe(nonce)] = region
        rtt_us = await measure_rtt_us(address, nonce, lambda: self._clock.now().boot_ns, timeout_s)
        del self._targets[probe(nonce)]
        self._in_flight.discard(region)
        if self._addresses.get(region) != address:
            return  # The address changed during the probe.
        measured, window = self._windows.get(region, ("", None))
        if window is None or measured != address:
            window = Window(self._settings.window, self._settings.max_age_ms)
            self._windows[region] = address, window
        window.add(self._clock.now().boot_ns, rtt_us)

    def _send_report(self) -> None:
        now_ns = self._clock.now().boot_ns
        all_stats = {region: window.stats(now_ns) for region, (_, window) in self._windows.items()}
        measured = {region: stats for region, stats in all_stats.items() if stats is not None}
        trips = tuple(
            RoundTrip(
                region=region,
                p50_us=stats.p50_us,
                p95_us=stats.p95_us,
                samples=stats.samples,
                lost=stats.lost,
                age_ms=stats.age_ms,
                min_us=stats.min_us,
            )
            for region, stats in sorted(measured.items())
        )
        gone = all_stats.keys() - measured.keys() - self._addresses.keys()
        self._windows = {r: entry for r, entry in self._windows.items() if r not in gone}
        if self._addresses:
            self._report(RttReport(round_trips=trips))
