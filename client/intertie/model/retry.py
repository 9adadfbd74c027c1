"""The limits that a retry may raise."""

from intertie.base.values import Value, changed
from intertie.errors import IntertieError, invalid
from intertie.model.money import Money
from intertie.model.spec import Budget, Resources, TaskSpec, Variant


class RetryLimits(Value, frozen=True, kw_only=True):
    """New limits for a retried task. A field that is 0 or None keeps its value."""

    timeout_ms: int = 0
    deadline_ms: int = 0
    memory_bytes: int = 0
    disk_bytes: int = 0
    budget: Budget | None = None

    def applied_to(self, spec: TaskSpec) -> TaskSpec:
        """Return the spec with these limits. Raises INVALID_FIELD if one would be lowered."""
        timeout = _raise_limit("run.timeout", spec.run.timeout, self.timeout_ms)
        deadline = _raise_limit("tolerance.deadline", spec.tolerance.deadline, self.deadline_ms)
        sizes = spec.resources.filled()
        memory = _raise_limit("resources.memory", sizes.memory, self.memory_bytes)
        _raise_limit("resources.disk", sizes.disk, self.disk_bytes)
        max_memory = spec.tolerance.max_memory and max(spec.tolerance.max_memory, memory)
        old, new = spec.budget or Budget(), self.budget or Budget()
        total = _raise_amount("budget.total", old.total, new.total)
        per_hour = _raise_amount("budget.per_hour", old.per_hour, new.per_hour)
        variants = tuple(map(self._applied_to_variant, spec.run.variants))
        return changed(
            spec,
            run=changed(spec.run, timeout=timeout, variants=variants),
            tolerance=changed(spec.tolerance, deadline=deadline, max_memory=max_memory),
            resources=self._raised(spec.resources),
            budget=spec.budget and Budget(total=total, per_hour=per_hour),
        )

    def _applied_to_variant(self, variant: Variant) -> Variant:
        """Any variant may run next. One that already has more keeps it."""
        if variant.resources is None:
            return variant
        return changed(variant, resources=self._raised(variant.resources))

    def _raised(self, resources: Resources) -> Resources:
        if self.memory_bytes > resources.filled().memory:
            resources = changed(resources, memory=self.memory_bytes)
        if self.disk_bytes > resources.filled().disk:
            resources = changed(resources, disk=self.disk_bytes)
        return resources


def _raise_limit(field: str, old: int, new: int) -> int:
    if new and new < old:
        raise _limit_error(field, "is below the current value")
    return new or old


def _raise_amount(field: str, old: Money | None, new: Money | None) -> Money | None:
    if new is None:
        return old
    if old is None:
        raise _limit_error(field, "the task has no such budget")
    if new.currency != old.currency or new.total_nanos < old.total_nanos:
        raise _limit_error(field, f"{new} does not raise the current {old}")
    return new


def _limit_error(field: str, problem: str) -> IntertieError:
    return invalid(
        field,
        problem,
        remedy="A retry can only raise limits. For other changes, use submit --resume-from.",
    )
