"""The terms of a routing score, as the command line and the console show them."""

from intertie.model.decision import Score
from intertie.model.queueing import UNKNOWN_WAIT_MS
from intertie.model.units import format_estimate

SCORE_TERMS = ("WAIT", "TRANSFER", "RUN", "LOST", "DESTROYED", "SCORE")


def format_score(score: Score | None) -> list[str]:
    """Format the terms of a score and their sum. `~` marks an assumed duration."""
    if score is None:
        return ["-"] * len(SCORE_TERMS)
    about = "~" if score.is_run_assumed else ""
    is_known = score.wait_ms < UNKNOWN_WAIT_MS
    sign = "-" if score.total_ms < 0 else about
    return [
        _format_term(score.wait_ms) if is_known else "unknown",
        _format_term(score.transfer_ms),
        about + format_estimate(score.run_ms),
        _format_term(score.lost_ms),
        _format_term(score.destroyed_ms),
        sign + format_estimate(abs(score.total_ms)) if is_known else "-",
    ]


def _format_term(ms: int) -> str:
    return format_estimate(ms) if ms >= 500 else "0"
