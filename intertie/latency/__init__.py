"""Round-trip and bandwidth statistics (docs/latency.md). The services send the probes.

`coordinates` is not re-exported because it needs numpy, which would cost regions 10 MiB.
"""

from intertie.latency.distance import estimated_ms
from intertie.latency.matrix import Matrix, Measurement
from intertie.latency.probe import SIZE, echo, is_echo, probe
from intertie.latency.stats import MAX_RTT_US, Stats, percentile
from intertie.latency.transfers import Transfers
from intertie.latency.window import Window

__all__ = [
    "MAX_RTT_US",
    "SIZE",
    "Matrix",
    "Measurement",
    "Stats",
    "Transfers",
    "Window",
    "echo",
    "estimated_ms",
    "is_echo",
    "percentile",
    "probe",
]
