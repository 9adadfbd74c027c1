"""The message storm checker detects endless message loops."""

from intertie.model.agent_session import AckRun
from intertie.model.token import Epoch, Token
from intertie.twin.checkers.base import Judge
from intertie.twin.checkers.message_storms import MOST, Storms
from intertie.twin.engine.history import Sent


def _found(every_ms: int) -> list[str]:
    judge = Judge([Storms()])
    for n in range(MOST):
        message = AckRun(task="t", token=Token(Epoch(1, 1), 1))
        judge.see(Sent(n * every_ms, "oslo", "oslo-1", message))
    return [violation.invariant for violation in judge.found]


def test_rapidly_repeated_message_is_a_violation() -> None:
    assert _found(every_ms=1) == ["L4"]
    assert _found(every_ms=100) == []
