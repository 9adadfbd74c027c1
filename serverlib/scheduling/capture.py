"""Turn the task records of a server into the workload of a snapshot.

See docs/operate/twin.md#snapshots.
"""

import heapq
import zlib
from bisect import bisect_right, insort
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from intertie.base.values import Value, changed
from intertie.model.arrays import array_id_of
from intertie.model.dependencies import TASK
from intertie.model.pool import WHOLE
from intertie.model.project import Project
from intertie.model.spec import DataItem, PayloadRef, Placement, RunIf, ServiceSpec, TaskSpec
from intertie.model.units import GIB, HOUR_MS
from intertie.model.validate import resource_requests
from intertie.rules.residency import Policy
from intertie.rules.residency.payload import ANY_BUCKET, without_payload
from intertie.rules.scheduling.snapshot import Arrival, TwinSnapshot
from serverlib.scheduling.figures import RESOURCES, HeldResources, mean_usage, wait_figures

DEFAULT_SINCE_MS = 24 * 3_600_000
MAX_TASKS = 50_000
"""The limit on the arrivals in the period, and that on unfinished tasks."""
MAX_SPEC_BYTES = 64 << 20
"""The limit on the distinct specs of one project."""


class RunRecord(NamedTuple):
    """A run that has held resources. `kept_ms` is its progress that was not lost."""

    region: str
    start_ms: int
    end_ms: int
    kept_ms: int


class TaskRecord(Value, frozen=True):
    """What a server knows about a task. Times are UTC milliseconds, and an end is 0 until then.

    Attributes:
        submit_ms: When it was first allowed to run.
        after: The names of the records that must end before it may run.
        owner: The region, if it is a native task.
    """

    name: str
    project: str
    submit_ms: int
    ended_ms: int
    runs: Sequence[RunRecord] = ()
    after: Sequence[str] = ()
    owner: str = ""


def for_snapshot(spec: TaskSpec) -> TaskSpec:
    """Reduce a spec to a single task without payload, names, labels, secrets or dependencies."""

    def unnamed(items: Sequence[DataItem], prefix: str) -> tuple[DataItem, ...]:
        items = [changed(i, uri=ANY_BUCKET) if i.uri.startswith(TASK) else i for i in items]
        return tuple(changed(item, name=f"{prefix}{n}") for n, item in enumerate(items))

    basis = spec.residency.transfer_basis
    basis = changed(basis, reference=basis.reference and "withheld")
    spec = without_payload(spec)
    if spec.service is not None and (served := spec.service.replicas.regions):
        spec = changed(spec, placement=Placement(only=tuple(each.name for each in served)))
    spec = changed(spec, labels={}, array=0, indexes="", max_parallel=0, depends_on=())
    spec = changed(spec, run_if=RunIf.SUCCESS, start_at="", schedule=None)
    variants = tuple(changed(variant, name="") for variant in spec.run.variants)
    spec = changed(spec, allow_failed_members=False, run=changed(spec.run, variants=variants))
    # The nodes of a snapshot have no names.
    placement = changed(spec.placement, spread=False, only_nodes=(), never_nodes=())
    spec = changed(spec, connect=(), placement=placement)
    spec = changed(spec, data=unnamed(spec.data, "data"), resume_from="", project="")
    return changed(
        spec,
        accept_writers=(),
        name="service" if spec.service else "",
        service=spec.service and ServiceSpec(),
        run=changed(spec.run, files=(), secrets=(), secret_scope="", image_pull_secret=""),
        model_weights=unnamed(spec.model_weights, "weights"),
        residency=changed(spec.residency, transfer_basis=basis),
        payload=spec.payload and PayloadRef(sha256="0" * 64, regions=spec.payload.regions),
    )


class Workload:
    """Collects task records, and converts them to arrivals.

    The simulation starts from the present state, and the arrivals of the period are its future.
    With `replay`, it starts from the state at `begin_ms`, which advances if there are too many.
    """

    def __init__(self, now_ms: int, since_ms: int, *, replay: bool) -> None:
        self.now_ms, self.begin_ms = now_ms, now_ms - since_ms
        self.counts = Counter[str]()
        """The number of tasks to which each note applies."""
        self._since_ms, self._replay = since_ms, replay
        self._unfinished = 0
        self._specs: dict[bytes, tuple[int, TaskSpec]] = {}
        self._spec_bytes = Counter[str]()
        self._records: dict[str, tuple[TaskRecord, int, TaskSpec]] = {}
        self._aliases: dict[tuple[str, str], str] = {}
        self._display_names: dict[str, str] = {}
        self._newest_ms: list[int] = []
        self._run_times: dict[tuple[str, int], list[int]] = defaultdict(list)

    def reserve(self, wanted: int = 1) -> int:
        """Return how many of `wanted` unfinished tasks may still be added."""
        taken = min(wanted, MAX_TASKS - self._unfinished)
        self._unfinished += taken
        self.counts[f"Left out, beyond the limit of {MAX_TASKS} unfinished tasks"] += wanted - taken
        return taken

    def add(self, record: TaskRecord, spec: TaskSpec) -> None:
        """Add a record with its complete spec, unless its name is known."""
        if record.name in self._records or record.submit_ms > self.now_ms:
            return
        if not record.after:
            heapq.heappush(self._newest_ms, record.submit_ms)
        if len(self._newest_ms) > MAX_TASKS:
            self.begin_ms = max(self.begin_ms, heapq.heappop(self._newest_ms) + 1)
        if 0 < record.ended_ms < self.begin_ms:
            return
        if spec.name:  # The queue needs to know only which tasks have the same name.
            alias = f"name-{len(self._aliases)}"
            alias = self._aliases.setdefault((record.project, spec.name), alias)
            self._display_names[record.name] = alias
        spec = for_snapshot(spec)
        if (key := msgspec.json.encode(spec)) not in self._specs:
            self._spec_bytes[record.project] += len(key)
            if self._spec_bytes[record.project] > MAX_SPEC_BYTES:
                self.counts[f"Left out, because the specs of {record.project} are too large"] += 1
                return
        index, spec = self._specs.setdefault(key, (len(self._specs), spec))
        self._records[record.name] = (record, index, spec)
        if record.ended_ms and record.runs:
            insort(self._run_times[record.project, index], sum(r.kept_ms for r in record.runs))

    def snapshot(self, source: str, policy: Policy, projects: Sequence[Project]) -> TwinSnapshot:
        """Return a snapshot without regions. The usage of `projects` is as of now."""
        notes = []
        if max(self._newest_ms, default=0) < self.begin_ms:
            notes.append("There is no history: no task arrived in the period.")
        elif self.now_ms - self.begin_ms < self._since_ms:
            notes.append(f"The period was shortened to its last {MAX_TASKS} arrivals.")
        elif self._newest_ms[0] > self.begin_ms and len(self._newest_ms) < MAX_TASKS:
            self.begin_ms = self._newest_ms[0]
            notes.append("The period was shortened: it begins with the oldest recorded task.")
        start_ms = self.begin_ms if self._replay else self.now_ms
        arrivals = sorted(self._arrivals(start_ms), key=lambda each: each.submit_ms)
        notes += [
            f"{text}: {n} task{'s' if n > 1 else ''}." for text, n in self.counts.items() if n
        ]
        return TwinSnapshot(
            source=source,
            start_ms=start_ms,
            duration_ms=self._period_ms,
            captured_ms=self.now_ms,
            regions=(),
            specs=tuple(spec for _, spec in self._specs.values()),
            arrivals=tuple(arrivals),
            projects=tuple(changed(p, usage_ms=0) if self._replay else p for p in projects),
            policy=policy.canonical.decode() if policy.is_set else "",
            notes=tuple(notes),
            recorded_waits=wait_figures(list(self._waits())),
            recorded_usage=self._usage(),
        )

    def _waits(self) -> Iterator[tuple[bool, int]]:
        """Yield whether each task of the period is native, and its time in queues so far."""
        for r, _, _ in self._records.values():
            if r.after or 0 < r.ended_ms < self.begin_ms or (r.ended_ms and not r.runs):
                continue
            # As in the simulation, a task that had started before the period has not waited yet.
            has_started = any(run.start_ms < self.begin_ms for run in r.runs)
            since_ms = self.begin_ms if has_started else r.submit_ms
            spans = ((run.end_ms or self.now_ms) - max(since_ms, run.start_ms) for run in r.runs)
            ran_ms = sum(max(0, ms) for ms in spans)
            yield bool(r.owner), max(0, (r.ended_ms or self.now_ms) - since_ms - ran_ms)

    def _usage(self) -> dict[str, float]:
        """Return the mean use of those resources whose amounts follow from the specs."""
        requests = [resource_requests(spec) for _, spec in self._specs.values()]
        held, unknown = list[HeldResources](), set[str]()
        for record, index, _ in self._records.values():
            variants = requests[index]
            sizes = [
                (
                    r.nodes * r.device_millis / WHOLE,
                    r.nodes * r.cpu / 1000,
                    r.nodes * r.memory / GIB,
                )
                for r in variants
            ]
            for run in record.runs:
                held.append(HeldResources(run.start_ms, run.end_ms or self.now_ms, *sizes[0]))
                unknown.update(
                    name for name, *of in zip(RESOURCES, *sizes, strict=True) if len(set(of)) > 1
                )
                if any(r.sharing and not r.fraction for r in variants):
                    unknown.add("device")
        usage = mean_usage(held, self.begin_ms, self.now_ms)
        return {name: amount for name, amount in usage.items() if name not in unknown}

    @property
    def _period_ms(self) -> int:
        return max(1, self.now_ms - self.begin_ms)

    def _arrivals(self, start_ms: int) -> Iterator[Arrival]:
        ends_ms: dict[str, int] = {}  # An array ends with its last member.
        # In this order, the end of an upstream task is known before it is needed.
        records = sorted(self._records.values(), key=lambda e: (bool(e[0].after), e[0].submit_ms))
        for r, index, spec in records:
            if 0 < r.ended_ms < self.begin_ms or (r.after and self._replay):
                continue
            if r.ended_ms and not r.runs:
                self.counts["Left out, because they ended without running"] += 1
                continue
            at_ms = r.submit_ms - self.begin_ms
            work_ms = max(1, self._work_ms(r, index, spec))
            new = Arrival(name=r.name, project=r.project, spec=index, submit_ms=0, work_ms=work_ms)
            new = changed(new, region=r.owner, is_native=bool(r.owner))
            new = changed(new, display_name=self._display_names.get(r.name, ""))
            if r.after:
                at_ms = max(ends_ms.get(name, HOUR_MS) for name in r.after)
                ends_ms[r.name] = ends_ms[array_id_of(r.name)] = at_ms + work_ms
                fate = "Arriving" if at_ms <= self._period_ms else "Left out, after the period"
                self.counts[f"{fate}, when the tasks before them are expected to end"] += 1
                if at_ms <= self._period_ms:
                    yield changed(new, submit_ms=at_ms)
                continue
            if at_ms >= 0 and (self._replay or spec.service is None):
                name = r.name if self._replay else f"replay-{r.name}"
                yield changed(new, submit_ms=at_ms, name=name)
            exists_at_start = at_ms < 0 if self._replay else not r.ended_ms
            if exists_at_start:
                done_ms = sum(max(0, min(run.kept_ms, start_ms - run.start_ms)) for run in r.runs)
                left_ms = ends_ms[r.name] = ends_ms[array_id_of(r.name)] = max(1, work_ms - done_ms)
                new = changed(new, submit_ms=min(-1, r.submit_ms - start_ms), work_ms=left_ms)
                for run in r.runs:
                    if run.start_ms <= start_ms and not 0 < run.end_ms <= start_ms:
                        new = changed(new, is_running=True, ran_ms=done_ms, region=run.region)
                        break
                yield new

    def _work_ms(self, record: TaskRecord, index: int, spec: TaskSpec) -> int:
        """Return the whole run time of a task: measured, or else estimated and counted."""
        done_ms = sum(run.kept_ms for run in record.runs)
        times = self._run_times[record.project, index]
        if record.ended_ms:
            return done_ms
        if spec.service is not None:
            work_ms, how = done_ms + self._period_ms, "services run until the end"
        elif spec.estimate is not None and spec.estimate.duration > done_ms:
            work_ms, how = spec.estimate.duration, "the declared estimate is used"
        elif longer := len(times) - bisect_right(times, done_ms):
            # A sample keeps the spread of run times, on which waits depend. A mean would not.
            work_ms = times[-1 - zlib.crc32(record.name.encode()) % longer]
            how = "it is sampled from similar finished tasks"
        else:
            work_ms = 2 * done_ms or HOUR_MS
            how = "they run for as long again" if done_ms else "one hour is assumed"
        self.counts[f"The run time is unknown, so {how}"] += 1
        return min(work_ms, spec.run.timeout or work_ms)
