"""Read the round-trip times and bandwidths that the operator declares (docs/tasks/latency.md).

    {"type": "intertie.latencies/v1",
     "pairs": [{"from": "eu", "to": "cn", "p95_ms": 195.0}],
     "bandwidths": [{"region": "cn", "mbit_per_s": 400}]}

Declared values are estimates, so they satisfy `max_rtt` only for tasks that allow estimates. Each
direction must be declared separately.
"""

import json
from pathlib import Path

from federation.domain.routing.latency import UNMEASURED, Estimated, KnownLatencies
from intertie.base.text_input import read_text
from intertie.errors import IntertieError, Reason, error
from intertie.model.names import REGION

TYPE = "intertie.latencies/v1"
MAX_MS = 60_000.0
MAX_MBIT = 8_000_000.0
MAX_PAIRS = 100_000
MAX_FILE_BYTES = 64 << 20


def read_latencies(file: Path | None) -> KnownLatencies:
    """Parse the file, if there is one. Raises CONFIG_INVALID naming the file and the entry."""
    if file is None:
        return UNMEASURED
    try:
        declared = json.loads(read_text(file, MAX_FILE_BYTES))
        if not isinstance(declared, dict) or declared.get("type") != TYPE:
            raise ValueError(f"type: must be {TYPE!r}")
        bandwidths = _parse_bandwidths(declared.get("bandwidths", []))
        return KnownLatencies(_parse_pairs(declared.get("pairs", [])), bandwidths)
    except (IntertieError, RecursionError, ValueError) as exc:
        raise error(
            Reason.CONFIG_INVALID,
            f"latencies_file: {file}: {exc}",
            remedy="See docs/tasks/latency.md for the file format.",
        ) from None


def _parse_pairs(rows: object) -> dict[tuple[str, str], Estimated]:
    if not isinstance(rows, list) or len(rows) > MAX_PAIRS:
        raise ValueError(f"pairs: must be a list of at most {MAX_PAIRS} entries")
    result: dict[tuple[str, str], Estimated] = {}
    for number, row in enumerate(rows):
        try:
            pair, estimate = _parse_pair(row)
        except ValueError as exc:
            raise ValueError(f"pairs[{number}]: {exc}") from None
        if pair in result:
            raise ValueError(f"pairs[{number}]: {' to '.join(pair)} is declared twice")
        result[pair] = estimate
    return result


def _parse_bandwidths(rows: object) -> dict[str, float]:
    """Return the bandwidth from the federation to each region, in bytes per second."""
    if not isinstance(rows, list) or len(rows) > MAX_PAIRS:
        raise ValueError(f"bandwidths: must be a list of at most {MAX_PAIRS} entries")
    result: dict[str, float] = {}
    for number, row in enumerate(rows):
        where = f"bandwidths[{number}]"
        if not isinstance(row, dict) or set(row) != {"region", "mbit_per_s"}:
            raise ValueError(f"{where}: needs region and mbit_per_s, and nothing else")
        region, value = row["region"], row["mbit_per_s"]
        if not isinstance(region, str) or REGION.fullmatch(region) is None or region in result:
            raise ValueError(f"{where}: region: {region!r} is not a region id, or is listed twice")
        is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
        if not is_number or not 0 < value <= MAX_MBIT:
            message = f"{where}: mbit_per_s: {value!r} must be above 0 and at most {MAX_MBIT:g}"
            raise ValueError(message)
        result[region] = value * 1e6 / 8
    return result


def _parse_pair(row: object) -> tuple[tuple[str, str], Estimated]:
    if not isinstance(row, dict) or set(row) != {"from", "to", "p95_ms"}:
        raise ValueError("needs from, to and p95_ms, and nothing else")
    for end in ("from", "to"):
        if not isinstance(row[end], str) or REGION.fullmatch(row[end]) is None:
            raise ValueError(f"{end}: {row[end]!r} is not a region id")
    value = row["p95_ms"]
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not 0 <= value <= MAX_MS:
        raise ValueError(f"p95_ms: {value!r} is not in 0..{MAX_MS:g}")
    return (row["from"], row["to"]), Estimated(float(value))
