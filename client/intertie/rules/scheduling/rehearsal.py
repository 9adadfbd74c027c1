"""The change that a rehearsal tests, and its report (docs/operate/twin.md)."""

from collections.abc import Mapping

from intertie.base.values import Value, field
from intertie.model.lending import Lending
from intertie.rules.scheduling.settings import RouterWeights, SchedulerSettings
from intertie.rules.scheduling.snapshot import TwinSnapshot


class Change(Value, frozen=True, kw_only=True):
    """A change that takes effect at the start of a snapshot. Mappings are by region.

    Attributes:
        policy: The canonical JSON of a new residency policy.
        tariffs: The canonical JSON of new price lists.
        drains: The time after which a drained region stops its remaining runs, or 0 for never.
        lost: Regions that fail and do not return.
        added_nodes: How many nodes to add. They are like the region's most common node.
        surge: The factor by which the arrivals of guest tasks grow.
    """

    policy: str | None = None
    lending: Mapping[str, Lending] = field(default_factory=dict)
    scheduler: Mapping[str, SchedulerSettings] = field(default_factory=dict)
    router: RouterWeights | None = None
    tariffs: Mapping[str, str] = field(default_factory=dict)
    drains: Mapping[str, int] = field(default_factory=dict)
    lost: tuple[str, ...] = ()
    added_nodes: Mapping[str, int] = field(default_factory=dict)
    surge: float = 1.0


class RehearsalMetric(Value, frozen=True):
    """One figure of docs/operate/twin.md without and with the change, as means over the seeds."""

    name: str
    unit: str  # s, %, GiB, a currency, or empty for a count
    before: float
    after: float
    margin: float  # half the width of the 95% confidence interval of `after - before`
    region: str = ""
    recorded: float | None = None  # what really happened, if the snapshot says so

    @property
    def is_significant(self) -> bool:
        """Whether the confidence interval excludes zero."""
        return abs(self.after - self.before) > self.margin


class StrandedTasks(Value, frozen=True):
    """Tasks that can run without the change but nowhere with it. `names` has the first 20."""

    project: str
    reason: str
    count: int
    names: tuple[str, ...]


class RehearsalSeries(Value, frozen=True):
    """Mean values in equal steps over the snapshot's duration."""

    title: str
    before: tuple[float, ...]
    after: tuple[float, ...]


class RehearsalReport(Value, frozen=True, kw_only=True):
    """The result of a rehearsal. `harms` says why the change is harmful, if it is."""

    source: str
    duration_ms: int
    tasks: int
    seeds: int
    changes: tuple[str, ...]
    harms: tuple[str, ...]
    metrics: tuple[RehearsalMetric, ...]
    stranded: tuple[StrandedTasks, ...]
    series: tuple[RehearsalSeries, ...]
    notes: tuple[str, ...]
    summary: str = ""
    warnings: tuple[str, ...] = ()
    """Where the baseline is far from the record."""
    missing: tuple[str, ...] = ()
    """What the input lacks, and how to supply it."""

    def metric(self, name: str, region: str = "") -> RehearsalMetric | None:
        """Return a metric, or None if the workload has no tasks to which it applies."""
        return next((m for m in self.metrics if (m.name, m.region) == (name, region)), None)


class RehearsalRequest(Value, frozen=True, kw_only=True):
    """The input of `python -m twin rehearse`. `jobs` is the number of processes."""

    snapshot: TwinSnapshot
    change: Change
    seeds: int = 5
    jobs: int = 1
