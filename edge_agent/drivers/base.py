"""The task driver interface, modelled on Nomad's task drivers."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from edge_agent.domain.events import (
    ExtendDeadline,
    MeasureUsage,
    PurgeRun,
    RunKey,
    ScheduleProcessStop,
    SetProcessTimeout,
    ShortenDeadlines,
    StartProcess,
    StopProcess,
)


class TaskDriver(Protocol):
    """Runs the processes of tasks.

    Only `frozen` waits or returns a result. A driver is created with an `EventSink` and posts its
    results there. It also posts `ProcessUpdated` whenever a run starts or ends, which takes the
    place of a `wait` call. It reports an end only after all processes of the run are dead.

    A driver may drop requests while it is disconnected. After it reconnects it posts
    `SupervisorUp`, and the core repeats the requests that are still needed.
    """

    def start(self, request: StartProcess) -> None:
        """Run `request.command.execution`. Posts `ProcessUpdated` or `StartRejected`."""

    def stop(self, request: StopProcess) -> None:
        """Stop a run. Posts `ProcessUpdated` or `StopTargetMissing`."""

    def stats(self, request: MeasureUsage) -> None:
        """Measure the resource usage of a run. Posts `UsageMeasured` if it succeeds."""

    def frozen(self, key: RunKey, max_ms: int) -> AbstractAsyncContextManager[Callable[[], bool]]:
        """Pause all processes of a run during a block, which starts once they are frozen.

        The run continues early after `max_ms`, when it is stopped, or if the agent dies. So
        the block gets a function, for any thread, that says whether the run has been frozen
        without a gap until now. It returns False after the block, and if the freeze has failed:
        there is no freezer, or the run is stopping, blocked in I/O, or frozen by another block.
        """

    def schedule_stop(self, request: ScheduleProcessStop) -> None:
        """Set or withdraw a later preemption. It is enforced even if the agent dies."""

    def set_timeout(self, request: SetProcessTimeout) -> None:
        """Replace a timeout and post `ProcessTimeoutSet`, unless the run is unknown or stopping."""

    def shorten_deadlines(self, request: ShortenDeadlines) -> None:
        """Lower the deadlines of runs. Post `DeadlinesShortened` only once they are enforced."""
        ...

    def extend_deadline(self, request: ExtendDeadline) -> None:
        """Extend the deadline of all `move` runs. It is enforced even if the agent dies."""

    def destroy(self, request: PurgeRun) -> None:
        """Delete the driver's record of an ended run."""

    def recover(self) -> None:
        """Post `SupervisorUp` with all runs of the driver, for a core that was just reloaded."""
