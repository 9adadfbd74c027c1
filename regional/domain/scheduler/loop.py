"""Placement of the queue on nodes, and offers to the federation.

A run that does not fit lets others pass, which cannot delay native work: it is looked at first
every time. A gang is placed as a whole or not at all, and has its turn (`reserving`). Node: best
fit by devices, then cpu, then memory. Holds of offers are kept in memory only: they are promises of
seconds, and the federation asks again.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from intertie.model.federation_session import Offer, OfferRequest
from intertie.model.pool import ResourceRequest
from intertie.model.states import RunState, WaitReason
from intertie.model.task import Wait
from intertie.values import changed
from regional.domain.admission.lending_rules import Quota
from regional.domain.runs.gangs import excluded_nodes
from regional.domain.runs.rendezvous import reached_first
from regional.domain.runs.run import RegionRun, moved
from regional.domain.scheduler.best_fit import Reserving, kept_free
from regional.domain.scheduler.queue import Demand, Queue
from regional.domain.scheduler.resources import Room, best, could, count, rooms

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

MS = 1_000_000
MAX_HOLDS = 1_000
"""Offers held at once; beyond, offers are made and not held."""
_SLACK_UNITS = 256
"""Most units by which the length of the queue is judged."""


@dataclass(slots=True)
class _Hold:
    shape: ResourceRequest
    units: int
    until_ns: int


class Scheduling:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self._queue = Queue()
        self._holds: dict[str, _Hold] = {}
        self._reserving = Reserving(core.timing.gang_hold_ms)
        self._dirty = True
        self._mean_ms = 1_000.0

    @property
    def queued(self) -> int:
        """Runs that wait."""
        return len(self._queue)

    def waiting(self) -> dict[Demand, list[str]]:
        """The keys of the runs that wait, by what they ask for."""
        return self._queue.waiting()

    @property
    def deadline(self) -> int | None:
        """When to look at the queue again though nothing has changed, as boot_ns."""
        return self._reserving.due_ns

    def tick(self) -> None:
        """The turn of a gang may have begun or ended."""
        due_ns = self._reserving.due_ns
        if due_ns is not None and due_ns <= self._core.now.boot_ns:
            self._dirty = True

    def index(self, run: RegionRun) -> None:
        """Keep the queue true to a run's state: it waits when all of its ranks do.

        One that is in doubt would hold up all behind it.
        """
        ranks = self._core.ranks(run)
        head = ranks[0]
        is_ready = len(ranks) == run.resources.nodes and all(
            rank.state is RunState.QUEUED and not rank.in_doubt for rank in ranks
        )
        waits = head.key in self._queue
        if is_ready and not waits:
            self._queue.add(head, excluded_nodes(ranks))
            self._dirty = True
        elif waits and not is_ready:
            self._queue.remove(head.key)

    def freed(self) -> None:
        """Something became free, or a node came: look again, and tell the federation."""
        self._dirty = True
        self._core.session.summary_soon()

    def ended(self, run_ms: int) -> None:
        """Learn how long runs take here, for the expected wait."""
        self._mean_ms += 0.1 * (run_ms - self._mean_ms)

    # --- placement -------------------------------------------------------------------------------

    def place(self) -> None:
        """Place what fits, in order."""
        if not len(self._queue):
            self._reserving.nobody()
            return
        if not self._dirty:
            return
        self._dirty = False
        left = rooms(self._core.nodes.values())
        if not left:
            self._reserving.nobody()
            return
        may_move = self._may_move()
        quota = self._core.lender.quota()
        turn, gang = self._queue.lines(), ""
        for demand, key in turn:
            run = self._core.runs[key]
            assert run.resources == demand.shape, "a line holds runs of one demand"
            shape = self._lent(run, quota)
            chosen = best(left, shape, demand.excluded) if shape is not None else []
            if shape is None or not chosen or (demand.is_move and not may_move):
                turn.pass_over()
                if shape is not None and shape.nodes > 1 and not chosen:
                    kept = self._gang_waits(run, demand, left, is_first=not gang)
                    left = [room for room in left if room.node not in kept]
                    gang = gang or key
                continue
            if quota is not None and not run.native:
                quota.take(run.project, shape)
            chosen = reached_first(self._core, chosen)
            self._core.downward.start(run, [(room.node, room.take(shape)) for room in chosen])
        if not gang:
            self._reserving.nobody()

    def _gang_waits(
        self, run: RegionRun, demand: Demand, left: list[Room], *, is_first: bool
    ) -> frozenset[str]:
        """A gang does not fit: say so, and name the nodes that are kept free for it."""
        core, shape = self._core, demand.shape
        able = [
            room
            for room in left
            if room.node not in demand.excluded and Room.whole(core.nodes[room.node]).fits(shape)
        ]
        free = sum(room.fits(shape) for room in able)
        detail = f"{shape.nodes} nodes are needed at once; {free} of {len(able)} have room now"
        if run.wait is None or run.wait.detail != detail:
            since_ms = run.wait.since_ms if run.wait is not None else core.now.utc_ms
            wait = Wait(
                reason=WaitReason.GANG_WAIT,
                detail=detail,
                since_ms=since_ms,
                next="it starts when as many have room; none is held meanwhile",
            )
            after = moved(run, run.state, wait=wait)
            core.change(run, after)
            core.session.tell(after)
        if is_first and self._reserving.claims(run.key, core.now.boot_ns):
            return kept_free(able, shape)
        return frozenset()

    def _lent(self, run: RegionRun, quota: Quota | None) -> ResourceRequest | None:
        """What to look for for a run; None if it may not begin, or the owner lends nothing now."""
        if self._core.restore.holds(run) or not self._core.session.may_begin(run):
            return None
        if run.native or quota is None:
            return run.resources
        if not quota.units(run.project, run.resources, 1):
            return None
        return self._core.lender.shape(run.resources)

    def _may_move(self) -> bool:
        """A `move` run needs a lease to live on."""
        return self._core.session.lease_left_ms() > self._core.timing.kill_ms

    # --- offers ----------------------------------------------------------------------------------

    def offer(self, request: OfferRequest) -> Offer:
        """What the region can do now for a demand, held if asked."""
        core = self._core
        self._drop_old_holds()
        ruling = core.residency.offers(request)
        if not ruling.allowed:
            return self._answer(request, -1, 0, 0, f"residency: {ruling.reason}")
        if core.restore.may_lack:
            return self._answer(request, 0, 0, 0, "its store was restored a moment ago")
        whole = [Room.whole(node) for node in core.nodes.values() if node.is_schedulable]
        quota = core.lender.quota()
        for variant, asked in enumerate(request.resource_requests):
            shape = core.lender.shape(asked)
            if shape is not None and could(whole, shape):
                lent = quota.units("", shape, request.count) if quota else request.count
                if not lent:
                    return self._answer(request, variant, 0, 0, "nothing more is lent now")
                return self._offer(changed(request, count=lent), variant, shape, whole)
        return self._answer(request, -1, 0, 0, "no node could ever run it")

    def _offer(
        self, request: OfferRequest, variant: int, shape: ResourceRequest, whole: list[Room]
    ) -> Offer:
        core = self._core
        now, ahead = 0, self._ahead(whole)
        if not ahead:
            left = rooms(core.nodes.values())
            for hold in self._holds.values():
                count(left, hold.shape, hold.units)
            now = count(left, shape, request.count)
        # A short queue keeps nodes busy between two rounds of the federation.
        queue = min(2 * count(whole, shape, _SLACK_UNITS), core.site.max_queue)
        beyond = 0 if now else sum(hold.units for hold in self._holds.values())
        units = min(request.count, now + max(0, queue - ahead - beyond))
        assert 0 <= now <= request.count, "no more starts now than was asked for"
        assert now <= units <= request.count, "what starts now is a part of what is offered"
        if request.hold_ms and units and len(self._holds) < MAX_HOLDS:
            until = core.now.boot_ns + request.hold_ms * MS
            self._holds[request.id] = _Hold(shape, min(units, max(now, 1)), until)
        return self._answer(request, variant, units, now)

    def _ahead(self, whole: list[Room]) -> int:
        """Runs that wait and will start: what fits on no node that there is holds up nobody."""
        waiting = self._queue.lengths().items()
        return sum(count for demand, count in waiting if could(whole, demand.shape))

    def used(self, offer: str) -> None:
        """One unit of an offer was assigned."""
        hold = self._holds.get(offer)
        if hold is not None:
            assert hold.units > 0, "an empty hold is let go"
            hold.units -= 1
            if hold.units <= 0:
                del self._holds[offer]

    def release(self, offer: str) -> None:
        """An offer was not taken, or not wholly."""
        self._holds.pop(offer, None)

    def _answer(
        self, request: OfferRequest, variant: int, units: int, now: int, refusal: str = ""
    ) -> Offer:
        assert variant >= 0 or not units, "an offer is for a variant"
        wait_ms = 0 if now else int(self._mean_ms * (1 + self.queued / max(1, self._running())))
        return Offer(
            id=request.id,
            units=units,
            units_now=now,
            expected_wait_ms=wait_ms,
            hold_ms=request.hold_ms if request.id in self._holds else 0,
            incarnation=self._core.site.incarnation,
            variant=variant,
            refusal=refusal or ("" if units else "its queue is full"),
        )

    def _running(self) -> int:
        return self._core.running

    def _drop_old_holds(self) -> None:
        now_ns = self._core.now.boot_ns
        self._holds = {k: h for k, h in self._holds.items() if h.until_ns > now_ns}
