"""The input of a rehearsal: capacity, policies and workload (docs/operate/twin.md).

A federation or a region produces a snapshot of itself, and importers produce one from a trace. It
has no payloads. Times are milliseconds after `TwinSnapshot.start_ms`, unless stated otherwise.
"""

from collections.abc import Mapping

from intertie.base.values import Value, field
from intertie.model.lending import Lending
from intertie.model.pool import NodeCapability
from intertie.model.project import Project
from intertie.model.spec import TaskSpec
from intertie.rules.scheduling.settings import RouterWeights, SchedulerSettings


class NodeGroup(Value, frozen=True, kw_only=True):
    """A number of identical nodes."""

    count: int
    capability: NodeCapability
    tags: Mapping[str, str] = field(default_factory=dict)


class RegionSnapshot(Value, frozen=True, kw_only=True):
    """One region.

    Attributes:
        tariff: The canonical JSON of its price list, or empty if it has none.
        is_active: Whether the router sends it new tasks.
        start_delay_ms: How long a run holds resources before and after its work.
        failures_per_hour: How often a run is lost there through no fault of its own.
        rtt_ms: The round-trip time from each origin.
        bandwidth: Bytes per second for data from elsewhere, or 0 if unknown.
        grid_g_per_kwh: The current value of its grid feed times its PUE, if it has one.
    """

    name: str
    jurisdiction: str
    nodes: tuple[NodeGroup, ...]
    lending: Lending = Lending()
    scheduler: SchedulerSettings = SchedulerSettings()
    tariff: str = ""
    is_active: bool = True
    start_delay_ms: int = 0
    failures_per_hour: float = 0.0
    rtt_ms: Mapping[str, float] = field(default_factory=dict)
    bandwidth: float = 0.0
    grid_g_per_kwh: float | None = None


class Arrival(Value, frozen=True, kw_only=True):
    """One task of the workload.

    Attributes:
        spec: An index into `TwinSnapshot.specs`.
        submit_ms: Negative if the task was already queued or running at the start.
        work_ms: The run time that it still needs.
        region: Where it is running at the start. For a native task, its owner's region.
        is_running: Whether it holds resources at the start.
        ran_ms: How long it has been running at the start. A restart repeats this work.
        is_native: Whether it belongs to the pool's owner. Such a task is not routed or billed.
        display_name: The name that similar tasks share. Queues predict run times from it.
    """

    name: str
    project: str
    spec: int
    submit_ms: int
    work_ms: int
    region: str = ""
    is_running: bool = False
    is_native: bool = False
    ran_ms: int = 0
    display_name: str = ""


class TwinSnapshot(Value, frozen=True, kw_only=True):
    """Everything that the simulation needs.

    Attributes:
        source: What was captured or imported.
        start_ms: The UTC time at which the simulation starts. Lending hours and tariffs use it.
        duration_ms: The length of the period in which tasks arrive.
        policy: The canonical JSON of the residency policy, or empty if there is none.
        specs: The distinct specs, reduced by `intertie.rules.residency.payload.without_payload`.
        notes: Assumptions and omissions. Every report repeats them.
        captured_ms: The UTC time of a live capture. 0 for a trace, which is never stale.
        is_one_region: Whether this is one region of a federation whose other regions are unknown.
        recorded_waits: The real waits in seconds, by the name of the metric.
        recorded_usage: The mean amounts that were really held: `device`, `cpu` and `memory` in GiB.
        missing: What had to be guessed, and how to supply it. Any entry prevents an estimate.
    """

    source: str
    start_ms: int
    duration_ms: int
    regions: tuple[RegionSnapshot, ...]
    specs: tuple[TaskSpec, ...] = ()
    arrivals: tuple[Arrival, ...] = ()
    projects: tuple[Project, ...] = ()
    policy: str = ""
    router: RouterWeights = RouterWeights()
    notes: tuple[str, ...] = ()
    captured_ms: int = 0
    is_one_region: bool = False
    recorded_waits: Mapping[str, float] = field(default_factory=dict)
    recorded_usage: Mapping[str, float] = field(default_factory=dict)
    missing: tuple[str, ...] = ()
