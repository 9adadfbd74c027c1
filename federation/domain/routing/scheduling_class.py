"""What identical tasks ask of a region: the key of their equivalence class.

Tasks of a class share one candidate set and one round of offers. Whatever makes two tasks
distinguishable to the router is in here, and nothing else is: an id, a label or a command is not.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache

from federation.domain.routing.history import History
from intertie.model.money import Money
from intertie.model.pool import ResourceRequest
from intertie.model.spec import (
    CheckpointSpec,
    Gang,
    Kind,
    Latency,
    Objective,
    Placement,
    Resources,
    RunSpec,
    TaskSpec,
    Variant,
)
from intertie.model.task import Task
from intertie.model.validate import resource_requests
from intertie.residency import Constraints, constraints_of
from intertie.values import Value, changed

ASSUMED_WORK_MS = 600_000
"""How long work takes of which nobody says anything: ten minutes, and it is marked as assumed."""
MAX_CLASSES = 50_000

_NO_WANT = Constraints()


class Work(Value, frozen=True):
    """How long the work takes where nothing is known of the hardware; no longer than it may run.

    `source` is `estimate`, `history` or `assumed`; or `ran`, if a run of the task has lasted longer
    than these said: what has lasted is likely to last on. `on` is the device model of an estimate.
    """

    ms: int = ASSUMED_WORK_MS
    source: str = "assumed"
    confidence: float = 0.0
    on: str = ""

    @property
    def is_guess(self) -> bool:
        """Whether nobody can say when it will be done."""
        return self.source in ("assumed", "ran")


class Input(Value, frozen=True):
    """Bytes that a run needs: from a URI, or from the regions that have a copy."""

    name: str
    size: int
    at: tuple[str, ...] = ()
    has_uri: bool = True


_NO_WORK = Work()


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class SchedulingClass:
    """See the module's text. Compared by identity: `Classes` makes one per class.

    `shapes` are the variants in order of preference; `excluded` are region ids; durations in ms,
    0 = none. `checkpoint_ms` is the interval, `write_ms` what writing one takes.
    """

    shapes: tuple[ResourceRequest, ...]
    want: Constraints = _NO_WANT
    only: tuple[str, ...] = ()
    never: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()
    prefer: tuple[str, ...] = ()
    spill_after_ms: int = 0
    latency: Latency | None = None
    kind: Kind = Kind.GENERIC
    objective: Objective = Objective.SUCCESS
    total: Money | None = None
    per_hour: Money | None = None
    work: Work = _NO_WORK
    inputs: tuple[Input, ...] = ()
    checkpoint_ms: int = 0
    write_ms: int = 0
    checkpoint_bytes: int = 0
    interruptible: bool = False
    deadline_ms: int = 0
    timeout_ms: int = 0
    attempts: int = 1
    project: str = ""
    barred: frozenset[str] = field(init=False)

    def __post_init__(self) -> None:
        assert self.shapes, "a task takes something"
        object.__setattr__(self, "barred", frozenset((*self.never, *self.excluded)))

    @property
    def within(self) -> tuple[str, ...]:
        """Where it must be."""
        return self.want.within

    @property
    def not_within(self) -> tuple[str, ...]:
        """Where it must not be."""
        return self.want.not_within

    @property
    def draws(self) -> int:
        """How many regions are asked: more where a poor choice cannot be mended."""
        return 3 if self.deadline_ms or self.shapes[0].nodes > 1 else 2


class Classes:
    """Makes one `SchedulingClass` per class; what two tasks ask for is compared once, here.

    `places` are the jurisdiction paths of regions and of the federation, where data come from.
    """

    def __init__(self, history: History, places: Mapping[str, str] | None = None) -> None:
        self._history = history
        self._places = places if places is not None else {}
        self._known: dict[tuple[object, ...], SchedulingClass] = {}
        self._last: tuple[tuple[object, ...], SchedulingClass] | None = None
        self.asked = 0
        self.made = 0

    def of_task(self, task: Task) -> SchedulingClass:
        """The class of a task as it is now: with what its runs have used up, and have shown."""
        assert task.spec is not None, "a live task holds its spec"
        ran_ms = max(run.ran_ms for run in task.runs) if task.runs else 0
        spec, origin = task.spec, task.checkpoint_origin
        if origin is not None and not spec.placement.prefer:
            # Resuming in the checkpoint's region needs no transfer.
            spec = changed(spec, placement=changed(spec.placement, prefer=(origin.region,)))
        return self.of(spec, task.excluded, task.project, task.attempts, ran_ms)

    def of(
        self,
        spec: TaskSpec,
        excluded: tuple[str, ...] = (),
        project: str = "",
        tried: int = 0,
        ran_ms: int = 0,
    ) -> SchedulingClass:
        """The class of a spec, for a project, and a task that may not go to some regions.

        `tried` are the attempts that are used up; the longest of them lasted `ran_ms`.
        """
        self.asked += 1
        work = _work(spec, self._history, project)
        if ran_ms > work.ms:
            work = Work(_step(ran_ms), "ran")
        if 0 < spec.run.timeout < work.ms:
            work = changed(work, ms=spec.run.timeout)
        attempts = max(1, spec.tolerance.max_attempts - tried)
        inputs, want = _inputs(spec), constraints_of(spec, self._places)
        key = (
            spec.resources,
            spec.run.variants,
            spec.requires,
            excluded,
            project,
            spec.kind,
            work,
            inputs,
            want,
            spec.placement,
            spec.latency,
            spec.objective,
            spec.budget,
            spec.checkpoint,
            spec.tolerance.interruptible,
            spec.tolerance.deadline,
            spec.run.timeout,
            attempts,
            spec.gang.nodes if spec.gang is not None else 1,
        )
        if self._last is not None and key == self._last[0]:
            return self._last[1]  # most come after one like them; to compare costs less than a hash
        found = self._known.get(key)
        if found is None:
            if len(self._known) >= MAX_CLASSES:
                self._known.clear()
            found = self._known[key] = _demand(
                spec, excluded, project, work, inputs, want, attempts
            )
            self.made += 1
        self._last = key, found
        return found


def _demand(
    spec: TaskSpec,
    excluded: tuple[str, ...],
    project: str,
    work: Work,
    inputs: tuple[Input, ...],
    want: Constraints,
    attempts: int,
) -> SchedulingClass:
    placement: Placement = spec.placement
    budget, checkpoint = spec.budget, spec.checkpoint or _NO_CHECKPOINT
    return SchedulingClass(
        shapes=_shapes(spec.resources, spec.run.variants, spec.requires, spec.gang),
        want=want,
        only=placement.only,
        never=placement.never,
        excluded=excluded,
        project=project,
        prefer=placement.prefer,
        spill_after_ms=placement.spill_after,
        latency=spec.latency if spec.latency is not None and spec.latency.max_rtt else None,
        kind=spec.kind,
        objective=spec.objective,
        total=budget.total if budget is not None else None,
        per_hour=budget.per_hour if budget is not None else None,
        work=work,
        inputs=inputs,
        checkpoint_ms=checkpoint.interval,
        write_ms=checkpoint.write_time,
        checkpoint_bytes=checkpoint.size,
        interruptible=spec.tolerance.interruptible,
        deadline_ms=spec.tolerance.deadline,
        timeout_ms=spec.run.timeout,
        attempts=attempts,
    )


@lru_cache(maxsize=10_000)
def _shapes(
    resources: Resources,
    variants: tuple[Variant, ...],
    requires: tuple[str, ...],
    gang: Gang | None,
) -> tuple[ResourceRequest, ...]:
    """The shapes of all specs with these; most tasks are like others."""
    run = RunSpec(variants=variants)
    return resource_requests(TaskSpec(resources=resources, run=run, requires=requires, gang=gang))


def _work(spec: TaskSpec, history: History, project: str) -> Work:
    estimate = spec.estimate
    if estimate is not None and estimate.duration:
        return Work(_estimate_ms(estimate.duration), "estimate", 1.0, estimate.on)
    if spec.name:
        typical = history.duration(spec.kind, work_name(project, spec.name))
        if typical is not None:
            return Work(_step(typical.value), "history", round(typical.confidence, 1))
    return _ASSUMED


def _estimate_ms(ms: int) -> int:
    """Keep an estimate that a person wrote (30s, 90m, 8h) exact, since quotes are made from it."""
    is_round = any(ms % unit == 0 and ms <= 120 * unit for unit in (1_000, 60_000, 3_600_000))
    return ms if is_round else _step(ms)


def work_name(project: str, name: str) -> str:
    """What durations are remembered by: projects learn nothing of each other's work by its name."""
    return f"{project}/{name}" if name else ""


_ASSUMED = Work()
_NO_CHECKPOINT = CheckpointSpec()


@lru_cache(maxsize=10_000)
def _step(ms: float) -> int:
    """Durations in steps of a tenth: a class is not split by what no decision would notice."""
    return round(1.1 ** round(math.log(max(ms, 1.0)) / _LOG_STEP))


_LOG_STEP = math.log(1.1)


def _inputs(spec: TaskSpec) -> tuple[Input, ...]:
    if not (spec.run.files or spec.data or spec.model_weights):
        return ()
    files = 0
    for file in spec.run.files:
        files += file.size
    code = _code(_step(files)) if files > 0 else ()
    if not (spec.data or spec.model_weights):
        return code
    items = (
        Input(item.name, item.size, item.at, bool(item.uri))
        for item in (*spec.data, *spec.model_weights)
    )
    return (*code, *items)


@lru_cache(maxsize=1_000)
def _code(size: int) -> tuple[Input, ...]:
    return (Input("files", size),)


def bytes_to_move(inputs: tuple[Input, ...], region: str) -> int:
    """How much a region would have to fetch."""
    assert all(item.size >= 0 for item in inputs), "inputs have sizes"
    return sum(item.size for item in inputs if region not in item.at)


def unreachable(inputs: tuple[Input, ...], region: str) -> tuple[str, ...]:
    """Inputs that only other regions have, and that no URI leads to."""
    return tuple(i.name for i in inputs if not i.has_uri and region not in i.at)
