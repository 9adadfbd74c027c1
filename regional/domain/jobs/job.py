"""The scheduler's view of a run: plain values without specs, tokens or billing.

The region derives them from its stored runs, and the workload simulator creates them directly.
Timestamps are UTC milliseconds by the region's clock.
"""

from collections.abc import Sequence

from intertie.base.interfaces import Now
from intertie.base.values import Value, changed
from intertie.model.arrays import array_id_of
from intertie.model.partners import tenant_of
from intertie.model.pool import WHOLE, NodeCapability, ResourceRequest
from intertie.model.queueing import QueueInfo
from intertie.model.spec import Priority
from intertie.model.units import HOUR_MS
from intertie.rules.scheduling.order import CORES_PER_DEVICE, service_rate
from regional.domain.placement.resources import Claim
from regional.domain.runs.commands import save_grace_ms
from regional.domain.runs.gangs import excluded_nodes
from regional.domain.runs.lifecycle import placement_age_ms
from regional.domain.runs.run import RegionRank
from serverlib.rules.queue_order import (
    FIRST_GUEST,
    OWNER,
    PRIORITY_NUMBERS,
    priority_number,
    with_spec,
)

OPPORTUNISTIC = PRIORITY_NUMBERS[Priority.OPPORTUNISTIC]
_LOWEST_CLASSES = (priority_number(Priority.OPPORTUNISTIC, at_home=True), OPPORTUNISTIC)
MIN_CLOCK_STEP_MS = 1_000
"""The smallest jump of the wall clock for which the start times of running jobs are corrected."""
PREEMPTIONS_BEFORE_BACKOFF = 4
"""After this many preemptions, a job's minimum run time doubles with each further one."""
_SLOW_UPLOAD_BYTES_PER_S = 50 << 20
_RESTART_HOURS, _LONG_HOURS = 1 / 6, 24.0
_MIN_SENSITIVITY, _MAX_SENSITIVITY = 0.01, 100.0


class Job(Value, frozen=True, kw_only=True):
    """A run that needs resources.

    Attributes:
        key: The key of its rank 0.
        priority: Its priority number (`intertie.rules.scheduling.order`). Lower numbers go first.
        info: The other inputs of the queue order, as of `queued_ms`.
        excluded: Nodes on which it must not run.
        reclaimable: Whether it is a guest that was admitted under the term that home comes first.
        timeout_ms: The enforced limit on its run time, or 0.
        is_timeout_default: Whether that is the region's default, which says nothing of its length.
        grace_ms: The time that it has to exit after SIGTERM.
        estimate_ms: Its remaining run time as the user estimates it, or 0. Nothing enforces this,
            so only start estimates use it.
        checkpoint_ms: Its checkpoint interval, or 0 if it declares none.
        has_checkpoint: Whether a next run would resume instead of starting from the beginning.
        revision: For a replica, the task name of its service's revision. Otherwise "".
        user: The name of its submitter, if the region knows it.
        leave_ms: The time from its notice until it has exited and uploaded its last save.
        is_booked: Whether it has, or is being tried on, only nodes that are reserved for it.
        needs_booking: Whether the lending policy admits it to no other nodes.
    """

    key: str
    project: str
    priority: int
    resources: ResourceRequest
    queued_ms: int = 0
    info: QueueInfo = QueueInfo()
    excluded: tuple[str, ...] = ()
    interruptible: bool = False
    reclaimable: bool = False
    timeout_ms: int = 0
    is_timeout_default: bool = False
    grace_ms: int = 0
    estimate_ms: int = 0
    checkpoint_ms: int = 0
    has_checkpoint: bool = False
    is_move: bool = False
    is_autonomous: bool = False
    revision: str = ""
    generation: int = 1
    user: str = ""
    leave_ms: int = 0
    is_booked: bool = False
    needs_booking: bool = False

    @property
    def tenant(self) -> str:
        """The name of its fair share: its project, or one name for all projects of a partner."""
        return tenant_of(self.project)

    @property
    def is_native(self) -> bool:
        """Whether it belongs to the pool's owner."""
        return self.priority == OWNER

    @property
    def is_guest(self) -> bool:
        """Whether it borrows its resources, so that the lending limits apply to it."""
        return self.priority >= FIRST_GUEST and not self.is_booked

    @property
    def at_home(self) -> bool:
        """Whether the region is its project's home."""
        return OWNER < self.priority < FIRST_GUEST

    @property
    def is_preemptible(self) -> bool:
        """Whether a job without the owner's rights may preempt it. None preempts a native run."""
        return not self.is_native and (self.interruptible or self.priority in _LOWEST_CLASSES)

    @property
    def may_use_reservations(self) -> bool:
        """Whether it may use reserved resources until their waiter preempts it."""
        return self.is_preemptible and self.info.preemptions < PREEMPTIONS_BEFORE_BACKOFF

    @property
    def sensitivity(self) -> float:
        """How much it loses on an unreliable node: its hours times the node-hours per failure.

        Without an estimate or timeout, a service or a job with checkpoints counts as one day long,
        and any other job as one hour.
        """
        default = _LONG_HOURS if self.checkpoint_ms or self.revision else 1.0
        hours = (self.estimate_ms or self.timeout_ms) / HOUR_MS or default
        lost = min(hours, self.checkpoint_ms / HOUR_MS + _RESTART_HOURS)
        loss = hours * (lost if self.checkpoint_ms else hours) * self.resources.nodes
        if self.is_preemptible:
            loss /= 4
        elif self.priority <= priority_number(Priority.GUARANTEED, at_home=self.at_home):
            loss *= 4
        return min(_MAX_SENSITIVITY, max(_MIN_SENSITIVITY, loss))


class RunningJob(Value, frozen=True, kw_only=True):
    """A job that holds resources.

    Attributes:
        ranks: The node and the claim of each rank that has not ended.
        started_ms: When its processes started, or when it was placed if it is still staging.
        saved_ms: The work done since this time is lost if the job is stopped.
        stop_by_ms: When its grace period ends, or 0 if it is not being stopped.
        is_stuck: Whether a node could not kill it, so its end cannot be predicted.
        backfill_for: The jobs whose reserved resources it uses.
        occupied: Its `occupied_rate`, or 0 if it is only planned.
    """

    job: Job
    ranks: tuple[tuple[str, Claim], ...]
    started_ms: int
    saved_ms: int
    is_staging: bool = False
    stop_by_ms: int = 0
    is_stuck: bool = False
    backfill_for: tuple[str, ...] = ()
    occupied: float = 0.0

    @property
    def rate(self) -> float:
        """What fair share counts for it, in devices."""
        return self.occupied or service_rate(self.job.resources)

    @property
    def end_by_ms(self) -> int:
        """When it ends at the latest, or 0 if nothing enforces an end."""
        if self.is_stuck:
            return 0
        job = self.job
        return self.stop_by_ms or (
            job.timeout_ms and self.started_ms + job.timeout_ms + job.grace_ms
        )

    @property
    def is_endless(self) -> bool:
        """Whether it is a replica or a workspace that runs until someone stops it."""
        return self.job.info.interactive and not self.end_by_ms


def occupied_rate(
    request: ResourceRequest, nodes: Sequence[NodeCapability], share: int = 0
) -> float:
    """Return the dominant share of a run on its nodes, in devices (DRF, Ghodsi et al., NSDI 2011).

    A run that takes half of a node's memory or disk counts as at least half of that node. `share`
    is the thousandths of each device that the run has got, if that is known.
    """
    devices = request.devices * share if share else request.device_millis
    requested = max(devices / WHOLE, request.cpu / 1000 / CORES_PER_DEVICE)
    rate = 0.0
    for node in nodes:
        node_size = sum(device.partition or WHOLE for device in node.devices) / WHOLE
        node_size = node_size or node.cpu / 1000 / CORES_PER_DEVICE
        part = max(request.memory / max(1, node.memory), request.disk / max(1, node.disk))
        # A node can report a smaller size after the run was placed.
        rate += max(requested, min(1.0, part) * node_size)
    return round(rate, 6)


def job_of(ranks: Sequence[RegionRank], notice_ms: int) -> Job:
    """Return the job of a run. `notice_ms` is the region's default grace period."""
    run = ranks[0]
    spec = run.variant_spec
    principal = run.request.principal
    if run.federation:  # It knows the pseudonyms of the owner's users whose guests it has hosted.
        principal += f" of {run.federation}"
    is_booked = any(rank.placement.is_booked for rank in ranks if rank.is_live)
    save_bytes = max((each.size for each in (run.checkpoint, spec.checkpoint) if each), default=0)
    upload_ms = 1000 * save_bytes // run.resources.nodes // _SLOW_UPLOAD_BYTES_PER_S
    return Job(
        key=run.key,
        project=run.project,
        priority=run.priority,
        resources=run.resources,
        queued_ms=run.request.queued_ms,
        info=with_spec(changed(run.request.queue, principal=principal), spec),
        excluded=excluded_nodes(ranks),
        interruptible=spec.tolerance.interruptible,
        timeout_ms=run.timeout_ms,
        is_timeout_default=run.timeout_ms != spec.run.timeout,
        reclaimable=run.request.reclaimable and not is_booked,
        grace_ms=save_grace_ms(run, notice_ms),
        estimate_ms=spec.estimate.duration if spec.estimate else 0,
        checkpoint_ms=spec.checkpoint.interval if spec.checkpoint else 0,
        has_checkpoint=run.checkpoint is not None,
        is_move=run.is_move,
        is_autonomous=run.is_autonomous,
        revision=array_id_of(run.task) if spec.service else "",
        generation=run.token.epoch.generation,
        user=run.request.user,
        leave_ms=full_notice_ms(run, notice_ms) + upload_ms,
        is_booked=is_booked,
        needs_booking=run.request.needs_booking,
    )


def full_notice_ms(run: RegionRank, notice_ms: int) -> int:
    """Return the notice before a reservation. `notice_ms` is the region's default grace period.

    A guest was promised the notice of the lending policy, and a replica serves during it.
    """
    promised_ms = run.request.notice_ms if run.is_guest or run.spec.service else 0
    return max(promised_ms, save_grace_ms(run, notice_ms))


def running_job_of(
    ranks: Sequence[RegionRank], notice_ms: int, before: RunningJob | None, now: Now
) -> RunningJob | None:
    """Return what a run holds, or None if no rank is on a node. `before` is the last result."""
    placed = [rank for rank in ranks if rank.node and rank.is_live]
    if not placed:
        return None
    job = job_of(ranks, notice_ms)
    placement = placed[0].placement
    stop = placed[0].stop
    started_ms = _placed_ms(placed[0], now) + placement.staging_ms
    stop_by_ms = 0
    if stop is not None:
        stop_by_ms = now.utc_ms + (stop.notice_ms if stop.notice_ms >= 0 else job.grace_ms)
        if before is not None and before.stop_by_ms:
            stop_by_ms = min(stop_by_ms, before.stop_by_ms)
    elif (delayed := placement.delayed_stop) is not None and delayed.is_final:
        left_ms = delayed.end_age_ms - placement_age_ms(placed[0], now)
        if left_ms <= placed[0].request.notice_ms:  # Otherwise a preemption ends it sooner.
            stop_by_ms = now.utc_ms + left_ms
    return RunningJob(
        job=job,
        ranks=tuple((rank.node, Claim.of(rank)) for rank in placed),
        started_ms=started_ms,
        saved_ms=started_ms + placement.checkpointed_ms,
        is_staging=not placed[0].has_started,
        stop_by_ms=stop_by_ms,
        is_stuck=any(rank.placement.unkillable for rank in placed),
        backfill_for=placement.backfill_for,
        occupied=placement.occupied_rate,
    )


def _placed_ms(run: RegionRank, now: Now) -> int:
    """Return the UTC time of a placement, corrected for later steps of the wall clock."""
    recorded_ms = run.placement.created_ms
    corrected_ms = now.utc_ms - placement_age_ms(run, now)
    return corrected_ms if abs(corrected_ms - recorded_ms) >= MIN_CLOCK_STEP_MS else recorded_ms
