"""End the device limits of single users when their time is over (docs/tasks/shared-projects.md)."""

from collections.abc import Callable
from dataclasses import dataclass

from federation.domain.billing.projects import Projects
from federation.domain.effects import EffectBuffer
from intertie.base.interfaces import NS_PER_MS
from intertie.model.units import MINUTE_MS


@dataclass(eq=False)
class UserLimitExpiry:
    """Removes expired limits. `on_change` gets their project, whose waiting tasks may now start."""

    effects: EffectBuffer
    projects: Projects
    on_change: Callable[[str], None]

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the limits are next checked (boot_ns)."""

    def update_timer(self) -> None:
        """Set the timer after the projects were loaded, or one has changed."""
        now = self.effects.now
        ends_ms = [
            limit.until_ms
            for project in self.projects.records.values()
            for limit in project.user_limits
            if limit.until_ms
        ]
        self.deadline = None
        if ends_ms:
            # The ends are UTC times, and that clock can be set while the timer runs.
            left_ms = min(max(0, min(ends_ms) - now.utc_ms), MINUTE_MS)
            self.deadline = now.boot_ns + left_ms * NS_PER_MS

    def tick(self) -> None:
        """Remove the limits that have expired."""
        if self.deadline is None or self.effects.now.boot_ns < self.deadline:
            return
        for project in self.projects.remove_expired_limits():
            self.on_change(project)
        self.update_timer()
