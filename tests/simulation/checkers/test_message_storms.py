"""The message storm checker detects endless message loops."""

from intertie.model.token import Epoch, Token
from serverlib.model.agent_session import AckRun
from tests.simulator.checkers.base import CheckerSet
from tests.simulator.checkers.message_storms import MAX_PER_SECOND, MessageStormChecker
from tests.simulator.engine.history import MessageSent


def _violations(every_ms: int) -> list[str]:
    checkers = CheckerSet([MessageStormChecker()])
    for n in range(MAX_PER_SECOND):
        message = AckRun(task="t", token=Token(Epoch(1, 1), 1))
        checkers.observe(MessageSent(n * every_ms, "oslo", "oslo-1", message))
    return [violation.invariant for violation in checkers.sorted_violations]


def test_rapidly_repeated_message_is_a_violation() -> None:
    assert _violations(every_ms=1) == ["L4"]
    assert _violations(every_ms=100) == []
