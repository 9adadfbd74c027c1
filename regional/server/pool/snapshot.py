"""Capture one region for its operator (docs/operate/twin.md#snapshots)."""

import asyncio
from dataclasses import dataclass
from functools import partial, reduce

from intertie.base.codec import decoder
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.model.lending import Quantity
from intertie.model.partners import tenant_of
from intertie.model.project import Project
from intertie.model.spec import Placement, Priority, Residency, TaskSpec
from intertie.rules.residency import payload
from intertie.rules.scheduling.snapshot import RegionSnapshot, TwinSnapshot
from regional.domain.core import RegionCore
from regional.domain.rows import DONE, LISTED
from regional.domain.runs.run import RegionRank
from regional.domain.terms.lending_rules import rank_quantity
from serverlib.rpc.snapshots import paced, read_recent
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import commit_unconfirmed_error
from serverlib.scheduling.capacity import with_region
from serverlib.scheduling.capture import DEFAULT_SINCE_MS, RunRecord, TaskRecord, Workload

_PARTNER_NOTE = "Simulated without the data classes and the residency policy of their partner"

_decode_run = decoder(RegionRank)


@dataclass(frozen=True)
class RegionSnapshots:
    """Reads the core and the store."""

    commit_loop: CommitLoop
    clock: Clock

    async def capture(
        self, since_ms: int = DEFAULT_SINCE_MS, replay: bool = False, _: str = ""
    ) -> TwinSnapshot:
        """Return a snapshot of the region with its native and guest runs."""
        core, now_ms = self.commit_loop.runtime.core, self.clock.now().utc_ms
        if not isinstance(core, RegionCore):
            raise commit_unconfirmed_error()
        workload, site = Workload(now_ms, since_ms, replay=replay), core.site
        weights = dict[str, int]()
        homes = dict.fromkeys(core.lender.policy.home_projects, site.region)
        live, classes = sorted(core.runs.values(), key=lambda r: not r.node), core.classes()
        held = [rank_quantity(run.counted_resources) for run in live if run.node and run.is_live]

        def add(run: RegionRank) -> bool:
            if not run.rank and (not run.is_live or workload.reserve()):
                workload.add(_record(run, site.region, now_ms), _spec(run, site.region))
                if run.federation:
                    workload.counts[_PARTNER_NOTE] += 1
                if not run.native:  # A project must not have the name of a region.
                    weights.setdefault(run.project, max(1, run.request.queue.weight))
            return run.request.queued_ms >= workload.begin_ms

        async for run in paced(live):
            add(run)
        await read_recent(self.commit_loop.store, DONE, LISTED, lambda body: add(_decode_run(body)))
        usage = {each.project: each.usage_ms for each in core.queue_reporter.status().shares}
        project = partial(Project, max_priority=Priority.GUARANTEED, updated_ms=now_ms)
        projects = [
            project(
                id=name,
                weight=weight,
                usage_ms=usage.get(tenant_of(name), 0),
                home=homes.get(name, ""),
            )
            for name, weight in weights.items()
        ]
        source, policy = f"region {site.region}", core.residency.policy
        snapshot = await asyncio.to_thread(workload.snapshot, source, policy, projects)
        region = RegionSnapshot(
            name=site.region,
            jurisdiction=site.jurisdiction,
            nodes=(),
            lending=core.lender.with_reclaims(core.lender.policy),
            scheduler=core.scheduler_settings,
            start_delay_ms=core.profile().start_delay_ms,
        )
        note = "Only this region is simulated. Guests cannot leave it, and it has no tariff."
        snapshot = changed(snapshot, is_one_region=True, notes=(*snapshot.notes, note))
        return with_region(snapshot, region, classes, reduce(Quantity.plus, held, Quantity()))


def _spec(run: RegionRank, region: str) -> TaskSpec:
    """The run has been routed here already, and the twin has no other region to refer to."""
    spec, queue = run.spec, run.request.queue
    data = tuple(changed(item, at=(), size=0, uri=payload.ANY_BUCKET) for item in spec.data)
    spec = changed(spec, data=data, model_weights=(), payload=None, latency=None, budget=None)
    if run.federation:  # The snapshot has only the residency policy of the own federation.
        data = tuple(changed(item, data_class="") for item in data)
        spec = changed(spec, data=data, residency=Residency())
    priority = queue.priority if queue.project else spec.priority
    only = (region,) if set(spec.placement.only) == {run.region_id(region)} else ()
    return changed(spec, placement=Placement(only=only), priority=priority)


def _record(run: RegionRank, region: str, now_ms: int) -> TaskRecord:
    start_ms, ended_ms = min(run.placement.started_ms or now_ms, now_ms), run.result.ended_ms
    runs = []
    if run.is_live and run.node:
        runs.append(RunRecord(region, start_ms, 0, now_ms - start_ms))
    elif not run.is_live and run.placement.run_ms:
        runs.append(RunRecord(region, start_ms, ended_ms, run.placement.run_ms))
    owner = region if run.native else ""
    return TaskRecord(run.key, run.project, run.request.queued_ms, ended_ms, runs, (), owner)
