"""The sampling weight of a region, as a product of factors (docs/routing.md).

    w = max(free - D*inflight, EPS*capacity) * S^A * H^B * L * G

S is the success rate, H the health, L the nearness and G the data gravity. The functions accept
numbers or arrays, so verdicts and candidate sets share them.
"""

from typing import TypeVar

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float64]
N = TypeVar("N", float, Floats)

EPS = 0.05
"""The share of its capacity that a full region counts as free, so that it is still sampled."""
D = 1.0
"""Free units deducted for each assignment that the region's summary does not include yet."""
A, B = 1.0, 1.0
"""Exponents of the success rate and of health."""
L_MIN = 0.05


def available_units(free: N, inflight: N, capacity: N) -> N:
    """Return the free units minus those in flight, but at least a small share of the capacity."""
    units: N = np.maximum(free - D * inflight, EPS * capacity)
    return units


def nearness(p95_ms: N, bound_ms: float) -> N:
    """Return L: 1 at zero latency, falling to `L_MIN` at the task's limit."""
    near: N = np.clip((bound_ms - p95_ms) / bound_ms, L_MIN, 1.0)
    return near


def gravity(transfer_bytes: N, bandwidth: N, work_ms: float) -> N:
    """Return G: 1 if no data is transferred, 0.5 if the transfer takes as long as the work."""
    return 1.0 / (1.0 + transfer_bytes * 1000.0 / (bandwidth * max(work_ms, 1.0)))


def factor(success: N, health: N, near: N, data_gravity: N) -> N:
    """Return the product of all factors other than the available units."""
    product: N = success**A * health**B * near * data_gravity
    return product
