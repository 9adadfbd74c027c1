"""Record the load that a service would have had with unlimited replicas.

Observed demand depends on the scaler, because requests pile up while they wait. The *backlog* is
the part of the demand that would have ended if nothing had waited. It follows the length of the
queue, with the duration of a request as its time constant. The history has the demand without the
backlog, and a replay adds the backlog that its own policy causes.

Steps are counted on the boot clock, so a jump of the wall clock does not affect them.
"""

import zlib
from collections.abc import Iterable
from dataclasses import dataclass, field
from math import nan

import numpy as np

from federation.domain.scaling_policy import DAY_STEPS, STEP_MS, Floats, LoadFeatures
from intertie.base.values import Value

KEPT_DAYS = 14
MAX_LOAD = 60_000
"""Reports are untrusted, and a load must fit into 16 bits."""
_STORED_TYPE = "<f2"
_MAX_DURATION_STEPS = 60


class RegionDemand(Value, frozen=True):
    """Concurrent requests, how many of them wait, and how many ended in the last minute."""

    requests: int = 0
    queued: int = 0
    per_minute: int = 0


@dataclass(slots=True)
class LoadSummary:
    """What is derived from the history. `busy` and `ended` are moving sums of requests."""

    features: LoadFeatures = field(default_factory=LoadFeatures)
    busy: float = 0.0
    ended: float = 0.0

    @property
    def duration_steps(self) -> float:
        """The mean duration of a request, by Little's law. It is at least one step."""
        return min(max(1.0, self.busy / max(1.0, self.ended)), _MAX_DURATION_STEPS)


class LoadHistory:
    """One load for each step. `days` has the compressed loads, by the number of the day."""

    def __init__(self) -> None:
        self.summary = LoadSummary()
        self.days: dict[int, bytes] = {}
        self._pending: list[float] = []
        self._backlog = 0.0

    def add(self, demand: RegionDemand) -> None:
        """Record one step."""
        summary = self.summary
        requests = min(demand.requests, MAX_LOAD)
        queued = min(demand.queued, requests)
        summary.busy += requests - queued - summary.busy / DAY_STEPS
        summary.ended += demand.per_minute * STEP_MS / 60_000 - summary.ended / DAY_STEPS
        self._backlog = min(self._backlog, requests)
        load = round((requests - self._backlog) * 8) / 8  # Round numbers compress well.
        self._backlog += (queued - self._backlog) / summary.duration_steps
        summary.features.add(load)
        self._pending.append(load)

    def skip(self, steps: int) -> None:
        """Record a gap. Whole days are left out, so that a wrong clock cannot expire the rest."""
        steps = max(0, steps) % DAY_STEPS
        self.summary.features.step += steps
        self._pending += [nan] * steps

    def flush(self) -> None:
        """Move the latest steps into `days`, and drop the oldest days."""
        while self._pending:
            day, offset = divmod(self.summary.features.step - len(self._pending), DAY_STEPS)
            earlier = zlib.decompress(self.days[day]) if offset else b""
            added = np.array(self._pending[: DAY_STEPS - offset], dtype=_STORED_TYPE)
            self.days[day] = zlib.compress(earlier + added.tobytes(), level=1)
            self.days.pop(day - KEPT_DAYS - 1, None)
            del self._pending[: len(added)]


def decode_loads(days: Iterable[bytes]) -> Floats:
    """Return the loads of consecutive days, with NaN in gaps."""
    return np.frombuffer(b"".join(map(zlib.decompress, days)), _STORED_TYPE).astype(np.float32)
