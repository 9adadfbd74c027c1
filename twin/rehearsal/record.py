"""Put the recorded figures beside the simulated baseline, and warn where they disagree."""

from collections.abc import Iterable, Iterator, Sequence

from intertie.base.values import changed
from intertie.formats.rehearsal import format_amount
from intertie.rules.scheduling.rehearsal import Change, RehearsalMetric
from intertie.rules.scheduling.snapshot import TwinSnapshot
from twin.rehearsal.metrics import capacity, usage_metrics

# These thresholds are rules of thumb. A figure must differ by both a factor and a gap, because
# small values differ by large factors through noise alone.
_WAIT_FACTOR = 2
"""Waits react strongly to small errors in the load, so their factor is wide."""
_MIN_WAIT_GAP_S, _MAX_WAIT_GAP_S = 10, 300
"""The gap is 1% of the period within these bounds, so that a short snapshot can also warn."""
_USAGE_FACTOR, _MIN_USAGE_GAP = 1.2, 3
"""The same work should give nearly the same utilisation. The gap is in percentage points."""
_MAX_USAGE = 102
"""A utilisation above 100%, with a margin for rounding, means that nodes are missing."""


def with_record(
    metrics: Iterable[RehearsalMetric], snapshot: TwinSnapshot
) -> tuple[RehearsalMetric, ...]:
    """Add the recorded value to each metric that has one."""
    usage = usage_metrics(snapshot.recorded_usage, capacity(snapshot, Change()))
    values = {**snapshot.recorded_waits, **{key.name: value for key, value in usage.items()}}
    return tuple(changed(metric, recorded=values.get(metric.name)) for metric in metrics)


def is_far_from_record(metric: RehearsalMetric, period_ms: int) -> bool:
    """Return whether the baseline of a mean wait or of a utilisation contradicts the record."""
    if metric.recorded is None:
        return False
    low, high = sorted((metric.recorded, metric.before))
    if metric.name.endswith("_wait_mean"):
        gap_s = min(_MAX_WAIT_GAP_S, max(_MIN_WAIT_GAP_S, 0.01 * period_ms / 1000))
        return high > max(_WAIT_FACTOR * low, low + gap_s)
    limit = min(_MAX_USAGE, max(_USAGE_FACTOR * low, low + _MIN_USAGE_GAP))
    return metric.name.endswith("_utilisation") and high > limit


def record_warnings(metrics: Sequence[RehearsalMetric], snapshot: TwinSnapshot) -> Iterator[str]:
    """Yield a warning, with its likely cause, if the baseline is far from the record."""
    far = [
        f"{m.name.replace('_', ' ')} is {format_amount(m.before, m.unit)}, "
        f"recorded {format_amount(m.recorded or 0, m.unit)}"
        for m in metrics
        if is_far_from_record(m, snapshot.duration_ms)
    ]
    if not far:
        return
    if not snapshot.captured_ms:
        cause = (
            "Check --nodes, and that the trace has the jobs of all users. The twin knows no "
            "partitions, per-user limits, reservations or downtime: try one partition at a time."
        )
    elif snapshot.start_ms == snapshot.captured_ms:
        cause = "It starts from today's queue. To repeat the past, take a snapshot with --replay."
    else:
        cause = "Nodes, policies or other work may have changed. Try a shorter --since."
    yield f"The baseline is far from the record: {'; '.join(far)}. {cause}"
