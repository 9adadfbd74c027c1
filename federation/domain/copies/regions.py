"""Decide which regions can store a copy, and which ones a copy can rely on."""

from hashlib import sha256

from federation.domain.copies.items import first_regions, unconfirmed_regions
from federation.domain.copies.snapshots import wanted_copies
from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRegistry
from federation.domain.routing.router import Router
from federation.domain.task_state.lifecycle import spec_of
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Placement, TaskSpec
from intertie.model.states import RegionState
from intertie.model.stored_items import (
    PRIMARY_STATES,
    ItemKind,
    LocationState,
    StoredItem,
)
from intertie.model.task import CheckpointOrigin, Plan, Task
from intertie.model.units import format_millis, format_size
from intertie.model.validate.defaults import CHECKPOINT_INTERVAL_MS
from intertie.rules.residency import Hop, check_egress, constraints_of, day_of
from serverlib.model.copies import CopyRequest

GRACE_NS = 60_000 * NS_PER_MS
"""A copy that a live task needs is replaced when its region is unreachable for this long."""
LOST_AFTER_NS = 86_400_000 * NS_PER_MS
"""The same for all other copies."""
GONE = (RegionState.LEFT, RegionState.REMOVED)
NO_DESTINATION = (
    "no other region is reachable, is permitted to hold the data and offers enough space"
)


def data_classes_of(spec: TaskSpec) -> tuple[str, ...]:
    """Return the data classes that apply to everything that a task writes."""
    constraints = constraints_of(spec)
    names = {constraints.data_class, *(source.data_class for source in constraints.sources)}
    return tuple(sorted(names - {""}))


class CopyRegions:
    """Answers questions about regions. `leaving` has those that leave when their drain ends."""

    def __init__(
        self, effects: EffectBuffer, fleet: Fleet, registry: RegionRegistry, router: Router
    ) -> None:
        self._effects = effects
        self._fleet = fleet
        self._registry = registry
        self._router = router
        self.leaving: set[str] = set()

    def is_connected(self, region: str) -> bool:
        """Return whether a region has a session."""
        return bool(self._fleet.session_of(region))

    def sessions(self, project: str, spec: TaskSpec) -> set[tuple[str, int]]:
        """Return the connected regions that may store a task's data, each with its session."""
        regions = filter(self.is_connected, self.eligible(project, spec, ""))
        return {(region, self._fleet.session_of(region)) for region in regions}

    def is_gone(self, region: str) -> bool:
        """Return whether a region has left or was removed."""
        record = self._registry.records.get(region)
        return record is not None and record.state in GONE

    def stays(self, region: str) -> bool:
        """Return whether a region is neither gone nor leaving, so that it may get new data."""
        return region not in self.leaving and not self.is_gone(region)

    def is_safe(self, region: str) -> bool:
        """Return whether a region stays in the federation and was reachable a moment ago."""
        if not self.stays(region):
            return False
        since_ns = self._fleet.unreachable_since(region)
        return since_ns is None or self._effects.now.boot_ns < since_ns + GRACE_NS

    def refuses_runs(self, region: str, project: str) -> bool:
        """Return whether a region keeps refusing runs, which makes it the last choice for a copy.

        With a wrong grant key, it can store a copy, but its gateway refuses every reader. It is
        not ruled out, because that copy is better than none, and can be read after the repair.
        """
        series = self._router.refusals.repeated(region, self._effects.now.boot_ns)
        return series is not None and series.applies_to(project)

    def is_durable(self, region: str) -> bool:
        """Like `is_safe`, for data that no live task needs. It is not replaced in short outages."""
        since_ns = self._fleet.unreachable_since(region)
        is_lost = since_ns is not None and self._effects.now.boot_ns >= since_ns + LOST_AFTER_NS
        return self.stays(region) and not is_lost

    def connected_leaving(self) -> list[str]:
        """Return the regions that can hand data over now."""
        return sorted(filter(self.is_connected, self.leaving))

    def lacks_copy(self, task: Task, item: StoredItem) -> bool:
        """Return whether too few regions have an item, and a member may have it."""
        holders = (*item.intact_regions, *unconfirmed_regions(task, item))
        if item.wanted_copies < 2 or all(map(self.is_gone, holders)):
            return False
        counted = [r for r in item.intact_regions if self.is_durable(r) and self.may_store(task, r)]
        return len(counted) < item.wanted_copies

    def depends_on(self, item: StoredItem, region: str) -> bool:
        """Return whether a region must hand an item over before it leaves.

        It need not if a region that stays has written the item or proven its copy. Nobody has
        checked the upload of a payload. Damaged data gives no proof, so any intact copy will do.
        """
        own = item.location(region)
        if own is None or not own.has_data:
            return False
        trusted = (LocationState.PROVEN,) if item.kind is ItemKind.PAYLOAD else PRIMARY_STATES
        intact = (each for each in item.locations if each.is_intact and each is not own)
        others = (each for each in intact if self.is_safe(each.region))
        return not any(own.is_damaged or each.state in trusted for each in others)

    def jurisdiction_of(self, region: str) -> str:
        """Return a region's jurisdiction path, or "" if it is unknown."""
        return self._router.places.get(region, "")

    def only_lends(self, region: str) -> bool:
        """Return whether a region belongs to another federation."""
        return self._registry.records[region].only_lends

    def may_store(self, task: Task, region: str, *, is_handed_back: bool = False) -> bool:
        """Return whether the project's trust and the task's placement allow a copy in a region."""
        placement = self._placement_of_copies(task.project, spec_of(task).placement)
        if is_handed_back:
            placement = self.with_home(task.project, placement)
        return not self._router.refusal(task.project, region, placement)

    def _placement_of_copies(self, project: str, placement: Placement) -> Placement:
        if placement.only_nodes and (home := self._router.home_of(project)):
            return changed(placement, only=(home,))
        departing = (each for each in placement.only if not self.stays(each))
        is_returned = any(map(self.only_lends, departing))
        return self.with_home(project, placement) if is_returned else placement

    def with_home(self, project: str, placement: Placement) -> Placement:
        """Return the places for data that a lender hands back: also the project's home.

        A lender belongs to another federation, and must get its disk back without the consent of
        each task's owner. All of its data has passed through this federation already.
        """
        if placement.only and (home := self._router.home_of(project)):
            return changed(placement, only=(*placement.only, home))
        return placement

    def eligible(self, project: str, spec: TaskSpec, source: str) -> list[str]:
        """Return the regions that may get a copy from `source`, whether or not they can now."""
        router, day = self._router, day_of(self._effects.now.utc_ms)
        constraints = constraints_of(spec)
        placement = self._placement_of_copies(project, spec.placement)

        def is_eligible(region: str) -> bool:
            if self.is_gone(region) or router.refusal(project, region, placement):
                return False
            if spec.workspace is not None and self.only_lends(region):
                return False  # A workspace stays in its own federation, and so does its home.
            origin = self.jurisdiction_of(source or region)
            hops = (Hop("region", self.jurisdiction_of(region)),)
            return check_egress(router.policy, constraints, origin, hops, day).allowed

        return [r for r in sorted(self._registry.records) if r != source and is_eligible(r)]

    def without_detours(self, task: Task, item: StoredItem, regions: list[str]) -> list[str]:
        """Return those regions that could also get an item from where it was written.

        Transfer rules depend on the source, so a copy of a copy could otherwise evade them.
        """
        spec = spec_of(task)
        if not data_classes_of(spec) or not (first := first_regions(task, item)):
            return regions
        allowed = set(first).union(*(self.eligible(task.project, spec, each) for each in first))
        return [region for region in regions if region in allowed]

    def permitted(
        self, project: str, spec: TaskSpec, source: str, size: int = 0, having: tuple[str, ...] = ()
    ) -> list[str]:
        """Return the regions that may copy data of a task from `source`, best first.

        Those in `having` should have the data, so they come first and need not offer space.
        Those that offer too little for `size` bytes come last. Their refusal explains why.
        A region that could also run the task is best, because a resumed run needs no transfer.
        Among equals, a hash spreads the load. The offered space does not count, because a region
        could claim any amount to attract everyone's data. Regions that refuse runs follow all
        others.
        """
        now = self._effects.now
        eligible = self.eligible(project, spec, source)
        eligible = [region for region in eligible if self._can_serve(region, spec)]
        regions = [r for r in eligible if r in having or self._accepts(r, project, spec)]
        if len(regions) < 2:
            return regions
        scheduling_class = self._router.classes.of(spec, (), project)

        def rank(region: str) -> tuple[bool, bool, bool, bytes]:
            is_feasible = self._router.is_feasible(scheduling_class, region, now)
            spread = sha256(f"{project} {source} {region}".encode()).digest()
            return region not in having, not self._offers(region, size), not is_feasible, spread

        return sorted(
            regions, key=lambda region: (self.refuses_runs(region, project), rank(region))
        )

    def _offers(self, region: str, size: int) -> bool:
        return 2 * size <= self._space(region)  # The old snapshot stays while the next arrives.

    def _space(self, region: str) -> int:
        return self._fleet.members[region].hello.copy_bytes or 0

    def _can_serve(self, region: str, spec: TaskSpec) -> bool:
        """The data of a task whose payload regions store must bypass the federation."""
        if not (self.is_connected(region) and self.is_safe(region)):
            return False
        return spec.payload is None or self._fleet.members[region].hello.gateway is not None

    def _accepts(self, region: str, project: str, spec: TaskSpec) -> bool:
        member = self._fleet.members[region]
        if member.state is not RegionState.ACTIVE or not (member.summary and self._space(region)):
            return False
        terms = member.summary.lending
        if terms is None or project in terms.home_projects:
            return True
        if terms.projects and project not in terms.projects:
            return False
        return not terms.data_classes or set(data_classes_of(spec)) <= set(terms.data_classes)

    def request(self, name: str, spec: TaskSpec, source: CheckpointOrigin) -> CopyRequest:
        """Return a request for data of the named task or project. The caller adds which data."""
        return CopyRequest(
            task=name,
            source=source,
            source_jurisdiction=self.jurisdiction_of(source.region),
            residency=spec.residency,
            data_classes=data_classes_of(spec),
            since_ms=self._effects.now.utc_ms,
        )

    def describe(self, project: str, spec: TaskSpec, plan: Plan) -> str:
        """Say where the snapshots of a planned task would be copied to, and what that costs."""
        source = plan.chosen or next((v.region for v in plan.verdicts if v.feasible), "")
        if not wanted_copies(spec):
            return self._describe_outputs(project, spec, source)
        if spec.checkpoint is None and (spec.service is not None or len(plan.verdicts) == 1):
            return ""  # Nobody expects a copy for a service, or in a federation of one region.
        subject = "Snapshots" if spec.checkpoint else "Checkpoints, if the task saves any,"
        if spec.workspace is not None:
            subject = "The files of the home"
        eligible = self.eligible(project, spec, source)
        if not source:
            return f"{subject} may be stored in {', '.join(eligible)}." if eligible else ""
        if not eligible:
            return f"{subject} stay only in {source}: no other region may get a copy."
        current = self._describe_current(project, spec, source, subject)
        if spec.service is None and spec.workspace is None and wanted_copies(spec) > 1:
            current += " The same rules apply to outputs when the task ends."
        return f"{current} Regions that may get a copy: {', '.join(eligible)}."

    def _describe_outputs(self, project: str, spec: TaskSpec, source: str) -> str:
        """For a task whose snapshots go to its own bucket."""
        eligible = self.eligible(project, spec, source)
        if not eligible or (spec.checkpoint is not None and spec.checkpoint.copies == 1):
            return ""
        return f"Outputs are copied when the task ends, to one of: {', '.join(eligible)}."

    def _describe_current(self, project: str, spec: TaskSpec, source: str, subject: str) -> str:
        checkpoint = spec.checkpoint or CheckpointSpec()
        extra = wanted_copies(spec) - 1
        if not extra:
            return f"{subject} stay only in {source}, unless the task moves or the region leaves."
        permitted = self.permitted(project, spec, source, checkpoint.size)
        regions = [region for region in permitted if self._offers(region, checkpoint.size)][:extra]
        if permitted and not regions:
            needed = format_size(2 * checkpoint.size)
            offered = format_size(max(map(self._space, permitted)))
            return (
                f"{subject} stay only in {source}: a copy needs {needed}, and no region offers a "
                f"project more than {offered} (`retention.max_copy_bytes`)."
            )
        if not regions:
            return f"{subject} stay only in {source}: {NO_DESTINATION}."
        size = format_size(checkpoint.size) if checkpoint.size else "one snapshot"
        space = format_size(3 * checkpoint.size) if checkpoint.size else "three snapshots"
        period = f" every {format_millis(checkpoint.interval or CHECKPOINT_INTERVAL_MS)}"
        fewer = f" That is fewer than requested: {NO_DESTINATION}." if len(regions) < extra else ""
        return (
            f"{subject} are copied from {source} to {', '.join(regions)}. Each copy transfers up "
            f"to {size}{period} and stores up to {space}. Copies are not billed.{fewer}"
        )
