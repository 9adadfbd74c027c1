"""A run of each benchmark that reaches its end, at a small scale if it has an option for that.

These runs are checks, and their figures mean nothing. They notice a benchmark that no longer works
before someone needs its figures.
"""

from collections.abc import Mapping

SMALL_RUNS: Mapping[str, str] = {
    "catalog": "",
    "checkpoint": "--size 128MiB",
    "control_plane": "--scale 0.05 --watch 3s --samples 5",
    "decisions": "--situations 10",
    "failover": "--kills 3",
    "fidelity": "--seconds 60",
    "forecast": "",
    "goodput": "--seeds 2",
    "hostile": "--seconds 30",
    "inputs": "",
    "llm": "",
    "logs": "",
    "metering": "",
    "migration": "",
    "moves": "--scale 0.1",
    "owner": "--rounds 1",
    "peers": "",
    "placement": "",
    "queueing": "--start-day 28 --days 3",
    "reports": "--charges 20000",
    "roundtrip": "",
    "routing": "",
    "savings": "--seeds 1",
    "scale": "--regions 10 --agents 20 --watch 5s --tasks 3000",
    "scaling": "",
    "sharing": "--weeks 3 --jobs default",
    "spillover": "--max-rate 300",
    "staging": "--scale 0.05",
    "startup": "",
    "studies.stale": "",
    "submit": "",
    "wan": "--minutes 2 --mib 32",
    "week": "",
    "width": "--members 100 --regions 10",
    "width_rates": "--members 100",
    "width_totals": "--scale 0.02",
}
"""The arguments of each module of `bench`. The release gate runs `consortium` and `undisturbed`."""
