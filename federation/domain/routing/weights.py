"""The sampling weight of a region, as a product of factors (docs/reference/routing.md).

    w = max(free - inflight, FULL_REGION_SHARE * capacity) * S * H * G * F

S is the success rate, H the health, G the data gravity and F the forecast. The
functions accept numbers or arrays, so verdicts and candidate sets share them.
"""

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float64]

FULL_REGION_SHARE = 0.05
"""The share of its capacity that a full region counts as free, so that it is still sampled."""
MAX_AVAILABLE_UNITS = 100_000.0
"""A region reports its own size. Without a limit, all other weights could round to zero."""


def available_units[N: (float, Floats)](free: N, inflight: N, capacity: N) -> N:
    """Return the free units minus those in flight, but at least a small share of the capacity."""
    units: N = np.minimum(
        np.maximum(free - inflight, FULL_REGION_SHARE * capacity), MAX_AVAILABLE_UNITS
    )
    return units


def gravity[N: (float, Floats)](staging_ms: N, work_ms: float) -> N:
    """Return G: 1 if nothing is staged, 0.5 if staging takes as long as the work."""
    return 1.0 / (1.0 + staging_ms / max(work_ms, 1.0))


def headroom[N: (float, Floats)](saturation: N) -> N:
    """Return F: 1 without a forecast, falling to 0.2 for a pool that is certain to saturate."""
    return 1.0 - 0.8 * saturation
