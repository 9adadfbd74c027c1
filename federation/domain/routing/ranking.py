"""Order offers by their score, and divide the waiting tasks among them (docs/reference/routing.md).

The lowest score wins, and scores within 2% of each other are equal. These functions read nothing
but the offer parts, so a stored decision can be replayed.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence

from intertie.base.values import changed
from intertie.model.decision import OfferPart
from intertie.model.spec import Objective
from intertie.model.units import HOUR_MS, MINUTE_MS

TIE = 0.02
SATURATED_SLOWDOWN = 1.25
REROUTE_MS = 10_000
"""About how long it takes to route a task again. A shorter wait is not worth a change of region."""
MAX_SPARING_DELAY_MS = HOUR_MS
"""How much later a task may end because it spares the guests at its home."""
WAIT_LIMIT_MS = 10 * MINUTE_MS
"""How long work of unknown length waits beside a free device that is equally fast."""

MEASURES: Mapping[Objective, Callable[[OfferPart], float]] = {
    Objective.COST: lambda part: part.cost_nanos,
    Objective.CARBON: lambda part: _or_last(part.carbon_g_per_kw),
    Objective.LATENCY: lambda part: _or_last(part.rtt_ms),
}
"""The objectives that rank by their own measure before the score. Lower is better."""


def rank(parts: Iterable[OfferPart], objective: Objective) -> list[OfferPart]:
    """Sort offer parts, best first. Parts that nothing tells apart keep their order."""
    remaining = list(parts)
    ranked = []
    while remaining:
        ranked.append(_best(remaining, objective))
        remaining.remove(ranked[-1])
    return ranked


def _best(parts: list[OfferPart], objective: Objective) -> OfferPart:
    if len(parts) == 1:
        return parts[0]
    if any(part.is_preferred and (not part.wait_ms or _takes_back(part)) for part in parts):
        parts = [part for part in parts if part.is_preferred]
    parts = [part for part in parts if starts_soon(part) or not _outwaits_any(part, parts)]
    if objective in MEASURES:
        parts = _best_by_measure(parts, MEASURES[objective])
    # Data sheets overrate new devices, so only a known speed draws a task from a free home.
    home = next(filter(is_free_home, parts), None)
    if home is not None and _lowest([without_guess(part, home) for part in parts]) is home:
        return home
    return _lowest(parts)


def _takes_back(part: OfferPart) -> bool:
    return part.is_home and part.preempts


def is_free_home(part: OfferPart) -> bool:
    """Return whether a part is the home's, and its bonus or its rights cover the wait."""
    return part.is_home and (part.preempts or part.score.wait_ms <= part.score.bonus_ms)


def without_guess(part: OfferPart, home: OfferPart) -> OfferPart:
    """Return a part with the home's speed if it is faster, but only by a guess."""
    if part is home or not (part.is_speed_guessed or home.is_speed_guessed):
        return part
    run_ms = round(home.score.run_ms * SATURATED_SLOWDOWN ** (part.saturated - home.saturated))
    return changed(part, score=changed(part.score, run_ms=max(run_ms, part.score.run_ms)))


def _lowest(parts: list[OfferPart]) -> OfferPart:
    for home in [part for part in parts if part.is_home and part.score.destroyed_ms]:
        parts = [part for part in parts if part is home or _may_replace(part, home)]
    parts = [part for part in parts if not _outwaits_any(part, parts)]
    lowest = min(parts, key=lambda part: part.score.total_ms)
    equal = [part for part in parts if is_equal(part, lowest)]
    if lowest.score.is_run_assumed:
        # The run may really be short, and then 2% of the assumed time would be a long delay.
        latest_ms = min(part.score.delay_ms for part in equal) + REROUTE_MS
        equal = [part for part in equal if part.score.delay_ms <= latest_ms]
    return min(equal, key=_tie_breakers)


def _best_by_measure(
    parts: list[OfferPart], measure: Callable[[OfferPart], float]
) -> list[OfferPart]:
    """Return the best parts by a measure. A queue counts only if it would not end the task later.

    Otherwise a task would wait without limit for the cheapest or nearest region.
    """
    believed = filter(is_believed, parts)
    soon = [part for part in believed if starts_soon(part) and (part.is_home or not part.preempts)]
    if not soon:
        return parts
    first = min(soon, key=measure)
    parts = soon + [p for p in parts if p not in soon and p.score.total_ms <= first.score.total_ms]
    limit = min(map(measure, parts)) * (1 + TIE)
    return [part for part in parts if measure(part) <= limit]


def _outwaits_any(part: OfferPart, parts: Sequence[OfferPart]) -> bool:
    return any(part.score.wait_ms > max_wait_ms(part, other) for other in parts)


def max_wait_ms(part: OfferPart, free: OfferPart) -> float:
    """Return how long a task may wait for `part`, if `free` can start it. A copy counts as waiting.

    That is its `wait_limit_ms`, times how much slower `free` is.
    """
    if part.wait_limit_ms is None or part is free or not (starts_soon(free) and is_believed(free)):
        return math.inf
    own, other = part.score, free.score
    if part.wait_limit_ms and not own.is_run_assumed and part.cost_nanos > free.cost_nanos:
        return math.inf  # It counts on moving later, but no move may raise its cost.
    limit_ms = part.wait_limit_ms * max(1.0, other.run_ms / max(1, own.run_ms))
    return limit_ms + other.wait_ms + other.transfer_ms + other.destroyed_ms - own.transfer_ms


def lead_ms(waiting: OfferPart, other: OfferPart) -> int:
    """Return how much longer the wait in a queue can become before another offer is as good."""
    gap_ms = other.score.total_ms - waiting.score.total_ms
    return round(min(gap_ms, max_wait_ms(waiting, other) - waiting.score.wait_ms))


def _may_replace(other: OfferPart, home: OfferPart) -> bool:
    """Return whether an offer may win against a home that would destroy the work of others."""
    if other.score.total_ms < home.score.total_ms - home.score.destroyed_ms:
        return True
    is_in_time = other.score.finish_ms <= home.score.finish_ms + MAX_SPARING_DELAY_MS
    return is_in_time and not other.wait_ms


def is_equal(part: OfferPart, other: OfferPart) -> bool:
    """Return whether the scores of two offer parts count as equal."""
    finish_ms = min(part.score.finish_ms, other.score.finish_ms)
    return abs(part.score.total_ms - other.score.total_ms) <= TIE * finish_ms


def _tie_breakers(part: OfferPart) -> tuple[float, ...]:
    return (
        part.preempts and not part.is_home,
        _or_last(part.rtt_ms),
        not part.is_home,
        not part.has_checkpoint,
        part.cost_nanos,
        part.score.delay_ms // REROUTE_MS,
        part.wait_ms,
        part.saturation,
        -part.units,
    )


def _or_last(value: float | None) -> float:
    return math.inf if value is None else value


def starts_soon(part: OfferPart) -> bool:
    """Return whether the units start within seconds, or after a grace period, which is enforced."""
    return part.wait_ms <= REROUTE_MS or part.preempts


def is_believed(part: OfferPart) -> bool:
    """Return whether the score accepts the offered wait. It does not after a wait in vain."""
    return part.score.wait_ms <= max(part.wait_ms, REROUTE_MS)


def count_waiting(ranked: Sequence[OfferPart], part: OfferPart, taken: Mapping[str, int]) -> int:
    """Return how many tasks would rather wait in the better queues than take `part`.

    Each task in a queue makes it longer for the next. `taken` counts, by region, the tasks that
    have just been put into these queues.
    """
    count = 0
    for better in ranked[: ranked.index(part)]:
        if better.wait_ms and not better.preempts:
            gain_ms = max(lead_ms(better, part), REROUTE_MS)
            count += max(0, math.ceil(gain_ms / better.interval_ms) - taken.get(better.region, 0))
    return count


def first_choice(ranked: Sequence[OfferPart]) -> OfferPart:
    """Return the part that the first task takes: the best, except that it waits at home if it can.

    A guest has no right to its place in a queue, and a task leaves the queue of its home as soon
    as a better region is free. So it waits elsewhere only if that region is better for it also
    without the difference in the wait, for example because its data is there.
    """
    best = ranked[0]
    home = next((part for part in ranked if part.is_home and part.wait_ms), None)
    if home is None or starts_soon(best) or best.is_preferred:
        return best
    extra_ms = home.score.total_ms - home.score.wait_ms - best.score.total_ms + best.score.wait_ms
    return home if extra_ms <= max(best.score.lost_ms, TIE * best.score.run_ms) else best
