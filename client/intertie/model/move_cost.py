"""What it costs a task to continue in another run (docs/tasks/moves.md).

proto/intertie/api/federation/v1/move_cost.proto documents the fields. They are only numbers, so the
federation may also have those of a restricted task.
"""

from intertie.base.values import Value
from intertie.model.states import Outcome
from intertie.model.units import MIB, format_millis, format_size

INTERRUPTED = frozenset({Outcome.EVICTED, Outcome.PREEMPTED, Outcome.RECLAIMED, Outcome.LOST})
_MIN_OLD_SAVES_BYTES = 16 * MIB


class RunInterruption(Value, frozen=True, kw_only=True):
    """How the work of an interrupted run ended. `at_ms` is UTC."""

    at_ms: int = 0
    unsaved_ms: int = 0
    old_saves_bytes: int = 0


class MoveCost(Value, frozen=True, kw_only=True):
    """What it cost to continue an interrupted task in a new run."""

    from_run: int
    pause_ms: int = 0
    repeated_ms: int = 0
    snapshot_bytes: int = 0
    old_saves_bytes: int = 0
    is_on_same_nodes: bool = False


def format_move_cost(cost: MoveCost) -> str:
    """Return a text such as `after run 1: paused 14s, 2s of work unsaved, moved 1GiB`.

    Only the program knows whether it uses its saves, so the text does not say what is repeated.
    """
    text = f"after run {cost.from_run}: paused {_rounded(cost.pause_ms)}, "
    text += f"{_rounded(cost.repeated_ms)} of work unsaved, "
    if not cost.snapshot_bytes:
        return text + "restored no data"
    size = format_size(cost.snapshot_bytes)
    if cost.is_on_same_nodes:
        return text + f"restored {size} on the same node"
    text += f"moved {size}"
    if cost.old_saves_bytes >= max(_MIN_OLD_SAVES_BYTES, cost.snapshot_bytes // 3):
        old = format_size(cost.old_saves_bytes)
        text += f"; {old} of that were old saves, so keep fewer saves to move faster"
    return text


def _rounded(duration_ms: int) -> str:
    return format_millis(round(duration_ms, -3))
