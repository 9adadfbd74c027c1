"""Failure details that regions, the federation and clients exchange.

The rules that interpret them are in `intertie.failure`.
"""

from intertie.model.states import FailureClass, Outcome
from intertie.values import Value


class Failure(Value, frozen=True, kw_only=True):
    """A placement that failed or was lost.

    `signature` is equal for failures with the same cause (`intertie.failure.signature`), and empty
    if there was no evidence. The federation sets `region` and `run`.
    """

    node: str
    outcome: Outcome
    failure_class: FailureClass | None = None
    signature: str = ""
    message: str = ""
    region: str = ""
    run: int = 0


class Held(Value, frozen=True, kw_only=True):
    """Explains why a task is HELD and how to fix it."""

    reason: str
    remedy: str
    since_ms: int
    failures: tuple[Failure, ...] = ()


class Attestation(Value, frozen=True, kw_only=True):
    """An operator's statement that all processes of a run are dead, and how that was verified."""

    by: str
    at_ms: int
    reason: str
