"""What failed where, why a task is held, and who vouched that a run is dead.

Plain values that travel between region, federation and clients; the rules over them are in
`intertie.failure`.
"""

from intertie.model.states import FailureClass, Outcome
from intertie.values import Value


class Failure(Value, frozen=True, kw_only=True):
    """One placement that failed or was lost.

    `signature` tells alike failures from others (`intertie.failure.signature`): empty if the
    placement left nothing to tell by. `region` and `run` are filled in by the federation.
    """

    node: str
    outcome: Outcome
    failure_class: FailureClass | None = None
    signature: str = ""
    message: str = ""
    region: str = ""
    run: int = 0


class Held(Value, frozen=True, kw_only=True):
    """Why a task waits for a person, what failed where, and the change that would help."""

    reason: str
    remedy: str
    since_ms: int
    failures: tuple[Failure, ...] = ()


class Attestation(Value, frozen=True, kw_only=True):
    """Somebody vouched that no process of a run lives: who, when, and how they know."""

    by: str
    at_ms: int
    reason: str
