"""Group tasks that are identical for routing into scheduling classes.

Tasks of a class share one candidate set and one offer round. A class has exactly the fields that
routing reads, so it has no task ID, labels or command.
"""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import takewhile

from federation.domain.routing.history import RunHistory, counts_against
from federation.domain.routing.links import LinkPeer
from federation.domain.routing.lookups import RoutingLookups
from federation.domain.routing.partner_regions import own_region_need
from federation.domain.routing.reclaims import has_lost_too_much, is_reclaimable
from intertie.base.values import Value, changed
from intertie.model.caches import BoundedCache, bounded_cache
from intertie.model.checkpoint_rates import MIN_MEASURED_BYTES
from intertie.model.dependencies import own_spec, with_input_locations
from intertie.model.features import used_features
from intertie.model.inputs import FEDERATION, HUB_SCHEMES, REMOTE, items_of, volume_requirements
from intertie.model.pool import WHOLE, ResourceRequest
from intertie.model.project import TRUST_ALL, ProjectTrust
from intertie.model.spec import (
    Budget,
    CheckpointSpec,
    DataItem,
    Gang,
    Kind,
    Latency,
    Objective,
    Placement,
    Priority,
    Resources,
    RunSpec,
    TaskSpec,
)
from intertie.model.states import Outcome, Party
from intertie.model.task import Run, Task
from intertie.model.validate import resource_requests
from intertie.model.validate.requests import node_ids, requirements
from intertie.model.variants import declared_speed, required_variant, variant_name
from intertie.rules.residency import Constraints, constraints_of
from intertie.rules.residency.cache_keys import CacheDirectory, cache_keys
from intertie.rules.scheduling.order import attained_ms
from serverlib.rules.capability.performance import DeviceModel

ASSUMED_WORK_MS = 600_000
"""The duration that is assumed for work without an estimate or history."""
MAX_INTERNED_CHARS = 64 << 20
"""Enough for about 50,000 ordinary classes."""

_NO_CONSTRAINTS = Constraints()


class Work(Value, frozen=True):
    """The expected duration of a task on unspecified hardware, capped by its timeout.

    `source` is `estimate`, `history`, `assumed` or `ran`. `ran` means that an earlier run lasted
    longer than predicted, so its duration is used. `on` is the device model that an estimate refers
    to.

    `speeds` has the learned speeds by the name of the model, relative to `ms`. Those of other
    models are guessed from `on`, or else from the learned one of `model`. See `speeds.speed_of`.
    """

    ms: int = ASSUMED_WORK_MS
    source: str = "assumed"
    on: str = ""
    model: DeviceModel | None = None
    speeds: tuple[tuple[str, float], ...] = ()

    @property
    def is_guess(self) -> bool:
        """Whether the duration is based on neither an estimate nor history."""
        return self.source in ("assumed", "ran")


class Input(Value, frozen=True):
    """An input of a run. It is fetched from a URI, or is available in the regions in `at`.

    `cached` has the share of it (0 to 1) that each region has cached. `install_ms` is the time to
    unpack or build all of it after the download. `source` is its `source_of`.
    """

    name: str
    size: int
    at: tuple[str, ...] = ()
    has_uri: bool = True
    cached: tuple[tuple[str, float], ...] = ()
    install_ms: int = 0
    source: str = ""

    def missing_share(self, region: str) -> float:
        """Return how much of it a region must fetch, from 0 to 1."""
        if region in self.at:
            return 0.0
        return 1.0 - next((share for place, share in self.cached if place == region), 0.0)


class LeftQueue(Value, frozen=True):
    """How long a task has waited in a region's queue before it left, once or repeatedly."""

    region: str
    waited_ms: int
    is_repeated: bool


class EarlierRuns(Value, frozen=True):
    """What the earlier runs of a task mean for its next one.

    `failed_in` is the region that has failed its last run, if it has only one attempt left.
    """

    failed_in: str = ""
    has_lost_too_much: bool = False
    left_queues: tuple[LeftQueue, ...] = ()


class Submitter(Value, frozen=True):
    """Who has submitted the tasks of a class.

    Attributes:
        principal: The pseudonym.
        name: The name, for which a region may have reserved nodes.
        limited_user: The same name, but only if the project limits the devices of each user.
    """

    principal: str = ""
    name: str = ""
    limited_user: str = ""


_NO_WORK = Work()
_NO_CHECKPOINT = CheckpointSpec()
_NO_BUDGET = Budget()
_ANYWHERE = Placement()
_NO_RUNS = EarlierRuns()
_NOBODY = Submitter()


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class SchedulingClass:
    """The routing requirements of equivalent tasks.

    Instances are interned by `SchedulingClasses` and compared by identity. Durations are in ms, and
    0 means none. A section of the spec is kept whole, so routing can read a new field of it.
    """

    # Sections of the spec
    placement: Placement = _ANYWHERE
    budget: Budget = _NO_BUDGET
    checkpoint: CheckpointSpec = _NO_CHECKPOINT
    origin: Latency | None = None
    kind: Kind = Kind.GENERIC
    priority: Priority = Priority.NORMAL

    # Derived from the spec
    residency: Constraints = _NO_CONSTRAINTS
    objective: Objective = Objective.SUCCESS
    work: Work = _NO_WORK
    inputs: tuple[Input, ...] = ()
    links: tuple[LinkPeer, ...] = ()
    reclaimable: bool = True
    interruptible: bool = False
    moves_for_speed: bool = False
    """Whether its runs save, and move when a faster device becomes free."""
    deadline_ms: int = 0
    timeout_ms: int = 0
    needs_gateway: bool = False
    own_region_need: str = ""
    """Why its tasks cannot run in a region of another federation. See `partner_regions`."""

    # One entry for each variant. Without variants, only `requests` has one.
    requests: tuple[ResourceRequest, ...]
    names: tuple[str, ...] = ()
    speeds: tuple[float, ...] = ()
    """0 if it is not declared."""
    all_requests: tuple[ResourceRequest, ...] = ()
    """In a class from `of_variant`, the requests of all variants."""

    # The project
    project: str = ""
    submitter: Submitter = _NOBODY
    trust: ProjectTrust = TRUST_ALL
    home: str = ""
    """The region that the project has named as its home. See `lending.is_home`."""
    price_epoch: int | None = None
    """That of its tasks, or None for the current prices."""

    # What has happened to its tasks
    earlier: EarlierRuns = _NO_RUNS
    excluded: tuple[str, ...] = ()
    attempts: int = 1
    level: int = 0
    """The feedback level in the queue order."""
    pinned: int | None = None
    """The only variant that can resume the checkpoint, if there is such a limit."""
    checkpoint_bytes: int = 0
    checkpoint_region: str = ""
    """Where the checkpoint is stored that the next run restores."""

    barred: frozenset[str] = field(init=False)
    """`placement.never` and `excluded`."""

    def __post_init__(self) -> None:
        assert self.requests, "a class needs a resource request"
        object.__setattr__(self, "barred", frozenset((*self.placement.never, *self.excluded)))

    @property
    def latency(self) -> Latency | None:
        """The same as `origin` if it has a limit, otherwise None."""
        return self.origin if self.origin is not None and self.origin.max_rtt else None

    @property
    def stored_bytes(self) -> int:
        """The space for its snapshots in a region: the two that it keeps, and the next one."""
        return 0 if self.checkpoint.uri else 3 * self.checkpoint.size

    @property
    def variants(self) -> Sequence[int]:
        """The indexes of the requests that a run may use."""
        return range(len(self.requests)) if self.pinned is None else (self.pinned,)

    @property
    def total_timeout_ms(self) -> int:
        """The time that `run.timeout` allows over all requeues, or 0 for no limit."""
        return self.timeout_ms * (1 + self.checkpoint.max_requeues)

    @property
    def only_nodes(self) -> tuple[str, ...]:
        """The nodes that its tasks name. If there are any, the tasks run only in `home`."""
        return self.requests[0].only_nodes

    def is_placement_allowed(self, region: str) -> bool:
        """Return whether the tasks' placement and their earlier runs allow a region."""
        if self.only_nodes and region != self.home:
            return False
        return (
            not self.placement.only or region in self.placement.only
        ) and region not in self.barred

    def with_features(self, more: Sequence[str]) -> SchedulingClass:
        """Return the class of a task that uses more features. The result is not interned."""
        if not more:
            return self
        features = tuple(sorted({*self.requests[0].features, *more}))
        return replace(self, requests=tuple(changed(r, features=features) for r in self.requests))

    def of_variant(self, index: int) -> SchedulingClass:
        """Return the class with only one of its variants. The result is not interned."""
        if len(self.requests) == 1:
            return self
        one = slice(max(index, 0), max(index, 0) + 1)
        return replace(
            self,
            requests=self.requests[one],
            all_requests=self.requests,
            speeds=self.speeds[one],
            names=(),
            pinned=None,
        )

    @property
    def speed(self) -> float:
        """The declared speed of a class that has one variant, or 0."""
        return self.speeds[0] if len(self.speeds) == 1 else 0.0

    def size(self, variant: int) -> float:
        """Return a variant's devices, or else its cores, in devices. It stands for power."""
        request = self.requests[max(variant, 0)]
        return (request.device_millis or request.cpu / _CORES_PER_DEVICE) * request.nodes / WHOLE

    def relative_size(self, variant: int) -> float:
        """Return the `size` of a variant relative to the first."""
        if not (any(self.speeds) or all(request.devices for request in self.requests)):
            return 1.0  # A fallback to a few cores would look as fast, and far greener.
        return self.size(variant) / self.size(0)

    @property
    def uses_devices(self) -> bool:
        """Whether the first usable variant needs devices."""
        return self.requests[self.pinned or 0].devices > 0

    def name_at(self, region: str) -> str:
        """Return the submitter's name if the project lists a region as trusted, or else ""."""
        return self.submitter.name if region in self.trust.regions else ""

    def has_left_twice(self, region: str) -> bool:
        """Return whether the tasks have repeatedly waited in vain in a region's queue."""
        return any(each.region == region and each.is_repeated for each in self.earlier.left_queues)

    def has_outwaited_preference(self, waited_ms: int = 0) -> bool:
        """Return whether `spill_after` is set and has passed, counting the queues that it left."""
        waited_ms += sum(each.waited_ms for each in self.earlier.left_queues)
        return 0 < self.placement.spill_after <= waited_ms

    @property
    def has_preference(self) -> bool:
        """Whether its placement tries some regions, or its best variant, before the others."""
        return (
            bool(self.placement.prefer or self.placement.spill_after)
            and not self.has_outwaited_preference()
        )

    @property
    def within(self) -> tuple[str, ...]:
        """The jurisdictions in which tasks must run."""
        return self.residency.within

    @property
    def not_within(self) -> tuple[str, ...]:
        """The jurisdictions in which tasks must not run."""
        return self.residency.not_within


class SchedulingClasses:
    """Interns scheduling classes, so that requirements are compared only once per task.

    `places` maps regions and the federation, the sources of data, to their jurisdiction paths.
    `cached` knows what the nodes of each region have cached.
    """

    def __init__(
        self,
        history: RunHistory,
        lookups: RoutingLookups,
        places: Mapping[str, str] | None = None,
        cached: CacheDirectory | None = None,
    ) -> None:
        self._cached = cached or CacheDirectory()
        self._lookups = lookups
        self.order = lookups.order
        self.trust_of = lookups.trust_of
        self.home_of = lookups.home_of
        self.forbidden_regions = lookups.forbidden_regions
        self._history = history
        self._places = places if places is not None else {}
        self._interned = BoundedCache[tuple[object, ...], SchedulingClass](MAX_INTERNED_CHARS)
        self._last: tuple[tuple[object, ...], SchedulingClass] | None = None
        self._last_inputs: tuple[TaskSpec | None, tuple[Input, ...]] = (None, ())
        self.lookups = 0
        self.created = 0

    def of_task(self, task: Task) -> SchedulingClass:
        """Return the current class of a task, which depends on its earlier runs."""
        assert task.spec is not None, "a live task has its spec"
        ran_ms = max(work_done_ms(task.spec, run) for run in task.runs) if task.runs else 0
        spec = task.spec
        if task.producers:
            spec = with_input_locations(own_spec(task), task.producers)
        if task.run is not None and (
            destination := task.run.moved_to or self._lookups.prepared_region(task)
        ):
            placement = changed(spec.placement, prefer=(destination,), spill_after=0)
            spec = changed(spec, placement=placement)
        if not spec.placement.prefer and (prefer := self._preferred_regions(task)):
            spec = changed(spec, placement=changed(spec.placement, prefer=prefer))
        if spec.placement.spread and (region := self._lookups.spread_region(task)):
            spec = changed(spec, placement=changed(spec.placement, prefer=(region,)))
        if region := task.pinned_region or _volume_region(task, spec):
            placement = changed(spec.placement, only=(region,), never=(), prefer=(), spill_after=0)
            spec = changed(spec, placement=placement)
        level = self.order.level(attained_ms(task)) if ran_ms else 0
        excluded = task.excluded
        if task.checkpoint is not None:
            excluded = tuple(sorted({*excluded, *self.forbidden_regions(task)}))
        shared = self.of(
            spec,
            excluded,
            task.project,
            task.attempts,
            ran_ms,
            level,
            task.price_epoch,
            pinned=required_variant(task),
            task_id=task.id,
            group=task.group,
        )
        shared = self._with_history(self._with_checkpoint(shared, task), task)
        return self.of_user(shared, task.principal, task.user, self._lookups.limited_user(task))

    def _with_checkpoint(self, shared: SchedulingClass, task: Task) -> SchedulingClass:
        """Replace `checkpoint.size` with the real size, in steps of 10%. No filter reads it."""
        origin = task.checkpoint_origin
        if origin is None or task.checkpoint is None:
            return shared
        size = shared.checkpoint_bytes
        if task.checkpoint.size >= MIN_MEASURED_BYTES:
            size = _round_duration(task.checkpoint.size)
        own = self._interned.get((shared, size, origin.region))
        if own is None:
            own = replace(shared, checkpoint_bytes=size, checkpoint_region=origin.region)
            self._interned.put((shared, size, origin.region), own)
        return own

    def _with_history(self, shared: SchedulingClass, task: Task) -> SchedulingClass:
        """Add what follows from earlier runs."""
        if not task.runs:
            return shared
        earlier = EarlierRuns(
            failed_in=_last_failure_region(task) if shared.attempts == 1 else "",
            has_lost_too_much=has_lost_too_much(task),
            left_queues=left_queues(task),
        )
        if earlier == _NO_RUNS:
            return shared
        own = self._interned.get((shared, earlier))
        if own is None:
            own = replace(shared, earlier=earlier)
            self._interned.put((shared, earlier), own)
        return own

    def of_user(
        self, shared: SchedulingClass, principal: str, name: str, user: str = ""
    ) -> SchedulingClass:
        """Return a submitter's own class, so that their tasks do not queue behind a colleague's."""
        own = self._interned.get((shared, principal, name, user))
        if own is None:
            own = replace(shared, submitter=Submitter(principal, name, user))
            self._interned.put((shared, principal, name, user), own)
        return own

    def _preferred_regions(self, task: Task) -> tuple[str, ...]:
        """Prefer other regions if the only node has failed, or else those near linked tasks."""
        run = task.run
        if run is not None and any(f.is_only_node and not f.is_retried for f in run.failures):
            return tuple(sorted(self._places.keys() - {run.region, FEDERATION}))
        return self._lookups.regions_near_sources(task)

    def work_ms(self, task: Task) -> int:
        """Return how long the whole work of a task is expected to take."""
        assert task.spec is not None, "a live task has its spec"
        work_ms = _work(task.spec, self._history, work_name(task)).ms
        if task.run is not None and (speed := declared_speed(task.spec, task.run.variant)):
            work_ms = math.ceil(work_ms / speed)
        return min(work_ms, task.spec.total_timeout or work_ms)

    def of(
        self,
        spec: TaskSpec,
        excluded: tuple[str, ...] = (),
        project: str = "",
        used_attempts: int = 0,
        ran_ms: int = 0,
        level: int = 0,
        price_epoch: int | None = None,
        pinned: int | None = None,
        task_id: str = "",
        source_digests: Mapping[str, str] | None = None,
        group: str = "",
    ) -> SchedulingClass:
        """Return the class of a spec.

        Args:
            spec: The task's spec.
            excluded: Regions from which the task is excluded.
            project: The task's project.
            used_attempts: The number of attempts already used.
            ran_ms: The duration of the longest earlier run.
            level: The task's feedback level.
            price_epoch: Selects the prices that the task was quoted.
            pinned: The only variant that may run.
            task_id: Finds the tasks that connect to it.
            source_digests: See `cache_keys`.
            group: The array of which the task is a member.
        """
        self.lookups += 1
        work = self._expected_work(spec, _work_name(project, spec.name or group), ran_ms)
        attempts = max(1, spec.tolerance.max_attempts - used_attempts)
        inputs = self._inputs_of(spec, project, source_digests)
        residency = constraints_of(spec, self._places)
        links = self._lookups.link_peers(project, spec, task_id)
        need = own_region_need(spec, is_link_target=self._lookups.is_link_target(task_id))
        key = (
            need,
            self.trust_of(project),
            self.home_of(project),
            _spec_key(spec),
            links,
            spec.run.variants and _variants_key(spec, pinned),
            volume_requirements(spec, project),
            excluded,
            project,
            level,
            work,
            inputs,
            residency,
            attempts,
            price_epoch,
        )
        if self._last is not None and key == self._last[0]:
            return self._last[1]  # Consecutive tasks are usually equal; this avoids a hash.
        if (scheduling_class := self._interned.get(key)) is None:
            scheduling_class = replace(
                _new_class(spec, excluded, project, work, inputs, residency, attempts, pinned),
                level=level,
                price_epoch=price_epoch,
                links=links,
                own_region_need=need,
                trust=self.trust_of(project),
                home=self.home_of(project),
            )
            self._interned.put(key, scheduling_class)
            self.created += 1
        self._last = key, scheduling_class
        return scheduling_class

    def _expected_work(self, spec: TaskSpec, name: str, ran_ms: int) -> Work:
        work = _work(spec, self._history, name)
        if ran_ms > work.ms:
            work = changed(work, ms=_round_duration(ran_ms), source="ran")
        if 0 < spec.total_timeout < work.ms:
            work = changed(work, ms=spec.total_timeout)
        return work

    def _inputs_of(
        self, spec: TaskSpec, project: str, digests: Mapping[str, str] | None
    ) -> tuple[Input, ...]:
        if spec is not self._last_inputs[0]:  # The members of an array share a spec and its files.
            self._last_inputs = (spec, _inputs(spec))
        inputs = self._last_inputs[1]
        if self._cached.by_key:
            return _with_cached(inputs, spec, project, digests, self._cached)
        return inputs


def _last_failure_region(task: Task) -> str:
    """Return the region of the task's last failure if that was the region's fault, or ""."""
    failed = [run for run in task.runs if run.outcome in (Outcome.FAILED, Outcome.LOST)]
    return failed[-1].region if failed and counts_against(failed[-1]) else ""


def withdrawn_runs(task: Task) -> list[Run]:
    """Return the runs that have left a region's queue since the task last started, newest first."""
    unstarted = takewhile(lambda run: not run.started_ms, reversed(task.runs))
    return [r for r in unstarted if r.outcome is Outcome.EVICTED and r.cause is Party.FEDERATION]


def left_queues(task: Task) -> tuple[LeftQueue, ...]:
    """Return the queues that a task has left. The waits are rounded up to a power of two."""
    waits_ms: dict[str, list[int]] = {}
    for run in withdrawn_runs(task):
        # A region reports when its run has ended, so only the federation's own times count.
        later = (each.assigned_ms for each in task.runs if each.n > run.n)
        waits_ms.setdefault(run.region, []).append(next(later, task.updated_ms) - run.assigned_ms)
    return tuple(
        LeftQueue(region, 1 << max(0, sum(waits)).bit_length(), len(waits) > 1)
        for region, waits in sorted(waits_ms.items())
    )


def _volume_region(task: Task, spec: TaskSpec) -> str:
    """Return the region whose volume a task has used, unless the user has chosen regions.

    Another site may use the same name for its own volume, with other data and without the saves.
    """
    if not task.runs or spec.placement.only or not volume_requirements(spec, task.project):
        return ""
    return next((run.region for run in reversed(task.runs) if run.started_ms), "")


def _new_class(
    spec: TaskSpec,
    excluded: tuple[str, ...],
    project: str,
    work: Work,
    inputs: tuple[Input, ...],
    residency: Constraints,
    attempts: int,
    pinned: int | None,
) -> SchedulingClass:
    placement: Placement = spec.placement
    checkpoint = spec.checkpoint or _NO_CHECKPOINT
    if variants := range(len(spec.run.variants)):
        requests = resource_requests(spec)
    else:
        requests = _requests(spec.resources, requirements(spec), spec.gang)
        if features := used_features(spec):
            request = changed(
                requests[0],
                features=features,
                only_nodes=node_ids(placement.only_nodes),
                never_nodes=node_ids(placement.never_nodes),
            )
            requests = (request,)
    if volumes := volume_requirements(spec, project):
        requests = tuple(changed(each, software=each.software + volumes) for each in requests)
    return SchedulingClass(
        requests=requests,
        names=tuple(variant_name(spec, index) for index in variants),
        speeds=tuple(declared_speed(spec, index) for index in variants),
        pinned=pinned,
        residency=residency,
        placement=placement,
        budget=spec.budget or _NO_BUDGET,
        checkpoint=checkpoint,
        excluded=excluded,
        project=project,
        origin=spec.latency,
        kind=spec.kind,
        objective=_objective(spec),
        work=work,
        inputs=inputs,
        checkpoint_bytes=checkpoint.size,
        interruptible=spec.tolerance.interruptible,
        moves_for_speed=may_move(spec)
        and bool(checkpoint.interval)
        and spec.objective in (Objective.SUCCESS, Objective.TIME),
        reclaimable=is_reclaimable(spec),
        deadline_ms=spec.tolerance.deadline,
        timeout_ms=spec.run.timeout,
        attempts=attempts,
        needs_gateway=spec.payload is not None,
        priority=spec.priority,
    )


def may_move(spec: TaskSpec) -> bool:
    """Return whether a task that has saved may be interrupted for a better region."""
    if spec.objective is Objective.LATENCY or not spec.tolerance.interruptible:
        return False
    return spec.service is None and spec.kind is not Kind.WORKSPACE and not spec.placement.spread


def _objective(spec: TaskSpec) -> Objective:
    is_default = spec.objective is Objective.SUCCESS
    if is_default and spec.kind is Kind.SERVICE and spec.latency is not None:
        return Objective.LATENCY
    return spec.objective


def _spec_key(spec: TaskSpec) -> tuple[object, ...]:
    """Return the fields that routing reads as they are."""
    return (
        spec.resources,
        requirements(spec),
        spec.kind,
        spec.payload is None,
        spec.priority,
        spec.placement,
        spec.latency,
        spec.objective,
        spec.budget,
        spec.checkpoint,
        spec.tolerance.interruptible,
        spec.tolerance.reclaimable,
        spec.tolerance.deadline,
        spec.run.timeout,
        spec.gang,
        used_features(spec),
    )


def _variants_key(spec: TaskSpec, pinned: int | None) -> tuple[object, ...]:
    """Return what routing reads of the variants, so that their commands do not split a class."""
    variants = (
        (v.name, v.when, v.resources, v.gang, v.speed, bool(v.image), not v.python, not v.build)
        for v in spec.run.variants
    )
    return (pinned, spec.requires, bool(spec.run.image), *variants)


def work_done_ms(spec: TaskSpec, run: Run) -> int:
    """Return how long a run would have lasted on a variant with the speed 1."""
    return round((run.ran_ms - run.billed_staging_ms) * (declared_speed(spec, run.variant) or 1))


@bounded_cache
def _requests(
    resources: Resources,
    requires: tuple[str, ...],
    gang: Gang | None,
) -> tuple[ResourceRequest, ...]:
    """Return the resource requests for these fields. Cached, because most tasks are alike."""
    run = RunSpec()
    return resource_requests(TaskSpec(resources=resources, run=run, requires=requires, gang=gang))


def _work(spec: TaskSpec, history: RunHistory, name: str) -> Work:
    work = _ASSUMED
    stated_ms = 0
    if spec.estimate is not None and spec.estimate.duration:
        stated_ms = _estimate_ms(spec.estimate.duration)
        work = Work(stated_ms, "estimate", spec.estimate.on)
    if not (name and history.has_run_times(spec.kind, name)):
        return work
    if spec.run.variants:
        request = resource_requests(spec)[0]
    else:
        request = _requests(spec.resources, requirements(spec), spec.gang)[0]
    times = history.run_times(spec.kind, name, request.device_millis * request.nodes, stated_ms)
    if times is None:
        return work
    if not stated_ms:
        work = Work(_round_duration(times.ms), "history")
    # Speeds have steps of 5%, so that a finished run rarely makes a new class.
    speeds = (
        (model, 1.05 ** round(math.log((stated_ms or times.ms) / ms, 1.05)))
        for model, ms in sorted(times.by_model.items())
    )
    # A model without a data sheet says less about the others than the user's estimate does.
    is_basis = times.model is not None and (times.model.has_sheet or not stated_ms)
    return changed(work, model=times.model if is_basis else None, speeds=tuple(speeds))


def _estimate_ms(ms: int) -> int:
    """Keep an estimate that a person wrote (30s, 90m, 8h) exact, since quotes are made from it."""
    is_round = any(ms % unit == 0 and ms <= 120 * unit for unit in (1_000, 60_000, 3_600_000))
    return ms if is_round else _round_duration(ms)


def work_name(task: Task) -> str:
    """Return the key under which a project's runs of a name, or else of an array, are timed."""
    return _work_name(task.project, (task.spec.name if task.spec else "") or task.group)


def _work_name(project: str, name: str) -> str:
    return f"{project}/{name}" if name else ""


_ASSUMED = Work()
_CORES_PER_DEVICE = 64
"""A server CPU of this size draws about as much power as an accelerator: 300 to 400 W."""
_MAX_REPORTED_BYTES = 1 << 40
"""The size that one region reports for an input counts against all regions that lack it."""
_MAX_SOURCE_CHARS = 200
_COMPRESSION = 3
_INSTALLED_BYTES_PER_MS = 40_000
"""Nodes report software by its unpacked size. An image of 1.5 GB is a download of about 0.5 GB.
On two cores, podman unpacks about 60 MB/s, and an environment with PyTorch builds more slowly."""


@lru_cache(maxsize=10_000)
def _round_duration(ms: float) -> int:
    """Round a duration to steps of 10%, so that small differences do not split a class."""
    return round(1.1 ** round(math.log(max(ms, 1.0)) / _LOG_STEP))


_LOG_STEP = math.log(1.1)


def _inputs(spec: TaskSpec) -> tuple[Input, ...]:
    if not (spec.run.files or spec.data or spec.model_weights):
        return ()
    files = 0
    for file in spec.run.files:
        files += file.size
    code = _files_input(_round_duration(files)) if files > 0 else ()
    if not (spec.data or spec.model_weights):
        return code
    items = (
        Input(item.name, item.size, item.at, bool(item.uri), source=source_of(item))
        for item in (*spec.data, *spec.model_weights)
    )
    return (*code, *items)


def source_of(item: DataItem) -> str:
    """Return the name under which a project's downloads of an input are measured, or "".

    That is the regions that have it, or else its bucket, server or hub.
    """
    if item.at:
        return ",".join(sorted(item.at))[:_MAX_SOURCE_CHARS]
    if not item.uri.startswith(REMOTE):
        return ""
    scheme, _, rest = item.uri.partition("://")
    host = "" if item.uri.startswith(HUB_SCHEMES) else re.split("[/?#]", rest)[0]
    return f"{scheme}:{host.rpartition('@')[2]}"[:_MAX_SOURCE_CHARS]


def _with_cached(
    inputs: tuple[Input, ...],
    spec: TaskSpec,
    project: str,
    digests: Mapping[str, str] | None,
    cached: CacheDirectory,
) -> tuple[Input, ...]:
    """Add what regions have cached. Without a declared size, the largest copy counts as whole."""
    found = {item.name: item for item in inputs}
    updated: dict[str, Input] = {}
    names = {path: item.name for path, item in items_of(spec)}
    for path, key in cache_keys(spec, project, digests).items():
        if regions := cached.by_key.get(key):
            name = names.get(path, path)
            item = found.get(name, Input(name, 0))
            whole = item.size or min(max(1, *regions.values()), _MAX_REPORTED_BYTES)
            # Rounded, so that a growing cache does not split the class.
            shares = ((r, min(1.0, round(held / whole, 1))) for r, held in sorted(regions.items()))
            item = changed(item, size=item.size or _round_duration(whole), cached=tuple(shares))
            if path not in names:
                install_ms = item.size // _INSTALLED_BYTES_PER_MS
                item = changed(item, size=item.size // _COMPRESSION, install_ms=install_ms)
            updated[name] = item
    return (*(item for item in inputs if item.name not in updated), *updated.values())


@lru_cache(maxsize=1_000)
def _files_input(size: int) -> tuple[Input, ...]:
    return (Input("files", size),)


def bytes_to_move(inputs: tuple[Input, ...], region: str) -> int:
    """Return the number of input bytes that a region would have to fetch."""
    assert all(item.size >= 0 for item in inputs), "a size cannot be negative"
    return round(sum(item.size * item.missing_share(region) for item in inputs))


def staging_ms(inputs: tuple[Input, ...], region: str, bandwidth: float) -> float:
    """Return the time to fetch and install what a region lacks. `bandwidth` is in bytes/s."""
    install_ms = sum(item.install_ms * item.missing_share(region) for item in inputs)
    return bytes_to_move(inputs, region) / bandwidth * 1000.0 + install_ms


def unavailable_inputs(inputs: tuple[Input, ...], region: str) -> tuple[str, ...]:
    """Return the names of the inputs that have neither a URI nor a copy in the region."""
    return tuple(i.name for i in inputs if not i.has_uri and region not in i.at)
