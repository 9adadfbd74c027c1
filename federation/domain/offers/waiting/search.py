"""Find the waiting classes that a change in one region could help.

A search goes through the classes in queue order, and asks a few at a time. It skips a class if the
region has, since the change, refused a class that is ahead of it and needs no more. So a change
costs a few rounds, however many classes wait.

Skipping is only an optimization. If it is wrong, the sweep starts the task later (`wakeups.py`).
"""

import math
import operator
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple

import msgspec

from federation.domain.membership.fleet import FleetMember
from federation.domain.offers.waiting.order import OrderedClasses
from federation.domain.routing import fitting
from federation.domain.routing.lending import guest_terms, lendable_units
from federation.domain.routing.ranking import REROUTE_MS
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.task_state.queue import ClassQueue
from intertie.base.values import changed
from intertie.model.pool import ResourceRequest
from intertie.model.queueing import QueueInfo
from intertie.rules.scheduling.order import service_rate
from serverlib.model.federation_session import Offer
from serverlib.rules.queue_order import OrderKey

FIRST_BATCH = 2
"""A search asks this many classes at once, and one more after each that gets resources."""
_MAX_REFUSALS = 32
_MAX_ANSWERED = 4_096


class OfferLevel(IntEnum):
    """What an offer gives a class."""

    NOTHING = 0
    QUEUE_PLACE = 1
    START_SOON = 2
    START_NOW = 3


def level_of(offer: Offer) -> OfferLevel:
    """Return what an offer gives."""
    if not offer.units:
        return OfferLevel.NOTHING
    if offer.units_now:
        return OfferLevel.START_NOW
    is_soon = offer.preempts or 0 < offer.expected_wait_ms <= REROUTE_MS
    return OfferLevel.START_SOON if is_soon else OfferLevel.QUEUE_PLACE


class ClassDemand(NamedTuple):
    """What a class asks of a region, in a form that can be compared.

    Attributes:
        kind: All that a region considers apart from amounts. Only equal kinds are compared.
        scale: The rough size, which decides about places in a queue and about preemption.
        size: The exact amounts, which decide whether it fits into free resources.
    """

    kind: bytes
    scale: tuple[int, ...]
    size: tuple[float, ...]


def demand_of(queue: ClassQueue) -> ClassDemand:
    """Return the demand of a class whose `order` is set."""
    key = queue.scheduling_class
    requests = [key.requests[variant] for variant in key.variants]
    limits = key.within, key.not_within, key.excluded, key.interruptible, queue.order[0].priority
    scale: list[int] = []
    size: list[float] = [key.timeout_ms or math.inf]  # A shorter run is easier to backfill.
    for each in requests:
        scale += each.devices, each.nodes, math.ceil(math.log2(service_rate(each)))
        size += each.device_millis, each.device_memory, each.nodes, each.cpu, each.memory, each.disk
    kind = msgspec.json.encode([limits, *map(_without_amounts, requests)])
    return ClassDemand(kind, tuple(scale), tuple(size))


def _without_amounts(request: ResourceRequest) -> ResourceRequest:
    devices = min(request.devices, 1)
    return changed(
        request, cpu=0, memory=0, disk=0, devices=devices, device_memory=0, fraction=0, nodes=1
    )


@dataclass(slots=True)
class WaitingClass:
    """What a search knows about a waiting class.

    Attributes:
        takes_place: Whether it would enter the long queue of a region other than its home.
        declined: What each region offered in its last round. Only a better offer can help it.
        infeasible: The regions that fail its filters, with their `terms_revision` at that time.
    """

    demand: ClassDemand
    takes_place: bool
    declined: Mapping[str, OfferLevel]
    infeasible: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _Refusal:
    """An answer without a start. With `is_private`, it says nothing about other projects."""

    scheduling_class: SchedulingClass
    demand: ClassDemand
    order: tuple[QueueInfo, int]
    level: OfferLevel
    is_private: bool
    is_for_reservation: bool


@dataclass(eq=False)
class RegionSearch:
    """The answers of one region since its last change, and the progress of the search.

    Attributes:
        revision: Counts the restarts. An answer to a request from before a restart is out of date.
        terms_revision: Counts the changes that can alter which classes pass the region's filters.
        asking: The classes that it has woken, until their rounds end.
        batch: How many it wakes at once. `first_batch` is that number after the next restart.
        restart_ns: When it starts again because of a change (boot_ns), if there was one.
        is_finished: Whether no class is left to ask.
        has_missed: Whether a class that it has woken since the restart has got nothing.
        has_fitting: Whether a class of the last batch fits the free resources.
        promised_ns: Until when no run may leave another queue for this region (`Moves`).
        is_swept: Whether it was the sweep that found the region's last change.
    """

    region: str
    revision: int = 0
    terms_revision: int = 0
    asking: set[ClassQueue] = field(default_factory=set)
    batch: int = FIRST_BATCH
    first_batch: int = FIRST_BATCH
    started_ns: int = 0
    restart_ns: int | None = None
    is_finished: bool = True
    has_missed: bool = False
    has_fitting: bool = False
    promised_ns: int = 0
    is_swept: bool = False
    _answered: set[ClassQueue] = field(default_factory=set)
    _refusals: deque[_Refusal] = field(default_factory=lambda: deque(maxlen=_MAX_REFUSALS))

    def restart(self, now_ns: int) -> None:
        """Discard the answers, because the region has changed."""
        self.revision += 1
        self.started_ns = now_ns
        self.restart_ns = None
        self.is_finished = False
        self.has_missed = False
        self.batch = self.first_batch
        self.first_batch = FIRST_BATCH
        self._answered.clear()
        self._refusals.clear()

    def record(self, queue: ClassQueue, demand: ClassDemand, offer: Offer | None) -> None:
        """Record that a class has had its turn. `offer` is None if the region gave no answer."""
        is_woken = queue in self.asking
        if is_woken or len(self._answered) < _MAX_ANSWERED:
            self._answered.add(queue)
        if offer is None or level_of(offer) >= OfferLevel.START_SOON:
            return
        if is_woken or len(self._refusals) < _MAX_REFUSALS:
            refusal = _Refusal(
                queue.scheduling_class,
                demand,
                queue.order,
                level_of(offer),
                offer.is_storage_full,
                bool(offer.reservation),
            )
            self._refusals.append(refusal)

    def discard_answer(self, queue: ClassQueue) -> None:
        """Give a class another turn."""
        self._answered.discard(queue)
        kept = [each for each in self._refusals if each.scheduling_class != queue.scheduling_class]
        self._refusals = deque(kept, maxlen=_MAX_REFUSALS)

    def candidates(
        self,
        member: FleetMember,
        classes: OrderedClasses,
        waiting: Mapping[ClassQueue, WaitingClass],
        order_key: Callable[[QueueInfo, int], OrderKey],
        skipped_projects: set[str],
    ) -> Iterator[tuple[ClassQueue, bool]]:
        """Yield the classes to which the region may offer more than before, in queue order.

        Each comes with whether it fits the free resources. The caller checks the filters, which is
        slower. It may add to `skipped_projects` meanwhile.
        """
        refusals = [(order_key(*each.order), each) for each in self._refusals]
        view = _RegionView(member, refusals)

        def ends_line(queue: ClassQueue, key: OrderKey) -> bool:
            own = queue.scheduling_class
            if own.project in skipped_projects or (
                own.placement.only and self.region not in own.placement.only
            ):
                return True
            if view.has_devices(own):
                return False
            return view.refuses(own, waiting[queue], key, view.wanted_level(own, waiting[queue]))

        for queue, key in classes.walk(ends_line):
            state = waiting[queue]
            if queue in self._answered or state.infeasible.get(self.region) == self.terms_revision:
                continue
            if view.may_start(queue.scheduling_class, state, key):
                yield queue, True
            elif view.may_queue_or_preempt(queue.scheduling_class, state, key):
                yield queue, False


class _RegionView:
    """Predicts the answers of a region from its summary and its recent refusals."""

    def __init__(self, member: FleetMember, refusals: list[tuple[OrderKey, _Refusal]]) -> None:
        self._member = member
        self._region = member.hello.region
        self._refusals = refusals
        classes = member.classes
        blocks = (size for each in classes for size, nodes in each.free_blocks.items() if nodes)
        self._free_devices = max(blocks, default=0)
        self._free_cpu = max((each.free_cpu for each in classes), default=0)
        self._capped = {limit.project for limit in member.terms.limits} if member.terms else set()

    def has_devices(self, own: SchedulingClass) -> bool:
        """Return False if no node has enough free devices."""
        return any(each.sharing or each.devices <= self._free_devices for each in own.requests)

    def wanted_level(self, own: SchedulingClass, state: WaitingClass) -> OfferLevel:
        """Return the least that a class accepts from this region."""
        takes_place = state.takes_place or own.home == self._region
        return OfferLevel.QUEUE_PLACE if takes_place else OfferLevel.START_SOON

    def may_start(self, own: SchedulingClass, state: WaitingClass, key: OrderKey) -> bool:
        """Return whether a class fits the free resources, and has not declined them."""
        if state.declined.get(self._region) is OfferLevel.START_NOW:
            return False
        return not self.refuses(own, state, key, OfferLevel.START_NOW) and self._fits(own)

    def may_queue_or_preempt(
        self, own: SchedulingClass, state: WaitingClass, key: OrderKey
    ) -> bool:
        """Return whether a later start may be acceptable, and better than what was declined."""
        declined = state.declined.get(self._region, OfferLevel.NOTHING)
        if declined >= OfferLevel.START_SOON:
            return False
        wanted = max(self.wanted_level(own, state), OfferLevel(declined + 1))
        return not self.refuses(own, state, key, wanted)

    def refuses(
        self, own: SchedulingClass, state: WaitingClass, key: OrderKey, level: OfferLevel
    ) -> bool:
        """Return whether a class that is ahead and needs no more has got less than `level`."""
        demand = state.demand
        for refused_key, refusal in self._refusals:
            refused = refusal.demand
            if refusal.level >= level or refused.kind != demand.kind or refused_key > key:
                continue
            if level is OfferLevel.START_NOW:
                needs_no_more = all(map(operator.le, refused.size, demand.size, strict=True))
            else:
                needs_no_more = all(map(operator.le, refused.scale, demand.scale, strict=True))
            if needs_no_more and self._applies(refusal, own):
                return True
        return False

    def _applies(self, refusal: _Refusal, own: SchedulingClass) -> bool:
        project = refusal.scheduling_class.project
        if refusal.is_for_reservation:
            return _reservation_inputs(refusal.scheduling_class) == _reservation_inputs(own)
        if project == own.project:
            return True
        if refusal.is_private or project in self._capped:
            return False
        return own.home != self._region or refusal.scheduling_class.home == self._region

    def _fits(self, own: SchedulingClass) -> bool:
        terms = guest_terms(own, self._member)
        return self.has_devices(own) and any(
            request.cpu <= self._free_cpu
            and fitting.free_units(request, self._member.classes)
            and (terms is None or lendable_units(request, terms))
            for request in own.requests
        )


def _reservation_inputs(own: SchedulingClass) -> object:
    """Return what decides whether a class may use reserved nodes, apart from its timeout."""
    return own.project, own.submitter.principal, own.kind, own.checkpoint.interval, own.work
