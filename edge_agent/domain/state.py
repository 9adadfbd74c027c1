"""State that the components of the agent's core share: the current step and the stored runs."""

from edge_agent.domain.events import Effect, RunKey
from edge_agent.domain.run import NodeRun, Phase
from intertie.base.interfaces import Now
from intertie.base.values import changed
from serverlib.model.agent_session import StartRun
from serverlib.runtime.effects import Erase, Write

SHARD = 0
RUN, COMMAND, SAMPLE = "run", "command", "sample"
"""Kinds of rows in the agent's journal."""


class Step:
    """The time of the event that is being handled, and the effects that it has produced so far."""

    def __init__(self, now: Now) -> None:
        self.now = now
        self.effects: list[Effect] = []

    def emit(self, effect: Effect) -> None:
        """Append an effect. The runtime dispatches effects in this order."""
        self.effects.append(effect)


class NodeRunStore:
    """The runs of this node and their start commands. Each change emits a journal write."""

    def __init__(self, step: Step) -> None:
        self._step = step
        self.runs: dict[RunKey, NodeRun] = {}
        self.commands: dict[RunKey, StartRun] = {}

    def add(self, command: StartRun, run: NodeRun) -> None:
        """Store a new run together with the command that started it."""
        assert run.key not in self.runs, f"{run.key} was already accepted"
        assert run.key == RunKey(command.task, command.token), f"wrong command for {run.key}"
        self.commands[run.key] = command
        self._step.emit(Write(SHARD, COMMAND, str(run.key), command))
        self.put(run)

    def set_timeout(self, key: RunKey, timeout_ms: int) -> None:
        """Change the time limit in the stored command of a run."""
        execution = changed(self.commands[key].execution, timeout=timeout_ms)
        self.commands[key] = changed(self.commands[key], execution=execution)
        self._step.emit(Write(SHARD, COMMAND, str(key), self.commands[key]))

    def put(self, run: NodeRun) -> None:
        """Store the new state of a run."""
        assert run.key in self.commands, f"{run.key} has no start command"
        assert (run.end is None) == run.is_live, f"{run.key} is {run.phase} with end {run.end}"
        assert run.phase is not Phase.STOPPING or run.stop is not None, f"{run.key}: no stop reason"
        assert run.started_ns or not run.sampled_ms, f"{run.key} has samples but never started"
        self.runs[run.key] = run
        self._step.emit(Write(SHARD, RUN, str(run.key), run))

    def erase(self, run: NodeRun) -> None:
        """Delete an ended run and its command."""
        assert run.phase is Phase.ENDED, f"{run.key} is {run.phase}"
        del self.runs[run.key], self.commands[run.key]
        self._step.emit(Erase(SHARD, RUN, str(run.key)))
        self._step.emit(Erase(SHARD, COMMAND, str(run.key)))
