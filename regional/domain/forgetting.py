"""Ended runs are forgotten after their time. Must never touch one that matters to anyone still."""

from typing import TYPE_CHECKING

from intertie.runtime.effects import Erase, Reply
from intertie.values import Value

if TYPE_CHECKING:
    from regional.domain.core import RegionCore


class PurgeRuns(Value, frozen=True, kw_only=True):
    """Closed runs are due, by the keys of their rows. Answered with how many there were."""

    correlation_id: int
    runs: tuple[str, ...]


def forget_runs(core: "RegionCore", event: PurgeRuns, shard: int, kinds: tuple[str, ...]) -> None:
    """Erase their rows of these kinds."""
    for key in event.runs:
        assert key not in core.runs, "a run that matters is not forgotten"
        for kind in kinds:
            core.emit(Erase(shard, kind, key))
    core.emit(Reply(event.correlation_id, len(event.runs)))
