"""The health of nodes and devices: what agents report, and what operators see.

See docs/operate/node-health.md.
"""

from enum import StrEnum

from intertie.base.values import Value

MAX_ERROR_TEXT = 300


class DeviceError(Value, frozen=True, kw_only=True):
    """A fatal or degrading error of the device with UUID `device`. `id` identifies the error."""

    id: str
    device: str
    code: str
    message: str
    fatal: bool


class DeviceReport(Value, frozen=True, kw_only=True):
    """All unresolved device errors of a node, and the devices that have just passed a check.

    The agent sends it at the start of a session, and at once after an error or a check.
    """

    errors: tuple[DeviceError, ...] = ()
    passed: tuple[str, ...] = ()


class CheckDevices(Value, frozen=True, kw_only=True):
    """Asks the agent to check the devices with these UUIDs."""

    devices: tuple[str, ...]


class HealthState(StrEnum):
    """The health of a node or device. Only QUARANTINED prevents new runs."""

    OK = "OK"
    WATCH = "WATCH"
    SUSPECT = "SUSPECT"
    PROBATION = "PROBATION"
    QUARANTINED = "QUARANTINED"


class Quarantine(Value, frozen=True, kw_only=True):
    """When, by whom and why something was quarantined. `until_ms` is 0 if an operator did it."""

    since_ms: int
    by: str
    reason: str
    until_ms: int = 0


class HealthReason(Value, frozen=True, kw_only=True):
    """An incident that lowers a score. `weight` is 1 for a new proven failure, and decays."""

    at_ms: int
    message: str
    weight: float


class Health(Value, frozen=True, kw_only=True):
    """The health of a node, or of its device with index `device` (None for the node itself).

    `score` is between 0 and 1, and 1 without incidents. `until_ms` is the end of the probation.
    `held` is the cause of a quarantine that the circuit breaker prevents.
    """

    state: HealthState
    score: float
    device: int | None = None
    reasons: tuple[HealthReason, ...] = ()
    quarantine: Quarantine | None = None
    until_ms: int = 0
    held: str = ""
