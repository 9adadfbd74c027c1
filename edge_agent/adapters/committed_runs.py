"""Read the node's runs from the committed state of the agent's core."""

from collections.abc import Iterable

from edge_agent.domain.core import AgentCore
from edge_agent.domain.events import Event, ExternalEffect, RunKey
from edge_agent.domain.run import NodeRun
from edge_agent.domain.state import COMMAND, RUN
from serverlib.model.agent_session import StartRun
from serverlib.runtime.runtime import Runtime


class CommittedRuns:
    """The runs in the journal, and their start commands. Empty until the journal is loaded."""

    def __init__(self, runtime: Runtime[Event, ExternalEffect]) -> None:
        self._runtime = runtime

    def core(self) -> AgentCore | None:
        """Return the core, or None if it is not loaded."""
        core = self._runtime.core
        return core if isinstance(core, AgentCore) else None

    def all(self) -> list[NodeRun]:
        """Return all runs, including ended ones that are still in the journal."""
        return [run for run in self._runtime.view.values(RUN) if isinstance(run, NodeRun)]

    def count(self) -> int:
        """Return the length of `all`."""
        return self._runtime.view.count(RUN)

    def has(self, key: RunKey) -> bool:
        """Return whether the journal has the run."""
        return any(run.key == key for run in self.all())

    def named(self, key: str) -> tuple[NodeRun, StartRun] | None:
        """Return the run whose `RunKey` has the text `key`, and its command."""
        view = self._runtime.view
        run = view.get(RUN, key)
        command = view.get(COMMAND, key)
        if isinstance(run, NodeRun) and isinstance(command, StartRun):
            return run, command
        return None

    def find(self, task: str, n: int) -> tuple[NodeRun, StartRun] | None:
        """Return run `n` of a task, and its command. The newest token wins."""
        runs = [run for run in self.all() if run.key.task == task and run.n == n]
        newest = max(runs, key=lambda each: each.key.token, default=None)
        return self.named(str(newest.key)) if newest else None

    def find_logs(self, task: str, n: int) -> tuple[StartRun, bool] | None:
        """Return the command of run `n` of a task, and whether its logs can still grow."""
        if (found := self.find(task, n)) is None:
            return None
        run, command = found
        return command, run.is_live

    def running(self) -> list[tuple[NodeRun, StartRun]]:
        """Return the live runs whose process has started, and their commands."""
        return self._with_commands(run for run in self.all() if run.is_live and run.started_ns)

    def running_commands(self) -> list[StartRun]:
        """Return the start command of each live run whose process has started."""
        return [command for _, command in self.running()]

    def live_commands(self) -> list[StartRun]:
        """Return the commands of the live runs."""
        live = self._with_commands(run for run in self.all() if run.is_live)
        return [command for _, command in live]

    def commands(self) -> list[StartRun]:
        """Return the commands of all runs."""
        return [command for _, command in self._with_commands(self.all())]

    def stored_commands(self) -> list[StartRun]:
        """Return all commands in the journal, without looking for their runs."""
        return [row for row in self._runtime.view.values(COMMAND) if isinstance(row, StartRun)]

    def _with_commands(self, runs: Iterable[NodeRun]) -> list[tuple[NodeRun, StartRun]]:
        return [found for run in runs if (found := self.named(str(run.key)))]
