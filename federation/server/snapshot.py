"""Capture the federation for a rehearsal (docs/operate/twin.md#snapshots)."""

import asyncio
import math
from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

import msgspec

from federation.domain.membership.registry import RegionRecord, membership_error
from federation.domain.routing.prices import NO_PRICES
from federation.domain.rows import DONE, LIVE, SPEC, scope_of
from federation.domain.tasks.arrays import MIN_WINDOW
from federation.server.catalog_reader import decode_task
from federation.server.task.reader import TaskReader
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.billing.metering import canonical
from intertie.errors import IntertieError
from intertie.model.arrays import indexes_of, member_id
from intertie.model.dependencies import for_member, with_input_locations
from intertie.model.lending import Quantity
from intertie.model.pool import NodeClass
from intertie.model.spec import Kind, TaskSpec
from intertie.model.states import RegionState, RunState, TaskState
from intertie.model.task import Task
from intertie.model.validate import resource_requests
from intertie.model.validate.lending import check_policy
from intertie.model.validate.limits import MAX_CPU, MAX_DURATION_MS
from intertie.rules.scheduling.snapshot import RegionSnapshot, TwinSnapshot
from serverlib.rpc.snapshots import paced, read_recent
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.scheduling.capacity import RegionProfile, with_region
from serverlib.scheduling.capture import DEFAULT_SINCE_MS, RunRecord, TaskRecord, Workload

MAX_UNITS, MAX_NODE_DEVICES, MAX_KIB = 50_000, 128, 100_000
"""Limits on a region: its devices and nodes without any, the devices of one node, and the size of
its classes when each device repeats its class."""
_PROFILE: msgspec.json.Decoder[RegionProfile] = msgspec.json.Decoder(RegionProfile)
_ON_NODE = frozenset(RunState) - {RunState.ASSIGNED, RunState.QUEUED, RunState.ENDED}


@dataclass(frozen=True)
class FederationSnapshots:
    """Reads the core and the store."""

    commit_loop: CommitLoop
    tasks: TaskReader
    clock: Clock

    async def capture(
        self, since_ms: int = DEFAULT_SINCE_MS, replay: bool = False, project: str = ""
    ) -> TwinSnapshot:
        """Return a snapshot with the tasks of one project, or of all if `project` is empty."""
        core, now_ms = self.tasks.core, self.clock.now().utc_ms
        names = [project] if project else core.projects.names
        projects = [core.projects.with_usage(core.projects.get(name), now_ms) for name in names]
        source = f"the federation, as project {project} sees it" if project else "the federation"
        await self._read(workload := Workload(now_ms, since_ms, replay=replay), names)
        snapshot = await asyncio.to_thread(workload.snapshot, source, core.router.policy, projects)
        origins = sorted({spec.latency.origin for spec in snapshot.specs if spec.latency})
        for _, record in sorted(core.registry.records.items()):
            if membership_error(record) is None:
                snapshot = self._with_region(snapshot, record, origins, project)
                await asyncio.sleep(0)
        members = {region.name for region in snapshot.regions}
        # The twin refuses a task that runs in a region which has since left.
        queued = partial(changed, region="", is_running=False, ran_ms=0)
        arrivals = (
            a if not a.region or a.region in members else queued(a) for a in snapshot.arrivals
        )
        return changed(snapshot, arrivals=tuple(arrivals), router=core.router.weights)

    async def _read(self, workload: Workload, projects: list[str]) -> None:
        store, view = self.commit_loop.store, self.commit_loop.runtime.view
        arrays, lanes = list[tuple[Task, TaskSpec]](), defaultdict[str, list[str]](list)

        def add(task: Task) -> bool:
            spec = task.spec or view.get(SPEC, task.spec_ref)
            if task.state is TaskState.HELD and task.members is None:
                workload.counts["Left out, because they are held"] += 1
            elif isinstance(spec, TaskSpec):  # Otherwise it has just been deleted.
                if task.members is None and (task.is_final or workload.reserve()):
                    located = with_input_locations(for_member(spec, task.index), task.producers)
                    workload.add(_record(task, workload.now_ms), located)
                    lanes[task.group] += [task.id] * (not task.is_final)
                elif task.members and (not task.is_final or task.ended_ms >= workload.begin_ms):
                    arrays.append((task, spec))
            return (task.queued_ms or task.created_ms) >= workload.begin_ms

        visible = set(projects)
        live = [t for t in view.values(LIVE) if isinstance(t, Task) and t.project in visible]
        async for task in paced(sorted(live, key=lambda task: not task.region)):
            add(task)
        for project in projects:
            await read_recent(store, DONE, project, lambda body: add(decode_task(body)))
        for array, spec in arrays:  # Later members have lower sort keys.
            scope, status = scope_of(array.project, array.id), array.members
            await read_recent(store, DONE, scope, lambda b: add(decode_task(b)), descending=False)
            if status is not None and status.uncreated and not array.is_final:
                # Each member that does not exist yet arrives when an earlier one ends.
                first = [array.waits_for] * (spec.max_parallel or MIN_WINDOW)
                before = deque([(name,) for name in lanes[array.id]] or first)
                indexes = indexes_of(spec)
                async for n in paced(range(workload.reserve(status.uncreated))):
                    name, after = member_id(array.id, indexes[status.created + n]), before.popleft()
                    workload.add(changed(_record(array, 0), name=name, after=after), spec)
                    before.append((name,))

    def _with_region(
        self, snapshot: TwinSnapshot, record: RegionRecord, origins: list[str], project: str
    ) -> TwinSnapshot:
        core = self.tasks.core
        name = record.id
        notes = list[str]()
        member, latencies = core.fleet.members.get(name), core.router.latencies
        summary, tariff = member and member.summary, core.router.prices.of(name)
        classes = member.classes if member is not None else ()
        if not _can_simulate(classes):
            summary, classes = None, ()
        if not (is_up := bool(member and member.session and summary and summary.accepting)):
            notes.append(f"{name} is unreachable or has no usable summary, so it gets no tasks.")
        try:
            profile = _PROFILE.decode(summary.profile if summary else "{}")
            check_policy(profile.lending)
        except msgspec.MsgspecError, RecursionError, IntertieError:
            profile = RegionProfile()
            notes.append(f"{name} reported no valid settings, so it has the default ones.")
        reliability = core.router.history.reliability(name, Kind.GENERIC, snapshot.captured_ms)
        point = member.grid.at(core.effects.now.utc_ms) if member and member.grid else None
        region = RegionSnapshot(
            name=name,
            jurisdiction=record.jurisdiction,
            nodes=(),
            lending=changed(profile.lending, caps=(), banned_users=()),
            scheduler=profile.scheduler,
            tariff="" if tariff == NO_PRICES else canonical.encode(tariff.to_fields()).decode(),
            is_active=is_up and record.state is RegionState.ACTIVE,
            start_delay_ms=max(0, min(profile.start_delay_ms, MAX_DURATION_MS)),
            failures_per_hour=reliability.rate(run_hours=math.inf),
            rtt_ms={at: rtt.p95_ms for at in origins if (rtt := latencies.p95(at, name))},
            bandwidth=latencies.bandwidth(name) or 0.0,
            grid_g_per_kwh=point.factor if point else None,
        )
        known = Quantity() if project else profile.guests.max_with(Quantity())
        for task in map(core.tasks.live.__getitem__, core.tasks.ids_at(name) if project else ()):
            if task.project == project and task.spec and task.run and task.run.state in _ON_NODE:
                r = resource_requests(task.spec)[max(task.run.variant, 0)]
                r = changed(r, max_share=task.run.max_share)
                each = Quantity(cpu=r.cpu, memory=r.memory, devices=r.device_millis)
                known = known.plus(each.share(1000 * r.nodes))
        snapshot = changed(snapshot, notes=(*snapshot.notes, *notes))
        return with_region(snapshot, region, classes, known)


def _can_simulate(classes: Sequence[NodeClass]) -> bool:
    """Return False for claims that would overflow the twin's numbers, memory or time."""
    nodes = sum(c.nodes for c in classes)
    units = 0
    kib = 0.0
    for c in classes:
        # The router adds up the free memory of a class in 64 bits.
        size = nodes * c.max_memory
        if c.max_devices > MAX_NODE_DEVICES or c.max_cpu > MAX_CPU or size >= 1 << 63:
            return False
        count = c.nodes * max(1, c.max_devices)
        units += count
        kib += count * len(repr(changed(c, locations=()))) / 1024
    return units <= MAX_UNITS and kib <= MAX_KIB


def _record(task: Task, now_ms: int) -> TaskRecord:
    runs = []
    for run in task.runs:
        if run is task.run and run.state in _ON_NODE and not task.is_final:
            start_ms = min(run.started_ms or now_ms, now_ms)
            runs.append(RunRecord(run.region, start_ms, 0, now_ms - start_ms))
        elif run.started_ms and run.ended_ms:
            lost_ms = 0 if task.is_final and run is task.run else run.lost_ms
            runs.append(RunRecord(run.region, run.started_ms, run.ended_ms, run.ran_ms - lost_ms))
    ended_ms, after = (task.ended_ms, ()) if task.is_final else (0, task.waits_for)
    submit_ms = task.queued_ms or task.created_ms
    return TaskRecord(task.id, task.project, submit_ms, ended_ms, runs, after)
