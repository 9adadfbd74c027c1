"""Fencing token invariants.

I4: no component accepts a token older than one that it has seen.

I5: task epochs increase, and each (task, epoch) is assigned to one region only.
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.task import CheckpointRef, Task, TaskEvent
from intertie.model.token import Epoch, Token
from regional.domain.runs.run import RegionRank
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, ProcessEvent, StoreRestored

_GOING_BACK = ("CHECKPOINT_ABANDONED", "CHECKPOINT_COPY_USED")


class TokenChecker(Checker):
    """Checks that epochs, tokens and checkpoints never go back."""

    invariants = ("I4", "I5")
    row_types = frozenset({Task, RegionRank})

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._epochs: dict[str, Epoch] = {}
        self._regions: dict[tuple[str, Epoch], str] = {}
        self._checkpoints: dict[tuple[str, str], CheckpointRef] = {}
        self._placed: dict[tuple[str, str], Token] = {}
        self._started: dict[tuple[str, str], Token] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            ProcessEvent: self._on_process,
            StoreRestored: self._on_restore,
        }

    def _on_restore(self, entry: StoreRestored) -> None:
        """Reset to the backup, but keep the region of each epoch: an epoch must not be reused."""
        for name in list(filter(entry.lacks, self._epochs)):
            del self._epochs[name]
            self._checkpoints.pop((entry.host, name), None)
        for task in entry.tasks:
            self._epochs[str(task.name)] = task.epoch
            self._checkpoints.pop((entry.host, str(task.name)), None)
        for _, key, _ in entry.rows:
            self._placed.pop((entry.host, key), None)
            self._checkpoints.pop((entry.host, key), None)

    def _on_commit(self, entry: Committed) -> None:
        for event in entry.events:  # I16 checks that the task allows a restart.
            if isinstance(event, TaskEvent) and event.reason in _GOING_BACK:
                self._checkpoints.pop((self._federation, event.task), None)
        for kind, key, value in entry.rows:
            if isinstance(value, Task) and kind in ("task", "done"):
                self._check_task(entry.at_ms, value)
            elif isinstance(value, RegionRank) and kind == "run":
                self._check_run(entry.at_ms, entry.store, key, value)

    def _check_task(self, at_ms: int, task: Task) -> None:
        name = str(task.name)
        before = self._epochs.get(name)
        if before is not None and task.epoch < before:
            self.fail("I5", at_ms, f"{name}: epoch {task.epoch} after {before}")
        self._epochs[name] = task.epoch
        if task.run is not None and task.region:
            self._check_single_region(at_ms, name, task.run.token.epoch, task.region)
        self._check_checkpoint(at_ms, self._federation, name, task.checkpoint)

    def _check_run(self, at_ms: int, region: str, key: str, run: RegionRank) -> None:
        before = self._placed.get((region, key))
        if before is not None and run.token < before:
            self.fail("I4", at_ms, f"{region}: {key} has token {run.token} after {before}")
        self._placed[region, key] = run.token
        if not run.native:
            self._check_single_region(at_ms, run.task, run.token.epoch, region)
        self._check_checkpoint(at_ms, region, run.key, run.checkpoint)

    def _check_single_region(self, at_ms: int, task: str, epoch: Epoch, region: str) -> None:
        first_region = self._regions.setdefault((task, epoch), region)
        if first_region != region:
            self.fail(
                "I5", at_ms, f"{task} at epoch {epoch} is in both {first_region} and {region}"
            )

    def _check_checkpoint(
        self, at_ms: int, store: str, key: str, ref: CheckpointRef | None
    ) -> None:
        before = self._checkpoints.get((store, key))
        if ref is None:
            if before is not None:
                self.fail("I4", at_ms, f"{store}: {key} lost its checkpoint of step {before.step}")
            return
        if before is not None and (ref.token, ref.step) < (before.token, before.step):
            text = f"{store}: {key} accepted step {ref.step} of {ref.token} after {before}"
            self.fail("I4", at_ms, text)
        self._checkpoints[store, key] = ref

    def _on_process(self, entry: ProcessEvent) -> None:
        if entry.kind != "start":
            return
        before = self._started.get((entry.node, entry.task))
        if before is not None and entry.token <= before:
            text = f"{entry.node} started {entry.task} with token {entry.token} after {before}"
            self.fail("I4", entry.at_ms, text)
        self._started[entry.node, entry.task] = entry.token
