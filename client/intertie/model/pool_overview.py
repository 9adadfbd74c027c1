"""Who holds the devices of a region, who waits, and how much of the held time is idle.

pool_overview.proto describes the fields. See docs/operate/device-use.md.
"""

from enum import StrEnum

from intertie.base.values import Value

OVERVIEW_STREAM = "overview"
DEVICE_USE_STREAM = "device_use"
"""The values of `ReadBytes.stream` with which the federation asks a region for these reports."""


class Availability(StrEnum):
    """Whether a node or a device can get runs, or why not."""

    READY = "READY"
    OWNER_USE = "OWNER_USE"
    UNREACHABLE = "UNREACHABLE"
    QUARANTINED = "QUARANTINED"
    UNHEALTHY = "UNHEALTHY"
    DISK_PROBLEM = "DISK_PROBLEM"
    MISSING_DEVICES = "MISSING_DEVICES"
    UNSCHEDULABLE = "UNSCHEDULABLE"
    MAINTENANCE = "MAINTENANCE"
    FAILED_DEVICES = "FAILED_DEVICES"
    SUSPECT = "SUSPECT"
    PROBATION = "PROBATION"
    RESERVED = "RESERVED"

    @property
    def is_problem(self) -> bool:
        """Whether an operator should look at it."""
        return self not in (Availability.READY, Availability.OWNER_USE, Availability.RESERVED)

    @property
    def stops_all_devices(self) -> bool:
        """Whether a node in this state gets no runs at all. Its devices then have its state."""
        return self in (
            Availability.UNREACHABLE,
            Availability.QUARANTINED,
            Availability.DISK_PROBLEM,
            Availability.UNSCHEDULABLE,
            Availability.MAINTENANCE,
        )


class OverviewRun(Value, frozen=True, kw_only=True):
    """A run that holds a device, or waits. The run of another project has no user, ID or name."""

    project: str
    user: str = ""
    task_id: str = ""
    name: str = ""
    devices: int = 0
    since_ms: int = 0
    idle_ms: int = 0
    wait_detail: str = ""


class OverviewDevice(Value, frozen=True, kw_only=True):
    """A device and the runs that hold it."""

    index: int
    model: str
    availability: Availability
    utilization_percent: int | None = None
    holders: tuple[OverviewRun, ...] = ()
    is_reserved: bool = False

    @property
    def is_free(self) -> bool:
        """Whether any run could get the whole device."""
        return self.availability is Availability.READY and not (self.holders or self.is_reserved)

    @property
    def is_idle(self) -> bool:
        """Whether a run holds the device without using it."""
        return any(run.idle_ms for run in self.holders)


class OverviewNode(Value, frozen=True, kw_only=True):
    """A node. It has no devices if it has not connected since the scheduler started."""

    id: str
    availability: Availability
    seen_ms: int = 0
    runs: int = 0
    devices: tuple[OverviewDevice, ...] = ()
    reservation: str = ""

    @property
    def has_problem(self) -> bool:
        """Whether an operator should look at the node or one of its devices."""
        return self.availability.is_problem


class DeviceTime(Value, frozen=True, kw_only=True):
    """Sampled device-milliseconds. Each field is a part of the one before it."""

    held_ms: int = 0
    measured_ms: int = 0
    idle_ms: int = 0

    def plus(self, other: "DeviceTime") -> "DeviceTime":
        """Return the sum."""
        return DeviceTime(
            held_ms=self.held_ms + other.held_ms,
            measured_ms=self.measured_ms + other.measured_ms,
            idle_ms=self.idle_ms + other.idle_ms,
        )

    @property
    def idle_percent(self) -> int | None:
        """The idle share of the measured time, or None if nothing was measured."""
        return round(100 * self.idle_ms / self.measured_ms) if self.measured_ms else None


class UserDeviceTime(Value, frozen=True, kw_only=True):
    """The device time of one user, or of a project's unnamed users."""

    project: str
    user: str
    time: DeviceTime


class PoolHour(Value, frozen=True, kw_only=True):
    """The samples of one hour in UTC."""

    started_ms: int
    sampled_ms: int = 0
    capacity_ms: int = 0
    time: DeviceTime = DeviceTime()

    def mean(self, device_ms: int) -> float:
        """Convert a device time of this hour to the mean number of devices."""
        return device_ms / max(1, self.sampled_ms)


class PartnerDeviceTime(Value, frozen=True, kw_only=True):
    """The metered device time that a region has lent to one partner."""

    partner: str
    lent_ms: int


class DeviceHistory(Value, frozen=True, kw_only=True):
    """The device time of a period, by hour and by user."""

    hours: tuple[PoolHour, ...] = ()
    users: tuple[UserDeviceTime, ...] = ()
    partners: tuple[PartnerDeviceTime, ...] = ()


class PoolOverview(Value, frozen=True, kw_only=True):
    """The state of a region's pool. The counts include what the bounded lists leave out."""

    region: str = ""
    nodes: tuple[OverviewNode, ...] = ()
    node_count: int = 0
    problem_count: int = 0
    device_count: int = 0
    free_count: int = 0
    idle_count: int = 0
    waiting: tuple[OverviewRun, ...] = ()
    waiting_count: int = 0
    week: DeviceHistory = DeviceHistory()
