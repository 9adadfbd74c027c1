"""A learned score for a region's queue order, and its file (docs/operate/learned-policies.md)."""

import math
import operator
from typing import Annotated, Literal

import msgspec
from msgspec.structs import astuple

from intertie.base.values import Value
from intertie.errors import invalid
from intertie.model.units import HOUR_MS
from intertie.rules.scheduling.snapshot import TwinSnapshot

MAX_WEIGHT = 100.0
MAX_POLICY_BYTES = 256 << 10
_MAX_SCORE = 30.0
_Weight = Annotated[float, msgspec.Meta(ge=-MAX_WEIGHT, le=MAX_WEIGHT)]


class QueueScore(Value, frozen=True):
    """The weights of a linear score. A task with a higher score starts later."""

    bias: _Weight = 0.0
    size: _Weight = 0.0
    run_time: _Weight = 0.0
    wait: _Weight = 0.0
    deadline: _Weight = 0.0
    slack: _Weight = 0.0
    share: _Weight = 0.0

    def of(
        self, devices: float, run_ms: int, waited_ms: int, slack_ms: int | None, share: float
    ) -> float:
        """Return the score of a task. The inputs are scaled so that each varies by about 1.

        Args:
            devices: Its size, as a `service_rate`.
            run_ms: Its predicted run time.
            waited_ms: How long it has waited.
            slack_ms: How much longer it can wait, or None if it has no deadline.
            share: The part of its priority class's allocation that its project holds, per weight.
        """
        # The offsets centre the inputs, so that a change of their weights does not also act as a
        # bias. They are 0 for one device, a run of e - 1 = 1.7 hours, and a share of a quarter.
        inputs = (
            1.0,
            math.log1p(devices) - math.log(2),
            _log_hours(run_ms) - 1,
            _log_hours(waited_ms),
            slack_ms is not None,
            _log_hours(slack_ms or 0),
            4 * share - 1,
        )
        return float(sum(map(operator.mul, astuple(self), inputs)))


def _log_hours(time_ms: int) -> float:
    return math.log1p(max(0, time_ms) / HOUR_MS)


def scored_delay_ms(delay_ms: int, score: float) -> int:
    """Apply a score to the delay that the configured order gives a task. 0 changes nothing.

    Each point multiplies a long delay by e. Unlike a logarithm, asinh also covers a delay of 0,
    and the negative delay of a task with a deadline.
    """
    score = min(_MAX_SCORE, max(-_MAX_SCORE, score))
    return round(HOUR_MS * math.sinh(math.asinh(delay_ms / HOUR_MS) + score))


class LearnedPolicy(Value, frozen=True, kw_only=True):
    """A policy file. The training data has the UTC period `trained_ms` and this SHA-256."""

    version: Literal[2]
    trained_ms: tuple[int, int]
    fingerprint: str
    score: QueueScore

    def was_trained_on(self, snapshot: TwinSnapshot) -> bool:
        """Return whether the period of a snapshot overlaps that of the training data."""
        start_ms, end_ms = period_of(snapshot)
        first_ms, last_ms = self.trained_ms
        return start_ms < last_ms and first_ms < end_ms


class _Header(Value, frozen=True):
    score: dict[str, float] | None = None


def period_of(snapshot: TwinSnapshot) -> tuple[int, int]:
    """Return the UTC times between which the tasks of a snapshot really arrived."""
    end_ms = snapshot.captured_ms or snapshot.start_ms + snapshot.duration_ms
    return end_ms - snapshot.duration_ms, end_ms


def parse_policy(data: bytes, source: str) -> LearnedPolicy:
    """Decode and validate a policy file. Raises INVALID_FIELD, naming `source` and the problem."""
    try:
        if len(data) > MAX_POLICY_BYTES:
            raise ValueError(f"it is larger than {MAX_POLICY_BYTES >> 10} KiB")
        header: _Header = msgspec.json.decode(data, type=_Header)
        if unknown := set(header.score or ()).difference(QueueScore.__struct_fields__):
            raise ValueError(f"the score has no input {min(unknown)[:80]!r}")
        policy: LearnedPolicy = msgspec.json.decode(data, type=LearnedPolicy)
    except (ValueError, RecursionError, msgspec.DecodeError) as exc:
        remedy = "Make a new file with `intertie admin twin train`."
        raise invalid(source, f"is not a valid policy: {exc}", remedy=remedy) from None
    return policy
