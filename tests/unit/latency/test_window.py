"""The probe window, compared with a naive reference."""

from fractions import Fraction

from hypothesis import given
from hypothesis import strategies as st

from intertie.rules.latency.stats import MAX_RTT_US, Stats, percentile
from intertie.rules.latency.window import Window

MS = 1_000_000
PROBES = st.lists(
    st.tuples(st.integers(0, 5_000), st.none() | st.integers(0, MAX_RTT_US)), max_size=60
)


def reference_percentile(values: list[int], percent: int) -> int:
    """Return the smallest value that at least `percent`% of the values do not exceed."""
    share = Fraction(percent, 100)
    return min(v for v in values if Fraction(sum(w <= v for w in values), len(values)) >= share)


def reference_stats(
    probes: list[tuple[int, int | None]], max_probes: int, keep_ms: int, now: int
) -> Stats | None:
    late = [p for p in probes[-max_probes:] if now - p[0] <= keep_ms]
    answers = [(at, rtt) for at, rtt in late if rtt is not None]
    if not answers:
        return None
    rtts = [rtt for _, rtt in answers]
    return Stats(
        p50_us=reference_percentile(rtts, 50),
        p95_us=reference_percentile(rtts, 95),
        samples=len(rtts),
        lost=len(late) - len(rtts),
        age_ms=now - answers[-1][0],
        min_us=min(rtts),
    )


@given(PROBES, st.integers(1, 40), st.integers(0, 60_000), st.integers(0, 30_000))
def test_window_matches_reference(
    steps: list[tuple[int, int | None]], max_probes: int, keep_ms: int, wait_ms: int
) -> None:
    window, history, at = Window(max_probes, keep_ms), [], 0
    for gap, rtt in steps:
        at += gap
        window.add(at * MS, rtt)
        history.append((at, rtt))
        assert window.stats(at * MS) == reference_stats(history, max_probes, keep_ms, at)
    now = at + wait_ms
    assert window.stats(now * MS) == reference_stats(history, max_probes, keep_ms, now)


@given(st.lists(st.integers(0, MAX_RTT_US), min_size=1, max_size=80), st.integers(1, 100))
def test_percentile_matches_reference(values: list[int], percent: int) -> None:
    ordered = sorted(values)
    found = percentile(ordered, percent)
    assert found == reference_percentile(values, percent)
    assert found in values
    assert found <= percentile(ordered, 100) == max(values)


def test_only_lost_probes_give_no_stats() -> None:
    window = Window(10, 1_000)
    window.add(0, None)
    assert window.stats(0) is None
    window.add(1 * MS, 250)
    assert window.stats(2 * MS) == Stats(
        p50_us=250, p95_us=250, samples=1, lost=1, age_ms=1, min_us=250
    )
