"""L8: after healing, each item has its copies or a stated reason, and so has a waiting departure.

A region can take a copy if it is healthy and active, and the task's residency allows it. A reason
counts only while it is true: an outage that has ended excuses nothing. A copy that was dropped for
space need not be made again yet. Each copy that the API shows in a healthy region must exist.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from intertie.model.states import RegionState
from intertie.model.stored_items import ItemKind, LocationState, StoredItem
from intertie.model.task import TaskEvent
from intertie.rules.residency.paths import check_path_bounds
from regional.domain.rows import PREPARATION
from regional.domain.runs.run import RegionRank
from tests.simulator.checkers.data.items import DataChecker, ListedItem, replaceable_checkpoint
from tests.simulator.checkers.data.places import may_have
from tests.simulator.engine.history import ClusterHealed, Committed, FaultEvent


class CopyChecker(DataChecker):
    """Counts the healthy regions that have each item of the last listing."""

    invariants = ("L8",)

    def __init__(self, federation: str) -> None:
        super().__init__(federation)
        self._healthy = frozenset[str]()
        self._borrowed = frozenset[str]()
        self._full: set[str] = set()
        self._has_clock_step = False
        self._forgotten: set[tuple[str, str]] = set()
        """Tasks, each with a region whose backup was older than the task's snapshot."""
        self._prepared: set[tuple[str, str]] = set()
        """Tasks, each with a region that has fetched a snapshot to prepare a move."""

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {**super().handlers, ClusterHealed: self._on_healed, FaultEvent: self._on_fault}

    def _on_healed(self, entry: ClusterHealed) -> None:
        self._healthy = entry.regions
        self._borrowed = entry.borrowed

    def _on_fault(self, entry: FaultEvent) -> None:
        if entry.kind == "full_store":
            (self._full.discard if entry.is_over else self._full.add)(entry.target)
        elif entry.kind == "utc_step" and entry.target.startswith(self._federation):
            self._has_clock_step = True

    def _on_commit(self, entry: Committed) -> None:
        super()._on_commit(entry)
        for kind, _, row in entry.rows:
            if kind == PREPARATION and isinstance(row, RegionRank):
                self._prepared.add((row.task, entry.store))
        for event in entry.events:
            match event:
                case TaskEvent(reason="COPY_FAILED"):
                    self.occurrences["copy failed"] += 1
                case TaskEvent(reason="DATA_DAMAGED") if "may lack snapshot" in event.message:
                    self._forgotten.add((event.task, event.message.split()[0]))
                case TaskEvent(reason="DATA_REPAIRED"):
                    self.occurrences["damage repaired"] += 1
                case TaskEvent(reason="CHECKPOINT_COPY_USED"):
                    self.occurrences["copy replaced a checkpoint"] += 1

    def finish(self, at_ms: int) -> None:
        """Report what is still missing."""
        for problem in self.problems():
            self.fail("L8", at_ms, problem)
        for item in self._listed_items():
            if item.copies > 1 and len(self._stored_in(item)) > 1:
                self.occurrences[f"copy of {item.label}"] += 1
        for task in self._listing.tasks:
            if task.spec and task.spec.data and task.runs:
                self.occurrences["outputs read by a task"] += 1
            if task.checkpoint_origin and task.checkpoint_origin.in_s3:
                self.occurrences["checkpoint in a bucket"] += 1
        for loss in self._losses:
            self.occurrences["damage" if loss.is_damaged else "copy dropped for space"] += 1
        if self._listing.handovers:
            self.occurrences["departure blocked"] += 1

    def problems(self) -> Iterator[str]:
        """Yield what the federation has yet to repair, as of the last listing."""
        items = self._listed_items()
        for item in items:
            if problem := self._problem_of(item):
                yield problem
        # A copy of a live run's checkpoint is the only one while the run's region is unreachable.
        kept = [*items, *filter(None, map(replaceable_checkpoint, self._listing.tasks))]
        for region, reason in self._listing.handovers.items():
            own = (item for item in kept if region in self._stored_in(item) | _outdated(item))
            can_finish = all(self._destinations(item) - self._full for item in own)
            can_finish &= not any(region in self._damaged_in(item) for item in items)
            if region in self._healthy and (can_finish or not reason):
                yield f"{region} has not left, and the reason is {reason!r}"

    def _problem_of(self, item: ListedItem) -> str:
        members = self._healthy - self._in_state(RegionState.LEFT)
        stored_in, shown = self._stored_in(item), item.shown
        if shown is None:
            return f"{item} is in {sorted(stored_in)}, but is not listed" if stored_in else ""
        counted = set(shown.intact_regions)
        ref = item.task.checkpoint
        if item.kind is ItemKind.CHECKPOINT and ref is not None and shown.sha256 != ref.manifest:
            # The newest snapshot is unreachable, so readers get an older one. `items` still
            # describes the newest, and `copies` says where the older one is.
            counted = {copy.region for copy in item.task.copies if copy.has(ref)}
        if false := (counted & members) - stored_in:
            return f"{item} is listed in {sorted(false)}, but is in {sorted(stored_in)}"
        if not item.task.is_final:  # The copies of the others count through a day's outage.
            counted &= self._listing.connected
        if len(counted) >= item.copies:
            return ""
        sources = (counted if self._losses_of(item) else stored_in) & members
        sources -= _importers(item) - counted
        # A restored region keeps the files that it has forgotten, but does not serve them.
        sources -= {location.region for location in shown.locations if location.is_damaged}
        if item.kind is ItemKind.CHECKPOINT:  # It is no longer listed once a copy has replaced it.
            name = str(item.task.name)
            sources -= {region for task, region in self._forgotten if task == name} - counted
            listed = {location.region for location in shown.locations}
            sources -= {region for task, region in self._prepared if task == name} - listed
        destinations = self._destinations(item) - counted - self._full
        if item.copies > 1 and sources and destinations and not self._may_postpone(item, shown):
            return f"{item} is only in {sorted(counted)}, but {sorted(destinations)} can take it"
        if len(shown.intact_regions) < item.copies and not shown.problem:
            return f"{item} is only in {sorted(counted)}, and no reason is given"
        return ""

    def _may_postpone(self, item: ListedItem, shown: StoredItem) -> bool:
        """The time of the next attempt is in UTC, so a clock that is set back delays it too."""
        losses = self._losses_of(item)
        if item.kind is ItemKind.CHECKPOINT:  # The dropped copy may have had an older snapshot.
            of_task = (loss for loss in self._losses if loss.task == str(item.task.name))
            losses = [loss for loss in of_task if loss.item.kind is ItemKind.CHECKPOINT]
        was_dropped = any(not loss.is_damaged for loss in losses)
        return bool(shown.retry_ms) and (was_dropped or self._has_clock_step)

    def _destinations(self, item: ListedItem) -> set[str]:
        assert item.task.spec is not None, "a listed task has its spec"
        bounds = item.task.spec.residency.within, item.task.spec.residency.not_within
        stays_in_federation = item.task.spec.payload or item.task.spec.workspace
        eligible = self._healthy - self._borrowed if stays_in_federation else self._healthy
        return {
            region
            for region in self._in_state(RegionState.ACTIVE) & eligible
            if check_path_bounds(self._regions[region].jurisdiction, *bounds).allowed
            and may_have(item.task.spec, region)
        }


def _importers(item: ListedItem) -> set[str]:
    """Return the regions that may have fetched a checkpoint for a run, without being its writer.

    That is not a copy: the region does not report it as complete, and does not promise to keep it.
    """
    ref, runs = item.task.checkpoint, item.task.runs
    if item.kind is not ItemKind.CHECKPOINT or ref is None:
        return set()
    writers = {run.region for run in runs if run.token.epoch == ref.token.epoch}
    return {run.region for run in runs if run.token.epoch > ref.token.epoch} - writers


def _outdated(item: ListedItem) -> set[str]:
    """Return the regions that have an older snapshot of a checkpoint.

    It may become the only one, so such a region stays until one that is not leaving has a snapshot.
    """
    locations = item.shown.locations if item.shown is not None else ()
    return {each.region for each in locations if each.state is LocationState.OUTDATED}
