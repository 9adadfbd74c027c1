"""Behaviour of simulated task processes: duration, exit status and checkpoints.

The behaviour depends only on the seed, the task and the token, not on where or when a run starts.
"""

import random
from dataclasses import dataclass

from intertie.model.token import Token


@dataclass(frozen=True, slots=True, kw_only=True)
class Behaviour:
    """Behaviour of one process.

    Attributes:
        duration_ms: Time until the process exits by itself.
        term_ms: Time that it needs to exit after SIGTERM.
        step_ms: Interval between checkpoints, or 0 if it writes none.
        evidence: Failure evidence that the supervisor would observe, such as "disk".
    """

    duration_ms: int
    exit_code: int = 0
    signal: int = 0
    term_ms: int = 0
    step_ms: int = 0
    evidence: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """Distribution of process behaviour: a range of durations, and failure probabilities."""

    min_duration_ms: int = 500
    max_duration_ms: int = 20_000
    failure_rate: float = 0.0
    disk_full_rate: float = 0.0
    ignores_sigterm_rate: float = 0.0


def sample_behaviour(seed: int, workload: Workload, task: str, token: Token) -> Behaviour:
    """Sample the behaviour of one run."""
    rng = random.Random(f"{seed}/{task}/{token}")
    duration_ms = rng.randint(workload.min_duration_ms, workload.max_duration_ms)
    term_ms = 60_000 if rng.random() < workload.ignores_sigterm_rate else rng.randint(0, 1_500)
    sample = rng.random()
    if sample < workload.failure_rate:
        return Behaviour(
            duration_ms=duration_ms, exit_code=rng.choice((1, 2, 137)), term_ms=term_ms
        )
    if sample < workload.failure_rate + workload.disk_full_rate:
        return Behaviour(duration_ms=duration_ms, exit_code=1, term_ms=term_ms, evidence="disk")
    return Behaviour(duration_ms=duration_ms, term_ms=term_ms, step_ms=rng.choice((0, 700, 2_500)))
