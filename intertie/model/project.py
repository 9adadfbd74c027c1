"""Projects: the tenants of a federation."""

from intertie.model.spec import Priority
from intertie.values import Value

MAX_WEIGHT = 10_000


class Project(Value, frozen=True, kw_only=True):
    """The settings and the recent usage of a project. Times are UTC milliseconds.

    Attributes:
        id: The project's name, as in the certificates of its users.
        payer: The ID of the billing account that pays for new runs. The default is `id`.
        weight: Busy projects get resources in proportion to their weights.
        max_priority: The highest priority class that the project's tasks may use.
        created_ms: When an administrator created the project, or it submitted its first task.
        usage_ms: Decayed usage in device-milliseconds, as of `updated_ms`.
        updated_ms: When `usage_ms` was computed.
    """

    id: str
    payer: str = ""
    weight: int = 1
    max_priority: Priority = Priority.NORMAL
    created_ms: int = 0
    usage_ms: int = 0
    updated_ms: int = 0
