"""Projects: the tenants of a federation (docs/billing/projects.md)."""

from intertie.base.values import Value, changed
from intertie.model.money import Money
from intertie.model.spec import Priority, Residency
from intertie.model.states import OnDisconnect

MAX_WEIGHT = 10_000


class Quotas(Value, frozen=True, kw_only=True):
    """The limits of a project, or its current use of them. None means not set.

    Attributes:
        device_millis: Accelerators that its assigned runs request, in thousandths.
        queued_tasks: Unfinished tasks that are not running.
        spec_bytes: The specs of its unfinished tasks, as JSON.
        stored_bytes: Files that it has uploaded to the federation.
        requests_per_second: Calls of all its users together.
        user_device_millis: Like `device_millis`, for each of its users.
    """

    device_millis: int | None = None
    queued_tasks: int | None = None
    spec_bytes: int | None = None
    stored_bytes: int | None = None
    requests_per_second: int | None = None
    user_device_millis: int | None = None

    def over(self, base: "Quotas") -> "Quotas":
        """Return these quotas, with those of `base` where none is set."""
        given = {name: getattr(self, name) for name in self.__struct_fields__}
        return changed(base, **{name: n for name, n in given.items() if n is not None})


DEFAULT_QUOTAS = Quotas(
    queued_tasks=100_000, spec_bytes=64 << 20, stored_bytes=256 << 30, requests_per_second=1_000
)


class UserLimit(Value, frozen=True, kw_only=True):
    """The device limit of one user, which replaces `Quotas.user_device_millis` for them.

    Attributes:
        user: The name of a member.
        device_millis: Accelerators, in thousandths. In `ProjectSettings`, None removes the limit.
        until_ms: The UTC time at which it ends, or 0 for never.
    """

    user: str
    device_millis: int | None = None
    until_ms: int = 0


class ProjectTrust(Value, frozen=True, kw_only=True):
    """Where a project's data may go. A task can only narrow this (docs/tasks/trust.md).

    `regions` has the IDs of the trusted regions, or is empty if all are trusted. The other fields
    are the default `Residency` of its tasks.
    """

    regions: tuple[str, ...] = ()
    within: tuple[str, ...] = ()
    not_within: tuple[str, ...] = ()
    allow_relay: bool = False

    @property
    def has_residency(self) -> bool:
        """Whether the project has a default residency."""
        return bool(self.within or self.not_within)

    @property
    def residency(self) -> Residency:
        """The residency of a task that sets none."""
        return Residency(
            within=self.within, not_within=self.not_within, allow_relay=self.allow_relay
        )

    @property
    def residency_text(self) -> str:
        """The areas for display, as in `within EU and not within FR`."""
        bounds = {"within": self.within, "not within": self.not_within}
        return " and ".join(f"{name} {', '.join(areas)}" for name, areas in bounds.items() if areas)


TRUST_ALL = ProjectTrust()


class Project(Value, frozen=True, kw_only=True):
    """The settings and the recent usage of a project. Times are UTC milliseconds.

    Attributes:
        id: The project's name, as in the certificates of its users.
        payer: The ID of the billing account that pays for new runs. The default is `id`.
        weight: Busy projects get resources in proportion to their weights.
        max_priority: The highest priority class that the project's tasks may use.
        monthly_budget: The most that it may spend in one UTC month.
        location: The jurisdiction path of members whose certificates have none.
        quotas: Its own quotas. The API also fills in the federation's defaults.
        user_limits: The users who have their own device limit, ordered by name.
        trust: Its trusted regions and default residency.
        home: The region that its manager has named as its home. That region must agree too.
        on_disconnect: The default of `tolerance.on_disconnect` for its runs at home.
        created_ms: When an administrator created the project, or it submitted its first task.
        usage_ms: Decayed usage in device-milliseconds, as of `updated_ms`.
        updated_ms: When `usage_ms` was computed.
        quota_usage: How much of its quotas it uses. Only the API sets it.
        spent: Its charges in the current month. Only the API sets it.
    """

    id: str
    payer: str = ""
    weight: int = 1
    max_priority: Priority = Priority.NORMAL
    monthly_budget: Money | None = None
    location: str = ""
    quotas: Quotas = Quotas()
    user_limits: tuple[UserLimit, ...] = ()
    trust: ProjectTrust = TRUST_ALL
    home: str = ""
    on_disconnect: OnDisconnect | None = None
    created_ms: int = 0
    usage_ms: int = 0
    updated_ms: int = 0
    quota_usage: Quotas | None = None
    spent: Money | None = None


class ProjectSettings(Value, frozen=True, kw_only=True):
    """A change of a project. Empty fields keep their value.

    `reset` names settings that return to their default: `monthly_budget`, `location`, or a field
    of `Quotas`.
    """

    payer: str = ""
    weight: int = 0
    max_priority: Priority | None = None
    monthly_budget: Money | None = None
    quotas: Quotas = Quotas()
    location: str = ""
    reset: tuple[str, ...] = ()
    user_limit: UserLimit | None = None

    def apply(self, project: Project) -> Project:
        """Return the changed project."""
        budget = None if "monthly_budget" in self.reset else project.monthly_budget
        cleared = {name: None for name in self.reset if name in Quotas.__struct_fields__}
        location = "" if "location" in self.reset else project.location
        return changed(
            project,
            payer=self.payer or project.payer,
            weight=self.weight or project.weight,
            max_priority=self.max_priority or project.max_priority,
            monthly_budget=self.monthly_budget or budget,
            location=self.location or location,
            quotas=self.quotas.over(changed(project.quotas, **cleared)),
            user_limits=self._user_limits(project),
        )

    def _user_limits(self, project: Project) -> tuple[UserLimit, ...]:
        new = self.user_limit
        if new is None:
            return project.user_limits
        limits = [each for each in project.user_limits if each.user != new.user]
        if new.device_millis is not None:
            limits.append(new)
        return tuple(sorted(limits, key=lambda each: each.user))
