"""Health conditions that a service reports."""

from intertie.base.values import Value, changed


class Condition(Value, frozen=True, kw_only=True):
    """Result of one health check, with the expected (`need`) and observed (`have`) value.

    `subject` is the ID of the process, `regions/ID`, `nodes/ID` or `partners/NAME`. `runbook` is
    the heading in docs/operate/runbooks.md that explains how to fix a failed check. `is_warning`
    marks a risk, or a problem of another party such as a partner. The check then passes, because
    this service is healthy.
    """

    subject: str
    name: str
    need: str
    have: str
    passed: bool
    runbook: str = ""
    is_warning: bool = False

    @property
    def needs_attention(self) -> bool:
        """Whether the check has failed, or is a warning."""
        return self.is_warning or not self.passed

    def as_warning(self) -> "Condition":
        """Return the check with a warning in place of a failure."""
        return changed(self, passed=True, is_warning=self.needs_attention)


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
