"""A user's notification target (docs/tasks/notifications.md)."""

from intertie.base.values import Value

MAX_URL_BYTES = 2_048


class NotificationTarget(Value, frozen=True, kw_only=True):
    """A target without its credentials. `address` is empty if the user has none.

    `pending` counts undelivered events, `problem` says why the last delivery failed, and
    `delivered_ms` is the UTC time of the last success.
    """

    address: str = ""
    pending: int = 0
    problem: str = ""
    delivered_ms: int = 0
    permitted_hosts: tuple[str, ...] = ()
