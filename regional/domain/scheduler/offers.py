"""Answer the federation's requests for capacity.

An offer can hold resources for a few seconds. Holds are not stored, because the federation asks
again after a restart.
"""

from dataclasses import dataclass

from intertie.model.federation_session import Offer, OfferRequest
from intertie.model.pool import ResourceRequest
from intertie.ports import NS_PER_MS
from regional.domain.admission.lending import Lender
from regional.domain.admission.lending_rules import restrict_to_lent_models
from regional.domain.admission.residency import ResidencyPolicy
from regional.domain.effects import EffectBuffer
from regional.domain.nodes.pool import NodePool
from regional.domain.scheduler.queue import RunQueue
from regional.domain.settings import Site

MAX_HOLDS = 1_000
"""Beyond this many holds, offers are still made but hold nothing."""
_MAX_COUNTED_UNITS = 256
"""Limits how much of the pool's capacity is counted when the target queue length is computed."""


@dataclass(slots=True)
class _Hold:
    request: ResourceRequest
    units: int
    expiry_ns: int


@dataclass(eq=False)
class Offers:
    """Makes offers and tracks their holds. A unit is one run."""

    site: Site
    effects: EffectBuffer
    pool: NodePool
    queue: RunQueue
    lender: Lender
    residency: ResidencyPolicy

    def __post_init__(self) -> None:
        self._holds: dict[str, _Hold] = {}
        self._mean_run_ms = 1_000.0

    def record_run_time(self, run_ms: int) -> None:
        """Update the moving average from which the expected wait is estimated."""
        self._mean_run_ms += 0.1 * (run_ms - self._mean_run_ms)

    def make_offer(self, request: OfferRequest, *, is_resyncing: bool) -> Offer:
        """Offer units of the first variant that the pool can run, and hold them if requested."""
        now_ns = self.effects.now.boot_ns
        self._holds = {id_: hold for id_, hold in self._holds.items() if hold.expiry_ns > now_ns}
        decision = self.residency.check_offer(request)
        if not decision.allowed:
            return self._answer(request, -1, refusal=f"residency: {decision.reason}")
        if is_resyncing:
            return self._answer(request, 0, refusal="its store was restored a moment ago")
        capacity, quota = self.pool.capacity(), self.lender.quota()
        for variant, requested in enumerate(request.resource_requests):
            resources = restrict_to_lent_models(self.lender.policy, requested)
            if resources is not None and capacity.fits(resources):
                count = quota.units("", resources, request.count) if quota else request.count
                if not count:
                    return self._answer(request, variant, refusal="nothing more is lent now")
                units, units_now = self._count_units(resources, count)
                if request.hold_ms and units and len(self._holds) < MAX_HOLDS:
                    expiry_ns = now_ns + request.hold_ms * NS_PER_MS
                    held_units = min(units, max(units_now, 1))
                    self._holds[request.id] = _Hold(resources, held_units, expiry_ns)
                return self._answer(request, variant, units, units_now)
        return self._answer(request, -1, refusal="no node could ever run it")

    def consume(self, offer_id: str) -> None:
        """Release one unit of a hold, because it was assigned."""
        hold = self._holds.get(offer_id)
        if hold is not None:
            hold.units -= 1
            if hold.units <= 0:
                del self._holds[offer_id]

    def release(self, offer_id: str) -> None:
        """Release the rest of a hold."""
        self._holds.pop(offer_id, None)

    def _count_units(self, resources: ResourceRequest, limit: int) -> tuple[int, int]:
        """Return how many units the region accepts, and how many of them can start at once."""
        # Queued runs that fit on no node do not delay others.
        classes, capacity = self.queue.classes.items(), self.pool.capacity()
        ahead = sum(len(runs) for group, runs in classes if capacity.fits(group.resources))
        units_now = 0
        if not ahead:
            available = self.pool.available()
            with available.what_if():
                for hold in self._holds.values():
                    available.count(hold.request, hold.units, allocate=True)
                units_now = available.count(resources, limit)
        # A short queue keeps the nodes busy between two routing rounds of the federation.
        slots = capacity.count(resources, _MAX_COUNTED_UNITS)
        queue_target = min(2 * slots, self.site.max_queue)
        held = 0 if units_now else sum(hold.units for hold in self._holds.values())
        return min(limit, units_now + max(0, queue_target - ahead - held)), units_now

    def _answer(
        self,
        request: OfferRequest,
        variant: int,
        units: int = 0,
        units_now: int = 0,
        refusal: str = "",
    ) -> Offer:
        rounds = 1 + len(self.queue) / max(1, self.pool.placed_runs)
        return Offer(
            id=request.id,
            units=units,
            units_now=units_now,
            expected_wait_ms=0 if units_now else int(self._mean_run_ms * rounds),
            hold_ms=request.hold_ms if request.id in self._holds else 0,
            incarnation=self.site.incarnation,
            variant=variant,
            refusal=refusal or ("" if units else "its queue is full"),
        )
