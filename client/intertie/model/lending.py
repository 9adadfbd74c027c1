"""Lending policy and reclaims of a region.

The region enforces its own policy, and the federation cannot override it. Amounts apply to the
whole pool. A reclaim reduces the lent resources, gives guest runs notice, and lasts until it is
cancelled or expires.
"""

from collections.abc import Mapping
from enum import StrEnum

from msgspec import field

from intertie.base.values import Value
from intertie.model.run_limits import RunLimits, run_limits
from intertie.model.spec import Bytes, Milli, Millis

FULL_SHARE = 1_000
"""100%, in thousandths."""
MINUTES_PER_DAY = 1_440


class Quantity(Value, frozen=True, kw_only=True):
    """An amount of resources: CPU in thousandths of a core, memory in bytes, and devices."""

    cpu: Milli = 0
    memory: Bytes = 0
    devices: int = 0

    def plus(self, other: "Quantity") -> "Quantity":
        """Return the sum."""
        return Quantity(
            cpu=self.cpu + other.cpu,
            memory=self.memory + other.memory,
            devices=self.devices + other.devices,
        )

    def minus(self, other: "Quantity") -> "Quantity":
        """Return the difference, with each resource clamped at zero."""
        return Quantity(
            cpu=max(0, self.cpu - other.cpu),
            memory=max(0, self.memory - other.memory),
            devices=max(0, self.devices - other.devices),
        )

    def max_with(self, other: "Quantity") -> "Quantity":
        """Return the maximum of each resource."""
        return Quantity(
            cpu=max(self.cpu, other.cpu),
            memory=max(self.memory, other.memory),
            devices=max(self.devices, other.devices),
        )

    def share(self, thousandths: int) -> "Quantity":
        """Return a fraction of each resource, rounded down."""
        return Quantity(
            cpu=self.cpu * thousandths // FULL_SHARE,
            memory=self.memory * thousandths // FULL_SHARE,
            devices=self.devices * thousandths // FULL_SHARE,
        )

    def covers(self, other: "Quantity") -> bool:
        """Return whether this has at least as much of every resource as `other`."""
        return (
            other.cpu <= self.cpu and other.memory <= self.memory and other.devices <= self.devices
        )


UNLIMITED = Quantity(cpu=2**31 - 1, memory=2**63 - 1, devices=2**31 - 1)
"""The largest amounts that the API can carry. In a cap, they mean no limit."""


class WhatIfReclaim(Quantity, frozen=True, kw_only=True):
    """Resources that a what-if plan treats as reclaimed in one region."""

    region: str


class Hours(Value, frozen=True, kw_only=True):
    """A weekly lending window in UTC.

    `days` are 0 (Monday) to 6, and times are minutes after midnight. If the end is not after the
    start, the window ends on the next day.
    """

    days: tuple[int, ...] = (0, 1, 2, 3, 4, 5, 6)
    start_minute: int = 0
    end_minute: int = MINUTES_PER_DAY


class ProjectCap(Value, frozen=True, kw_only=True):
    """Limit on the resources that one project may use at a time.

    An amount of 0 allows none of that resource. To limit only some, start from `UNLIMITED`.
    """

    project: str
    limit: Quantity

    @property
    def limited(self) -> list[str]:
        """The names of the fields of `limit` that are not unlimited."""
        names = ("devices", "cpu", "memory")
        return [name for name in names if getattr(self.limit, name) < getattr(UNLIMITED, name)]


class Lending(Value, frozen=True, kw_only=True):
    """A lending policy. An empty list allows all values, and `longest_run` 0 means no limit.

    The region lends `share` of the pool but reserves `floor` for native tasks. `caps` are
    per-project limits, and `models` are the device models to lend. If `network` is `none`,
    guests that are admitted from then on run without a network.

    `projects` restricts each federation separately. So a partner is unrestricted until the list
    names one of its projects, as `PROJECT.PARTNER`.
    """

    lends: bool = True
    share: Milli = FULL_SHARE
    floor: Quantity = Quantity()
    models: tuple[str, ...] = ()
    projects: tuple[str, ...] = ()
    caps: tuple[ProjectCap, ...] = ()
    kinds: tuple[str, ...] = ()
    data_classes: tuple[str, ...] = ()
    hours: tuple[Hours, ...] = ()
    longest_run: Millis = 0
    notice: Millis = 60_000
    allow_exec: bool = True
    revision: int = 0
    network: str = ""
    banned_users: tuple[str, ...] = ()
    """Pseudonyms of the users whose tasks the region does not run."""
    home_projects: tuple[str, ...] = ()
    """The projects whose home the region agrees to be. Only bans and run times bind them."""
    protect_guests: bool = False
    """Waives the right to stop guests for the work of a home project."""
    default_run: Millis = 0
    """The time limit of a task without `run.timeout`, as a guest or at home."""
    longest_home_run: Millis = 0
    """Like `longest_run`, which is for guests, but for the tasks of home projects."""

    def run_limits(self, *, at_home: bool, is_endless: bool) -> RunLimits:
        """Return the limits on the time of a run. `is_endless` means a service or a workspace."""
        return run_limits(
            default_ms=self.default_run,
            guest_ms=self.longest_run,
            home_ms=self.longest_home_run,
            at_home=at_home,
            is_endless=is_endless,
        )

    @property
    def reclaims_for_home(self) -> bool:
        """Whether the region stops guests when a home project needs their resources."""
        return bool(self.home_projects) and not self.protect_guests

    def cap(self, project: str) -> Quantity | None:
        """Return the project's limit, or None if it has none."""
        return next((cap.limit for cap in self.caps if cap.project == project), None)


class ReclaimState(StrEnum):
    """State of a reclaim."""

    RECLAIMING = "RECLAIMING"
    RECLAIMED = "RECLAIMED"
    RETURNED = "RETURNED"


class Reclaim(Value, frozen=True, kw_only=True):
    """Resources that the pool owner takes back. Times are UTC, or 0 if not reached yet.

    `deadline_ms` is the time that guest runs have to release the resources. `guests` counts the
    runs that were asked to stop, and `guests_left` those still running. If `until_ms` is set, the
    reclaim ends automatically at that time.
    """

    name: str
    quantity: Quantity
    deadline_ms: int
    reason: str
    state: ReclaimState = ReclaimState.RECLAIMING
    created_ms: int = 0
    reclaimed_ms: int = 0
    returned_ms: int = 0
    until_ms: int = 0
    guests: int = 0
    guests_left: int = 0
    uploads: Mapping[str, int] = field(default_factory=dict)
    """The nodes from which stopped guests still upload, and the bytes left (0 if unknown)."""
