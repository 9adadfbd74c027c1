"""Geographic round-trip estimates, compared with published measurements if available."""

import csv
import gzip
from statistics import median, quantiles

import pytest

from federation.domain.membership.distance import distance_km, estimated_ms
from intertie.model.position import parse_position
from tests.support.datasets import data_file

FRANKFURT, SHANGHAI = (50.11, 8.68), (31.23, 121.47)


def test_distance_follows_great_circle() -> None:
    assert distance_km(FRANKFURT, SHANGHAI) == pytest.approx(8_840, rel=0.01)
    assert distance_km(FRANKFURT, FRANKFURT) == 0.0
    assert distance_km((0, 0), (0, 180)) == pytest.approx(20_015, rel=0.001)


@pytest.mark.parametrize("text", ["", "eu", "50", "91,0", "0,181", "1,2,3", "nan,1", "50.1 8.7"])
def test_invalid_position_is_rejected(text: str) -> None:
    assert parse_position(text) is None
    assert parse_position(" -33.9, 151.2 ") == (-33.9, 151.2)


def test_estimate_error_matches_documentation() -> None:
    with data_file("regions/regions.csv").open() as file:
        places = {
            (r["cloud"], r["region"]): (float(r["lat"]), float(r["lon"]))
            for r in csv.DictReader(file)
            if r["lat"]
        }
    off = []
    with gzip.open(data_file("regions/rtt_ms.csv.gz"), "rt") as file:
        for row in csv.DictReader(file):
            one, other = (places.get((row["cloud"], row[end])) for end in ("src", "dst"))
            if one and other and row["src"] != row["dst"] and row["avg_or_p50_ms"]:
                known_ms = float(row["avg_or_p50_ms"])
                off.append(abs(estimated_ms(one, other) - known_ms) / known_ms)
    assert len(off) > 3_000
    assert median(off) < 0.15
    assert quantiles(off, n=10)[-1] < 0.40
