"""Sample the load of the pool and its nodes, and forecast it (docs/operate/forecast.md).

A timer takes the samples from the scheduler's view of the nodes, so heartbeats cost nothing extra.
"""

import zlib
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value, changed
from intertie.model.forecast import Forecast, ForecastPoint, Pressure, Quantiles
from intertie.model.lending import Quantity
from intertie.model.pool import WHOLE
from regional.domain.effects import EffectBuffer
from regional.domain.jobs.queue import RunQueue
from regional.domain.placement.resources import NodeResources
from regional.domain.pool.load import contention
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.rows import HISTORY, SHARD
from serverlib.runtime.effects import Write
from serverlib.scheduling.forecast.models import basic_models
from serverlib.scheduling.forecast.series import Series

_SAMPLES_PER_STEP = 10
_STORED_STEPS = 288
_RISE_PERCENT = (20, 10)
"""Placement avoids a node from the first expected rise of its load, until below the second."""
_UNITS = ("cores", "devices")


class SeriesHistory(Value, frozen=True, kw_only=True):
    """The stored steps of a series."""

    name: str
    step_ms: int
    points: tuple[ForecastPoint, ...]


@dataclass(slots=True)
class _Load:
    """Amounts of one resource. `owner` is the part of `used` that guests do not hold."""

    capacity: float = 0.0
    used: float = 0.0
    owner: float = 0.0
    queued: float = 0.0
    owner_queued: float = 0.0


@dataclass(eq=False)
class LoadForecasts:
    """The forecasts of a region. All but those of nodes survive a restart."""

    step_ms: int
    effects: EffectBuffer
    pool: NodePool
    queue: RunQueue

    def __post_init__(self) -> None:
        self.pressure = dict.fromkeys(_UNITS, Pressure())
        """What the region's summary reports, by unit."""
        self._series: dict[str, Series] = {}
        self._nodes: dict[str, Series] = {}
        """The series of each schedulable node."""
        self._capacity: dict[str, float] = {}
        self._due_ns = self._next_sample_ns()

    def load(self, row: SeriesHistory) -> None:
        """Load a stored row. Steps of another length cannot be reused."""
        if row.step_ms == self.step_ms:
            self._named(row.name).replay(row.points)

    @property
    def deadline(self) -> int | None:
        """When the next sample is due (boot_ns). A pool without capacity takes none."""
        return self._due_ns if self.pool.nodes or self.pool.startable != Quantity() else None

    def tick(self) -> None:
        """Take a sample if one is due."""
        if self.deadline is None or self.effects.now.boot_ns < self._due_ns:
            return
        self._due_ns, now_ms = self._next_sample_ns(), self.effects.now.utc_ms
        for unit, load in self._measure().items():
            self._capacity[unit], self.pressure[unit] = load.capacity, Pressure()
            if load.capacity:
                total = self._record(f"pool/{unit}", load.used + load.queued).quantiles(now_ms)
                owner = self._record(f"owner/{unit}", load.owner + load.owner_queued)
                # Rounding keeps small changes from invalidating the router's caches.
                self.pressure[unit] = Pressure(
                    round(_probability_above(total, load.capacity), 1),
                    round(_reclaim_risk(owner.quantiles(now_ms), load), 2),
                )

    def expected_pilots(self, provider: str, needed: int) -> int:
        """Record how many pilots of a provider are needed, and return the forecast's 90% bound."""
        quantiles = self._record(f"pilots/{provider}", needed).quantiles(self.effects.now.utc_ms)
        return round(quantiles.high) if quantiles else 0

    def describe(self) -> list[Forecast]:
        """Return the forecasts of the pool, the owner and the pilots."""
        now_ms, found = self.effects.now.utc_ms, []
        for name, series in self._series.items():
            unit = "pilots" if name.startswith("pilots/") else name.partition("/")[2]
            found.append(series.describe(name, unit, now_ms, self._capacity.get(unit, 0.0)))
        return found

    def describe_nodes(self) -> list[Forecast]:
        """Return the forecast of each node's load, in percent."""
        return [
            series.describe(f"node/{node}", "%", self._node_time_ms(node), 100)
            for node, series in self._nodes.items()
        ]

    def _next_sample_ns(self) -> int:
        return self.effects.now.boot_ns + self.step_ms * NS_PER_MS // _SAMPLES_PER_STEP

    def _named(self, name: str) -> Series:
        if name not in self._series:
            by_peak = not name.startswith("pool/")
            self._series[name] = Series(self.step_ms, by_peak=by_peak, history=_STORED_STEPS)
        return self._series[name]

    def _record(self, name: str, value: float) -> Series:
        series = self._named(name)
        if series.add(value, self.effects.now.utc_ms):
            row = SeriesHistory(name=name, step_ms=self.step_ms, points=tuple(series.history))
            self.effects.emit(Write(SHARD, HISTORY, name, row))
        return series

    def _measure(self) -> dict[str, _Load]:
        """Sample each node, and return the totals, with the pilots that could be started."""
        cores, devices = _Load(self.pool.startable.cpu / 1000), _Load(self.pool.startable.devices)
        for node in self.pool.available().nodes.values():
            for total, part in zip((cores, devices), self._sample_node(node), strict=True):
                total.capacity += part.capacity
                total.used += part.used
                total.owner += part.owner
        self._nodes = {node: each for node, each in self._nodes.items() if node in self.pool.nodes}
        fits = self.pool.capacity().fits
        for group, entries in self.queue.classes.items():
            if group.is_native and not (self.pool.startable.cpu or fits(group.resources)):
                continue  # It displaces nobody, however long it waits.
            request, ranks = group.resources, group.resources.nodes * len(entries)
            for total, millis in ((cores, request.cpu), (devices, request.device_millis)):
                total.queued += ranks * millis / WHOLE
                total.owner_queued += ranks * millis / WHOLE * group.is_native
        return dict(zip(_UNITS, (cores, devices), strict=True))

    def _sample_node(self, node: NodeResources) -> tuple[_Load, _Load]:
        cores = _Load(node.hardware.capability.cpu / 1000)
        devices = _Load(sum(map(len, node.hardware.devices.values())))
        for claim in node.claims:
            cpu, count = claim.request.cpu / 1000, claim.request.devices * claim.share / WHOLE
            cores.used += cpu
            devices.used += count
            if claim.request.native or not claim.project:  # No project: use outside Intertie.
                cores.owner += cpu
                devices.owner += count
        self._forecast_node(self.pool.nodes[node.id])
        return cores, devices

    def _forecast_node(self, node: PoolNode) -> None:
        """Forecast the load that the scheduler does not control. It knows its own allocations."""
        capability = node.hello.capability
        load = max(
            len(node.load.owner_devices) / max(1, len(capability.devices)),
            node.load.owner_cpu / max(1, capability.cpu),
            contention(node.telemetry),
        )
        if node.id not in self._nodes:
            self._nodes[node.id] = Series(self.step_ms, models=basic_models)
        series = self._nodes[node.id]
        now_ms = self._node_time_ms(node.id)
        series.add(100 * load, now_ms)
        expects_load = series.expected_rise(now_ms) >= _RISE_PERCENT[node.signals.expects_load]
        self.pool.set_signals(node, changed(node.signals, expects_load=expects_load))

    def _node_time_ms(self, node: str) -> int:
        """Shift the steps of each node, so that a large pool does not refit all models at once."""
        return self.effects.now.utc_ms + zlib.crc32(node.encode()) % self.step_ms


def _probability_above(quantiles: Quantiles | None, limit: float) -> float:
    """Interpolate linearly between the quantiles, and extend both lines to 0 and 1."""
    if quantiles is None:
        return 0.0
    excess = quantiles.median - limit
    spread = quantiles.median - quantiles.low if excess > 0 else quantiles.high - quantiles.median
    return min(1.0, max(0.0, 0.5 + 0.4 * excess / max(spread, limit / 100)))


def _reclaim_risk(owner: Quantiles | None, load: _Load) -> float:
    """Return the expected share of guests that the owner displaces, if one more unit is lent."""
    if owner is None:
        return 0.0
    idle, guests = max(0.0, load.capacity - load.used - 1), load.used - load.owner + 1
    # These weights approximate a mean from three quantiles (Swanson's rule).
    return sum(
        weight * min(1.0, max(0.0, min(peak, load.capacity) - load.owner - idle) / guests)
        for weight, peak in ((0.3, owner.low), (0.4, owner.median), (0.3, owner.high))
    )
