"""Round trips that contradict the declared coordinates."""

from pathlib import Path

import pytest

from devcluster.plan import read_plan
from federation.domain.membership.locations import find_conflicts
from federation.domain.membership.rtt_matrix import Matrix
from intertie.model.position import Position
from intertie.rules.latency.stats import Stats

EXAMPLES = Path(__file__).parents[4] / "examples"
ON_THE_EQUATOR = {name: (0.0, 30.0 * number) for number, name in enumerate("abcde")}
"""Neighbours are 3,336 km apart, for which light needs 33.4 ms."""


def conflicts(
    rtts_ms: dict[tuple[str, str], float], positions: dict[str, Position]
) -> dict[str, list[tuple[str, str]]]:
    matrix = Matrix()
    for origin in {origin for origin, _ in rtts_ms}:
        row = {
            region: Stats(p50_us=900_000, p95_us=900_000, samples=9, min_us=round(ms * 1000))
            for (source, region), ms in rtts_ms.items()
            if source == origin
        }
        matrix = matrix.with_row(origin, row, 0)
    found = find_conflicts(matrix, positions)
    return {region: sorted((c.origin, c.region) for c in each) for region, each in found.items()}


def test_the_limit_is_light_in_fiber_less_the_tolerance() -> None:
    assert conflicts({("a", "b"): 31.3}, ON_THE_EQUATOR) == {"a": [("a", "b")]}
    assert conflicts({("a", "b"): 31.4}, ON_THE_EQUATOR) == {}


@pytest.mark.parametrize(
    "positions",
    [
        {"a": (0.0, 0.0), "b": (1.0, 1.0)},  # One campus, rounded to whole degrees.
        {"a": (0.0, 179.9), "b": (0.0, -179.9)},
        {"a": (50.0, 8.0)},
        {"b": (50.0, 8.0)},
    ],
)
def test_close_or_missing_coordinates_are_no_conflict(positions: dict[str, Position]) -> None:
    assert conflicts({("a", "b"): 0.1, ("a", "a"): 0.1}, positions) == {}


def test_the_median_counts_if_a_region_reports_no_minimum() -> None:
    for p50_us, expected in ((1_000, {"a"}), (40_000, set())):
        matrix = Matrix().with_row("a", {"b": Stats(p50_us, 50_000, 9)}, 0)
        assert set(find_conflicts(matrix, ON_THE_EQUATOR)) == expected


def test_invented_round_trips_are_listed_under_their_author() -> None:
    assert list(conflicts({("c", "a"): 1}, ON_THE_EQUATOR)) == ["c"]
    assert list(conflicts({("c", other): 1 for other in "abde"}, ON_THE_EQUATOR)) == ["c"]


def test_a_misplaced_region_cannot_hide_by_reporting_nothing() -> None:
    assert list(conflicts({(other, "c"): 1 for other in "abde"}, ON_THE_EQUATOR)) == ["c"]


@pytest.mark.parametrize("file", ["regions.toml", "demo/regions.toml"])
def test_the_examples_are_possible(file: str) -> None:
    plan = read_plan(EXAMPLES / file)
    positions = {region.id: region.coordinates for region in plan.region}
    rtts_ms = {(one, other): 0.001 for one in positions for other in positions if one < other}
    rtts_ms |= {(min(pair), max(pair)): rtt.ms for pair, rtt in plan.round_trips().items()}
    assert conflicts(rtts_ms, positions) == {}
