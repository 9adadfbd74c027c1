"""Report the queue: each run's position and start estimate, and the operator's overview."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.days import day_of
from intertie.model.pool import ResourceRequest
from intertie.model.queueing import ProjectShare, QueuedRun, QueueStatus, ReservedNodes
from intertie.model.states import WaitReason
from intertie.model.task import Wait
from intertie.model.units import MINUTE_MS, format_millis
from intertie.rules.scheduling.order import service_rate
from intertie.rules.scheduling.settings import PreemptionRule
from regional.domain.effects import EffectBuffer
from regional.domain.execution.controller import RunController
from regional.domain.jobs.job import Job
from regional.domain.jobs.node_reservations import Openings, booked_nodes
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.lifecycle import transition
from regional.domain.runs.restore_status import PAUSED, RestoreStatus
from regional.domain.scheduler.interface import ClusterState, Outlook, Reservation
from regional.domain.scheduler.loop import SchedulingLoop
from regional.domain.scheduler.start_estimates import StartEstimate, StartEstimator
from serverlib.rules.queue_order import PRIORITY_NAMES

MAX_REPORTED = 1_000
"""Only this many runs at the head of the queue get a position and a start estimate."""
_PERIOD_MS = 1_000
_MAX_UPDATES = 100
"""Each update is a write here and at the federation, so a period sends at most this many."""
_EXACT_POSITIONS = 10


@dataclass(eq=False)
class QueueReporter:
    """Updates the `wait` of queued runs whose position or start estimate has clearly changed."""

    region: str
    effects: EffectBuffer
    runs: RunStore
    restore: RestoreStatus
    controller: RunController
    loop: SchedulingLoop
    estimator: StartEstimator
    outlook: Callable[[ResourceRequest, str, Job], Outlook]
    on_estimates: Callable[[Sequence[StartEstimate]], None]

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the next report is due (boot_ns)."""

    def update_timer(self) -> None:
        """Start or stop the periodic reports. The core calls this after every event."""
        if not self.loop.queue:
            self.deadline = None
        elif self.deadline is None:
            self.deadline = self.effects.now.boot_ns + _PERIOD_MS * NS_PER_MS

    def tick(self) -> None:
        """Send the updates that are due."""
        if self.deadline is None or self.effects.now.boot_ns < self.deadline:
            return
        self.deadline = None
        state, updates = self.loop.cluster_state(), 0
        largest = self._largest_preemptible_shares(state)
        # Most runs start before anyone reads their status.
        waiting = [
            each
            for each in self._estimates(state)
            if abs(state.now_ms - each.job.queued_ms) >= _PERIOD_MS
            and not self.restore.is_restoring(self.runs.by_key[each.job.key].federation)
        ]
        shortages: dict[tuple[ResourceRequest, tuple[str, ...] | None], str] = {}
        openings = Openings(state.node_reservations, state.capacity)
        for estimate in waiting:
            run = self.runs.by_key[estimate.job.key]
            reserved = estimate.reservation.nodes if estimate.reservation else None
            key = (estimate.job.resources, reserved)
            if key not in shortages:
                shortages[key] = _describe_shortage(state, estimate)
            largest_share = largest.get(estimate.job.priority, 0.0)
            obstacles = openings.obstacles(estimate.job, state.now_ms)
            wait = self._wait(estimate, state, largest_share, shortages[key], obstacles)
            if updates < _MAX_UPDATES and _differs(run.wait, wait, state.now_ms):
                updates += 1
                self.controller.update(run, transition(run, run.state, wait=wait))
        self.on_estimates(waiting)

    def status(self) -> QueueStatus:
        """Return the head of the queue, the reservations and the shares of the projects."""
        state = self.loop.cluster_state()
        estimates = self._estimates(state)
        return QueueStatus(
            queued=len(state.queue),
            runs=tuple(map(self._queued_run, estimates)),
            reservations=tuple(
                ReservedNodes(
                    task=self.runs.by_key[each.job.key].task,
                    nodes=each.nodes,
                    blockers=sum(key in state.running.by_key for key in each.blockers),
                    backfilled=len(state.running.backfill(each.job.key)),
                    preempting=each.is_preempting,
                    until_ms=each.start_by_ms,
                )
                for each in state.previous.reservations
                if each.job.key in state.queue.jobs
            ),
            shares=_shares(state),
        )

    def _estimates(self, state: ClusterState) -> list[StartEstimate]:
        found = chain(self.estimator.estimates(state, state.previous), self._awaiting_pilots(state))
        return list(islice(found, MAX_REPORTED))

    def _awaiting_pilots(self, state: ClusterState) -> Iterator[StartEstimate]:
        """Yield the jobs that fit only on pilots that have not joined, numbered by class."""
        for group, entries in state.queue.classes.items():
            outlook = self.outlook(group.resources, group.project, state.queue.jobs[entries[0][1]])
            if (outlook.slots or outlook.detail) and not state.capacity.fits(group.resources):
                for position, (_, key) in enumerate(entries, 1):
                    start_ms = state.now_ms + outlook.wait_ms
                    yield StartEstimate(state.queue.jobs[key], position, start_ms, None)

    def _queued_run(self, estimate: StartEstimate) -> QueuedRun:
        job = estimate.job
        return QueuedRun(
            task=self.runs.by_key[job.key].task,
            position=estimate.position,
            priority=PRIORITY_NAMES[job.priority],
            resources=job.resources,
            attained_ms=job.info.attained_ms,
            queued_ms=job.queued_ms,
            next_ms=estimate.start_ms if estimate.is_known else 0,
        )

    def _largest_preemptible_shares(self, state: ClusterState) -> dict[int, float]:
        """Return, by priority, the most devices per weight of a project with preemptible runs."""
        if PreemptionRule.SHARE not in self.estimator.policy.preemption:
            return {}
        largest: dict[int, float] = {}
        for priority in range(len(PRIORITY_NAMES)):
            for project in state.running.preemptible_projects(priority):
                share = _held_per_weight(state, priority, project)
                largest[priority] = max(largest.get(priority, 0.0), share)
        return largest

    def _wait(
        self,
        estimate: StartEstimate,
        state: ClusterState,
        largest_share: float,
        shortage: str,
        obstacles: str,
    ) -> Wait:
        """Say where a job is in the queue and what it waits for. The details come last."""
        job = estimate.job
        reservation = estimate.reservation
        position = estimate.position
        region = self.runs.by_key[job.key].region_id(self.region)
        if self.restore.pause.is_paused:
            return Wait(
                reason=WaitReason.STALE, detail=f"{region}: {PAUSED}", since_ms=job.queued_ms
            )
        sentences = [_describe_position(position, region), shortage]
        if job.resources.nodes > 1:
            sentences.append(f"It needs {job.resources.nodes} nodes at once")
        if reservation is not None:
            sentences.append(_describe_reservation(reservation, is_node_named=bool(shortage)))
        share = _held_per_weight(state, job.priority, job.tenant, service_rate(job.resources))
        if share < largest_share and not (reservation and reservation.is_preempting):
            sentences.append("It may start earlier by preempting a project that is above its share")
        if state.queue.is_sorted_by_length(job) and state.queue.expected_ms(job) >= MINUTE_MS:
            sentences.append("Shorter tasks may go first")
        pilots = self.outlook(job.resources, job.project, job)
        is_holder = bool(booked_nodes(state.node_reservations, job, state.now_ms))
        quota = state.quota if job.is_guest and not is_holder else None
        is_lent = quota is None or quota.could_admit(job.project, job.resources)
        next_step = "estimated start"
        next_ms = 0
        if not is_lent:
            sentences.append("It waits until the owner lends more")
            next_step = ""
        elif estimate.is_known:
            next_ms = max(estimate.start_ms, state.now_ms)
        elif pilots.wait_ms:
            next_ms = state.now_ms + pilots.wait_ms
        elif estimate.is_closed_out:
            next_step = "starts when the operator frees a node"
        else:
            next_step = "starts when a workspace or service stops"
        summary = ". ".join(filter(None, sentences))
        return Wait(
            reason=WaitReason.GANG_WAIT if job.resources.nodes > 1 else WaitReason.QUEUED_IN_REGION,
            detail="; ".join(filter(None, (summary, obstacles, pilots.detail))),
            since_ms=job.queued_ms,
            next=next_step,
            next_ms=next_ms,
            position=position,
        )


def _describe_position(position: int, region: str) -> str:
    if position == 1:
        return "Next in line"
    if position > _EXACT_POSITIONS:
        return f"About position {position} in the queue of {region}"
    return f"Position {position} in the queue of {region}"


def _describe_reservation(reservation: Reservation, *, is_node_named: bool) -> str:
    """Say what the scheduler keeps for a blocked job, and when the job gets it."""
    if reservation.is_preempting:
        return "Other runs are being stopped for it"
    nodes = reservation.nodes
    if len(nodes) > 1:
        subject = f"{len(nodes)} nodes are"
    elif nodes:
        subject = "That node is" if is_node_named else f"Node {nodes[0]} is"
    else:
        subject = "Lent capacity is"
    if not reservation.start_by_ms:
        return f"{subject} reserved for it"
    end = _format_utc(reservation.start_by_ms)
    return f"{subject} reserved for it, and the runs before it end by {end}"


def _describe_shortage(state: ClusterState, estimate: StartEstimate) -> str:
    """Say what a job lacks on a reserved node, or else on a suitable one. Return "" if nothing."""
    job = estimate.job
    request = job.resources
    if estimate.reservation is not None:
        node_ids = estimate.reservation.nodes
    elif state.nodes.fits(request, job.project):
        return ""
    else:
        suitable = state.capacity.fitting_nodes(request, excluded=job.excluded)
        node_ids = tuple(node.id for node in islice(suitable, request.nodes))
    only_devices = changed(request, cpu=0, memory=0, disk=0)
    devices = "1 accelerator" if request.devices == 1 else f"{request.devices} accelerators"
    for node in filter(None, map(state.nodes.nodes.get, node_ids)):
        if node.slots <= 0:
            return f"It waits for a slot on {node.id}, which holds as many runs as it can"
        has_devices = not request.devices or state.nodes.has_space(node, only_devices, job.project)
        has_enough = {
            devices: has_devices,
            "CPU": node.cpu >= request.cpu,
            "memory": node.memory >= request.memory,
            "disk": node.disk >= request.disk,
        }
        if missing := [name for name, is_enough in has_enough.items() if not is_enough]:
            where = node.id if estimate.reservation else f"a node such as {node.id}"
            return f"It waits for {' and '.join(missing)} on {where}"
        if not request.devices and not state.nodes.has_space(node, request, job.project):
            return f"Node {node.id} keeps its free CPU and memory for tasks with accelerators"
    return ""


def _held_per_weight(state: ClusterState, priority: int, project: str, added: float = 0.0) -> float:
    held = state.running.allocated(priority).get(project, 0.0)
    return (held + added) / state.queue.weights.get(project, 1)


def _format_minutes(time_ms: int) -> str:
    """Round to minutes, because each change of the text is an update to the federation."""
    return format_millis(round(time_ms / MINUTE_MS) * MINUTE_MS)


def _format_utc(utc_ms: int) -> str:
    minutes, seconds = divmod(utc_ms // 1000, 60)
    return f"{day_of(utc_ms)} {minutes // 60 % 24:02d}:{minutes % 60:02d}:{seconds:02d} UTC"


def _differs(old: Wait | None, new: Wait, now_ms: int) -> bool:
    """Return whether an update is worth sending. Far from the start, small changes are not."""
    if old is None or (old.reason, old.next) != (new.reason, new.next):
        return True
    if new.position <= _EXACT_POSITIONS and old.detail != new.detail:
        return True
    tolerance_ms = max(2 * _PERIOD_MS, (new.next_ms - new.since_ms) // 4)
    has_moved = abs(new.position - old.position) > old.position // 4
    is_overdue = old.next_ms < now_ms - _PERIOD_MS and new.next_ms > now_ms + 2 * _PERIOD_MS
    return has_moved or is_overdue or abs(new.next_ms - old.next_ms) > tolerance_ms


def _shares(state: ClusterState) -> tuple[ProjectShare, ...]:
    shares, weights = state.running.shares, state.queue.weights
    queued = dict.fromkeys(shares.projects, 0)
    for group, entries in state.queue.classes.items():
        queued[group.tenant] = queued.get(group.tenant, 0) + len(entries)
    return tuple(
        ProjectShare(
            project=project,
            weight=weights.get(project, 1),
            usage_ms=round(shares.usage_ms(project, state.now_ms)),
            devices=shares.rate(project),
            queued=count,
        )
        for project, count in sorted(queued.items())
    )
