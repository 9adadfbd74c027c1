"""Handle runs that the supervisor has but the agent's journal lacks, because the journal was lost.

The agent lists these orphans in its next hello. The region then either resends the start command,
and the agent adopts the run, or it sends a stop command.
"""

from edge_agent.domain.events import ObservedProcess, PurgeRun, RunKey, StopProcess
from edge_agent.domain.outbox import AgentOutbox
from edge_agent.domain.slots import Slots
from edge_agent.domain.state import Step
from intertie.base.values import changed
from intertie.model.states import RunState
from serverlib.model.agent_session import AgentRun
from serverlib.model.evidence import Evidence


class OrphanRuns:
    """Tracks orphans, and keeps their slots reserved, until the region decides about them."""

    def __init__(self, step: Step, slots: Slots, outbox: AgentOutbox) -> None:
        self._step = step
        self._slots = slots
        self._outbox = outbox
        self._processes: dict[RunKey, ObservedProcess] = {}
        self._stopping: set[RunKey] = set()

    @property
    def inventory(self) -> tuple[AgentRun, ...]:
        """The orphans, as the hello lists them after the runs of the journal."""
        return tuple(
            AgentRun(
                task=key.task,
                token=key.token,
                state=RunState.RUNNING if process.end is None else RunState.ENDED,
                needs_start_command=True,
            )
            for key, process in self._processes.items()
        )

    def add(self, process: ObservedProcess) -> None:
        """Track an orphan. Stop or purge it if no slot is free or the hello was already sent."""
        key = process.key
        if key in self._processes:
            self._processes[key] = changed(process, slot=self._processes[key].slot)
            return
        slot = self._slots.claim(process.slot) if not self._outbox.session else None
        if slot is not None:
            self._processes[key] = changed(process, slot=slot)
        elif process.end is not None:
            self._step.emit(PurgeRun(key, process.n))
        else:
            reason = "the agent has no start command for this run"
            self._step.emit(StopProcess(key=key, n=process.n, reason=reason, notice_ms=0))

    def adopt(self, key: RunKey) -> ObservedProcess | None:
        """Remove and return an orphan, if there is one. The caller takes over its slot."""
        return self._processes.pop(key, None)

    def stop(self, key: RunKey, reason: str) -> bool:
        """Stop an orphan for the region. Return False if it has no live process."""
        process = self._processes.get(key)
        if process is None or process.end is not None:
            self.purge(key)
            return False
        self._stopping.add(key)
        self._step.emit(StopProcess(key=key, n=process.n, reason=reason, notice_ms=0))
        return True

    def on_process(self, process: ObservedProcess) -> None:
        """Apply a process update. Report the end of an orphan that the region stopped."""
        key = process.key
        if key in self._processes:
            self._processes[key] = changed(process, slot=self._processes[key].slot)
            if process.end is not None and key in self._stopping:
                self.purge(key)
                self._outbox.send_rejection(key, process.end.evidence)
        elif process.end is not None:
            self._step.emit(PurgeRun(key, process.n))

    def on_stop_target_missing(self, key: RunKey) -> None:
        """Report an orphan as lost if it disappeared before it could be stopped."""
        if key in self._stopping:
            self.purge(key)
            self._outbox.send_rejection(key, {Evidence.LOST: "1"})

    def purge(self, key: RunKey) -> None:
        """Delete an orphan, if there is one, and release its slot."""
        process = self._processes.pop(key, None)
        if process is not None:
            assert process.slot is not None, f"{key} has no slot"
            self._stopping.discard(key)
            self._slots.release(process.slot)
            self._step.emit(PurgeRun(key, process.n))
