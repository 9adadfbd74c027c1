"""The results of one simulation of a federation. Times are as in its snapshot."""

from intertie.base.values import Value
from intertie.model.money import Money


class SimulatedRunResult(Value, frozen=True, kw_only=True):
    """A period in which a task held resources.

    Attributes:
        outcome: An `intertie.model.states.Outcome`, or empty if it was still running at the end.
        devices: The accelerators on all of its nodes.
        cpu: The cores on all of its nodes.
        cost: The charge by the region's tariff. None for native runs and without a tariff.
    """

    region: str
    start_ms: int
    end_ms: int
    outcome: str
    devices: float
    cpu: float
    memory_gib: float = 0.0
    cost: Money | None = None


class TaskResult(Value, frozen=True, kw_only=True):
    """What happened to one arrival.

    Attributes:
        waited_ms: Its total time in queues, up to the end of the simulation.
        ended_ms: When it succeeded, or None.
        deadline_ms: When it had to end, or None.
        stranded: Why no region can ever run it, or empty if one can.
    """

    name: str
    project: str
    is_native: bool
    submit_ms: int
    waited_ms: int
    ended_ms: int | None
    deadline_ms: int | None
    runs: tuple[SimulatedRunResult, ...]
    stranded: str = ""
