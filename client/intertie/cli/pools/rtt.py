"""Print round-trip times between regions as a matrix or as a list of pairs."""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import asdict

from intertie.cli.options import Format
from intertie.cli.printing import Column, View, print_table
from intertie.model.spec import HERE
from intertie.rules.latency.stats import Stats
from intertie.sdk.resources import Rtt

UNMEASURED = "unmeasured"


def _ms(us: int, pair: Rtt) -> str:
    return f"{us / 1000:.1f}" if pair.measured else UNMEASURED


def _if_measured(text: str, pair: Rtt) -> str:
    return text if pair.measured else ""


def _json(pair: Rtt) -> dict[str, Any]:
    return asdict(pair)


PAIRS: View[Rtt] = View(
    "rtts",
    (
        Column("FROM", lambda pair: pair.origin),
        Column("TO", lambda pair: pair.region),
        Column("P50 MS", lambda pair: _ms(pair.p50_us, pair)),
        Column("P95 MS", lambda pair: _ms(pair.p95_us, pair)),
        Column("SAMPLES", lambda pair: _if_measured(str(pair.samples), pair)),
        Column("LOST", lambda pair: _if_measured(str(pair.lost), pair)),
        Column("AGE", lambda pair: _if_measured(f"{pair.age_ms / 1000:.0f}s", pair)),
    ),
    lambda pair: f"{pair.origin}/{pair.region}",
    _json,
)


def from_here(region: str, stats: Stats | None) -> Rtt:
    """Convert a local measurement to an Rtt. None means that the beacon did not respond."""
    if stats is None:
        return Rtt(origin=HERE, region=region)
    return Rtt(
        origin=HERE,
        region=region,
        measured=True,
        p50_us=stats.p50_us,
        p95_us=stats.p95_us,
        samples=stats.samples,
        lost=stats.lost,
        age_ms=stats.age_ms,
    )


def show_rtts(pairs: Sequence[Rtt], output: Format, *, is_list: bool = False) -> None:
    """Print a matrix of 95th percentiles in table format, and a list of pairs otherwise."""
    if output is not Format.TABLE or is_list:
        PAIRS.print_list(pairs, output)
        return
    ids = sorted({pair.origin for pair in pairs})
    p95_by_pair = {(pair.origin, pair.region): _ms(pair.p95_us, pair) for pair in pairs}
    rows = [[origin, *(p95_by_pair.get((origin, to), UNMEASURED) for to in ids)] for origin in ids]
    print_table(["FROM", *(to.upper() for to in ids)], rows)
