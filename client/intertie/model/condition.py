"""Health conditions that a service reports."""

from intertie.base.values import Value


class Condition(Value, frozen=True, kw_only=True):
    """Result of one health check, with the expected (`need`) and observed (`have`) value.

    `subject` is the ID of the process, `regions/ID` or `nodes/ID`. `runbook` is the heading in
    docs/operate/runbooks.md that explains how to fix a failed check.
    """

    subject: str
    name: str
    need: str
    have: str
    passed: bool
    runbook: str = ""


class ServiceStatus(Value, frozen=True, kw_only=True):
    """Health of one process. `started_ms` is the UTC time at which it started serving."""

    service: str
    id: str
    software: str
    started_ms: int
    conditions: tuple[Condition, ...]
    features: tuple[str, ...] = ()

    @property
    def is_healthy(self) -> bool:
        """Whether all checks passed."""
        return all(condition.passed for condition in self.conditions)
