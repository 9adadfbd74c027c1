"""The inputs of the queue order (`intertie.scheduling.order`)."""

from intertie.model.spec import Priority
from intertie.values import Value


class QueueInfo(Value, frozen=True, kw_only=True):
    """What decides a task's place in a queue. Durations are relative, because clocks differ.

    Attributes:
        project: The task's project.
        weight: The project's fair-share weight, at least 1.
        priority: The task's priority class, limited to the project's entitlement.
        attained_ms: The service of the task's earlier runs, in device-milliseconds.
        waited_ms: The time since submission during which the task did not run.
        slack_ms: How much longer the task can wait and still meet its deadline. It can be negative.
            None if the task has no deadline.
    """

    project: str = ""
    weight: int = 1
    priority: Priority = Priority.NORMAL
    attained_ms: int = 0
    waited_ms: int = 0
    slack_ms: int | None = None
