"""Decide what becomes of a snapshot with a cut save (docs/reference/checkpoints.md).

A stream of result files looks just like a long save. So a torn snapshot is skipped only for a
recent whole one that has a save, and otherwise the program gets to try it.
"""

from edge_agent.domain.snapshot import SnapshotPolicy
from intertie.base.values import Value
from intertie.model.snapshot_choice import max_going_back_ms
from intertie.model.task import CheckpointRef


class SaveVerdict(Value, frozen=True, kw_only=True):
    """What a scan shows. `CheckpointOffer` has the other attributes.

    Attributes:
        is_skipped: Whether the task should resume from the snapshot before.
        is_good: Whether it has a save and is within none, so that a later one may be skipped.
        changed_ms: The program's last change (UTC) if the snapshot is torn, and otherwise 0.
    """

    is_skipped: bool = False
    is_good: bool = False
    has_cut_save: bool = False
    is_on_trial: bool = False
    going_back_ms: int = 0
    changed_ms: float = 0.0


class TornSnapshots:
    """Follows the snapshots of one rank, which has `restored` a checkpoint or None."""

    def __init__(
        self, policy: SnapshotPolicy, interval_ms: int, restored: CheckpointRef | None
    ) -> None:
        self._policy = policy
        self._max_ms = max_going_back_ms(interval_ms)
        self._last = SaveVerdict()
        self._cut_ms = 0.0
        """When a snapshot was last taken within a save (UTC)."""
        if restored is not None:
            self._last = SaveVerdict(
                is_good=not restored.is_torn,
                is_on_trial=restored.is_torn and not restored.is_inherited,
                going_back_ms=restored.going_back_ms,
            )

    @property
    def recent_ms(self) -> int:
        """For how long a whole snapshot stays recent after the next save has begun."""
        return self._max_ms + self._policy.write_ms

    def verdict(self) -> SaveVerdict:
        """Evaluate the last scan."""
        policy = self._policy
        last = self._last
        # After a torn snapshot, the time until the next change is also work that could be lost.
        new_ms = int(policy.changed_ms - last.changed_ms) if last.changed_ms else policy.unstored_ms
        going_back_ms = last.going_back_ms + new_ms
        is_on_trial = last.is_on_trial and not policy.completed_ms
        has_saved_since = policy.completed_ms >= self._cut_ms
        if policy.unfinished or (policy.cut and not has_saved_since):
            return SaveVerdict(
                is_skipped=last.is_good and going_back_ms <= self.recent_ms,
                has_cut_save=True,
                is_on_trial=is_on_trial,
                going_back_ms=going_back_ms,
                changed_ms=policy.changed_ms,
            )
        if policy.completed_ms:
            return SaveVerdict(is_good=True)
        if is_on_trial:
            return SaveVerdict(
                is_on_trial=True, going_back_ms=going_back_ms, changed_ms=policy.changed_ms
            )
        return SaveVerdict(is_good=last.is_good, going_back_ms=last.going_back_ms)

    def on_stored(self, verdict: SaveVerdict, at_ms: float) -> None:
        """Note that the snapshot of the scan at `at_ms` (UTC) was uploaded."""
        self._last = verdict
        if verdict.has_cut_save:
            self._cut_ms = at_ms
        self._policy.on_stored(at_ms)
