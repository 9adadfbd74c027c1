"""The state that a region stores for a run.

There is one `RegionRank` per rank, and most runs have a single rank. Ranks are placed, metered and
ended one by one; `gangs` combines them. A placement is one attempt to execute the run on its nodes.
Each placement has a higher sub-epoch in its token, which fences the earlier placements.

Timestamps are UTC milliseconds, and 0 means "not yet". Run times are milliseconds by the node's
boot clock. These classes are stored, so renaming a field changes the stored format.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence

from intertie.base.values import Value, changed, field
from intertie.billing.metering.intervals import RunTime
from intertie.model.disconnect import (
    disconnect_policy,
    is_autonomous,
    is_resumable,
    waits_for_destination,
)
from intertie.model.failure import Attestation, Diagnosis, Failure
from intertie.model.names import order_of_id
from intertie.model.partners import federation_of
from intertie.model.pool import WHOLE, ResourceRequest
from intertie.model.queueing import QueueInfo
from intertie.model.report_limits import bounded_conditions
from intertie.model.run_conditions import (
    NODE_KINDS,
    ConditionKind,
    RunCondition,
    StagingProgress,
    with_conditions,
)
from intertie.model.run_limits import NO_RUN_LIMITS, RunLimits
from intertie.model.run_record import RecordedRun
from intertie.model.spec import TaskSpec
from intertie.model.states import FailureClass, OnDisconnect, Outcome, Party, RunState
from intertie.model.task import (
    CheckpointOrigin,
    CheckpointRef,
    OutputTree,
    Snapshot,
    StoredFile,
    Wait,
)
from intertie.model.token import Epoch, Token
from intertie.model.variants import with_variant
from serverlib.model.agent_session import CheckpointOffer
from serverlib.model.pilots import is_pilot
from serverlib.rules.queue_order import OWNER, priority_number


class StopIntent(Value, frozen=True, kw_only=True):
    """Why a run is being stopped, and which outcome it will get."""

    outcome: Outcome
    reason: str
    """It reaches the federation. Text that may quote the task belongs in `detail`."""
    cause: Party
    detail: str = ""
    notice_ms: int = -1
    """Time between SIGTERM and SIGKILL, or -1 for the region's default."""
    caused_by_rank: int = -1
    """The rank whose end stops this one, or -1."""
    requeue: bool = False
    """Whether that rank is being retried, so that this one returns to the queue too."""
    failure_class: FailureClass | None = None
    diagnosis: Diagnosis | None = None
    """The evidence, if the run is stopped because of a fault."""
    credit_percent: int = 100
    """The most of its run time that may be credited. See `credits`."""
    must_leave: bool = False
    """Whether a later request, such as an eviction, forbids the run to resume on its node."""
    abandons_copy: bool = False
    """Whether the federation has found a better region while the run was fetching its inputs."""

    @property
    def allows_resume(self) -> bool:
        """Whether only the run's resources are needed, so that it may have them again (ADR 61)."""
        return self.outcome in (Outcome.PREEMPTED, Outcome.RECLAIMED) and not self.must_leave

    @property
    def allows_retry(self) -> bool:
        """Whether the region may place the run again once it has stopped."""
        return self.requeue or self.diagnosis is not None


class DelayedStop(Value, frozen=True, kw_only=True):
    """A stop that waits for the run's destination. The times are ages of the placement."""

    intent: StopIntent
    signal_age_ms: int
    end_age_ms: int
    node_ends: bool = False
    is_final: bool = False
    """Whether the stop of a replica stays when a reclaim or a drain is withdrawn."""


class RunRequest(Value, frozen=True, kw_only=True):
    """What was submitted or assigned. Only an update changes it. It is equal for all ranks."""

    spec: TaskSpec
    resources: ResourceRequest
    variant: int = -1
    index: int = 0
    """The index in a task array."""
    principal: str = ""
    user: str = ""
    submit_user: str = ""
    cache_scope: str = ""
    payer: str = ""
    shard: int = 0
    shard_epoch: int = 0
    request_id: str = ""
    queued_ms: int = 0
    deadline_ms: int = 0
    """When the task's deadline passes, by the region's clock, or 0 if it has none."""
    places: Mapping[str, str] = field(default_factory=dict)
    """The jurisdictions of the regions that the input data comes from."""
    relays: tuple[str, ...] = ()
    checkpoint_origin: CheckpointOrigin | None = None
    """The run whose region stores the checkpoint that this run was assigned with."""
    has_other_copy: bool = False
    """Whether the federation can try another region if that checkpoint is damaged."""
    pins: Mapping[str, str] = field(default_factory=dict)
    """The versions of inputs and packages that earlier runs have resolved."""
    follows_reclaim: bool = False
    """Whether an owner took back the node of the task's previous run."""
    inputs_revision: int = 0
    """Changes when an upstream task is repeated, so that nodes do not use its earlier outputs."""
    git_commit: str = ""
    """The federation sends it beside the spec, from which it removes the annotations."""
    variables: Mapping[str, str] = field(default_factory=dict)
    """Those that only the federation knows (see `serverlib.model.run_variables`)."""
    uncounted_runs: int = 0
    """How many earlier runs of the task an owner ended, or never had a node."""
    queue: QueueInfo = QueueInfo()
    """The inputs of the queue order, as of `queued_ms`."""
    offline: bool = False
    """Whether the lending policy gave guests no network when the run was admitted."""
    notice_ms: int = 0
    """The policy's notice at that time. A node uses it while the region is unreachable."""
    at_home: bool = False
    """Whether the region was the project's home when the run was admitted."""
    default_on_disconnect: OnDisconnect | None = None
    """The project's default at that time, if the run is at home."""
    reclaimable: bool = False
    """Whether it is a guest that has accepted to be stopped for the work of a home project."""
    partner_region: str = ""
    """For the run of a partner, the ID that this region has there."""
    run_limits: RunLimits = NO_RUN_LIMITS
    """The region's limits as of the run's first placement, or of the last change of its timeout."""
    needs_booking: bool = False
    """Whether the lending policy admits it only on the nodes that are reserved for it."""

    @property
    def cache_owner(self) -> str:
        """Whose caches the run uses. What another run has submitted must not write the user's."""
        return self.principal + self.cache_scope

    @property
    def code_writers(self) -> set[str]:
        """The regions that ran the task's ancestors. `cache_scope` is `/ROOT/REGION,REGION`."""
        return set(self.cache_scope.rpartition("/")[2].split(",")) - {""}


class UsageInterval(Value, frozen=True, kw_only=True):
    """The sum of consecutive samples. When it is closed, it becomes one record for each meter."""

    number: int = 0
    first_sample: int = 0
    start_ms: int = 0
    boot_ms: int = 0
    quantities: Mapping[str, int] = field(default_factory=dict)
    grid_mg_per_kwh: float | None = None
    is_open: bool = False


class PinnedSnapshot(Value, frozen=True, kw_only=True):
    """The disk of the placement `token`, from which the next one has resumed on the same node."""

    token: Token
    checkpoint: CheckpointRef | None = None
    """What the end of its upload commits, or None after that."""
    useful_ms: int = 0
    """The run time that is lost if it is never committed."""


class RunPlacement(Value, frozen=True, kw_only=True):
    """The current placement of a rank. `node` is empty while the rank is queued."""

    node: str = ""
    incarnation: str = ""
    """The boot ID and supervisor incarnation under which its processes may be alive."""
    machine: str = ""
    """The node's machine ID at placement, or empty if unknown."""
    devices: tuple[int, ...] = ()
    device_uuids: tuple[str, ...] = ()
    """The devices that had those indices at placement."""
    share: int = WHOLE
    """The thousandths of each device that the rank holds and is billed for."""
    model: str = ""
    """The model of its devices, which can select a price."""
    egress_bytes: int = 0
    """The node's latest count of what this placement has sent."""
    reason: str = ""
    """Why the scheduler chose the node and the devices."""
    backfill_for: tuple[str, ...] = ()
    """The keys of the queued runs whose reserved resources it was allowed to use."""
    occupied_rate: float = 0.0
    """What fair share counts for all ranks of the run together, in devices."""
    rendezvous: str = ""
    """The host:port at which the ranks of a gang connect to each other."""
    endpoint: str = ""
    """The rank's `RankEndpoint`, if any rank of its gang is in a filtered network."""
    address: str = ""
    """The address of the node, if the run is a gang."""
    awaits_launch: bool = False
    """Whether the node last reported that the rank has staged, and waits for the others."""
    created_ms: int = 0
    created_boot_time: str = ""
    """`created_ms` by the region's boot clock, as "boot ID/boot_ns". See `placement_age_ms`."""
    started_ms: int = 0
    staging_ms: int = 0
    """The unbilled time between the placement and the start of its process."""
    run_ms: int = 0
    """The metered time: that of the process, and `overhead_ms`."""
    overhead_ms: int = 0
    """The billed time without a process, for staging and for uploading the results."""
    checkpointed_ms: int = 0
    """How much of `run_ms` the latest committed checkpoint covers."""
    intervals: int = 0
    """The number of the last metered sample."""
    usage: UsageInterval = UsageInterval()
    """The interval that includes that sample."""
    usage_complete: bool = False
    fetch_rates: Mapping[str, int] = field(default_factory=dict)
    """See `Run.fetch_rates`."""
    resumed_step: int = 0
    offer: CheckpointOffer | None = None
    """The newest snapshot of this rank."""
    offer_pending: bool = False
    """Whether `offer` waits for the snapshots of the other ranks."""
    unkillable: bool = False
    """Whether the node reported that it could not kill the processes in time."""
    exited: bool = False
    """Whether the node reported that all processes are dead, and that it uploads their files."""
    is_end_deferred: bool = False
    """Whether the node has reported the end, which must wait for the resync after a restore."""
    delayed_stop: DelayedStop | None = None
    pinned: PinnedSnapshot | None = None
    save_warning: str = ""
    """See `slow_saves`."""
    is_booked: bool = False
    """Whether the nodes of all ranks are reserved for the run now."""

    @property
    def unsaved_ms(self) -> int:
        """Run time since the latest checkpoint."""
        return max(0, self.run_ms - self.checkpointed_ms)

    def useful_ms(self, lost_ms: int) -> int:
        """Return the time of its process that remains if the last `lost_ms` are lost."""
        return max(0, self.run_ms - self.overhead_ms - lost_ms)

    def with_overhead(self, ms: int) -> RunPlacement:
        """Return a copy with more billed overhead."""
        return changed(self, run_ms=self.run_ms + ms, overhead_ms=self.overhead_ms + ms)


class PlacementHistory(Value, frozen=True, kw_only=True):
    """The history of a rank's placements."""

    count: int = 0
    resumes: int = 0
    """Further placements that followed an interruption on the same node. They use no attempt."""
    retries_left: int = 0
    """How often the region may still place the run again without asking the federation."""
    excluded: tuple[str, ...] = ()
    """Nodes that must not get this run again."""
    failures: tuple[Failure, ...] = ()
    """Failed placements, oldest first."""
    attestation: Attestation | None = None
    """Set if an operator force-fenced a placement."""
    awaited_node: str = ""
    """For a queued run, the unreachable node that may still return with its last save."""
    goes_back: bool = False
    """Whether the next placement restores the last whole snapshot instead of a torn one."""


class RunBilling(Value, frozen=True, kw_only=True):
    """The grant of a rank, and its usage over all placements."""

    grant_sha256: str = ""
    budget_ms: int = 0
    """The run time that the task's budget has paid for, or 0 if it has no budget."""
    compute_units: int = 0
    """What the grant allows for each whole device."""
    caps: Mapping[str, int] = field(default_factory=dict)
    """The grant's caps on storage and egress, per second. Without a cap, they are not metered."""
    price_minutes: tuple[int, ...] = ()
    egress_bytes: int = 0
    """The measured egress. What exceeds the cap is billed when the cap has grown."""
    link_bytes: int = 0
    """What the rank has sent over links since its last sample."""
    billed: Mapping[str, int] = field(default_factory=dict)
    """The total of each billable meter. It never exceeds `usage.billing_limits`."""
    overhead_intervals: int = 0
    """The number of the last interval of billed overhead."""
    first_started_ms: int = 0
    earlier_run_ms: int = 0
    """The run time of earlier placements."""
    earlier_overhead_ms: int = 0
    """The part of `earlier_run_ms` without a process."""
    earlier_staging_ms: int = 0
    """The time that this rank's earlier placements spent staging without being billed."""
    useful_ms: int = 0
    """The time of its ended processes whose work was kept."""
    lost_ms: int = 0
    """The time that credits can cover. It includes overhead that led to no checkpoint."""
    reclaimed_ms: int = 0
    uncredited_ms: int = 0
    """The part of `reclaimed_ms` that exceeds the limit on credits."""
    hardware_ms: int = 0
    """The part of `lost_ms` that is credited because of failed hardware or a lost node."""
    lost_end_ms: int = 0
    """When the last such time ended."""
    mismatch_ms: int = 0
    """The part of `lost_ms` whose devices are credited because of a driver mismatch."""
    abandoned_ms: int = 0
    """The part of `lost_ms` that is credited because its copy was abandoned."""
    metered_until_ms: int = 0
    """The end of the last interval of this run or its node. The next one starts no earlier."""
    usage_lost: bool = False
    """Whether some usage was never reported."""

    def with_earlier(self, placement: RunPlacement) -> RunBilling:
        """Add the times of a placement that is replaced. Its unsaved work is lost."""
        return changed(
            self,
            earlier_run_ms=self.earlier_run_ms + placement.run_ms,
            earlier_overhead_ms=self.earlier_overhead_ms + placement.overhead_ms,
            earlier_staging_ms=self.earlier_staging_ms + placement.staging_ms,
            useful_ms=self.useful_ms + placement.useful_ms(placement.unsaved_ms),
            lost_ms=self.lost_ms + placement.unsaved_ms,
        )


class RunResult(Value, frozen=True, kw_only=True):
    """How a rank ended."""

    outcome: Outcome | None = None
    ended_ms: int = 0
    exit_code: int | None = None
    signal: int = 0
    failure_class: FailureClass | None = None
    caused_by_rank: int = -1
    """The rank whose end stopped this one, or -1."""
    outputs: tuple[OutputTree, ...] = ()
    unmatched_outputs: tuple[int, ...] = ()
    """The indexes of the declared outputs that this rank of a gang did not write."""
    logs: tuple[StoredFile, ...] = ()
    dropped: str = ""
    """A warning that names the files of earlier placements that were not kept."""


class UpdateAnswer(Value, frozen=True, kw_only=True):
    """The decision on the latest `ChangeRun`."""

    number: int = 0
    refusal: str = ""
    unconfirmed: Token | None = None
    """The placement whose node has yet to confirm its new time limit."""


class RestoreFlags(Value, frozen=True, kw_only=True):
    """What is uncertain about a rank after the region's store was restored."""

    may_skip_samples: bool = False
    """Whether samples before the next one may already be acknowledged and deleted."""
    in_doubt: bool = False
    """Whether the run may be alive on a node that has not reported yet."""
    is_end_logged: bool = False
    """Whether the metering log has the end of the run. Such a run is never in doubt."""
    max_lost_sub: int = 0
    """The highest sub-epoch that a placement lost in the restore may have used."""


class RegionRank(Value, frozen=True, kw_only=True):
    """One rank of a guest or native run."""

    task: str
    project: str
    token: Token
    native: bool
    request: RunRequest
    rank: int = 0
    preparation: int = 0
    """The number of the preparation that this row describes, if it is not the run itself."""
    revision: int = 0
    state: RunState = RunState.QUEUED
    cause: Party | None = None
    message: str = ""
    """Why the rank has ended, or is back in the queue."""
    redacted_message: str = ""
    """`message` without the parts that may quote the task."""
    conditions: tuple[RunCondition, ...] = ()
    progress: StagingProgress | None = None
    stop: StopIntent | None = None
    is_cancelled: bool = False
    """Whether it was cancelled while it was already stopping for another reason."""
    is_discarded: bool = False
    """Whether its workspace is being deleted."""
    wait: Wait | None = None
    """Set while the node is unreachable, or while the run waits in the queue."""
    checkpoint: CheckpointRef | None = None
    last_disk: CheckpointRef | None = None
    """The newest files, if they are from an unfinished save and so are not restored."""
    imported: Snapshot | None = None
    """The snapshot of another region's checkpoint that this region has fetched and verified."""
    is_import_ending: bool = False
    """Whether so little is left to fetch that the nodes may begin to restore."""
    image_digest: str = ""
    """The digest that all ranks and placements use, once a node has resolved the image."""
    pins: Mapping[str, str] = field(default_factory=dict)
    """The versions of inputs and packages that this run has resolved (`pins`)."""
    idle_timeout_ms: int | None = None
    """Replaces `workspace.idle_timeout` of the spec."""
    placement: RunPlacement = RunPlacement()
    attempts: PlacementHistory = PlacementHistory()
    billing: RunBilling = RunBilling()
    result: RunResult = RunResult()
    record: RecordedRun = RecordedRun()
    restore: RestoreFlags = RestoreFlags()
    update: UpdateAnswer = UpdateAnswer()

    @property
    def spec(self) -> TaskSpec:
        """The task's specification."""
        return self.request.spec

    @property
    def variant_spec(self) -> TaskSpec:
        """The specification with the run's variant applied."""
        return with_variant(self.request.spec, self.request.variant)

    @property
    def timeout_ms(self) -> int:
        """The time limit of each placement: `run.timeout` or the region's default. 0 for none."""
        return self.spec.run.timeout or self.request.run_limits.default_ms

    @property
    def resources(self) -> ResourceRequest:
        """The resources that the run needs."""
        return self.request.resources

    @property
    def federation(self) -> str:
        """The partner that has assigned the run, or `OWN_FEDERATION`."""
        return federation_of(self.project)

    def region_id(self, own_id: str) -> str:
        """Return this region's ID in the run's federation, given its ID in its own one.

        All region IDs in a run are those of its federation, so compare them only with this.
        """
        return self.request.partner_region or own_id

    @property
    def node(self) -> str:
        """The node of the current placement, or empty."""
        return self.placement.node

    @property
    def placement_id(self) -> str:
        """The identifier of the current placement on its node."""
        return placement_id(self.task, self.token)

    @property
    def key(self) -> str:
        """The key of the row."""
        key = key_of(self.task, self.token.epoch, self.rank)
        return f"{key}/{self.preparation}" if self.preparation else key

    @property
    def ord(self) -> str:
        """The sort key in run lists: task creation time, then epoch, then rank."""
        epoch, rank = self.token.epoch, f".{self.rank:04d}" if self.rank else ""
        created = order_of_id(self.task.rpartition("/")[2])
        project = f"@{self.project}" if self.federation else ""  # It may repeat another's ID.
        return f"{created}.{epoch.generation:06d}-{epoch.n:06d}{project}{rank}"

    @property
    def is_guest(self) -> bool:
        """Whether it is neither native nor at home, so that the lending policy applies to it."""
        return not (self.native or self.request.at_home)

    @property
    def borrows(self) -> bool:
        """Whether it counts against what is lent. A guest on its reserved nodes does not."""
        return self.is_guest and not self.placement.is_booked

    @property
    def is_move(self) -> bool:
        """Whether its node stops the run when the lease expires (`on_disconnect: move`)."""
        policy = disconnect_policy(self.spec, self.request.default_on_disconnect)
        return not self.native and policy is OnDisconnect.MOVE

    @property
    def is_autonomous(self) -> bool:
        """Whether it is at home, and the federation replaces it only after a fence."""
        return is_autonomous(self.spec, at_home=self.request.at_home)

    @property
    def has_home_lease(self) -> bool:
        """Whether its lease is independent of the region's own, and a planned stop extends it."""
        return self.is_autonomous and self.is_move and not is_pilot(self.node)

    def long_lease_ms(self, granted_ms: int) -> int:
        """Return how much of its node's long lease the run may use, or 0 for none.

        An unreachable pilot has usually been killed, so waiting longer for it gains nothing.
        """
        if not self.is_move or not is_resumable(self.spec) or is_pilot(self.node):
            return 0
        move_after = self.spec.tolerance.move_after
        return granted_ms if move_after is None else min(granted_ms, move_after)

    @property
    def longest_save_ms(self) -> int:
        """The longest time that a save of the task has taken, on any rank and in any run, or 0."""
        ref = self.checkpoint
        return 0 if ref is None or ref.is_inherited or self.spec.service else ref.write_ms

    @property
    def awaits_last_save(self) -> bool:
        """Whether the placement still counts if its node returns after the lease has expired."""
        is_wanted = self.has_started and self.stop is None and not is_pilot(self.node)
        return is_wanted and self.is_move and waits_for_destination(self.spec)

    @property
    def awaits_time_limit(self) -> bool:
        """Whether its node may still stop it at an earlier time limit, or may have done so."""
        if self.update.unconfirmed != self.token:
            return False
        return bool(self.node) and self.result.outcome is not Outcome.SUCCEEDED

    @property
    def has_lease(self) -> bool:
        """Whether the expiry of its node's lease proves it dead. A pilot may never report again."""
        return self.is_move or is_pilot(self.node)

    @property
    def is_live(self) -> bool:
        """Whether the rank has not ended."""
        return self.state is not RunState.ENDED

    @property
    def has_started(self) -> bool:
        """Whether the node has reported a start or any usage for the current placement."""
        return bool(self.placement.started_ms or self.placement.intervals)

    @property
    def holds_only_disk(self) -> bool:
        """Whether the rank's processes are dead, and it only uploads its files.

        A tenant chooses how long that takes, so neither the owner nor the next run waits for it.
        """
        placement = self.placement
        return placement.is_end_deferred or (placement.exited and placement.usage_complete)

    @property
    def held_resources(self) -> ResourceRequest:
        """The resources that a placed rank has allocated now."""
        if self.holds_only_disk:
            disk = 0 if self.placement.is_end_deferred else self.resources.disk
            return ResourceRequest(cpu=0, memory=0, disk=disk, native=self.native)
        return self.resources

    @property
    def counted_resources(self) -> ResourceRequest:
        """`held_resources`, in which a share that is given as memory has its real size."""
        held = self.held_resources
        if held.sharing and not held.fraction:
            return changed(held, max_share=self.placement.share)
        return held

    @property
    def held_devices(self) -> tuple[int, ...]:
        """The indices of the devices that a placed rank has allocated now."""
        return () if self.holds_only_disk else self.placement.devices

    @property
    def is_replayed(self) -> bool:
        """Whether the current placement was lost in a restore and reconstructed afterwards."""
        return bool(self.node) and self.billing.usage_lost and not self.placement.created_boot_time

    @property
    def priority(self) -> int:
        """The queue priority, lowest number first: native, at home, guest."""
        if self.native:
            return OWNER
        queue = self.request.queue  # It is empty for a run that was reconstructed after a restore.
        priority = queue.priority if queue.project else self.spec.priority
        return priority_number(priority, at_home=self.request.at_home)

    @property
    def run_ms(self) -> int:
        """Run time over all placements."""
        return self.billing.earlier_run_ms + self.placement.run_ms

    @property
    def metered_time(self) -> RunTime:
        """The parts of `run_ms`. A process is neither useful nor lost until it has ended."""
        billing = self.billing
        process_ms = billing.earlier_run_ms - billing.earlier_overhead_ms
        if not self.is_live:
            process_ms += self.placement.run_ms - self.placement.overhead_ms
        return RunTime(
            useful_ms=billing.useful_ms,
            lost_ms=process_ms - billing.useful_ms,
            reclaimed_ms=billing.reclaimed_ms,
            staging_ms=billing.earlier_overhead_ms + self.placement.overhead_ms,
        )

    def revised(self, **changes: object) -> RegionRank:
        """Return the next revision, with the given fields changed."""
        return changed(self, revision=self.revision + 1, **changes)

    def with_condition(
        self, kind: ConditionKind, is_true: bool, now_ms: int, detail: str = "", port: int = 0
    ) -> RegionRank:
        """Return a copy at the same revision, with one condition set or cleared."""
        new = bounded_conditions([RunCondition(kind=kind, detail=detail)]) if is_true else ()
        conditions = with_conditions(self.conditions, {kind}, new, now_ms, port=port)
        return changed(self, conditions=conditions)

    def with_node_conditions(self, reported: Sequence[RunCondition], now_ms: int) -> RegionRank:
        """Return a copy at the same revision, with the kinds that its node owns replaced."""
        new = bounded_conditions(reported)
        return changed(self, conditions=with_conditions(self.conditions, NODE_KINDS, new, now_ms))

    def with_placement(self, **changes: object) -> RegionRank:
        """Return a copy at the same revision, with fields of `placement` changed."""
        return changed(self, placement=changed(self.placement, **changes))

    def with_attempts(self, **changes: object) -> RegionRank:
        """Return a copy at the same revision, with fields of `attempts` changed."""
        return changed(self, attempts=changed(self.attempts, **changes))

    def with_usage_closed(self) -> RegionRank:
        """Return a copy without an open interval. `RunStore.save` then writes its records."""
        return self.with_placement(usage=changed(self.placement.usage, is_open=False))

    def with_billing(self, **changes: object) -> RegionRank:
        """Return a copy at the same revision, with fields of `billing` changed."""
        return changed(self, billing=changed(self.billing, **changes))

    def with_result(self, **changes: object) -> RegionRank:
        """Return a copy at the same revision, with fields of `result` changed."""
        return changed(self, result=changed(self.result, **changes))

    def with_restore(self, **changes: object) -> RegionRank:
        """Return a copy at the same revision, with fields of `restore` changed."""
        return changed(self, restore=changed(self.restore, **changes))


RunStopper = Callable[[RegionRank, StopIntent], RegionRank]
"""The signature of `RunController.stop`, for components that need nothing else from it."""


def key_of(task: str, epoch: Epoch, rank: int = 0) -> str:
    """Return the row key of a rank."""
    return f"{task}@{epoch}#{rank}" if rank else f"{task}@{epoch}"


def placement_id(task: str, token: Token) -> str:
    """Return the identifier of a placement."""
    return f"{task}@{token}"


def ranks_of(run: RegionRank) -> Iterator[RegionRank]:
    """Expand a new run into one row per rank."""
    nodes = run.resources.nodes
    assert run.state is RunState.QUEUED, "all ranks start in the queue"
    assert nodes > 0 == run.rank, "a gang is expanded from rank 0"
    for rank in range(nodes):
        yield changed(run, rank=rank) if nodes > 1 else run
