"""Hold the scalers of all services, and store them so that a new leader continues with them."""

import zlib
from collections import defaultdict
from copy import deepcopy

from federation.domain.effects import EffectBuffer
from federation.domain.events import ScalerTrained
from federation.domain.scaling_policy import STEP_MS, ScalingPolicy
from federation.domain.services.scaling.history import LoadSummary
from federation.domain.services.scaling.scaler import RegionScaler
from intertie.base.values import Value

SCALER = "scaler"
LOAD_DAY = "load_day"
_SAVE_STEPS = 60
"""A restart loses at most these ten minutes of history."""


class ScalerRecord(Value, frozen=True):
    """The stored state of a `RegionScaler`. `saved_ms` is UTC."""

    path: str
    region: str
    saved_ms: int
    summary: LoadSummary
    starts_ms: tuple[int, ...]
    policy: ScalingPolicy | None


class LoadDay(Value, frozen=True):
    """One stored day of a `LoadHistory`."""

    path: str
    region: str
    day: int
    loads: bytes


class ScalerStore:
    """Owns the scalers, by `Service.path` and region."""

    def __init__(self, effects: EffectBuffer) -> None:
        self._effects = effects
        self._scalers = defaultdict[str, dict[str, RegionScaler]](lambda: defaultdict(RegionScaler))
        self._waiting: dict[tuple[str, str], None] = {}
        self._saved_period: dict[tuple[str, str], int] = {}

    def get(self, path: str, region: str) -> RegionScaler:
        """Return a scaler, and create it if necessary."""
        return self._scalers[path][region]

    def load(self, row: ScalerRecord | LoadDay) -> None:
        """Restore a row. The time since it was stored becomes a gap."""
        scaler = self.get(row.path, row.region)
        if isinstance(row, LoadDay):
            scaler.history.days[row.day] = row.loads
            return
        scaler.starts_ms = row.starts_ms
        scaler.policy = row.policy
        scaler.history.summary = deepcopy(row.summary)
        if scaler.step:
            scaler.history.skip((self._effects.now.utc_ms - row.saved_ms) // STEP_MS)

    def save_if_due(self, path: str, region: str) -> None:
        """Store a scaler periodically, and then queue it if it needs a training."""
        scaler = self.get(path, region)
        # The offset keeps services from saving at the same time.
        period = (scaler.step + zlib.crc32(path.encode())) // _SAVE_STEPS
        if self._saved_period.setdefault((path, region), period) != period:
            self._saved_period[path, region] = period
            self._save(path, region)
            if scaler.needs_training():
                self._waiting[path, region] = None

    def record_start(self, path: str, region: str, duration_ms: int) -> None:
        """Record a start time. The first is stored at once, because there may be no other."""
        scaler = self.get(path, region)
        scaler.record_start(duration_ms)
        if len(scaler.starts_ms) == 1:
            self._save(path, region)

    def next_to_train(self) -> tuple[str, str] | None:
        """Return the path and the region of the scaler that has waited longest."""
        return next(iter(self._waiting), None)

    def on_trained(self, event: ScalerTrained) -> None:
        """Use and store a policy, unless its service was deleted during the training."""
        if (event.path, event.region) in self._waiting:
            del self._waiting[event.path, event.region]
            self.get(event.path, event.region).policy = event.policy
            self._save(event.path, event.region)

    def delete(self, path: str) -> None:
        """Delete the scalers of a service."""
        for region, scaler in self._scalers.pop(path, {}).items():
            self._waiting.pop((path, region), None)
            self._saved_period.pop((path, region), None)
            if scaler.starts_ms or scaler.history.days:
                self._effects.erase_global(SCALER, f"{path}/{region}")
            for day in scaler.history.days:
                self._effects.erase_global(LOAD_DAY, f"{path}/{region}/{day}")

    def _save(self, path: str, region: str) -> None:
        scaler = self.get(path, region)
        history = scaler.history
        key = f"{path}/{region}"
        stored = dict(history.days)
        history.flush()
        for day in sorted(stored.keys() - history.days.keys()):
            self._effects.erase_global(LOAD_DAY, f"{key}/{day}")
        for day, loads in sorted(history.days.items() - stored.items()):
            self._effects.write_global(LOAD_DAY, f"{key}/{day}", LoadDay(path, region, day, loads))
        summary = deepcopy(history.summary)
        now_ms = self._effects.now.utc_ms
        record = ScalerRecord(path, region, now_ms, summary, scaler.starts_ms, scaler.policy)
        self._effects.write_global(SCALER, key, record)
