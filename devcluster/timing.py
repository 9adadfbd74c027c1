"""The leases, timeouts and intervals of a development cluster.

Leases are short, so that an experiment such as killing a node takes only seconds. On a slow machine
they are all multiplied by one factor, which keeps the inequalities of docs/internals/guarantees.md
true. Longer intervals also reduce the load of the idle processes.
"""

from collections.abc import Mapping

from intertie.model.units import format_millis, parse_millis

FEDERATION = {
    "heartbeat": "1s",
    "lease": "20s",
    "delta": "1s",
    "unknown_after": "3s",
    "offer_timeout": "1s",
    "savings_delay": "5s",
}
REGION = {
    "agent_lease": "10s",
    "long_lease": "16s",
    "heartbeat": "1s",
    "kill": "2s",
    "delta": "1s",
    "notice": "2s",
    "unknown_after": "3s",
    "summary_interval": "1s",
    "hello_timeout": "10s",
}
AGENT = {"kill": "2s", "delta": "1s", "resend": "5s", "grace": "10s"}
ETCD_TTL_S = 10
BEACON = {"interval": "250ms", "timeout": "2500ms"}
"""Frequent probes detect a change within seconds and keep one slow response on a busy machine out
of the p95. The timeout covers the longest round trip that a plan allows.
"""


def scale_durations(durations: Mapping[str, str], scale: int) -> dict[str, str]:
    """Multiply each duration, such as `20s`, by `scale`."""
    return {key: format_millis(scale * parse_millis(text)) for key, text in durations.items()}
