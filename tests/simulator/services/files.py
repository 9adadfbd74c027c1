"""The file store of a simulated region. It has no bytes, only the names of the items in it.

As in `regional.storage.task_data`, an item stays for as long as a reference of its task lists it.
"""

import random
from collections.abc import Iterable

from intertie.model.stored_items import ItemKind
from intertie.model.task import Snapshot
from regional.domain.rows import UNFENCED
from regional.domain.runs.run import RegionRank
from tests.simulator.engine.disk import Rows
from tests.simulator.engine.history import FilesChanged, ItemLost, ItemName
from tests.simulator.engine.recorder import Recorder


def snapshot_item(snapshot: Snapshot) -> ItemName:
    """Return the name of a snapshot. A store does not know whether a task resumes from it."""
    return ItemName(ItemKind.CHECKPOINT, 0, snapshot.manifests)


def results_item(run: int) -> ItemName:
    """Return the name of a run's report, logs and outputs."""
    return ItemName(ItemKind.RESULTS, run, ())


def payload_item(sha256: str) -> ItemName:
    """Return the name of a payload."""
    return ItemName(ItemKind.PAYLOAD, 0, (sha256,))


class SimulatedFiles:
    """The references of one region, by full task name. They survive a crash."""

    def __init__(self, region: str, recorder: Recorder) -> None:
        self._region = region
        self._recorder = recorder
        self._references: dict[str, dict[str, frozenset[ItemName]]] = {}
        self._intact: dict[str, frozenset[ItemName]] = {}
        self._spare: set[tuple[str, str]] = set()
        self.damaged: set[tuple[str, ItemName]] = set()

    def items_of(self, task: str) -> frozenset[ItemName]:
        """Return all that the region has of a task, except what is damaged."""
        return self._intact.get(task, frozenset())

    def get(self, task: str, name: str) -> frozenset[ItemName]:
        """Return the intact items of a reference, which are none if it does not exist."""
        return self.items_of(task).intersection(self._references.get(task, {}).get(name, ()))

    def put(self, task: str, name: str, items: Iterable[ItemName]) -> None:
        """Replace a reference, which is then not spare. Without items, this deletes it."""
        self._references.setdefault(task, {})[name] = frozenset(items)
        self._spare.discard((task, name))
        self._record(task)

    def make_spare(self, task: str, name: str) -> None:
        """Allow `drop_spare` to delete a reference."""
        self._spare.add((task, name))

    def on_commit(self, rows: Rows) -> None:
        """Keep what the committed ranks have uploaded or imported."""
        for kind, _, rank in rows:
            # An unfenced row is an old copy of its rank, and the real store does not read it.
            if isinstance(rank, RegionRank) and not rank.native and kind != UNFENCED:
                self.put(rank.task, rank.key, _items_of_rank(rank))

    def on_restore(self) -> None:
        """Keep all items, as a region does with the files that its restored database lacks."""
        for task in self._references:
            self.put(task, "unknown", self.items_of(task))

    def _record(self, task: str) -> None:
        listed = (item for items in self._references[task].values() for item in items)
        intact = frozenset(item for item in listed if (task, item) not in self.damaged)
        if intact != self.items_of(task):
            self._intact[task] = intact
            self._recorder.add(FilesChanged(self._recorder.now_ms, self._region, task, intact))

    # --- Faults ----------------------------------------------------------------------------------

    def drop_spare(self) -> list[ItemLost]:
        """Delete what the federation has released for the case that space is needed."""
        losses = []
        for task, name in sorted(self._spare):
            losses += [self._loss(task, item, False) for item in sorted(self.get(task, name))]
            self.put(task, name, ())
        return losses

    def damage(self, rng: random.Random, share: float) -> list[ItemLost]:
        """Damage a share of the snapshots, disks and results. Only a new copy repairs them."""
        losses = []
        for task in self._references:
            for item in sorted(self.items_of(task)):
                if item.kind is not ItemKind.PAYLOAD and rng.random() < share:
                    self.damaged.add((task, item))
                    losses.append(self._loss(task, item, True))
            self._record(task)
        return losses

    def _loss(self, task: str, item: ItemName, is_damaged: bool) -> ItemLost:
        loss = ItemLost(self._recorder.now_ms, self._region, task, item, is_damaged)
        self._recorder.add(loss)
        return loss


def _items_of_rank(rank: RegionRank) -> list[ItemName]:
    epoch = rank.token.epoch
    items = [results_item(epoch.n)]
    if rank.spec.checkpoint is not None and rank.spec.checkpoint.uri:
        return items
    if rank.last_disk is not None:
        items.append(snapshot_item(rank.last_disk.snapshots[0]))
    if rank.checkpoint is not None and rank.checkpoint.token.epoch == epoch:
        items += map(snapshot_item, rank.checkpoint.snapshots)
    elif rank.checkpoint is not None and rank.imported:
        items.append(snapshot_item(rank.checkpoint.snapshots[0]))
    return items
