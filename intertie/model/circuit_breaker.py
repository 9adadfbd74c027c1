"""The guard against mass expiry as people see it (rules: `intertie.failure.guard`)."""

from intertie.values import Value


class CircuitBreakerStatus(Value, frozen=True, kw_only=True):
    """Whether reassignments are frozen, why, and since when (UTC ms).

    `unreachable`: who is unreachable; `held`: runs that are due and wait; `next_ms`: when they
    begin to move by one hundredth a second, 0 = they do already, or nothing is frozen.
    """

    frozen: bool = False
    reason: str = ""
    since_ms: int = 0
    unreachable: tuple[str, ...] = ()
    held: int = 0
    next_ms: int = 0


class CircuitBreakerChanged(Value, frozen=True, kw_only=True):
    """Outward: the guard froze reassignments (an alarm), or let them go on."""

    frozen: bool
    reason: str
