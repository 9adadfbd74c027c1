"""The limits of a staging helper: those of its run, but enough for the helper's own programs."""

import math

from edge_agent.supervisor.container.limited_helper import INTERRUPTED, OUT_OF_DISK, OUT_OF_MEMORY
from intertie.base.values import Value
from intertie.errors import Reason, error
from intertie.model.units import format_size
from serverlib.model.agent_session import StartRun

MIN_CPU_MILLIS = 1_000
MIN_PIDS = 256
MIN_BUILD_BYTES = 256 << 20
DEFAULT_BUILD_MEMORY_BYTES = 1 << 30
"""For a run with at least the default memory. A C++ extension often needs more to compile."""
MIN_TRANSFER_BYTES = 1 << 30
"""For pulls and transfers. They run none of the task's code, but hold buffers and long listings."""
_WORKER_BYTES = 128 << 20


class HelperLimits(Value, frozen=True, kw_only=True):
    """What all processes of one helper may use. `field` is the spec field that starts errors."""

    field: str = "staging"
    memory_bytes: int = MIN_BUILD_BYTES
    cpu_millis: int = MIN_CPU_MILLIS
    disk_bytes: int | None = None
    """For deleted files that are still open, which a scan of the helper's directory misses."""
    run: str = ""
    """The name of the run that the helper works for, for the connection log."""
    prepared_task: str = ""
    """The name of that run's task, if the run is only being prepared."""

    @classmethod
    def of(cls, command: StartRun, field: str, min_bytes: int) -> HelperLimits:
        """Return the limits of a helper that works for a run."""
        return cls(
            field=field,
            run=f"{command.task}/runs/{command.run}",
            prepared_task=command.task if command.is_preparation else "",
            memory_bytes=max(command.memory, min_bytes),
            cpu_millis=max(command.cpu, MIN_CPU_MILLIS),
        )

    @property
    def workers(self) -> int:
        """How many parallel workers fit. Most programs would start one per core of the host."""
        cores = math.ceil(self.cpu_millis / 1_000)
        return max(1, min(cores, self.memory_bytes // _WORKER_BYTES))

    def check(self, status: int) -> None:
        """Raise an error if the exit status of a helper's monitor shows that it was killed.

        Raises:
            IntertieError: TOO_LARGE if it exceeded its memory or disk, or UNREACHABLE if the node
                killed it, so that the run gets another attempt.
        """
        if status == OUT_OF_MEMORY:
            size = format_size(self.memory_bytes)
            message = f"{self.field}: the node needed more than {size} of memory for it."
            raise error(Reason.TOO_LARGE, message, remedy=f"Raise resources.memory above {size}.")
        if status == OUT_OF_DISK:
            size = format_size(self.disk_bytes or 0)
            message = f"{self.field}: its temporary files exceeded the disk limit of {size}."
            raise error(Reason.TOO_LARGE, message, remedy="Raise resources.disk.")
        if status == INTERRUPTED or status < 0:
            cause = "the node is shutting down or out of memory"
            raise error(Reason.UNREACHABLE, f"{self.field}: its helper was killed; {cause}.")
