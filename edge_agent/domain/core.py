"""The agent's state machine: builds the domain components and routes each event to one of them.

`AgentCore.handle` is the only way to change the state. `serverlib.runtime` commits the journal
writes that it returns before it dispatches the external effects.
"""

from collections.abc import Iterable, Sequence
from typing import assert_never

from edge_agent.domain.checkpointing import CheckpointScheduler
from edge_agent.domain.commands import CommandHandler
from edge_agent.domain.events import (
    Collected,
    ConditionChanged,
    DeadlinesShortened,
    DeviceMemoryExceeded,
    DiskReserveUsed,
    Effect,
    Event,
    HeartbeatSent,
    IdleChanged,
    ImageResolved,
    InternalErrorRaised,
    PreemptRuns,
    ProcessTimeoutSet,
    ProcessUpdated,
    ProgressChanged,
    RegionDown,
    RegionMessage,
    RegionUp,
    RunKey,
    SnapshotAnnounced,
    SnapshotBehind,
    SnapshotBlocked,
    SnapshotTaken,
    SnapshotWanted,
    Staged,
    StagingAdvanced,
    StagingFailed,
    StartFailed,
    StartRejected,
    StopTargetMissing,
    SupervisorDown,
    SupervisorUp,
    UsageMeasured,
    YieldToOwner,
)
from edge_agent.domain.lease import Lease, LeaseMargin
from edge_agent.domain.lifecycle import RunLifecycle
from edge_agent.domain.orphans import OrphanRuns
from edge_agent.domain.outbox import AgentOutbox
from edge_agent.domain.processes import ProcessReconciler
from edge_agent.domain.run import NodeRun, after_boot
from edge_agent.domain.slots import Slots
from edge_agent.domain.state import NodeRunStore, Step
from edge_agent.domain.timers import TimerKind, TimerQueue
from edge_agent.domain.usage import DeviceMeter
from intertie.base.interfaces import Now
from intertie.base.values import Value
from intertie.model.debug import DialBack
from intertie.model.health import CheckDevices
from intertie.model.task import KeepSnapshots
from intertie.model.workspaces import SetIdleTimeout
from serverlib.model.agent_session import (
    AckRun,
    AckUsage,
    AgentLease,
    AgentRead,
    AgentWelcome,
    CancelPreparation,
    CheckpointVerdict,
    ExtendHomeLease,
    FromRegionToAgent,
    LaunchRun,
    PrepareRun,
    PurgeCache,
    ScheduleStop,
    SetTimeLimit,
    StartRun,
    StopRun,
    UsageSample,
)
from serverlib.runtime.effects import Tick
from serverlib.runtime.runtime import LoadedRow
from serverlib.runtime.timers import earliest


class NodeSettings(Value, frozen=True, kw_only=True):
    """The node's configuration, as far as the core needs it."""

    site: str
    """Jurisdiction path of the node. Empty means the region's jurisdiction."""
    slots: int
    margin: LeaseMargin
    resend_ms: int = 3_000
    retry_ms: int = 1_000
    """Delay before a start that the supervisor rejected temporarily is retried."""
    is_pilot: bool = False
    """Whether every run needs a lease."""


class AgentCore:
    """The runs of one node, their usage samples, and the node's lease.

    A new core has only the journal rows. It does nothing until it receives `SupervisorUp` and
    `RegionUp`.
    """

    def __init__(
        self,
        loaded: Iterable[LoadedRow],
        now: Now,
        *,
        node: NodeSettings,
        meter: DeviceMeter = lambda _, sample: sample,
    ) -> None:
        step = self._step = Step(now)
        store = self.store = NodeRunStore(step)
        timers = self._timers = TimerQueue()
        slots = self._slots = Slots(node.slots)
        lease = self.lease = Lease(node.margin)
        outbox = self.outbox = AgentOutbox(step, store.runs, resend_ms=node.resend_ms)
        checkpoints = self.checkpoints = CheckpointScheduler(step, store, outbox, timers)
        lifecycle = self._lifecycle = RunLifecycle(step, store, outbox, checkpoints, meter)
        orphans = self.orphans = OrphanRuns(step, slots, outbox)
        processes = self._processes = ProcessReconciler(
            step,
            store,
            lease,
            timers,
            lifecycle,
            orphans,
            retry_ms=node.retry_ms,
            is_pilot=node.is_pilot,
        )
        self._commands = CommandHandler(
            step, timers, store, slots, lease, outbox, lifecycle, orphans, processes, site=node.site
        )
        self._load(loaded)

    def _load(self, loaded: Iterable[LoadedRow]) -> None:
        runs, commands = self.store.runs, self.store.commands
        samples: list[UsageSample] = []
        for row in loaded:
            match row.value:
                case NodeRun() as run:
                    runs[run.key] = after_boot(run, self._step.now.boot_id)
                    self._slots.take(run.slot)
                    if run.term_at_ns:
                        self._timers.add(run.term_at_ns, TimerKind.STOP, run.key)
                case StartRun() as command:
                    commands[RunKey(command.task, command.token)] = command
                case UsageSample() as sample:
                    samples.append(sample)
        assert runs.keys() == commands.keys(), "the stored runs and start commands do not match"
        for sample in sorted(samples, key=lambda each: each.interval):
            self.outbox.queue_sample(sample)

    @property
    def deadline(self) -> int | None:
        """Boot-clock time in nanoseconds at which the next `Tick` is due, or None."""
        return earliest(self._timers.next_ns, self.outbox.next_ns)

    def handle(self, event: Event | Tick, now: Now) -> Sequence[Effect]:
        """Apply one event and return its effects in order."""
        step = self._step
        assert not step.effects, "the effects of the previous event were not returned"
        step.now = now
        self._dispatch(event)
        effects, step.effects = step.effects, []
        return effects

    def _dispatch(self, event: Event | Tick) -> None:  # noqa: C901 - one case per event
        match event:
            case RegionMessage():
                if event.session == self.outbox.session:
                    self._on_message(event.message)
            case ProcessUpdated():
                self._processes.on_process(event.process)
            case HeartbeatSent():
                self.lease.on_heartbeat_sent(event.seq, event.sent_ns)
            case Tick():
                self._on_tick()
            case RegionUp():
                self._commands.region_jurisdiction = event.jurisdiction
                self.lease.set_margin(event.margin)
                self.lease.on_session_opened(event.heartbeat_ms)
                self.outbox.on_session_opened(event.session)
            case RegionDown():
                self._on_region_down(event)
            case SupervisorUp():
                self._processes.reconcile(event)
            case SupervisorDown():
                self._processes.on_supervisor_down()
            case StartFailed():
                self._commands.on_start_failed(event.key, event.refusal)
            case StartRejected():
                self._processes.on_start_rejected(event)
            case StopTargetMissing():
                self._processes.on_stop_target_missing(event.key)
            case DeadlinesShortened() | ProcessTimeoutSet():
                self._on_limit_enforced(event)
            case UsageMeasured():
                self._processes.on_usage(event)
            case DeviceMemoryExceeded():
                self._commands.on_device_memory_exceeded(event)
            case InternalErrorRaised():
                self._commands.on_internal_error(event)
            case PreemptRuns():
                self._commands.preempt_all(event.notice_ms)
            case YieldToOwner():
                self._commands.yield_to_owner(event.telemetry)
            case DiskReserveUsed():
                self._commands.on_disk_reserve_used(event)
            case ProgressChanged():
                self._lifecycle.on_progress_changed(event)
            case ConditionChanged():
                self._commands.on_condition_changed(event)
            case IdleChanged():
                self._commands.on_idle_changed(event)
            case Staged():
                self._commands.on_staged(event)
            case StagingAdvanced():
                self.outbox.send_progress(event.key, event.progress)
            case ImageResolved():
                self._commands.on_image_resolved(event)
            case StagingFailed():
                self._commands.on_staging_failed(event)
            case (
                SnapshotTaken()
                | SnapshotAnnounced()
                | SnapshotWanted()
                | SnapshotBehind()
                | SnapshotBlocked()
            ):
                self._on_snapshot_event(event)
            case Collected():
                self._lifecycle.on_collected(event)
            case _:
                assert_never(event)

    def _on_snapshot_event(
        self,
        event: SnapshotTaken
        | SnapshotAnnounced
        | SnapshotWanted
        | SnapshotBehind
        | SnapshotBlocked,
    ) -> None:
        match event:
            case SnapshotTaken():
                self.checkpoints.on_snapshot(event)
            case SnapshotAnnounced():
                self.checkpoints.on_announced(event)
            case SnapshotWanted():
                self.checkpoints.on_wanted(event)
            case SnapshotBehind():
                self.checkpoints.on_behind(event)
            case SnapshotBlocked():
                self.checkpoints.on_blocked(event)

    def _on_limit_enforced(self, event: DeadlinesShortened | ProcessTimeoutSet) -> None:
        if isinstance(event, ProcessTimeoutSet):
            self.outbox.confirm_time_limit(event.key, event.number)
        elif event.session == self.outbox.session:
            self.outbox.send_lease_status(is_extended=False)

    def _on_region_down(self, event: RegionDown) -> None:
        if event.session == self.outbox.session:
            self.outbox.on_session_closed()
            self.lease.on_session_closed()

    def _on_message(self, message: FromRegionToAgent) -> None:  # noqa: C901 - one case per message
        match message:
            case AgentLease():
                sent_ns = self.lease.sent_ns(message.seq)
                if self.lease.on_heartbeat_ack(message.seq, message.lease_ms):
                    self._processes.on_lease_extended()
                if sent_ns is not None:
                    self.lease.extend_long_lease(message.long_lease_ms)
                    self.lease.renew_home_lease(message)
                    self.lease.renew_partner_leases(message)
                    self._processes.on_long_lease_extended()
                    if message.ends_extension:
                        self._processes.end_extension(self.outbox.session)
                if self.lease.extend_pilot_lease(message.pilot_lease_ms):
                    self._processes.on_pilot_lease_extended()
                for run in self.store.runs.values():
                    self._processes.try_start(run)
            case ExtendHomeLease():
                self._on_extension(message)
            case StartRun():
                self._commands.on_start(message)
            case LaunchRun():
                self._commands.on_launch(RunKey(message.task, message.token))
            case StopRun():
                self._commands.on_stop(message)
            case ScheduleStop():
                self._commands.on_schedule_stop(message)
            case SetTimeLimit():
                self._commands.on_time_limit(message)
            case SetIdleTimeout():
                self._commands.on_idle_timeout(message)
            case AckRun():
                self._commands.on_ack(RunKey(message.task, message.token))
            case AckUsage():
                self.outbox.on_usage_ack(message)
            case CheckpointVerdict():
                self.checkpoints.on_verdict(message)
            case (
                AgentWelcome()
                | AgentRead()
                | DialBack()
                | PurgeCache()
                | KeepSnapshots()
                | CheckDevices()
                | PrepareRun()
                | CancelPreparation()
            ):
                raise AssertionError(f"the session adapter must handle {type(message).__name__}")
            case _:
                assert_never(message)

    def _on_extension(self, message: ExtendHomeLease) -> None:
        if not self.lease.has_recent_ack(self._step.now.boot_ns):
            return  # There is no heartbeat to count from yet. The region repeats the message.
        self.lease.on_extension(message.lease_ms)
        for run in self.store.runs.values():
            self._processes.apply_extension(run)
        self.outbox.send_lease_status(is_extended=True)

    def _on_tick(self) -> None:
        for kind, key in self._timers.pop_due(self._step.now.boot_ns):
            run = self.store.runs.get(key)
            if run is None:
                continue
            match kind:
                case TimerKind.LAUNCH:
                    self._processes.try_start(run)
                case TimerKind.CHECKPOINT:
                    self.checkpoints.on_timer(run)
                case TimerKind.STOP:
                    self._commands.on_stop_due(run)
                case TimerKind.SAMPLE:
                    self._processes.on_sample_due(run)
                case _:
                    assert_never(kind)
        self.outbox.resend_overdue()
