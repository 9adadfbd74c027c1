"""What the processes of tasks do: how long they run, how they end, what they save.

One draw per (task, token), so that the same run is the same wherever and whenever it begins.
"""

import random
from dataclasses import dataclass

from intertie.model.token import Token


@dataclass(frozen=True, slots=True, kw_only=True)
class Behaviour:
    """Durations in ms. `term_ms`: how long it takes to save its work when it is told to stop.

    `step_ms`: how often it completes a step that it could resume from; 0 = it saves nothing.
    `evidence`: what the supervisor would see of a failure.
    """

    lasts_ms: int
    exit_code: int = 0
    signal: int = 0
    term_ms: int = 0
    step_ms: int = 0
    evidence: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Habits:
    """How tasks of a world behave in general: shares, and the range of how long they last."""

    shortest_ms: int = 500
    longest_ms: int = 20_000
    fails: float = 0.0
    fills_disk: float = 0.0
    stubborn: float = 0.0


def behaviour(seed: int, habits: Habits, task: str, token: Token) -> Behaviour:
    """How one run behaves."""
    rng = random.Random(f"{seed}/{task}/{token}")
    lasts_ms = rng.randint(habits.shortest_ms, habits.longest_ms)
    term_ms = 60_000 if rng.random() < habits.stubborn else rng.randint(0, 1_500)
    draw = rng.random()
    if draw < habits.fails:
        return Behaviour(lasts_ms=lasts_ms, exit_code=rng.choice((1, 2, 137)), term_ms=term_ms)
    if draw < habits.fails + habits.fills_disk:
        return Behaviour(lasts_ms=lasts_ms, exit_code=1, term_ms=term_ms, evidence="disk")
    return Behaviour(lasts_ms=lasts_ms, term_ms=term_ms, step_ms=rng.choice((0, 700, 2_500)))
