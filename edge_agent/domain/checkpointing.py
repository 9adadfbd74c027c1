"""Schedule snapshots of running tasks: request one, offer it, wait for the verdict, repeat.

The first is requested at the start, and each further one an interval after the last verdict. The
ranks of a gang get their verdicts together, so they take their next snapshots together too.
"""

from typing import TYPE_CHECKING

from edge_agent.domain.events import (
    RunKey,
    SavedCheckpoint,
    SnapshotTaken,
    TakeSnapshot,
    checkpoint_offer,
)
from edge_agent.domain.run import MS, NodeRun, Phase
from edge_agent.domain.timers import TimerKind
from intertie.model.agent_session import CheckpointVerdict
from intertie.values import changed

if TYPE_CHECKING:
    from edge_agent.domain.core import AgentCore


class CheckpointScheduler:
    """See the module's text."""

    def __init__(self, core: "AgentCore") -> None:
        self._core = core
        self._looking: set[RunKey] = set()

    def begin(self, run: NodeRun) -> None:
        """A run that saves its state is running."""
        if run.checkpoint_interval_ms:
            self.due(run)

    def _again(self, run: NodeRun) -> None:
        assert run.checkpoint_interval_ms > 0, f"{run.key} saves nothing"
        due_ns = self._core.now.boot_ns + run.checkpoint_interval_ms * MS
        self._core.agenda.add(due_ns, TimerKind.CHECKPOINT, run.key)

    def due(self, run: NodeRun) -> None:
        """Request a snapshot, unless one is in progress."""
        if run.phase is not Phase.RUNNING or run.key in self._looking:
            return
        if not self._core.telling.is_unsettled(run.key):
            self._looking.add(run.key)
            self._core.emit(self.request(run))

    def request(self, run: NodeRun) -> TakeSnapshot:
        """Describe the next snapshot of a run."""
        order, offered = self._core.orders[run.key], run.offer.manifest if run.offer else ""
        return TakeSnapshot(run.key, run.slot, run.saved_step, order, offered)

    def looked(self, event: SnapshotTaken) -> None:
        """What was found."""
        self._looking.discard(event.key)
        run = self._core.runs.get(event.key)
        if run is None or not run.is_live:
            return
        if event.saved is None or event.saved.step <= run.saved_step:
            # A core before this one may have asked, whose commit failed meanwhile.
            self._again(run)
            return
        after = self.with_offer(run, event.saved)
        self._core.put(after)
        self._core.telling.offered(after)

    def with_offer(self, run: NodeRun, saved: SavedCheckpoint) -> NodeRun:
        """The run with a newer checkpoint to offer."""
        assert saved.step > run.saved_step, f"{run.key}: step {saved.step} is no news"
        offer = checkpoint_offer(
            run.key, saved, run.ran_ms(saved.written_ns), final=not run.is_live
        )
        return changed(run, offer=offer)

    def verdict(self, verdict: CheckpointVerdict) -> None:
        """The region has committed it, or never will: the next one may come."""
        run = self._core.runs.get(RunKey(verdict.task, verdict.token))
        if run is None or not self._core.telling.settled(run, verdict.step):
            return
        if run.phase is Phase.RUNNING:
            self._again(run)

    def over(self, key: RunKey) -> None:
        """The run has ended: its last checkpoint is collected with the rest."""
        self._looking.discard(key)
