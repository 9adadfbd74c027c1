"""How a service is: conditions that hold or not, each with what it needs and what there is."""

from intertie.values import Value


class Condition(Value, frozen=True, kw_only=True):
    """One thing that is well or not.

    `subject`: the process's own id, or `regions/ID`, `nodes/ID`. `runbook`: heading in
    docs/operations.md that says what to do if it does not hold.
    """

    subject: str
    name: str
    need: str
    have: str
    passed: bool
    runbook: str = ""


class ServiceStatus(Value, frozen=True, kw_only=True):
    """A process and its conditions. `started_ms`: UTC, when it began to serve."""

    service: str
    id: str
    software: str
    started_ms: int
    conditions: tuple[Condition, ...]

    @property
    def is_healthy(self) -> bool:
        """Whether everything holds."""
        return all(condition.passed for condition in self.conditions)
