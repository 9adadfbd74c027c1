"""The inputs of the queue order (`intertie.rules.scheduling.order`), and the status of a queue."""

from intertie.base.values import Value
from intertie.model.pool import ResourceRequest
from intertie.model.spec import Priority

UNKNOWN_WAIT_MS = 365 * 86_400_000
"""The expected wait behind a workspace or a service. It ranks after any real estimate."""


class QueueInfo(Value, frozen=True, kw_only=True):
    """What decides a task's place in a queue.

    Attributes:
        project: The task's project.
        weight: The project's fair-share weight, at least 1.
        priority: The task's priority class, limited to the project's entitlement.
        attained_ms: The service of the task's earlier runs, in device-milliseconds.
        waited_ms: The time since submission during which the task did not run.
        slack_ms: How much longer the task can wait and still meet its deadline. It can be negative.
            None if the task has no deadline.
        as_of_ms: The federation's clock when it computed these values. 0 for a native task.
        name_hash: The CRC-32 of the task's name, by which a region finds earlier run times.
        interactive: Whether it is a service replica or a workspace, which runs until stopped.
        preemptions: How many of the task's earlier runs were preempted for other guests.
        principal: The pseudonym of the task's user.
    """

    project: str = ""
    weight: int = 1
    priority: Priority = Priority.NORMAL
    attained_ms: int = 0
    waited_ms: int = 0
    slack_ms: int | None = None
    as_of_ms: int = 0
    name_hash: int = 0
    interactive: bool = False
    preemptions: int = 0
    principal: str = ""


class QueuedRun(Value, frozen=True, kw_only=True):
    """A run in a region's queue. `next_ms` is its estimated start (UTC ms), or 0 if unknown."""

    task: str
    position: int
    priority: str
    resources: ResourceRequest
    attained_ms: int = 0
    queued_ms: int = 0
    next_ms: int = 0


class ReservedNodes(Value, frozen=True, kw_only=True):
    """The reservation of a queued run. `until_ms` is its latest start, or 0 if that is unknown."""

    task: str
    nodes: tuple[str, ...] = ()
    blockers: int = 0
    backfilled: int = 0
    preempting: bool = False
    until_ms: int = 0


class ProjectShare(Value, frozen=True, kw_only=True):
    """A project's decayed usage in device-milliseconds, and the `devices` that it uses now."""

    project: str
    weight: int = 1
    usage_ms: int = 0
    devices: float = 0.0
    queued: int = 0


class QueueStatus(Value, frozen=True, kw_only=True):
    """The queue of a region. `queued` counts all runs, and `runs` lists the first ones."""

    queued: int = 0
    runs: tuple[QueuedRun, ...] = ()
    reservations: tuple[ReservedNodes, ...] = ()
    shares: tuple[ProjectShare, ...] = ()
