"""Reliability and bandwidth of all regions, as arrays that all candidate sets share."""

import numpy as np

from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.history import CACHE_MS
from federation.domain.routing.loss import (
    RISK_TOLERANCE,
    loss_probability,
    reclaim_exposure,
    with_reclaims,
)
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.transfers import bandwidth_of
from federation.domain.routing.vectorized.columns import Columns
from federation.domain.routing.weights import Floats
from intertie.model.spec import Kind

_EMPTY: Floats = np.zeros((4, 0))


class Ratings:
    """Caches the arrays, so that a new class needs no lookup per region."""

    def __init__(self, columns: Columns) -> None:
        self._columns = columns
        self._known: dict[Kind, tuple[Floats, int, int]] = {}
        self._lost: dict[tuple[Kind, int, int, float, int], Floats | None] = {}
        self._bandwidth: Floats = np.zeros(0)
        self._latency_revision: object = None

    def success(self, kind: Kind, facts: RoutingInputs) -> Floats:
        """Return the success rate S of every region for a kind of task."""
        result: Floats = self._reliability(kind, facts)[0]
        return result

    def loss_probabilities(
        self, scheduling_class: SchedulingClass, facts: RoutingInputs
    ) -> Floats | None:
        """Return P(lost) of a scheduling class per region, or None if all are nearly equal."""
        cached = self._reliability(scheduling_class.kind, facts)
        exposure, resource = reclaim_exposure(scheduling_class), int(scheduling_class.uses_devices)
        work_ms, attempts = scheduling_class.work.ms, scheduling_class.attempts
        key = (scheduling_class.kind, work_ms, attempts, exposure, resource)
        if key not in self._lost:
            _, share, failures, hours = cached
            result = loss_probability(share, failures, hours, work_ms, attempts)
            risks = self._columns.reclaim_risk[: len(result), resource]
            result = with_reclaims(result, risks, exposure)
            is_alike = not len(result) or result.max() - result.min() <= RISK_TOLERANCE
            self._lost[key] = None if is_alike else result
        return self._lost[key]

    def _reliability(self, kind: Kind, facts: RoutingInputs) -> Floats:
        """Return the first four fields of `RegionReliability` as rows.

        The journal covers the history.
        """
        columns = self._columns
        history = facts.history
        now_ms = facts.now.utc_ms
        assert now_ms >= 0, "a UTC time cannot be negative"
        cached, position, since_ms = self._known.get(kind, (_EMPTY, -1, 0))
        changed = columns.since(position) if now_ms - since_ms < CACHE_MS else None
        if changed == []:
            return cached
        if changed is None or cached.shape[1] < len(columns):
            changed, since_ms = list(range(len(columns))), now_ms
            cached = np.zeros((4, len(columns)))
        for row in changed:
            cached[:, row] = history.reliability(columns.regions[row], kind, now_ms)[:4]
        self._known[kind] = cached, columns.position, since_ms
        self._lost.clear()
        return cached

    def bandwidths(self, facts: RoutingInputs) -> Floats:
        """Return the bandwidth to every region in bytes per second."""
        revision = facts.latencies.revision
        count = len(self._columns)
        if self._latency_revision != revision or len(self._bandwidth) != count:
            result = [bandwidth_of(region, facts)[0] for region in self._columns.regions]
            self._bandwidth, self._latency_revision = np.array(result), revision
        return self._bandwidth
