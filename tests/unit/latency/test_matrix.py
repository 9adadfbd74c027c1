"""The round-trip matrix, compared with a flat reference table."""

from hypothesis import given
from hypothesis import strategies as st

from federation.domain.membership.rtt_matrix import Matrix
from intertie.rules.latency.stats import Stats

MS = 1_000_000
KEEP_MS = 1_000
IDS = st.sampled_from(["a", "b", "c", "d"])
STATS = st.builds(
    Stats,
    p50_us=st.integers(0, 9),
    p95_us=st.integers(0, 3),
    samples=st.integers(1, 3),
    age_ms=st.integers(0, 900),
)
Step = tuple[str, dict[str, Stats]] | int
STEP: st.SearchStrategy[Step] = st.tuples(
    IDS, st.dictionaries(IDS, STATS, max_size=4)
) | st.integers(0, 1_500)

Table = dict[tuple[str, str], tuple[int, int]]
"""Maps a pair to its p95 and the time of its last answer in ms."""


def applied(table: Table, step: Step, now: int) -> Table:
    if isinstance(step, tuple):
        origin, stats = step
        kept = {pair: known for pair, known in table.items() if pair[0] != origin}
        return kept | {(origin, to): (s.p95_us, now - s.age_ms) for to, s in stats.items()}
    return {pair: known for pair, known in table.items() if now - known[1] <= KEEP_MS}


@given(st.lists(STEP, max_size=30))
def test_matrix_matches_reference_and_revision_tracks_changes(
    steps: list[Step],
) -> None:
    matrix, now = Matrix(), 10_000
    table: Table = {}
    for step in steps:
        now += step if isinstance(step, int) else 0
        before, shown = matrix, {pair: known[0] for pair, known in table.items()}
        table = applied(table, step, now)
        if isinstance(step, tuple):
            matrix = matrix.with_row(*step, now * MS)
        else:
            matrix = matrix.without_stale(now * MS, KEEP_MS)
        pairs = matrix.pairs("abcd")
        assert len(pairs) == 16
        found = {(o, r): (m.stats.p95_us, m.at_ns // MS) for o, r, m in pairs if m is not None}
        assert found == table
        changed = shown != {pair: known[0] for pair, known in table.items()}
        assert (matrix.revision > before.revision) == changed


def test_directions_are_stored_separately() -> None:
    matrix = Matrix().with_row("a", {"b": Stats(10, 12, 5)}, 0)
    assert matrix.get("a", "b") is not None
    assert matrix.get("b", "a") is None
