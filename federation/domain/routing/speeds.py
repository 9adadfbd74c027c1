"""How fast a task runs on a device model (docs/reference/routing.md, "Speeds").

A speed is stated by the user, learned from the project's runs (`run_times.py`), or else guessed
from data sheets. Filters use only `stated_run_ms`.
"""

from collections import Counter
from collections.abc import Sequence

from federation.domain.membership.fleet import Fleet, FleetMember
from federation.domain.routing import fitting
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.run_times import FinishedRun
from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.base.values import changed
from intertie.model.caches import BoundedCache
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.model.task import Run, Task
from intertie.model.units import HOUR_MS
from intertie.model.validate import resource_requests
from intertie.model.variants import declared_speed
from intertie.rules.capability.matching import model_matches
from serverlib.rules.capability.performance import (
    DeviceModel,
    model_of,
    named_model,
    probed_share,
    relative_speed,
)

MAX_ESTIMATE_MS = 10 * 365 * 24 * HOUR_MS
"""Limits each estimate, because the product of valid inputs can be millions of years."""
_MAX_UNLISTED_SPEED = 0.5
"""A model without a data sheet counts as slow even beside the slowest one that has one."""


def speed_of(
    single: SchedulingClass, node: NodeClass | None, facts: RoutingInputs, region: str = ""
) -> tuple[float, bool]:
    """Return a node's speed relative to `single.work`, and whether it is a guess.

    It is no guess if the user has stated it, if it was learned, or if the work refers to this very
    model. Beside a home whose model has not been measured, a learned speed is a guess too.
    """
    work = single.work
    if single.speed:  # A variant's declared speed already includes its hardware.
        return single.speed, False
    if node is None or not node.model or not single.requests[0].devices:
        return 1.0, False
    model = model_of(node)
    usual = facts.usual_model(single) or model
    learned = dict(work.speeds)
    if model.name in learned:
        is_comparable = not single.home or usual.name in learned or bool(work.on)
        return learned[model.name] * probed_share(node), not is_comparable
    if work.on and model_matches((work.on,), node.model):
        return 1.0, False
    reference = named_model(work.on) or work.model or usual
    ratio = model.power / reference.power
    if model != reference and not model.has_sheet:
        is_usual_at_home = single.home and region == single.home and model == usual
        if is_usual_at_home and not single.moves_for_speed:
            return 1.0, True
        if single.home or reference.has_sheet:
            ratio = min(ratio, _MAX_UNLISTED_SPEED)
    return ratio * learned.get(reference.name, 1.0) * probed_share(node), model != reference


def stated_run_ms(single: SchedulingClass, node: NodeClass | None) -> float:
    """Return the task's own `estimate.duration`, or 0 if it has none.

    It is scaled only by a variant's speed, or by data sheets from `estimate.on`. Filters use this
    duration, so nothing that other tenants, nodes or regions report may affect it.
    """
    work, speed = single.work, single.speed
    if work.source != "estimate":
        return 0.0
    is_scaled = node and single.requests[0].devices and not model_matches((work.on,), node.model)
    if node and work.on and is_scaled and not speed:
        speed = relative_speed(node, work.on) or 1.0
    return min(work.ms / (speed or 1.0), MAX_ESTIMATE_MS)


def expected_node(single: SchedulingClass, member: FleetMember, facts: RoutingInputs) -> NodeClass:
    """Return the node class on which to estimate a class with one variant, which must fit.

    A region may use any model that fits. So this is the slowest of those that are free, or the most
    common one if the task must wait.
    """
    (request,) = single.requests
    nodes = [each for each in member.classes if each.max_devices >= request.devices]
    if request.devices and request.device_models:
        nodes = [each for each in nodes if model_matches(request.device_models, each.model)]
    if request.devices and len(nodes) > 1:
        one_rank = changed(request, nodes=1)
        region = member.hello.region
        for node in sorted(nodes, key=lambda each: speed_of(single, each, facts, region)[0]):
            if fitting.free_units(one_rank, (node,)):
                return node
        nodes.sort(key=lambda each: -each.nodes * each.max_devices)
    return next(each for each in nodes if fitting.fits(request, each))


def on_model(member: FleetMember, model: str) -> FleetMember:
    """Return a region with only the nodes of the device model that a run has, if it has any."""
    classes = tuple(each for each in member.classes if each.model == model)
    if not (model and classes and member.summary) or len(classes) == len(member.classes):
        return member
    return changed(member, summary=changed(member.summary, classes=classes))


class UsualModels:
    """Finds the model to which a duration refers if neither the user nor the history names one."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._revision = -1
        self._known = BoundedCache[object, tuple[DeviceModel | None]]()
        self._last: tuple[SchedulingClass, DeviceModel | None] | None = None

    def of(self, scheduling_class: SchedulingClass) -> DeviceModel | None:
        """Return the home's most common model that fits, or else the median over the regions."""
        if self._revision != self._fleet.hardware_revision:
            self._revision = self._fleet.hardware_revision
            self._known = BoundedCache()
        elif self._last is not None and self._last[0] is scheduling_class:
            return self._last[1]  # A round asks again for each node class of each region.
        # Tasks differ mostly in their other resources, which would fill the cache.
        requests = scheduling_class.all_requests or scheduling_class.requests
        requests = tuple([changed(each, cpu=1, memory=1, disk=0) for each in requests])
        key = (scheduling_class.home, scheduling_class.placement.only, requests)
        known = self._known.get(key)
        if known is None:
            known = (self._find(*key),)
            self._known.put(key, known)
        self._last = scheduling_class, known[0]
        return known[0]

    def _find(
        self, home: str, only: Sequence[str], requests: Sequence[ResourceRequest]
    ) -> DeviceModel | None:
        members = self._fleet.members
        if home in members and (model := _most_common(members[home], requests)):
            return model
        allowed = (member for region, member in members.items() if not only or region in only)
        models = filter(None, (_most_common(member, requests) for member in allowed))
        by_power = sorted(models, key=lambda model: (model.power, model.name))
        return by_power[len(by_power) // 2] if by_power else None


def _most_common(member: FleetMember, requests: Sequence[ResourceRequest]) -> DeviceModel | None:
    devices = Counter[DeviceModel]()
    for node in member.classes:
        if node.model and any(each.devices and fitting.fits(each, node) for each in requests):
            devices[model_of(node)] += node.nodes * node.max_devices
    return max(devices, key=devices.__getitem__, default=None)


def finished_run(task: Task, fleet: Fleet) -> FinishedRun | None:
    """Measure the whole work of a task that has succeeded, or return None if that is unknown.

    A resumed run did only a part, so the runs that kept work are added up. The first must have
    started from the beginning. A small part on other models is converted by their data sheets.
    """
    spec, last = task.spec, task.runs[-1]
    assert spec is not None, "the task has its spec"
    parts = [run for run in task.runs if run.useful_ms or run is last]
    parts_ms = [run.useful_ms or run.ran_ms - run.billed_staging_ms for run in parts]
    work_ms = sum(parts_ms)
    first = parts[0]
    is_continued = first.inherited_writers or (first.resumed_step and first.placements <= 1)
    if work_ms <= 0 or is_continued or any(run.variant != last.variant for run in parts):
        return None
    stated_ms = spec.estimate.duration if spec.estimate is not None else 0
    result = FinishedRun(region=last.region, ms=work_ms, stated_ms=stated_ms)
    if speed := declared_speed(spec, last.variant):
        return changed(result, ms=max(1, round(work_ms * speed)))
    request = resource_requests(spec)[max(last.variant, 0)]
    if not request.devices:
        return result
    models = [_model_used(run, request, fleet) for run in parts]
    if (model := models[-1]) is None or None in models:
        return None
    timed = list(zip(parts_ms, filter(None, models), strict=True))
    own_ms = sum(ms for ms, each in timed if each == model)
    other_ms = round(sum(ms * each.power / model.power for ms, each in timed if each != model))
    if other_ms > own_ms:
        return None
    device_millis = request.device_millis * request.nodes
    return changed(result, ms=own_ms + other_ms, model=model, device_millis=device_millis)


def _model_used(run: Run, request: ResourceRequest, fleet: Fleet) -> DeviceModel | None:
    """Return the only model of a run's region that agrees with the request and with its report."""
    member = fleet.members.get(run.region)
    nodes = [node for node in (member.classes if member else ()) if fitting.fits(request, node)]
    # A run that 0.6 has stored names no model.
    models = {model_of(node) for node in nodes if run.device_model in ("", node.model)}
    return models.pop() if len(models) == 1 else None
