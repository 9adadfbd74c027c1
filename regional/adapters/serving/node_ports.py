"""Find the nodes whose service port the gateway cannot reach, from HAProxy's health checks.

The replicas on such a node never become ready, which would otherwise look like their own fault.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from intertie.base.interfaces import NS_PER_S
from intertie.model.condition import Condition

CONFIRM_NS = 10 * NS_PER_S
"""A node refuses connections for a moment while its proxy starts."""
_PROBLEMS = {
    "L4TOUT": "no answer",
    "L4CON": "connection refused or no route",
    "L6TOUT": "the port is open, but the TLS handshake timed out",
    "L6RSP": "the TLS handshake failed",
}
"""By HAProxy's `check_status`. The results that start with L7 come from the node."""


class _Failure(NamedTuple):
    address: str
    problem: str
    first_ns: int
    last_ns: int


class NodePorts:
    """Keeps each node's failure until a check reaches the node, also after its replicas end."""

    def __init__(self) -> None:
        self._failures: dict[str, _Failure] = {}

    def observe(self, node: str, address: str, check_status: str, now_ns: int) -> None:
        """Record the result of the last health check of a replica on a node."""
        if check_status.startswith("L7"):
            self._failures.pop(node, None)
        elif problem := _PROBLEMS.get(check_status):
            before = self._failures.get(node)
            is_recent = before is not None and now_ns - before.last_ns < CONFIRM_NS
            first_ns = before.first_ns if before and is_recent else now_ns
            self._failures[node] = _Failure(address, problem, first_ns, now_ns)

    def conditions(self, nodes: Iterable[str]) -> Iterator[Condition]:
        """Yield a failed condition for each of the nodes that could not be reached."""
        for node in nodes:
            failure = self._failures.get(node)
            if failure and failure.last_ns - failure.first_ns >= CONFIRM_NS:
                yield Condition(
                    subject=f"nodes/{node}",
                    name="service port",
                    need="reachable from the region",
                    have=f"{failure.address}: {failure.problem}",
                    passed=False,
                    runbook="A gateway or beacon cannot be reached",
                )
