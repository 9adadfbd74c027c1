"""The settings that `task update` can change, and the state of an update (ADR 64)."""

from intertie.base.values import Value, changed
from intertie.model.spec import Budget, Estimate, Placement, Priority, Resources, TaskSpec

SETTING_PATHS = {
    "timeout_ms": "run.timeout",
    "deadline_ms": "tolerance.deadline",
    "budget": "budget",
    "priority": "priority",
    "max_parallel": "max_parallel",
    "resources": "resources",
    "estimate": "estimate",
    "placement": "placement",
    "paused": "schedule.paused",
}
"""The place of each field of `UpdateSettings` in a task file."""


class UpdateSettings(Value, frozen=True, kw_only=True):
    """New values for a spec. None keeps a value, 0 removes a limit, and a section is replaced."""

    timeout_ms: int | None = None
    deadline_ms: int | None = None
    budget: Budget | None = None
    priority: Priority | None = None
    max_parallel: int | None = None
    resources: Resources | None = None
    estimate: Estimate | None = None
    placement: Placement | None = None
    paused: bool | None = None

    @classmethod
    def of(cls, spec: TaskSpec) -> "UpdateSettings":
        """Return all settings of a spec."""
        return cls(
            timeout_ms=spec.run.timeout,
            deadline_ms=spec.tolerance.deadline,
            budget=spec.budget or Budget(),
            priority=spec.priority,
            max_parallel=spec.max_parallel,
            resources=spec.resources,
            estimate=spec.estimate or Estimate(),
            placement=spec.placement,
            paused=spec.schedule.paused if spec.schedule else None,
        )

    @property
    def paths(self) -> list[str]:
        """The task-file fields that have a new value."""
        return [path for name, path in SETTING_PATHS.items() if getattr(self, name) is not None]

    def without(self, other: "UpdateSettings") -> "UpdateSettings":
        """Return only the values that differ from those of `other`."""
        same = (name for name in SETTING_PATHS if getattr(self, name) == getattr(other, name))
        return changed(self, **dict.fromkeys(same))

    def applied_to(self, spec: TaskSpec) -> TaskSpec:
        """Return the spec with these values. It is not validated."""
        if self.timeout_ms is not None:
            spec = changed(spec, run=changed(spec.run, timeout=self.timeout_ms))
        if self.deadline_ms is not None:
            spec = changed(spec, tolerance=changed(spec.tolerance, deadline=self.deadline_ms))
        if self.budget is not None:
            spec = changed(spec, budget=None if self.budget == Budget() else self.budget)
        if self.priority is not None:
            spec = changed(spec, priority=self.priority)
        if self.max_parallel is not None:
            spec = changed(spec, max_parallel=self.max_parallel)
        if self.estimate is not None:
            spec = changed(spec, estimate=None if self.estimate == Estimate() else self.estimate)
        if self.placement is not None:
            spec = changed(spec, placement=self.placement)
        if self.paused is not None and spec.schedule is not None:
            spec = changed(spec, schedule=changed(spec.schedule, paused=self.paused))
        if self.resources is not None:
            spec = changed(spec, resources=self.resources)
            if 0 < spec.tolerance.max_memory < self.resources.memory:
                tolerance = changed(spec.tolerance, max_memory=self.resources.memory)
                spec = changed(spec, tolerance=tolerance)
        return spec


class TaskUpdate(Value, frozen=True, kw_only=True):
    """The latest update of a task. It was applied, unless it is pending or has a `refusal`.

    Attributes:
        number: Increases with each update. The members of an array share it.
        settings: The values that it is about.
        needs_new_run: Why the current run cannot take them, if it cannot.
        budget_ms: The run time that a first `budget.total` grants to the current run, or 0.
    """

    number: int
    settings: UpdateSettings
    is_pending: bool = False
    refusal: str = ""
    needs_new_run: str = ""
    budget_ms: int = 0

    def describe(self) -> str:
        """Return the fields and what has become of them."""
        fields = ", ".join(self.settings.paths)
        if self.is_pending:
            return f"{fields}: pending until the region has acknowledged it"
        return (
            f"{fields}: refused, because {self.refusal}" if self.refusal else f"{fields}: changed"
        )
