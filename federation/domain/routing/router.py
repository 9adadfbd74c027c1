"""The router: everything that finds regions for classes of tasks, behind one object.

Holds what was learned and what is remembered; the regions themselves are the fleet's. Questions
change nothing but caches; `learned` and `refused` are told by those who know.
"""

import random
from collections.abc import Collection, Mapping, Sequence

import numpy as np

from federation.domain.regions.fleet import Fleet, Member
from federation.domain.routing import fitting, sampling
from federation.domain.routing.duration import closes_ms, expected
from federation.domain.routing.facts import Facts
from federation.domain.routing.history import History, counts_against
from federation.domain.routing.latency import UNMEASURED, Latencies
from federation.domain.routing.loss import lost_at, patience_ms
from federation.domain.routing.prices import Prices
from federation.domain.routing.quote import Quote, quote
from federation.domain.routing.rejections import Rejections
from federation.domain.routing.scheduling_class import Classes, SchedulingClass, work_name
from federation.domain.routing.vectorized.candidates import Candidates, CandidateSet
from federation.domain.routing.vectorized.columns import Columns
from federation.domain.routing.vectorized.slices import BIT, Rows
from federation.domain.routing.verdicts import verdict, why_waiting
from federation.domain.routing.what_if import NOTHING, WhatIf
from federation.domain.timing import Timing
from intertie.model.decision import Candidate, OfferPart
from intertie.model.federation_session import Offer
from intertie.model.inputs import FEDERATION, items_of
from intertie.model.spec import Objective
from intertie.model.states import WaitReason
from intertie.model.task import CheckpointRef, Task, Verdict
from intertie.ports import Now
from intertie.residency import EMPTY_POLICY, Hop, Policy, check_egress, constraints_of, day_of
from intertie.values import Value

_MAX_EXPLAINED_REGIONS = 8
KEPT_CANDIDATES = 64
"""Candidates of a decision that are kept one by one; of more, only the drawn ones are."""
NEAR_CHEAPEST = 1.05
"""Quotes up to this multiple of the least are as cheap as it."""


class Drawn(Value, frozen=True):
    """Who was drawn for a class, from whom, and the seed that makes it again.

    `spared` regions could take it and are not asked yet: the task would sooner be lost there.
    """

    seed: int
    regions: tuple[str, ...]
    candidates: tuple[Candidate, ...]
    spared: int = 0


class Router:
    """See the module's text."""

    def __init__(self, fleet: Fleet, timing: Timing, rng: random.Random) -> None:
        self.history = History()
        self.latencies: Latencies = UNMEASURED
        self.prices = Prices()
        self.policy: Policy = EMPTY_POLICY
        self.rejections = Rejections()
        self.places: dict[str, str] = {}
        self.classes = Classes(self.history, self.places)
        self._fleet = fleet
        self._timing = timing
        self._rng = rng
        self._columns = Columns(timing.summary_max_age_ms)
        self.candidates = Candidates(self._columns)

    # --- questions -------------------------------------------------------------------------------

    @property
    def regions(self) -> list[str]:
        """The regions in the order of the rows of candidate sets."""
        return self._columns.regions

    def facts(self, now: Now, what_if: WhatIf = NOTHING) -> Facts:
        """What verdicts rest on now, or if things were otherwise."""
        return Facts(
            now=now,
            timing=self._timing,
            history=self.history,
            latencies=self.latencies,
            prices=self.prices,
            policy=what_if.policy or self.policy,
            down=what_if.regions_down,
        )

    def verdicts(self, scheduling_class: SchedulingClass, now: Now) -> list[Verdict]:
        """The verdict of every region, in the order of their ids."""
        facts = self.facts(now)
        return [
            verdict(scheduling_class, member, facts)
            for _, member in sorted(self._fleet.members.items())
        ]

    def explain_no_match(
        self, scheduling_class: SchedulingClass, now: Now
    ) -> tuple[WaitReason, str]:
        """Return why no region takes a class, as a reason and a message.

        To stay fast in a large federation, this evaluates only the regions that fail the fewest
        filters.
        """
        found = self.set_of(scheduling_class, now)
        members, facts = self._fleet.members, self.facts(now)
        fails = zip(found.fails.tolist(), self._columns.regions, strict=False)
        order = sorted((bits.bit_count(), region) for bits, region in fails if region in members)
        closest = [members[region] for _, region in order[:_MAX_EXPLAINED_REGIONS]]
        return why_waiting([verdict(scheduling_class, member, facts) for member in closest])

    def set_of(self, scheduling_class: SchedulingClass, now: Now) -> CandidateSet:
        """The candidate set of a class, true at this moment."""
        touched, loaded = self._fleet.take_changes()
        if touched:
            self._columns.update(self._fleet.members, touched)
        if loaded:
            self._columns.load(self._fleet.members, loaded)
        return self.candidates.of(scheduling_class, self.facts(now))

    def places_of(self, task: Task) -> dict[str, str]:
        """Where the copies of a task's data are, as far as that is known here."""
        assert task.spec is not None, "a live task holds its spec"
        named = [place for _, item in items_of(task.spec) for place in (*item.at, FEDERATION)]
        return {name: self.places[name] for name in named if name in self.places}

    def checkpoint_for(self, task: Task, region: str, now: Now) -> CheckpointRef | None:
        """The checkpoint that a region may be given of a task, if its bytes may go there (I7)."""
        assert task.spec is not None, "a live task holds its spec"
        ref = task.checkpoint
        if ref is None:
            return None
        origin = task.checkpoint_origin
        lies = origin.region if origin is not None else ""
        if lies == region:
            return ref
        stops = (Hop("region", self.places.get(region, "")),)
        asked, day = constraints_of(task.spec, self.places), day_of(now.utc_ms)
        ruling = check_egress(self.policy, asked, self.places.get(lies, ""), stops, day)
        return ref if ruling.allowed else None

    def could_ever(self, scheduling_class: SchedulingClass, now: Now) -> bool:
        """Whether any region could run it, were it reachable and free."""
        return bool(((self.set_of(scheduling_class, now).fails & ~BIT["reachable"]) == 0).any())

    # --- draws -----------------------------------------------------------------------------------

    def draw(
        self,
        scheduling_class: SchedulingClass,
        now: Now,
        *,
        preferred: bool = False,
        closed: Collection[str] = (),
        waited_ms: int = 0,
    ) -> Drawn:
        """Draw regions for a round.

        Args:
            demand: the class.
            now: the time.
            preferred: only among those that the class prefers, if any of them can take it.
            closed: regions that may not be asked now (they have no credit left).
            waited_ms: how long the task has waited that is placed first.
        """
        found, index = self.set_of(scheduling_class, now), self._columns.index
        rows, ends = found.rows, found.ends
        seed = self._rng.getrandbits(sampling.SEED_BITS)
        if not len(rows):
            return Drawn(seed, (), ())
        factors = dict(self.rejections.factors(scheduling_class, now.boot_ns))
        factors |= dict.fromkeys(closed, 0.0)
        if preferred:
            wanted = self._preferred(scheduling_class, rows.tolist(), now)
            rows = np.array(wanted, np.int64) if wanted else rows
        able, rows = len(rows), self.safe(scheduling_class, rows, now, waited_ms)
        spared = able - len(rows)
        if factors or rows is not found.rows:
            weight = found.weight.copy()
            for region, factor in factors.items():
                if region in index and index[region] < len(weight):
                    weight[index[region]] *= factor
            rows = rows[weight[rows] > 0.0]
            ends = weight[rows].cumsum().data
        drawn = sampling.draw_cumulated(ends, seed, scheduling_class.draws)
        names = tuple(self.regions[rows[at]] for at in drawn)
        return Drawn(seed, names, self._kept(rows.tolist(), ends, drawn), spared)

    def safe(
        self, scheduling_class: SchedulingClass, rows: Rows, now: Now, waited_ms: int = 0
    ) -> Rows:
        """Those of some regions where a task may go that has waited so long: where it is hardly
        more likely to be lost than at the best of them, or no more than its wait is worth.
        """
        chances = self.candidates.ratings.lost(scheduling_class, self.facts(now))
        if chances is None or not len(rows):
            return rows
        more = chances[rows] - chances[rows].min()
        safe: Rows = rows[patience_ms(more, scheduling_class.work.ms) <= waited_ms]
        return safe

    def has_preference(self, scheduling_class: SchedulingClass) -> bool:
        """Whether a class tries some regions before the others."""
        return bool(scheduling_class.prefer) or scheduling_class.objective is Objective.COST

    def _preferred(
        self, scheduling_class: SchedulingClass, rows: Sequence[int], now: Now
    ) -> list[int]:
        regions = self._columns.regions
        if scheduling_class.prefer:
            wanted = frozenset(scheduling_class.prefer)
            return [row for row in rows if regions[row] in wanted]
        if scheduling_class.objective is not Objective.COST:
            return []
        facts = self.facts(now)
        costs = {row: self._cost(scheduling_class, regions[row], facts) for row in rows}
        least = min(costs.values(), default=0)
        return [row for row, cost in costs.items() if cost <= least * NEAR_CHEAPEST]

    def _cost(self, scheduling_class: SchedulingClass, region: str, facts: Facts) -> int:
        summary = self._fleet.members[region].summary
        classes = summary.classes if summary is not None else ()
        variant, node = fitting.chosen(scheduling_class.shapes, classes)
        run_ms = expected(scheduling_class, region, node, facts).run_ms
        return quote(
            scheduling_class.shapes[max(variant, 0)], facts.prices.of(region), run_ms
        ).nanos

    def quoted(
        self, scheduling_class: SchedulingClass, region: str, variant: int, now: Now
    ) -> Quote:
        """What a task of a class is expected to cost at a region that has it already."""
        facts = self.facts(now)
        run_ms = expected(scheduling_class, region, None, facts).run_ms
        return quote(scheduling_class.shapes[max(variant, 0)], facts.prices.of(region), run_ms)

    def _kept(
        self, rows: Sequence[int], ends: Sequence[float], drawn: Sequence[int]
    ) -> tuple[Candidate, ...]:
        """The candidates of a decision, of a large pool only what the draw can be made again by."""
        kept: list[Candidate] = []
        shown = range(len(rows)) if len(rows) <= KEPT_CANDIDATES else sorted(drawn)
        told = 0.0
        for at in shown:
            before = ends[at - 1] if at else 0.0
            if before > told:
                kept.append(Candidate(region="", weight=before - told))
            kept.append(self._candidate(rows[at], ends[at] - before))
            told = ends[at]
        if ends and ends[-1] > told:
            kept.append(Candidate(region="", weight=ends[-1] - told))
        return tuple(kept)

    def _candidate(self, row: int, weight: float) -> Candidate:
        region = self._columns.regions[row]
        summary = self._fleet.members[region].summary
        return Candidate(
            region=region,
            weight=weight,
            incarnation=summary.incarnation if summary is not None else "",
            revision=summary.revision if summary is not None else 0,
        )

    # --- offers ----------------------------------------------------------------------------------

    def lots(
        self, scheduling_class: SchedulingClass, member: Member, offer: Offer, now: Now
    ) -> list[OfferPart]:
        """An offer in its two lots: what starts now, and what would wait there.

        A region that starts some at once tells no wait for the others: theirs is a whole run.
        """
        if offer.units <= 0:
            return []
        region, facts = member.hello.region, self.facts(now)
        classes = member.summary.classes if member.summary is not None else ()
        variant = max(offer.variant, 0)
        _, node = fitting.chosen(scheduling_class.shapes[variant : variant + 1], classes)
        ahead = expected(scheduling_class, region, node, facts, closes_ms(member.summary))
        price = quote(scheduling_class.shapes[variant], facts.prices.of(region), ahead.run_ms)
        over = _over(scheduling_class, price.nanos)
        keeps = self.history.keeps(region, scheduling_class.kind, now.utc_ms)
        queued_ms = offer.expected_wait_ms or round(ahead.run_ms)
        parts = ((min(offer.units_now, offer.units), 0), (offer.units - offer.units_now, queued_ms))
        return [
            OfferPart(
                region=region,
                units=units,
                wait_ms=wait_ms,
                expected_ms=round(ahead.total_ms(wait_ms)),
                success=keeps.share,
                failure_probability=lost_at(keeps, scheduling_class),
                deadline_miss_probability=ahead.miss(wait_ms, scheduling_class.deadline_ms),
                cost_nanos=price.nanos,
                over_budget_nanos=over,
            )
            for units, wait_ms in parts
            if units > 0
        ]

    def inputs(self) -> str:
        """The revisions of what a decision rests on beside summaries."""
        return (
            f"prices {self.prices.revision}; latencies {self.latencies.revision};"
            f" history {self.history.revision}; policy {self.policy.sha256[:12]}"
        )

    # --- learning --------------------------------------------------------------------------------

    def learned(self, task: Task, now: Now) -> None:
        """The newest run of a task has ended."""
        run, spec = task.run, task.spec
        if run is None or run.outcome is None or spec is None:
            return
        scheduling_class = self.classes.of_task(task)
        model = self._model(run.region, scheduling_class, run.variant)
        name = work_name(task.project, spec.name)
        self.history.ended(run, kind=spec.kind, name=name, model=model, now_ms=now.utc_ms)
        if counts_against(run):  # so that the next run of this task is tried elsewhere first
            self.rejections.note(self.classes.of_task(task), run.region, now.boot_ns)
        self._fleet.mark_changed(run.region)

    def _model(self, region: str, scheduling_class: SchedulingClass, variant: int) -> str:
        member = self._fleet.members.get(region)
        summary = member.summary if member is not None else None
        index = max(variant, 0)
        if (
            summary is None
            or index >= len(scheduling_class.shapes)
            or not scheduling_class.shapes[index].devices
        ):
            return ""
        fitting_models = {
            c.model for c in summary.classes if fitting.fits(scheduling_class.shapes[index], c)
        }
        return fitting_models.pop() if len(fitting_models) == 1 else ""

    def stats(self) -> Mapping[str, int]:
        """For metrics and benchmarks."""
        return {
            "classes": self.classes.made,
            "sets": len(self.candidates),
            "asked": self.candidates.asked,
            "hits": self.candidates.hits,
        }


def _over(scheduling_class: SchedulingClass, nanos: int) -> int:
    return (
        max(0, nanos - scheduling_class.total.total_nanos)
        if scheduling_class.total is not None
        else 0
    )
