"""I16: no run starts without a checkpoint that exists, unless the task allows it.

A checkpoint exists for a run if the federation had committed one before it assigned the run, or if
the region committed one for an earlier placement. A task allows a restart with
`checkpoint.if_unavailable: restart`, and the restart must be an event.
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.spec import IfUnavailable, TaskSpec
from intertie.model.task import Task, TaskEvent
from intertie.model.token import Epoch, Token
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import StartRun
from serverlib.model.federation_session import PreparationRequest
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, MessageSent, ProcessEvent, StoreRestored


class CheckpointChecker(Checker):
    """Compares each process start with the checkpoints that were committed before it."""

    invariants = ("I16",)

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._specs: dict[str, TaskSpec] = {}
        self._may_restart: dict[str, bool] = {}
        self._saved: set[str] = set()
        """The tasks that have had a checkpoint at the federation, and have not given it up."""
        self._must_resume: dict[tuple[str, Epoch], bool] = {}
        self._saved_in_region: dict[tuple[str, str, Epoch], Token] = {}
        self._ordered: set[tuple[str, str, Token]] = set()
        """The starts that a region has ordered before it had a checkpoint of the run."""
        self._forgotten: set[tuple[str, str, Token]] = set()
        """Those before a restore of the region, which may then accept a late, older checkpoint."""

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: self._on_restore,
            ProcessEvent: self._on_process,
            StartRun: self._on_start_order,
            PreparationRequest: self._on_preparation,
        }

    def _on_start_order(self, entry: MessageSent) -> None:
        start = entry.message
        assert isinstance(start, StartRun)
        if start.pinned_token:
            self.occurrences["resume during an upload"] += 1
        elif (entry.source, start.task, start.token.epoch) not in self._saved_in_region:
            self._ordered.add((entry.source, start.task, start.token))

    def _on_preparation(self, entry: MessageSent) -> None:
        if isinstance(entry.message, PreparationRequest) and entry.message.snapshot:
            self.occurrences["preparation during an upload"] += 1

    def _on_restore(self, entry: StoreRestored) -> None:
        """A backup does not have the checkpoints that were committed after it."""
        if entry.host == self._federation:
            self._saved = {name for name in self._saved if not entry.lacks(name)}
            self._saved -= {str(task.name) for task in entry.tasks if task.checkpoint is None}
        for key in [key for key in self._saved_in_region if key[0] == entry.host]:
            del self._saved_in_region[key]
        self._forgotten |= {order for order in self._ordered if order[0] == entry.host}

    def _on_commit(self, entry: Committed) -> None:
        self._specs |= {key: row for _, key, row in entry.rows if isinstance(row, TaskSpec)}
        for event in entry.events:
            if isinstance(event, TaskEvent) and event.reason == "CHECKPOINT_ABANDONED":
                if not self._may_restart.get(event.task, True):
                    self.fail("I16", entry.at_ms, f"{event.task} gave up its checkpoint")
                self._saved.discard(event.task)
                self._excuse_unstarted(event.task)
        for _, _, row in entry.rows:
            if isinstance(row, Task):
                self._on_task(row)
            elif isinstance(row, RegionRank) and row.checkpoint is not None:
                key = (entry.store, row.task, row.token.epoch)
                if row.checkpoint.token.epoch == row.token.epoch:
                    self._saved_in_region.setdefault(key, row.checkpoint.token)

    def _excuse_unstarted(self, task: str) -> None:
        """The assignment of an earlier run may be sent again, now without the checkpoint."""
        for key in [key for key in self._must_resume if key[0] == task]:
            self._must_resume[key] = False

    def _on_task(self, task: Task) -> None:
        name = str(task.name)
        if (spec := task.spec or self._specs.get(task.spec_ref)) is not None:
            policy = spec.checkpoint.if_unavailable if spec.checkpoint else IfUnavailable.WAIT
            self._may_restart[name] = policy is IfUnavailable.RESTART
        if task.run is not None and not task.run.placements:  # An adopted run has started before.
            self._must_resume.setdefault((name, task.run.token.epoch), name in self._saved)
        if task.checkpoint is not None:
            self._saved.add(name)

    def _on_process(self, entry: ProcessEvent) -> None:
        if entry.kind != "start" or entry.has_checkpoint:
            return
        epoch = entry.token.epoch
        writer = self._saved_in_region.get((entry.region, entry.task, epoch))
        if (entry.region, entry.task, entry.token) in self._forgotten:
            writer = None
        if self._must_resume.get((entry.task, epoch)) or (writer and writer < entry.token):
            text = f"{entry.node} started {entry.task}@{entry.token} without its checkpoint"
            self.fail("I16", entry.at_ms, text)
