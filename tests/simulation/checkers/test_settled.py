"""The liveness checker requires circuit breakers to close after the faults have healed."""

from intertie.twin.checkers.liveness import Settled
from intertie.twin.engine.history import Guarded, Healed


def _found(*, frozen_ms: int) -> list[str]:
    checker = Settled("federation")
    checker.watches[Healed](Healed(1_000, frozenset({"oslo"}), frozenset()))
    checker.watches[Guarded](Guarded(frozen_ms, "oslo", is_frozen=True))
    checker.finish(20_000)
    return [violation.invariant for violation in checker.violations]


def test_breaker_that_stays_open_is_a_violation() -> None:
    assert _found(frozen_ms=2_000) == ["L5"]


def test_recently_opened_breaker_is_tolerated() -> None:
    assert _found(frozen_ms=19_000) == []
