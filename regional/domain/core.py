"""The region's state machine: wires the components together and dispatches events to them.

`RegionCore.handle` is the only way to change the state. The components are layered. The stores
(`NodePool`, `RunStore`, `RunQueue`) come first, then the controllers that use them. Where a lower
layer must notify a higher one, it gets a callback from here.
"""

from collections.abc import Iterable, Sequence
from functools import partial, reduce
from typing import assert_never

import msgspec

from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.model.debug import DialBack
from intertie.model.grid import GridData
from intertie.model.health import DeviceReport
from intertie.model.lending import Lending, Quantity, Reclaim
from intertie.model.partners import (
    OWN_FEDERATION,
    Partner,
    federation_of,
    federation_of_task,
    node_alias,
)
from intertie.model.pool import NodeClass, Summary
from intertie.model.reservations import NodeReservation
from intertie.model.restore import RestorePause
from intertie.model.states import RunState
from intertie.model.task import KeepSnapshots
from intertie.model.workspaces import SetIdleTimeout
from intertie.rules.scheduling.settings import SchedulerSettings
from regional.domain.admission.assignments import Assignments
from regional.domain.admission.partnerships import Partnerships
from regional.domain.admission.run_changes import RunChanges
from regional.domain.effects import EffectBuffer, RegionEffect
from regional.domain.events import (
    AcknowledgeCircuitBreaker,
    AddPartner,
    AdjustUsage,
    Assigned,
    AssignRefused,
    ConfirmRegionRestore,
    CreateNative,
    CreateReclaim,
    CreateReservation,
    DeleteReservation,
    DropPreviousSnapshot,
    EvictRun,
    FederationConnected,
    FederationDisconnected,
    FederationMessage,
    FenceRun,
    GridChanged,
    ImportEnded,
    ImportMeasured,
    ImportProgressed,
    LeavePartner,
    LinkChanged,
    LinkTrafficCounted,
    LogReplayed,
    NodeConnected,
    NodeDisconnected,
    NodeEnrolled,
    NodeMessage,
    NoFederation,
    OperatorRequest,
    PolicyReceived,
    ProviderObserved,
    PurgeRuns,
    QuarantineNode,
    RegionEvent,
    ReleaseNode,
    RemoveNode,
    RemovePartner,
    RenewalSent,
    ReportFailed,
    RestoreDetected,
    ReturnReclaim,
    SchedulerChanged,
    SchedulerStopping,
    SetLending,
    SiteCacheChanged,
    StorageChanged,
)
from regional.domain.execution.barrier import StartBarrier
from regional.domain.execution.completion import RunCompletion
from regional.domain.execution.controller import RunController
from regional.domain.execution.deadlines import DeadlineTimers
from regional.domain.execution.delayed_stops import DelayedStops
from regional.domain.execution.first_cause import FirstCause
from regional.domain.execution.imports import ImportingRuns
from regional.domain.execution.lingering import LingeringRuns
from regional.domain.execution.overhead import OverheadMeter
from regional.domain.execution.progress import RunProgress
from regional.domain.execution.rates import RateTracker
from regional.domain.execution.slow_saves import SlowSaveWarnings
from regional.domain.federations import FederationSessions
from regional.domain.forecasts import LoadForecasts, SeriesHistory
from regional.domain.health.controller import HealthController
from regional.domain.health.score import HealthRecord
from regional.domain.health.store import Quarantined
from regional.domain.jobs.queue import RunQueue
from regional.domain.jobs.running import RunningJobs
from regional.domain.lending.controller import Lender
from regional.domain.lending.residency import KnownPolicy, ResidencyPolicy, enforce_policy
from regional.domain.moves.last_uploads import LastUploads
from regional.domain.moves.planner import PreparationPlanner
from regional.domain.nodes.circuit_breaker import NodeCircuitBreaker
from regional.domain.nodes.controller import NodeController
from regional.domain.nodes.drains import NodeDrains
from regional.domain.nodes.force_fence import ForceFence
from regional.domain.nodes.monitor import NodeMonitor
from regional.domain.nodes.pilots import Pilots
from regional.domain.nodes.reconciler import RunReconciler
from regional.domain.nodes.removal import NodeRemoval, Removed
from regional.domain.nodes.reservations import NodeReservations
from regional.domain.nodes.unavailable import unavailable_nodes
from regional.domain.operator import RunRequests
from regional.domain.pool.classes import classes_for_summary
from regional.domain.pool.extensions import LeaseExtension, LeaseExtensions
from regional.domain.pool.fencing import Fencing
from regional.domain.pool.leases import LeaseDuration, NodeLeases
from regional.domain.pool.named import unknown_nodes_warning, why_no_node
from regional.domain.pool.nodes import NodePool, NodeRecord, PoolNode
from regional.domain.pool.run_store import RunStore
from regional.domain.provisioning.controller import PilotController
from regional.domain.provisioning.record import ProviderRecord
from regional.domain.restore.in_doubt import InDoubtRuns
from regional.domain.restore.reconciler import RestoreReconciler
from regional.domain.rows import PREPARATION, RUN, UNFENCED, federation_of_key
from regional.domain.runs.budgets import BudgetTimers
from regional.domain.runs.replay import LogReplay
from regional.domain.runs.restore_status import PAUSED, AwaitedNode, RestoreMarker, RestoreStatus
from regional.domain.runs.run import RegionRank, StopIntent
from regional.domain.scheduler.apply import PlanApplier
from regional.domain.scheduler.backfill import BackfillScheduler
from regional.domain.scheduler.loop import SchedulingLoop
from regional.domain.scheduler.offers import Offers
from regional.domain.scheduler.start_estimates import StartEstimator
from regional.domain.scheduler.status import QueueReporter
from regional.domain.scheduler.tracker import JobTracker, ProjectUsage
from regional.domain.scheduler.unschedulable import UnschedulableRuns
from regional.domain.session import FederationSession, Leader
from regional.domain.settings import Site, Timing
from regional.domain.terms.partner_rules import (
    LEAVING,
    is_valid_offer_request,
    partner_classes,
    partner_offer_request,
    partner_unavailable,
    projects_of,
    terms_for,
)
from serverlib.model.agent_session import (
    AgentByteChunk,
    AgentHello,
    AgentRunUpdate,
    CheckpointOffer,
    Heartbeat,
    HomeLeaseStatus,
    PreparationUpdate,
    TimeLimitSet,
    UsageSample,
)
from serverlib.model.copies import CopyRequest, ReleaseCopy
from serverlib.model.federation_session import (
    Assign,
    BanList,
    Beacons,
    CancelRun,
    ChangeRun,
    DeleteData,
    FederationHello,
    FromFederation,
    GrantRenewal,
    GrantRequest,
    HighWater,
    InventoryRequest,
    LeaseGrant,
    Offer,
    OfferRelease,
    OfferRequest,
    PolicyUpdate,
    ReadBytes,
    ResyncDone,
    ResyncRequest,
    RunClosed,
    StartMove,
    StopPreparation,
)
from serverlib.model.pilots import PilotRecord, PilotStatus
from serverlib.model.service_routes import ServiceRoutes
from serverlib.runtime.effects import Tick
from serverlib.runtime.runtime import LoadedRow
from serverlib.runtime.timers import earliest
from serverlib.scheduling.capacity import RegionProfile

_GRID_SKEW_MS = 60_000
"""Summaries include this much past grid data, because the federation's clock can be behind."""


class RegionCore:
    """The decision logic of one regional scheduler.

    Args:
        loaded: The committed rows from the store.
        now: The time at which the scheduler starts.
        site: The identity and limits of the region.
        timing: Lease durations and intervals.
    """

    def __init__(
        self, loaded: Iterable[LoadedRow], now: Now, *, site: Site, timing: Timing
    ) -> None:
        self.site = site
        self.timing = timing
        self.scheduler_settings = SchedulerSettings(placement=site.placement, queue=site.queue)
        effects = self._effects = EffectBuffer(site, now)
        pool = self.pool = NodePool(effects, self._on_capacity_change, site.placement)
        runs = self.runs = RunStore(
            site.region, effects, pool, self._on_run_change, self._on_run_release
        )
        self.queue = RunQueue(site.queue.order)
        self._estimator = StartEstimator(site.queue)
        restore = self.restore = RestoreStatus()
        self.residency = ResidencyPolicy(site, effects)
        self.sessions = FederationSessions(
            site,
            timing,
            effects,
            runs,
            restore,
            build_summary=self._build_summary,
            on_lease_change=self._on_lease_change,
        )
        self._init_runs(site, timing)
        self._init_nodes(site, timing)
        self._init_restore()
        self._init_scheduling(site, timing)
        self.reservations = NodeReservations(
            timing.notice_ms,
            effects,
            pool,
            runs,
            self._scheduling.running,
            restore,
            self._controller,
            self._drains,
            self.lender,
        )

        for row in loaded:
            self._load(row)
        self.monitor.start()

    def _init_runs(self, site: Site, timing: Timing) -> None:
        """Create the components that admit, start, stop and finish runs."""
        effects = self._effects
        pool = self.pool
        runs = self.runs
        sessions = self.sessions
        restore = self.restore
        residency = self.residency
        fencing = self._fencing = Fencing(effects, runs, pool)
        controller = self._controller = RunController(
            timing, effects, runs, pool, sessions, fencing, site, residency.zone_paths
        )
        self._rates = RateTracker(effects, runs)
        self._stops = DelayedStops(
            timing.notice_ms, effects, runs, pool, self.queue, sessions, controller, self._rates
        )
        self.lender = Lender(timing, effects, pool, self._stops, site.lending)
        self._preparations = PreparationPlanner(
            effects, runs, pool, sessions, self.lender, residency
        )
        self.health = HealthController(site, effects, pool, runs.ranks, controller.stop_rank)
        self._completion = RunCompletion(
            timing,
            effects,
            runs,
            pool,
            sessions,
            restore,
            controller,
            fencing,
            on_placement_end=self.health.on_placement_end,
            record_run_time=self._estimator.record_run_time,
        )
        self.grid: GridData | None = None
        self._progress = RunProgress(site.region, timing, effects, runs, pool, sessions, restore)
        self._overhead = OverheadMeter(site.region, timing, effects, runs, pool, sessions, restore)
        self._deadlines = DeadlineTimers(effects, runs, restore, controller.stop)
        self._imports = ImportingRuns(
            site.region,
            timing.import_stall_ms,
            effects,
            runs,
            restore,
            controller,
            self._rates.current,
        )
        self._budgets = BudgetTimers(timing.notice_ms)
        self._lingering = LingeringRuns(
            timing,
            effects,
            runs,
            pool,
            self.queue,
            controller,
            self._completion,
            lambda run: self.lender.is_upload_reclaimed(run),
        )
        self.discarded_partners = self._lingering.discarded
        self._slow_saves = SlowSaveWarnings(timing, pool, sessions, controller)

    def _init_nodes(self, site: Site, timing: Timing) -> None:
        """Create the components that track node sessions, leases and failures."""
        effects = self._effects
        pool = self.pool
        runs = self.runs
        restore = self.restore
        controller = self._controller
        completion = self._completion
        fencing = self._fencing
        self._extensions = LeaseExtensions(timing, effects, pool)
        leases = self._leases = NodeLeases(timing, effects, pool, self._extensions)
        self.breaker = NodeCircuitBreaker(
            timing, effects, pool, leases, recheck_nodes=lambda: self.monitor.recheck()
        )
        self.monitor = NodeMonitor(
            timing, effects, pool, leases, restore, controller, completion, self.breaker.may_move
        )
        removal = self.removal = NodeRemoval(
            site.region, effects, pool, completion, on_removed=self._on_node_removed
        )
        first_cause = FirstCause(effects, runs, pool, controller)
        barrier = StartBarrier(runs, pool, self.sessions, restore)
        self._reconciler = RunReconciler(
            effects, runs, pool, restore, controller, completion, fencing, first_cause, barrier
        )
        self._node_controller = NodeController(
            site, timing, effects, pool, leases, fencing, self.health, removal, controller
        )
        self._pilots = Pilots(site, effects, pool, leases, fencing, self._on_pilot_removed)
        self._drains = NodeDrains(
            timing, effects, runs, pool, controller, self._stops, self._pilots.remove
        )
        self._force_fence = ForceFence(timing, effects, runs, pool, completion)

    def _init_restore(self) -> None:
        """Create the components that reconcile runs after a restore from a backup."""
        effects = self._effects
        pool = self.pool
        runs = self.runs
        sessions = self.sessions
        restore = self.restore
        removal = self.removal
        self._in_doubt = InDoubtRuns(
            effects, runs, pool, sessions, restore, self._leases, removal.is_removed
        )
        self._restorer = RestoreReconciler(
            effects,
            runs,
            pool,
            sessions,
            restore,
            self._in_doubt,
            removal,
            self.timing.partner_wait_ms,
            recheck_nodes=self.monitor.recheck,
        )

    def _init_scheduling(self, site: Site, timing: Timing) -> None:
        """Create the components that accept assignments and place them on nodes."""
        effects = self._effects
        pool = self.pool
        runs = self.runs
        queue = self.queue
        sessions = self.sessions
        restore = self.restore
        residency = self.residency
        controller, lender = self._controller, self.lender
        self._assignments = Assignments(
            site,
            effects,
            runs,
            queue,
            sessions,
            controller,
            residency,
            lender,
            self._restorer,
            self._stops,
            self._preparations,
        )
        discarded = self.discarded_partners
        self._partnerships = Partnerships(
            effects, runs, sessions, residency, lender, self._restorer, controller.stop, discarded
        )
        self._operator = RunRequests(site.region, effects, runs, controller.stop, pool)
        running = RunningJobs(site.queue)
        applier = PlanApplier(site, effects, runs, pool, residency, controller, lender, sessions)
        loop = self._scheduling = SchedulingLoop(
            BackfillScheduler(site.queue),
            timing,
            effects,
            runs,
            pool,
            queue,
            running,
            sessions,
            restore,
            quota=lender.quota,
            apply=applier.apply,
        )
        self._last_uploads = LastUploads(
            site.region, timing, effects, runs, sessions, self._preparations, loop, applier.place
        )
        self._tracker = JobTracker(
            site.region, effects, runs, queue, running, pool.mix, loop, timing.notice_ms
        )
        self._changes = RunChanges(
            timing.notice_ms,
            effects,
            runs,
            pool,
            sessions,
            lender,
            loop,
            self._deadlines,
            controller.stop,
        )
        self.forecasts = LoadForecasts(timing.forecast_step_ms, effects, pool, queue)
        self.pilot_controller = PilotController(
            site, effects, pool, loop, self.forecasts.expected_pilots
        )
        self._init_estimates(site, timing)

    def _init_estimates(self, site: Site, timing: Timing) -> None:
        """Create the components that predict whether and when a run can start."""
        effects = self._effects
        pool = self.pool
        runs = self.runs
        loop = self._scheduling
        estimator = self._estimator
        controller = self._controller
        outlook = self.pilot_controller.startable.outlook
        self._offers = Offers(
            site,
            effects,
            pool,
            loop,
            estimator,
            self.lender,
            self.residency,
            runs.storage_refusal,
            outlook,
            self._imports.arriving,
            partial(unknown_nodes_warning, pool),
            partial(why_no_node, pool),
        )
        self.queue_reporter = QueueReporter(
            site.region,
            effects,
            runs,
            self.restore,
            controller,
            loop,
            estimator,
            outlook,
            self._preparations.prepare_queue,
        )
        self._unschedulable = UnschedulableRuns(
            timing, effects, runs, pool, self.queue, self.sessions, controller.stop, outlook
        )

    @property
    def now(self) -> Now:
        """The time of the latest event."""
        return self._effects.now

    @property
    def deadline(self) -> int | None:
        """When the next `Tick` is due (boot_ns), or None if no timer is set."""
        return earliest(
            self.sessions.deadline,
            self.monitor.deadline,
            self.lender.deadline,
            self.reservations.deadline,
            self._stops.deadline,
            self._last_uploads.deadline,
            self._lingering.deadline,
            self._preparations.active.deadline,
            self._deadlines.deadline,
            self._budgets.deadline,
            self._imports.deadline,
            self.breaker.deadline,
            self._restorer.deadline,
            self._in_doubt.deadline,
            self._unschedulable.deadline,
            self._scheduling.deadline,
            self.queue_reporter.deadline,
            self.pilot_controller.deadline,
            self.forecasts.deadline,
        )

    def log_replay(self, federation: str) -> LogReplay:
        """Return what adds up a federation's metering log after a restore."""
        region = self.site.region
        nodes = {node_alias(node, federation, region): node for node in self.pool.allocations}
        return LogReplay(self.runs.values(), federation, nodes)

    def handle(self, event: RegionEvent, now: Now) -> Sequence[RegionEffect]:
        """Apply one event, schedule the queued runs, and return the resulting effects."""
        self.breaker.detect_pause(now, lambda: self.deadline)
        self._effects.begin(now)
        self._tracker.detect_clock_step()
        self._dispatch(event)
        self._scheduling.schedule()
        self.queue_reporter.update_timer()
        return self._effects.finish()

    def set_scheduler(self, settings: SchedulerSettings) -> None:
        """Apply scheduler settings without storing them. Call this only while handling an event."""
        self.scheduler_settings = settings
        self._estimator.policy = settings.queue
        self._scheduling.set_settings(settings)

    # --- dispatch --------------------------------------------------------------------------------

    def _dispatch(self, event: RegionEvent) -> None:  # noqa: C901 - one case per event
        match event:
            case NodeMessage():
                self._on_node_message(event)
            case Assigned() | AssignRefused() | FederationMessage() | FederationDisconnected():
                if (session := self.sessions.by_id(event.session_id)) is not None:
                    self._on_session_event(session, event)
            case Tick():
                self._on_tick()
            case RenewalSent():
                self.sessions.get(event.federation).on_renewal_sent(event)
            case FederationConnected():
                if not event.federation:
                    self.pool.set_simulation_policy(refused=event.refuses_simulated_devices)
                self.sessions.on_connect(event)
            case PolicyReceived():
                if self.sessions.is_member(event.federation) and self.residency.update(event):
                    stop = self._controller.stop
                    enforce_policy(self.residency, event.federation, self.runs, self.pool, stop)
            case NodeEnrolled():
                self.pool.register(event.node)
            case NodeConnected():
                self._on_node_connect(event)
            case NodeDisconnected():
                self._node_controller.on_disconnect(event)
                self.monitor.on_session_change(event.node)
            case ReportFailed():
                self._reconciler.on_report_failed(event)
                self._progress.discard(event)
            case LinkTrafficCounted():
                self._progress.on_link_traffic(event)
            case LinkChanged():
                self._reconciler.on_link_changed(event)
            case SchedulerStopping():
                self._extensions.on_stopping(event)
            case RestoreDetected():
                self._restorer.on_restore_detected(event)
            case ConfirmRegionRestore():
                self._restorer.confirm(event)
            case LogReplayed():
                self._restorer.on_log_replayed(event)
            case NoFederation():
                self._restorer.on_no_federation()
            case ProviderObserved():
                self.pilot_controller.reconcile(event)
            case SchedulerChanged():
                self.set_scheduler(event.settings)
            case StorageChanged() | DropPreviousSnapshot() | SiteCacheChanged():
                self._on_storage_event(event)
            case GridChanged():
                self.grid = event.data
                self.sessions.send_summary_soon()
            case ImportProgressed():
                self._imports.on_progress(event)
            case ImportMeasured():
                self._rates.on_import(event)
            case ImportEnded():
                self._imports.on_ended(event)
                self._preparations.active.on_import_ended(event)
            case PurgeRuns():
                self.runs.purge(event)
            case _:
                self._on_operator_request(event)

    def _on_storage_event(
        self, event: StorageChanged | DropPreviousSnapshot | SiteCacheChanged
    ) -> None:
        match event:
            case StorageChanged():
                self.runs.storage_refusals = event.refusals
            case DropPreviousSnapshot():
                self._progress.drop_previous_snapshot(event)
            case SiteCacheChanged():
                self.pool.locality.update_site(event.cached)

    def _on_operator_request(self, request: OperatorRequest) -> None:  # noqa: C901 - one case per type
        match request:
            case CreateNative():
                self._operator.create_native(request)
            case EvictRun():
                self._operator.evict(request)
            case AdjustUsage():
                self._operator.adjust_usage(request)
            case RemoveNode():
                self.removal.remove(request)
            case QuarantineNode() | ReleaseNode():
                self.health.quarantines.on_request(request)
            case FenceRun():
                self._force_fence.fence(request)
            case AcknowledgeCircuitBreaker():
                self.breaker.acknowledge(request)
            case SetLending():
                self.lender.set_policy(request)
                self._changes.on_policy_change()
            case CreateReclaim():
                self.lender.create_reclaim(request)
            case ReturnReclaim():
                self.lender.return_reclaim(request)
            case AddPartner():
                self._partnerships.add(request)
            case LeavePartner():
                self._partnerships.leave(request)
            case RemovePartner():
                self._partnerships.remove(request)
            case CreateReservation():
                self.reservations.create(request)
            case DeleteReservation():
                self.reservations.delete(request)
            case _:
                assert_never(request)

    def _on_session_event(
        self,
        session: FederationSession,
        event: Assigned | AssignRefused | FederationMessage | FederationDisconnected,
    ) -> None:
        match event:
            case Assigned():
                assert federation_of_task(event.assignment.task) == session.federation, (
                    "the adapter qualifies a partner's names"
                )
                self._offers.consume(session.federation, event.assignment.offer)
                self._assignments.on_assigned(event)
            case AssignRefused():
                if federation_of_task(event.assignment.task) == session.federation:
                    self._assignments.on_invalid(event)
            case FederationMessage():
                self._on_federation_message(session, event.message)
            case FederationDisconnected():
                session.on_disconnect()

    def _make_offer(self, session: FederationSession, request: OfferRequest) -> Offer:
        if federation_of(request.queue.project) != session.federation:
            return self._offers.decline(request, "the request names no project")
        if self.sessions.is_leaving(session.federation):
            return self._offers.decline(request, LEAVING)
        if session.federation:
            if not is_valid_offer_request(request):
                return self._offers.decline(request, "the request is out of range")
            request = partner_offer_request(request)
        if self.restore.pause.is_paused:
            return self._offers.make_offer(request, unavailable=PAUSED)
        resyncing = "its store was restored a moment ago" if session.awaits_resync else ""
        return self._offers.make_offer(request, unavailable=resyncing)

    def _on_federation_message(self, session: FederationSession, message: FromFederation) -> None:  # noqa: C901 - one case per type
        match message:
            case LeaseGrant():
                session.on_lease_grant(message)
                if not session.federation:
                    self._scheduling.set_weights(message.weights)
            case OfferRequest():
                session.send(self._make_offer(session, message))
            case OfferRelease():
                self._offers.release(session.federation, message.id)
            case CancelRun():
                self._assignments.on_cancel(message)
            case ChangeRun():
                self._changes.on_request(message)
            case StopPreparation():
                self._assignments.on_stop_preparation(message)
            case StartMove():
                self._stops.on_start_move(message)
            case SetIdleTimeout():
                self._assignments.on_idle_timeout(message)
            case KeepSnapshots():
                self._progress.on_keep_snapshots(message)
            case GrantRenewal():
                self._assignments.on_grant_renewal(message)
            case RunClosed():
                self._assignments.on_run_closed(message)
            case InventoryRequest():
                session.send_inventory(message.id)
            case ResyncDone():
                self._restorer.on_resync_done(session.federation)
            case (
                FederationHello()
                | Assign()
                | PolicyUpdate()
                | ReadBytes()
                | DialBack()
                | DeleteData()
                | Beacons()
                | BanList()
                | ServiceRoutes()
                | ResyncRequest()
                | CopyRequest()
                | ReleaseCopy()
            ):
                raise AssertionError(f"the adapter must handle {type(message).__name__}")
            case _:
                assert_never(message)

    def _on_node_message(self, event: NodeMessage) -> None:  # noqa: C901 - one case per type
        node = self._node_controller.accept_message(event)
        if node is None:
            return
        match message := event.message:
            case Heartbeat():
                self._node_controller.on_heartbeat(node, message, self._reconciler.stop_orphan)
                self.lender.yield_to_owner(node)
                self._partnerships.on_heartbeat(node.id)
                self.health.on_heartbeat()
                self._bill_overhead(node)
                self._drains.on_heartbeat(node)
                self._changes.on_heartbeat(node.id)
                self._slow_saves.review(node, self.lender.policy.notice)
            case TimeLimitSet():
                self._changes.on_confirmed(node.id, message)
            case HomeLeaseStatus():
                self._extensions.on_status(node.id, message)
            case DeviceReport():
                self.health.on_device_report(node, message)
            case AgentRunUpdate():
                self._on_run_update(node, message)
            case PreparationUpdate():
                self._preparations.active.on_update(node.id, message)
            case PilotStatus():
                self._drains.on_status(node, message)
            case UsageSample():
                self._overhead.before_report(node, message.task, message.token)
                self._progress.on_sample(node, message, self.grid)
            case CheckpointOffer() if message.is_announcement:
                self._last_uploads.on_announced(node.id, message)
            case CheckpointOffer():
                self._rates.on_report(node.id, message)
                self._progress.on_checkpoint_offer(node, message)
                self._slow_saves.review(node, self.lender.policy.notice)
            case AgentHello() | AgentByteChunk():
                raise AssertionError(f"the server must handle {type(message).__name__}")
            case _:
                assert_never(message)

    def _on_run_update(self, node: PoolNode, message: AgentRunUpdate) -> None:
        if message.state is not RunState.STAGING:
            self._overhead.before_report(node, message.task, message.token)
        self._rates.on_report(node.id, message)
        self._fencing.on_run_update(node.id, message)
        self._in_doubt.on_run_update(node, message)
        if self.removal.accept_update(node, message):
            self._drains.before_run_update(node, message)
            self._reconciler.on_run_update(node, message)
        if message.progress is not None:
            self.lender.update_reclaims()
        self._drains.close_if_drained(node)

    def _bill_overhead(self, node: PoolNode) -> None:
        for run, unrecorded_ms in self._overhead.on_heartbeat(node):
            if (action := self._budgets.check_staging(run, unrecorded_ms)) is not None:
                self._enforce_limit(run, action)

    def _enforce_limit(self, run: RegionRank, action: GrantRequest | StopIntent) -> None:
        if isinstance(action, GrantRequest):
            self.sessions.send(action)
        elif run.stop is None:
            self._controller.stop(run, action)
        else:
            self._controller.stop_rank(run, action)

    def _on_node_connect(self, event: NodeConnected) -> None:
        if not self._pilots.admit(event):
            return
        node = self._node_controller.on_connect(event)
        if node is not None:
            self._overhead.on_connect(node)
            self.pilot_controller.on_node_connect(node)
            self.lender.on_node_connect()
            self._restorer.on_node_connect(node)
            self._reconciler.reconcile(node)
            self._stops.on_node_connect(node.id)
            self.lender.yield_to_owner(node)
            self._drains.on_status(node, event.hello.pilot)
            self._on_capacity_change()
        self.monitor.on_session_change(event.hello.node)

    def _on_tick(self) -> None:
        self.breaker.tick()
        self.sessions.tick()
        self._restorer.tick()
        self._in_doubt.tick()
        self.monitor.tick()
        if not self.restore.is_waiting:
            self._pilots.tick()
        self.reservations.tick()
        self.lender.tick()
        self._stops.tick()
        self._last_uploads.tick()
        self._lingering.tick()
        self._preparations.active.tick()
        self._deadlines.tick()
        self._imports.tick()
        for run, action in self._budgets.due(self.runs.by_key, self.now):
            self._enforce_limit(run, action)
        self._unschedulable.tick()
        self._scheduling.tick()
        self.pilot_controller.tick()
        self.queue_reporter.tick()
        self.forecasts.tick()

    def _load(self, row: LoadedRow) -> None:  # noqa: C901 - one case per kind of row
        match value := row.value:
            case RegionRank() if row.kind == RUN:
                assert row.key == value.key, "a run is stored under its key"
                self.runs.load(value)
                self._deadlines.watch(value)
            case RegionRank() if row.kind == UNFENCED:
                self.pool.allocation(value.node).add_unfenced(value)
            case RegionRank() if row.kind == PREPARATION:
                self._preparations.active.load(value)
            case NodeRecord():
                self.pool.load(value)
            case PilotRecord():
                self._pilots.load(value)
            case ProviderRecord():
                self.pilot_controller.load(value)
            case LeaseDuration():
                self._leases.load(value)
            case LeaseExtension():
                self._extensions.load(value)
            case Removed():
                self.removal.load(value)
            case Quarantined() | HealthRecord():
                self.health.store.load(value)
            case HighWater() | Leader():
                self.sessions.get(federation_of_key(row.key)).load(value)
            case Partner():
                self._partnerships.load(value)
            case RestoreMarker():
                self._restorer.load(federation_of_key(row.key), value)
            case RestorePause():
                self.restore.pause = value
            case AwaitedNode():
                self.restore.awaited_nodes.add(value.node)
            case Lending() | Reclaim() | Quantity():
                self.lender.load(value)
            case NodeReservation():
                self.reservations.load(value)
            case ProjectUsage():
                self._tracker.load(value)
            case SeriesHistory():
                self.forecasts.load(value)
            case KnownPolicy():
                self.residency.load(federation_of_key(row.key), value)

    # --- callbacks -------------------------------------------------------------------------------

    def _on_run_change(self, run: RegionRank) -> None:
        self._tracker.on_run_change(run)
        self._overhead.on_run_change(run)
        self._imports.on_run_change(run)
        self._stops.on_run_change(run)
        self._lingering.on_run_change(run)
        self._preparations.on_run_change(run)
        self.monitor.on_run_change(run)
        self.reservations.on_run_change(run)
        self._budgets.watch(run, self._effects.now)
        if run.state is RunState.QUEUED:
            self._deadlines.watch(run)
            self.pilot_controller.on_demand_change()

    def _on_run_release(self) -> None:
        self.lender.update_reclaims()
        self._on_capacity_change()

    def _on_capacity_change(self) -> None:
        self._scheduling.request_pass()
        self.pilot_controller.on_demand_change()
        self.sessions.send_summary_soon()

    def _on_lease_change(self) -> None:
        self._on_capacity_change()
        self._controller.send_deferred_starts()

    def _on_node_removed(self, node_id: str) -> None:
        self._extensions.clear(node_id)
        self.monitor.update_timer()
        self._in_doubt.clear_node(node_id)
        if node_id in self.pool.pilots:
            self._pilots.remove(node_id)

    def _on_pilot_removed(self, node_id: str) -> None:
        self.health.store.purge(node_id)
        self.pilot_controller.startable.update_pool_size()
        self._on_node_removed(node_id)

    def _build_summary(self, session: FederationSession, revision: int) -> Summary:
        """Return the summary for one federation. It names nothing of the others."""
        federation = session.federation
        classes = partner_classes(self.classes()) if federation else self.classes()
        terms = self.lender.terms()
        quarantines = self.health.store.quarantines.values()
        unavailable = unavailable_nodes(
            self.pool, quarantines, self.site.declared, for_partner=bool(federation)
        )
        return Summary(
            region=self.sessions.region_id(federation),
            incarnation=self.site.incarnation,
            revision=revision,
            jurisdiction=self.site.jurisdiction,
            classes=classes_for_summary(classes),
            queued=len(self.queue),
            running=self.pool.placed_runs,
            health=self.health.store.region_score(),
            accepting=not (session.awaits_resync or self.sessions.is_leaving(federation)),
            lending=terms and terms_for(terms, federation),
            cached=self.pool.locality.summary(federation),
            profile=msgspec.json.encode(self.profile(federation), order="deterministic").decode(),
            cpu_pressure=self.forecasts.pressure["cores"],
            device_pressure=self.forecasts.pressure["devices"],
            grid=self.grid and self.grid.since(self.now.utc_ms - _GRID_SKEW_MS),
            checkpoint_rates=self._rates.current(federation),
            reservations_digest=self.reservations.digest,
            unavailable=partner_unavailable(unavailable) if federation else unavailable,
        )

    def classes(self) -> tuple[NodeClass, ...]:
        """Return the classes of the nodes, and of the pilots that could be started."""
        declared, startable = self.site.declared, self.pilot_controller.startable
        classes = (*self.pool.classes(declared), *startable.classes(declared))
        return self.lender.as_lent(classes)

    def profile(self, federation: str = OWN_FEDERATION) -> RegionProfile:
        """Return what a twin needs beyond the summary. Per-project limits stay private."""
        settings, delay_ms = self.scheduler_settings, round(self._completion.start_delay_ms)
        guests = reduce(Quantity.plus, self.pool.guest_usage.values(), Quantity())
        lending = changed(self.lender.with_reclaims(self.lender.policy), caps=())
        if federation:  # The profile's JSON is not translated, so it has no projects.
            lending = changed(lending, projects=(), home_projects=(), banned_users=())
        else:
            lending = changed(lending, projects=projects_of(lending.projects, federation))
        return RegionProfile(settings, delay_ms, lending, guests)
