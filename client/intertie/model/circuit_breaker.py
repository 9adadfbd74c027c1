"""Status of the circuit breaker that pauses rescheduling (see `serverlib.rules.failure`)."""

from intertie.base.values import Value


class CircuitBreakerStatus(Value, frozen=True, kw_only=True):
    """Whether rescheduling is paused (`is_open`), why, and since when. Times are UTC.

    `unreachable` lists the unreachable regions or nodes, and `held` counts the runs that wait to be
    rescheduled. At `next_ms`, rescheduling resumes at 1% of the runs per second. It is 0 if that
    has already begun or the breaker has not tripped.
    """

    is_open: bool = False
    reason: str = ""
    since_ms: int = 0
    unreachable: tuple[str, ...] = ()
    held: int = 0
    next_ms: int = 0


class CircuitBreakerChanged(Value, frozen=True, kw_only=True):
    """External effect: the circuit breaker has paused or resumed rescheduling."""

    is_open: bool
    reason: str
