"""The federation's core: create the components, connect them, and dispatch events to them.

A task passes through these components:

    tasks.requests     accepts it and adds it to the task store (tasks.store)
    tasks.dependencies keeps it waiting until its upstream tasks have succeeded
    tasks.arrays       creates the members, if it is an array
    tasks.schedules    creates them at their times, if it is a schedule
    tasks.enqueuer     puts it into the queue of its scheduling class
    routing.offers     asks regions for offers and picks the best one
    tasks.assignment   creates a run with a grant and sends it to the region
    regions.runs       applies the region's updates until the run ends

Each component owns its state and receives only what it uses. Its hooks are registered once, in
the list of components (see `components.py`).
"""

import random
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import count
from typing import assert_never

from federation.domain import events
from federation.domain.billing.accounts import Accounts
from federation.domain.billing.ceiling import NO_CEILING, PriceCeiling
from federation.domain.billing.funds import Funds, Hold
from federation.domain.billing.ledger import ReservationLedger, RunTimeReservation, Spent
from federation.domain.billing.price_changes import AnnouncedPrices, PublishedTariff, Tariffs
from federation.domain.billing.projects import Projects
from federation.domain.billing.quotas import QuotaTracker
from federation.domain.billing.user_limits import UserLimitExpiry
from federation.domain.components import Component, ComponentList, TickPhase
from federation.domain.copies.controller import CopyController
from federation.domain.copies.queues import CopyQueue
from federation.domain.copies.unlisted import UnlistedTask
from federation.domain.deletions import change_secrets, confirm_deletion, delete_tasks
from federation.domain.effects import GLOBAL_SHARD, Effect, EffectBuffer
from federation.domain.members import ProjectMembers
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRecord, RegionRegistry
from federation.domain.notifications.outbox import (
    NotificationOutbox,
    ReportedProblems,
    Subscription,
)
from federation.domain.offers.moves import Moves
from federation.domain.offers.rounds import OfferRounds
from federation.domain.offers.waiting.wakeups import Wakeups
from federation.domain.ownership import AccessKind, access_error
from federation.domain.regions.circuit_breaker import RegionCircuitBreaker, new_breaker
from federation.domain.regions.drains import RegionDrain, RegionDrains
from federation.domain.regions.federation_resync import FederationResync
from federation.domain.regions.inventory import InventoryReconciler
from federation.domain.regions.leases import Leases
from federation.domain.regions.runs import RunTracker
from federation.domain.regions.sessions import Sessions
from federation.domain.regions.states import RegionStates
from federation.domain.restore.generation import GENERATION, Generation, Generations
from federation.domain.restore.region_resync import RegionResync
from federation.domain.restore.resync_tracker import ResyncTracker
from federation.domain.routing.history import HistoryRecord
from federation.domain.routing.history_writer import HistoryWriter
from federation.domain.routing.latency import UNMEASURED, Latencies
from federation.domain.routing.lookups import RoutingLookups
from federation.domain.routing.prices import Prices
from federation.domain.routing.router import Router
from federation.domain.rows import SPEC
from federation.domain.services.catalog import Catalog
from federation.domain.services.controller import ServiceController
from federation.domain.services.routes import Routes
from federation.domain.services.scaling.store import LoadDay, ScalerRecord, ScalerStore
from federation.domain.task_state.deadlines import Deadlines
from federation.domain.task_state.queue import TaskQueue
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.activity import ActivityTracker
from federation.domain.tasks.admission import Admission
from federation.domain.tasks.arrays import Arrays
from federation.domain.tasks.assignment import Assigner
from federation.domain.tasks.blobs import BlobUsage
from federation.domain.tasks.checkpoint_waits import CheckpointWaits
from federation.domain.tasks.dependencies import Dependencies
from federation.domain.tasks.destinations import MoveDestinations
from federation.domain.tasks.enqueuer import Enqueuer
from federation.domain.tasks.explain import Explainer
from federation.domain.tasks.fence import RunFences
from federation.domain.tasks.link_controller import LinkController
from federation.domain.tasks.links import TaskLinks
from federation.domain.tasks.pending_updates import PendingUpdates
from federation.domain.tasks.plans import Planner
from federation.domain.tasks.preparations import TaskPreparations
from federation.domain.tasks.purge import (
    created_ms_of,
    purge_decisions,
    purge_tasks,
    without_inputs,
)
from federation.domain.tasks.requests import TaskRequests
from federation.domain.tasks.running_moves import RunningMoves
from federation.domain.tasks.schedules import Schedules
from federation.domain.tasks.siblings import WaitingSiblings
from federation.domain.tasks.spread import RegionSpread
from federation.domain.tasks.trust import TrustController
from federation.domain.tasks.unreachable import UnreachableRegions
from federation.domain.tasks.update_requests import UpdateRequests
from federation.domain.tasks.workspaces import WorkspaceTracker
from federation.domain.timing import Timing
from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.account import BillingAccount, Spending
from intertie.model.inputs import FEDERATION
from intertie.model.members import ProjectMember
from intertie.model.names import order_of_id
from intertie.model.pool import Summary
from intertie.model.project import DEFAULT_QUOTAS, Project, Quotas
from intertie.model.run_update import RunUpdate
from intertie.model.secrets import StoredSecret
from intertie.model.services import Service
from intertie.model.spec import Priority, TaskSpec
from intertie.model.task import Task, Wait
from intertie.rules.residency import EMPTY_POLICY, Policy
from intertie.rules.scheduling.order import DEFAULT_ORDER, OrderPolicy
from serverlib.model import federation_session as protocol
from serverlib.model.copies import CopyStatus
from serverlib.model.service_routes import ServiceLoadReport
from serverlib.runtime.effects import Tick
from serverlib.runtime.runtime import LoadedRow


class FederationCore:
    """The state machine of the leader replica. Only `handle` changes its state.

    Args:
        loaded: The stored rows, without final tasks.
        now: The start time.
        rng: Source of randomness for sampling regions and for jitter.
        timing: Intervals and timeouts.
        price_version: The price list that grants cite if a region has no list of its own.
        spec_digest: Returns the SHA-256 (hex) of a spec's canonical bytes, which grants cite.
        default_quotas: The quotas of projects that no administrator has configured.
        replica: Name of this replica, the actor of the task events that it causes.
        shard_epochs: The ownership epoch of each shard, which is sent with assignments.
        prices: Price lists by region. Without them there are no quotes.
        ceiling: The highest prices that a tariff may have.
        latencies: Measured round-trip times and bandwidths.
        policy: The residency policy in force.
        place: Jurisdiction path of this replica and its blobs, or empty if none is declared.
        is_shared: Whether another replica can take over the store while this one is running.
        mark_key: HMAC key for the store's high-water marks.
        is_clock_confirmed: Returns whether a peer has confirmed the wall clock since the start.
        order: The settings of the queue order.
        default_max_priority: The entitlement of projects that no administrator has configured.
    """

    def __init__(
        self,
        loaded: Iterable[LoadedRow],
        now: Now,
        *,
        rng: random.Random,
        timing: Timing,
        price_version: str,
        spec_digest: Callable[[TaskSpec], str],
        default_quotas: Quotas = DEFAULT_QUOTAS,
        replica: str,
        shard_epochs: Mapping[int, int],
        prices: Prices | None = None,
        ceiling: PriceCeiling = NO_CEILING,
        latencies: Latencies = UNMEASURED,
        policy: Policy = EMPTY_POLICY,
        place: str = "",
        is_shared: bool = False,
        mark_key: bytes = b"",
        is_clock_confirmed: Callable[[], bool] = lambda: True,
        order: OrderPolicy = DEFAULT_ORDER,
        default_max_priority: Priority = Priority.NORMAL,
    ) -> None:
        # State that several components use.
        self.fleet = fleet = Fleet(now, timing)
        self.effects = effects = EffectBuffer(now, fleet.session_of, is_shared=is_shared)
        self.tasks = tasks = TaskStore(effects, replica)
        self.registry = registry = RegionRegistry(effects)
        self.projects = Projects(
            effects, order, default_max_priority, default_quotas, registry.records
        )
        self.queue = TaskQueue(
            lambda woken: self.offers.on_wake(woken), lambda empty: self.offers.on_drop(empty)
        )
        self.blob_usage = BlobUsage()
        self.timing = timing
        self.members = ProjectMembers(effects)
        self._init_quotas()
        lookups = self._routing_lookups(order)
        self.router = router = Router(
            fleet, timing, rng, lookups, prices or Prices(), latencies, policy
        )
        if place:
            router.places[FEDERATION] = place

        self.wakeups = Wakeups(effects, timing, fleet, router, self.queue, self.projects)
        self._init_spending(timing)
        self.copies = CopyController(effects, timing, fleet, registry, router, tasks, self._requeue)

        # Restores.
        self.generations = Generations(effects, fleet, mark_key)
        self._resync = ResyncTracker(effects, timing, fleet, registry, tasks, self.generations)
        self._region_resync = RegionResync(effects, timing, fleet, registry)

        self._init_pipelines(is_clock_confirmed)
        self._init_links()
        self._deadlines = Deadlines(effects, tasks, self._resync.blocks, is_clock_confirmed)
        self._workspaces = WorkspaceTracker(effects, tasks, self._resync.blocks, is_clock_confirmed)
        self._init_placement(timing, rng, spec_digest, price_version, shard_epochs)
        self._init_regions(timing, replica, shard_epochs.get(GLOBAL_SHARD, 0))
        self._init_services()
        self._init_moves(timing.savings_delay_ms)
        self._init_requests(timing, ceiling)
        self._components = ComponentList(self._all_components(), tasks, registry)
        self._components.load(_stored_values(list(loaded)))

    def _routing_lookups(self, order: OrderPolicy) -> RoutingLookups:
        """The lambdas call components that need the router, and so are created after it."""
        return RoutingLookups(
            records=self.registry.records,
            order=order,
            count_writes=lambda: self.effects.writes,
            trust_of=self.projects.trust,
            home_of=self.projects.home,
            device_quota=self.quotas.device_quota,
            limited_user=self.quotas.limited_user,
            approval_error=self.members.approval_error,
            forbidden_regions=lambda task: self.checkpoints.forbidden_regions(task),
            link_peers=lambda project, spec, task_id: self._links.peers(project, spec, task_id),
            is_link_target=lambda task_id: task_id in self._links.sources,
            regions_near_sources=lambda task: self._links.regions_near_sources(task),
            prepared_region=lambda task: self.preparations.destination_of(task),
            spread_region=lambda task: self._spread.region_of(task),
        )

    def _init_quotas(self) -> None:
        self.quotas = QuotaTracker(
            self.projects.quotas,
            self.projects.user_device_millis,
            lambda project: self.wakeups.on_limit_change(project),
        )
        self._user_limits = UserLimitExpiry(self.effects, self.projects, self._on_user_limit_change)

    def _init_spending(self, timing: Timing) -> None:
        """Create the components that limit what projects use and spend."""
        effects, projects = self.effects, self.projects
        self.activity = ActivityTracker()
        self.accounts = Accounts(effects, self.router, self.registry.records, projects.records)
        self.funds = Funds(effects, self.accounts, projects.get)
        self.ledger = ReservationLedger(effects, timing, self.funds, self.quotas)

    def _init_pipelines(self, is_clock_confirmed: Callable[[], bool]) -> None:
        """Create the components that decide when tasks and members exist and are ready."""
        effects, tasks = self.effects, self.tasks
        router = self.router
        self.arrays = Arrays(
            effects, tasks, lambda task: self._enqueuer.release(task), self.quotas.queue_space
        )
        self._dependencies = Dependencies(effects, tasks, self.arrays, self.copies.catalog)
        self._schedules = Schedules(
            effects, tasks, self.arrays, router, self.generations, self._resync, is_clock_confirmed
        )

    def _init_links(self) -> None:
        """Create the components for groups of tasks that connect to each other."""
        self._links = TaskLinks(self.effects, self.tasks, self.registry, self.router)
        self._spread = RegionSpread(self.effects, self.router)
        self._link_controller = LinkController(
            self.effects,
            self.tasks,
            self._links,
            lambda task_id: self._enqueuer.reclassify(task_id),
            lambda *request: self._requests.cancel_as("link controller", *request),
        )

    def _init_placement(
        self,
        timing: Timing,
        rng: random.Random,
        spec_digest: Callable[[TaskSpec], str],
        price_version: str,
        shard_epochs: Mapping[int, int],
    ) -> None:
        """Create the components that move a task from the queue to a region."""
        effects = self.effects
        fleet = self.fleet
        tasks = self.tasks
        queue, router = self.queue, self.router
        use_copy = self.copies.fallback.instead_of_restart
        self.checkpoints = CheckpointWaits(effects, fleet, self.registry, tasks, router, use_copy)
        self._enqueuer = Enqueuer(
            effects,
            rng,
            tasks,
            queue,
            router,
            self._deadlines,
            self._resync,
            self.checkpoints,
            self.arrays.awaits_turn,
            self._links,
            self._spread,
            self.copies.inputs,
        )
        self._assigner = assigner = Assigner(
            effects,
            tasks,
            queue,
            self.ledger,
            router,
            fleet,
            self.generations,
            self.projects,
            self.quotas,
            self.funds,
            self.checkpoints,
            is_resyncing=self._region_resync.is_active,
            may_assign=self._enqueuer.may_assign,
            spec_digest=spec_digest,
            default_price_version=price_version,
            shard_epochs=shard_epochs,
        )
        offer_ids = count(1)
        self._moves = moves = Moves(effects, fleet, router, tasks, queue)
        self.offers = OfferRounds(
            effects,
            timing,
            fleet,
            router,
            tasks,
            queue,
            self.projects,
            moves,
            self.wakeups,
            offer_ids,
            assigner.assign,
        )
        self.routes = Routes(effects, self.registry, router, tasks)
        ranked = self.routes.ranked_regions
        self._planner = Planner(
            effects, timing, fleet, router, self.registry, tasks, self.projects, offer_ids, ranked
        )
        self._history_writer = HistoryWriter(effects, fleet, router)

    def _init_regions(self, timing: Timing, replica: str, leader_epoch: int) -> None:
        """Create the components that track regions and their runs."""
        effects = self.effects
        fleet = self.fleet
        tasks = self.tasks
        registry = self.registry
        ledger = self.ledger
        router = self.router
        generations, resync = self.generations, self._resync
        self._sessions = Sessions(
            effects,
            fleet,
            registry,
            generations,
            leader_epoch=leader_epoch,
            is_project=self.accounts.exists,
            on_open=lambda hello: self._components.on_connect(hello),
            on_close=lambda region: self._components.on_disconnect(region),
        )
        weights_at = partial(self.projects.weights_at, tasks)
        self._leases = Leases(effects, timing, fleet, registry, generations, resync, weights_at)
        self._runs = runs = RunTracker(effects, tasks, ledger, router, resync)
        self._inventory = inventory = InventoryReconciler(
            effects,
            timing,
            fleet,
            registry,
            tasks,
            runs,
            resync,
            self._region_resync,
            resend=self._assigner.resend,
        )
        self._federation_resync = FederationResync(
            effects,
            registry,
            tasks,
            ledger,
            router,
            runs,
            resync,
            inventory.request,
            self._recover_member,
            lambda region, update, run: self.copies.on_stale_update(region, update, run),
        )
        destinations = MoveDestinations(fleet, registry, self.router)
        breaker = new_breaker(timing)
        self._unreachable = UnreachableRegions(
            effects, timing, fleet, tasks, destinations, breaker.try_release
        )
        self.circuit_breaker = RegionCircuitBreaker(
            effects, timing, fleet, self._unreachable, breaker
        )
        self.region_states = RegionStates(
            effects,
            fleet,
            registry,
            generations,
            replica=replica,
            is_project=self.accounts.exists,
            end_session=self._sessions.close,
            wake_queue=self.wakeups.on_terms_change,
        )
        departures = self.copies.departures
        self.drains = RegionDrains(
            effects, registry, tasks, departures, self.region_states.transition
        )

    def _init_services(self) -> None:
        """Create the components that keep the replicas of services running."""
        effects = self.effects
        tasks = self.tasks
        router = self.router

        def cancel(task_id: str, reason: str) -> None:
            self._requests.cancel_as("service controller", task_id, reason)

        routes = self.routes
        self.catalog = Catalog(effects, routes, cancel)
        self.scalers = ScalerStore(effects)

        def wait_of(task: Task, now: Now) -> Wait | None:
            return self.explainer.wait_of(task, now)  # The explainer is created later.

        self.services = ServiceController(
            effects,
            self.catalog,
            routes,
            tasks,
            self.arrays,
            self.fleet,
            router,
            self.queue,
            wait_of,
            cancel,
            self.scalers,
            self.timing,
            lambda service, revision: self._notifications.on_revision_failed(service, revision),
        )

    def _init_moves(self, delay_ms: int) -> None:
        self.preparations = TaskPreparations(self.effects, self.tasks, self.router, self._assigner)
        shortfall = self._assigner.move_shortfall
        self.running_moves = RunningMoves(
            self.effects,
            delay_ms,
            self.fleet,
            self.router,
            self.tasks,
            self._links,
            self.projects,
            shortfall,
            self.preparations,
        )

    def _init_requests(self, timing: Timing, ceiling: PriceCeiling) -> None:
        """Create the components that handle client requests."""
        effects = self.effects
        fleet = self.fleet
        tasks = self.tasks
        registry, router = self.registry, self.router
        self.admission = Admission(
            effects,
            registry,
            router,
            self.projects,
            self.quotas,
            self.catalog.check,
            self._workspaces,
            self._links,
        )
        self.explainer = Explainer(
            effects,
            fleet,
            registry,
            tasks,
            self.arrays,
            self._schedules,
            self.queue,
            router,
            self.projects,
            self._moves,
        )
        self._notifications = NotificationOutbox(
            effects,
            tasks,
            router,
            self.members,
            self.accounts,
            self.projects.get,
            self.explainer.wait_of,
            lambda: map(self.services.describe, self.catalog.services.values()),
        )
        self._fences = fences = RunFences(
            effects, timing, fleet, registry, tasks, self.ledger, self._inventory.is_missing
        )
        self._requests = TaskRequests(
            effects,
            tasks,
            self.admission,
            fences,
            self.generations,
            self._resync,
            router,
            self.arrays,
            self._dependencies,
            self.ledger,
            UpdateRequests(effects, tasks, fleet, router, self.admission, self.arrays, self.ledger),
            self.copies.fallback,
        )
        self._updates = PendingUpdates(effects, tasks, fleet, router, self.projects, self.ledger)
        self.trust = TrustController(effects, tasks, router, self._resync.blocks)
        self._tariffs = Tariffs(
            effects,
            tasks,
            router,
            ceiling,
            self.registry.records,
            self._enqueuer.review_off_peak,
        )

    # --- the list of components, in the order in which their hooks run ---

    def _all_components(self) -> Sequence[Component]:
        return (
            *self._account_components(),
            *self._region_components(),
            *self._task_components(),
            *self._placement_components(),
            *self._service_components(),
            *self._data_components(),
        )

    def _account_components(self) -> Iterator[Component]:
        yield Component(rows={Generation: self._load_generation})
        yield Component(rows={ProjectMember: self.members.load})
        yield Component(rows={Project: self.projects.load}, on_task=self.projects.on_task_change)
        yield Component(on_task=self.quotas.on_task_change)
        yield Component(
            on_start=self._user_limits.update_timer,
            timer=self._user_limits,
            tick=(TickPhase.LIMITS, self._user_limits.tick),
        )
        yield Component(on_task=self.activity.on_task_change)
        yield Component(rows={BillingAccount: self.accounts.load, Spending: self.accounts.load})
        yield Component(rows={Hold: self.funds.load})
        yield Component(
            rows={RunTimeReservation: self.ledger.load, Spent: self.ledger.load},
            on_task=self.ledger.on_task_change,
        )

    def _region_components(self) -> Iterator[Component]:
        yield Component(rows={RegionRecord: self._load_region})
        yield Component(
            timer=self.circuit_breaker, tick=(TickPhase.LIMITS, self.circuit_breaker.tick)
        )
        yield Component(
            rows={AnnouncedPrices: self._tariffs.load, PublishedTariff: self._tariffs.load},
            tick=(TickPhase.LIMITS, self._tariffs.tick),
        )
        yield Component(
            on_start=self._unreachable.on_start,
            timer=self._unreachable,
            tick=(TickPhase.REGIONS, self._unreachable.tick),
            on_task=self._unreachable.on_task_change,
            on_connect=lambda hello: self._unreachable.remove(hello.region),
            on_disconnect=self._unreachable.add,
        )
        yield Component(
            tick=(TickPhase.REGIONS, self._expire_fenced_runs),
            on_region=self._fences.on_region_change,
        )
        yield Component(on_connect=lambda hello: self._runs.on_session_open(hello.region))
        yield Component(on_connect=self._resync.on_session_open)
        yield Component(on_region=self.routes.on_region_change)

    def _task_components(self) -> Iterator[Component]:
        yield Component(rows={Task: self.tasks.load})
        # It ticks first, while each step has seen the end of the one before it.
        yield Component(
            timer=self._schedules,
            tick=(TickPhase.LIMITS, self._schedules.tick),
            on_task=self._schedules.on_task_change,
        )
        yield Component(timer=self._deadlines, tick=(TickPhase.LIMITS, self._deadlines.tick))
        yield Component(on_task=self.blob_usage.on_task_change)
        yield Component(on_task=self.copies.inputs.on_task_change)
        yield Component(timer=self.arrays, on_task=self.arrays.on_task_change)
        yield Component(on_task=self._dependencies.on_task_change)
        yield Component(on_task=self._links.on_task_change)
        yield Component(
            timer=self._link_controller,
            tick=(TickPhase.TASKS, self._link_controller.tick),
            on_task=self._link_controller.on_task_change,
        )
        yield Component(
            timer=self._updates,
            tick=(TickPhase.TASKS, self._updates.tick),
            on_task=self._updates.on_task_change,
        )
        yield Component(on_task=self._spread.on_task_change)

    def _placement_components(self) -> Iterator[Component]:
        yield Component(
            timer=self.offers,
            tick=(TickPhase.PLACEMENT, self.offers.tick),
            on_disconnect=self.offers.on_session_close,
        )
        yield Component(
            on_task=self.wakeups.on_task_change,
            on_connect=lambda hello: self.wakeups.on_terms_change(hello.region),
            on_permissions=self.wakeups.wake_all,
        )
        # The history affects a task's scheduling class, so update it before the task is queued.
        yield Component(
            rows={HistoryRecord: self.router.history.load},
            timer=self._history_writer,
            tick=(TickPhase.PLACEMENT, self._history_writer.tick),
            on_task=self._history_writer.on_task_change,
        )
        yield Component(on_task=WaitingSiblings(self.tasks, self.queue, self.router).on_task_change)
        yield Component(
            timer=self.preparations,
            tick=(TickPhase.PREPARATIONS, self.preparations.tick),
            on_task=self.preparations.on_task_change,
            on_disconnect=self.preparations.on_session_close,
            on_permissions=self.preparations.review,
        )
        yield Component(timer=self._planner, tick=(TickPhase.PLANS, self._planner.tick))
        yield Component(
            timer=self._moves,
            tick=(TickPhase.PLANS, self._moves.tick),
            on_task=self._moves.on_task_change,
        )
        yield Component(
            on_start=self.checkpoints.on_start,
            timer=self.checkpoints,
            on_task=self.checkpoints.on_task_change,
        )
        yield Component(
            on_task=self._enqueuer.on_task_change,
            on_region=self._enqueuer.on_region_change,
            on_connect=lambda hello: self._enqueuer.review_blocked(hello.region),
            on_disconnect=self._enqueuer.review_blocked,
            on_permissions=self._enqueuer.on_policy_change,
        )
        yield Component(
            timer=self.queue,
            tick=(TickPhase.TASKS, lambda: self.queue.release_due(self.effects.now.boot_ns)),
        )
        yield Component(
            timer=self._inventory,
            tick=(TickPhase.TASKS, self._inventory.tick),
            on_connect=lambda hello: self._inventory.on_session_open(hello.region),
            on_disconnect=lambda _: self._inventory.schedule(),
        )

    def _service_components(self) -> Iterator[Component]:
        yield Component(rows={Service: self.catalog.load})
        yield Component(rows={ScalerRecord: self._load_scaler, LoadDay: self._load_scaler})
        yield Component(
            timer=self.services,
            tick=(TickPhase.SERVICES, self.services.tick),
            on_task=self.services.on_task_change,
            on_disconnect=lambda region: self.services.on_load(region, None),
            on_permissions=self.services.on_policy_change,
        )
        yield Component(
            timer=self._workspaces,
            tick=(TickPhase.LIMITS, self._workspaces.tick),
            on_task=self._workspaces.on_task_change,
        )

    def _data_components(self) -> Iterator[Component]:
        copies, notifications = self.copies, self._notifications
        yield Component(
            timer=self.trust,
            on_task=self.trust.on_task_change,
            on_region=self.trust.on_region_change,
            on_permissions=self.trust.review,
        )
        yield Component(
            rows={
                StoredSecret: copies.departures.secrets.on_change,
                CopyQueue: copies.queues.load,
                UnlistedTask: copies.unlisted.load,
            },
            timer=copies,
            tick=(TickPhase.REGIONS, copies.tick),
            on_task=copies.on_task_change,
            on_region=copies.on_region_change,
            on_connect=lambda hello: copies.on_session_change(hello.region),
            on_disconnect=copies.on_session_close,
            on_permissions=copies.review,
        )
        yield Component(
            rows={RegionDrain: self.drains.load},
            timer=self.drains,
            tick=(TickPhase.REGIONS, self.drains.tick),
            on_region=self.drains.on_region_change,
        )
        yield Component(
            on_start=self.region_states.schedule_cordon_expiry,
            timer=self.region_states,
            tick=(TickPhase.REGIONS, self.region_states.tick),
        )
        yield Component(
            timer=self.running_moves,
            tick=(TickPhase.PLANS, self.running_moves.tick),
            on_task=self.running_moves.on_task_change,
        )
        yield Component(
            rows={Subscription: notifications.load, ReportedProblems: notifications.load},
            on_task=notifications.on_task_change,
        )

    def _load_generation(self, generation: Generation) -> None:
        self.generations.load(generation)
        self.copies.transfers.is_paused = generation.is_paused

    def _load_region(self, stored: RegionRecord) -> None:
        record = self._resync.with_lost_leases(stored)
        self.registry.records[record.id] = record
        self.router.places[record.id] = record.jurisdiction
        self.fleet.assume_lease_at_start(record.id, record.lease_ms)
        self.copies.on_region_change(None, record)

    def _load_scaler(self, row: ScalerRecord | LoadDay) -> None:
        self.scalers.load(row)
        self.catalog.modified[row.path] = None  # Its service may be deleted.

    # --- events ---

    @property
    def deadline(self) -> int | None:
        """When the next `Tick` is needed (boot_ns), or None if no timer is running."""
        if self.generations.read_only_reason:
            return None
        if self.router.errors.has_tasks or self._enqueuer.has_stored_tasks:
            return self.effects.now.boot_ns
        return self._components.deadline

    def handle(self, event: events.Event | Tick, now: Now) -> Sequence[Effect]:
        """Apply one event and return its effects, in order."""
        if now.boot_ns - self.effects.now.boot_ns > self.circuit_breaker.stall_threshold_ns:
            self.circuit_breaker.check_for_stall(self.deadline, now)
        effects = self.effects.begin(now)
        if self.generations.read_only_reason:
            self.generations.handle_read_only(event)
            return effects
        if self._tariffs.is_pending:
            self._tariffs.announce()
        self._dispatch(event)
        self._updates.reconcile()
        self._enqueuer.hold_unroutable()
        self._enqueuer.hold_restored()
        self._enqueuer.fail_merged()
        self.trust.reconcile()
        self.copies.reconcile()  # A task that can use a copy does not wait for its checkpoint.
        for task_id in self.checkpoints.reconcile():
            self._enqueuer.reclassify(task_id)
        self._reconcile_pipelines()
        self._link_controller.reconcile()
        self.copies.reconcile()
        for task_id in self.ledger.take_woken():
            self._enqueuer.requeue(task_id)
        return effects

    def _reconcile_pipelines(self) -> None:
        """Pass on the changes of members to their arrays, and of tasks to their dependents."""
        self.arrays.reconcile()
        while self._schedules.reconcile() | self._dependencies.reconcile():
            self.arrays.reconcile()

    def _recover_member(self, task_id: str) -> None:
        self.arrays.recover_member(task_id)
        self._schedules.recover_member(task_id)

    def _dispatch(self, event: events.Event | Tick) -> None:  # noqa: C901 - one case per type
        # Cases are tried in order, so the most frequent events come first.
        match event:
            case events.CreateTask():
                self._create_task(event)
            case events.MessageReceived():
                self._dispatch_message(event)
            case Tick():
                self._components.tick()
            case events.TaskRequest():
                self._change_task(event)
            case events.PlanTask():
                self._planner.plan(event)
            case events.GrantRead():
                self._assigner.on_grant_read(event)
            case events.CatalogRead():
                self.copies.on_read(event)
            case events.PurgeTasks() | events.DeleteTasks():
                self._remove_tasks(event)
            case events.DataLost() | events.DataOffered():
                self.copies.on_report(event)
            case events.PurgeDecisions():
                purge_decisions(event, self.effects)
            case events.ChangeSecrets():
                self.copies.departures.secrets.on_change(event.put, event.remove)
                change_secrets(event, self.members, self.effects)
            case events.Subscribe() | events.DeliveryEnded() | events.ReviewWork():
                self._notifications.handle(event)
            case events.NotifyProject():
                self._notifications.notify_project(event)
            case events.ChangeService():
                self.catalog.change(event)
            case events.ScalerTrained():
                self.scalers.on_trained(event)
            case events.SessionOpened():
                self._sessions.open(event)
            case events.SessionClosed():
                self._sessions.close(event.region, event.session)
            case events.AdmitRegion():
                self.region_states.admit(event)
            case events.ChangeRegion():
                self.region_states.change(event)
            case events.CreateDrain():
                self.drains.create(event)
            case events.CancelDrain():
                self.drains.cancel(event)
            case events.AcknowledgeCircuitBreaker():
                self.circuit_breaker.acknowledge(event)
            case events.ConfirmFederationRestore():
                self._confirm_restore(event)
            case events.PolicyChanged():
                self._change_policy(event)
            case events.WeightsChanged():
                self.router.weights = event.weights
                self.wakeups.wake_all()
            case events.EtcdObserved():
                self._on_etcd_observed(event)
            case events.SetProject() | events.SetAccount() | events.UsageRated():
                self._change_limits(event)
            case events.SetMember():
                self._set_member(event)
            case events.SetProjectTrust() | events.SetProjectHome():
                self._change_regions_of_project(event)
            case events.PublishTariff():
                self._tariffs.publish(event)
            case events.PlannedStop():
                self._leases.extend_for_stop(event)
            case _:
                assert_never(event)

    def _create_task(self, event: events.CreateTask) -> None:
        if refusal := self.deploy_error(event.project, event.actor.rpartition("/")[2], event.spec):
            self.effects.fail(event.correlation_id, refusal)
        elif task := self._requests.create(event):
            self.members.add_if_new(task.project, task.user)
            if event.spec.service is not None:
                self.catalog.deploy(task)

    def _change_task(self, event: events.TaskRequest) -> None:
        match event:
            case events.CancelTask():
                self._requests.cancel(event)
            case events.RetryTask():
                self._requests.retry(self._with_newest_locations(event))
            case events.UpdateTask():
                self._requests.update(event)
            case events.FenceRun():
                self._requests.fence(event)
            case events.ShareTask():
                self._requests.share(event)

    def _with_newest_locations(self, event: events.RetryTask) -> events.RetryTask:
        newest = self.copies.catalog.newest
        return changed(
            event,
            failed=event.failed and newest(event.failed),
            array=event.array and newest(event.array),
            members=tuple(map(newest, event.members)),
        )

    def deploy_error(self, project: str, user: str | None, spec: TaskSpec) -> IntertieError | None:
        """Return an error if a spec would replace a service that the user may not change."""
        service = self.catalog.services.get(f"{project}/{spec.name}") if spec.service else None
        if service is None:
            return None
        name = f"projects/{project}/services/{spec.name}"
        return access_error(self.members, user, AccessKind.CHANGE, name, service.user)

    def _confirm_restore(self, event: events.ConfirmFederationRestore) -> None:
        if self.generations.confirm(event):
            for task_id in sorted(self.tasks.live, key=order_of_id):
                self._enqueuer.reclassify(task_id)
            self.copies.resume()

    def _on_etcd_observed(self, event: events.EtcdObserved) -> None:
        self.circuit_breaker.on_etcd_observed(event)
        if event.mark is not None:
            self.generations.check_mark(event.mark, "etcd")

    def _set_member(self, event: events.SetMember) -> None:
        member = event.member
        before = self.members.role(member.project, member.name)
        self.members.set(event)
        self._notifications.on_member_change(member.project, member.name)
        if before not in (None, member.role):
            self.trust.review()
            self.preparations.review()

    def _change_policy(self, event: events.PolicyChanged) -> None:
        self.router.policy = event.policy
        self._components.on_permissions()

    def _change_regions_of_project(
        self, event: events.SetProjectTrust | events.SetProjectHome
    ) -> None:
        try:
            if isinstance(event, events.SetProjectHome):
                self.projects.set_home(event.id, event.home, event.on_disconnect)
            else:
                if not event.stop_runs:
                    self.trust.check_no_run_stops(event.id, event.trust)
                self.projects.set_trust(event.id, event.trust)
        except IntertieError as rejection:
            self.effects.fail(event.correlation_id, rejection)
            return
        for task in list(self.tasks.live.values()):
            if task.project == event.id:
                self._enqueuer.reclassify(task.id)
        self._components.on_permissions()
        self.effects.reply(event.correlation_id, None)

    def _remove_tasks(self, event: events.PurgeTasks | events.DeleteTasks) -> None:
        if isinstance(event, events.PurgeTasks):
            event = without_inputs(event, self.copies.inputs.is_read)
            self.copies.on_tasks_deleted(event.tasks)
            self.copies.queues.purge(max(map(created_ms_of, event.tasks), default=0))
            purge_tasks(event, self.tasks, self.ledger, self.effects)
        else:
            event = changed(event, tasks=tuple(map(self.copies.catalog.newest, event.tasks)))
            self.copies.departures.secrets.on_change(None, event.secrets)
            delete_tasks(
                event,
                self.tasks,
                self.ledger,
                self.registry,
                self.effects,
                self.copies.on_tasks_deleted,
            )

    def _change_limits(
        self, event: events.SetProject | events.SetAccount | events.UsageRated
    ) -> None:
        """Apply a change that may let waiting tasks start, and reply."""
        reply = None
        try:
            if isinstance(event, events.SetProject):
                reply = self.projects.set(event, self.accounts)
                settings = event.settings
                if settings.user_limit or settings.quotas.user_device_millis is not None:
                    self._on_user_limit_change(event.id)
                    self._user_limits.update_timer()
            elif isinstance(event, events.SetAccount):
                self.accounts.set(event)
            else:
                self.accounts.on_spending(event.spending)
                self.funds.on_rated(event.rated_ms)
        except IntertieError as rejection:
            self.effects.fail(event.correlation_id, rejection)
            return
        if isinstance(event, events.SetProject):
            self.wakeups.wake_all(event.id)
        else:
            self.wakeups.on_funds_change()
        self.effects.reply(event.correlation_id, reply)

    def _on_user_limit_change(self, project: str) -> None:
        """A user with a limit has their own scheduling classes, so that they block nobody."""
        for task in [t for t in self.tasks.live.values() if t.project == project]:
            self._enqueuer.reclassify(task.id)
        self.wakeups.wake_all(project)

    def _on_run_update(self, region: str, update: RunUpdate) -> None:
        is_current = self._runs.is_current(region, update)
        if is_current:
            self._updates.on_run_update(region, update)
        self._runs.on_update(region, update)
        if not is_current:
            self.copies.on_stale_update(region, update)
        elif not self._runs.is_current(region, update):
            self.copies.on_run_end(region, update)

    def _dispatch_message(self, event: events.MessageReceived) -> None:  # noqa: C901 - one case per type
        if not self._sessions.accept_message(event):
            return
        region, message = event.region, event.message
        match message:
            case RunUpdate():
                self._on_run_update(region, message)
            case protocol.AssignAck():
                self._runs.on_assign_ack(region, message)
            case protocol.Offer():
                is_for_plan = self._planner.on_offer(region, message)
                if not is_for_plan and not self.running_moves.on_offer(region, message):
                    self.offers.on_offer(region, message)
            case Summary():
                before = self.fleet.members[region]
                if self.fleet.apply_summary(region, message, self.effects.now):
                    self.wakeups.on_summary(before, self.fleet.members[region])
                    self.copies.on_summary(message)
            case CopyStatus():
                self.copies.on_status(region, message)
            case protocol.LeaseRenew():
                self._leases.renew(region, message.seq)
            case protocol.GrantRequest():
                self._runs.on_grant_request(region, message)
            case protocol.PreparationRequest():
                self.preparations.on_request(region, message)
            case protocol.PreparationEnded():
                self.preparations.on_ended(region, message)
            case protocol.RunInventory():
                self._inventory.on_page(region, message)
            case protocol.DataDeleted():
                confirm_deletion(region, message, self.effects)
            case ServiceLoadReport():
                self.services.on_load(region, message)
            case protocol.ResyncPage():
                self._federation_resync.on_page(region, message)
            case (
                protocol.RegionHello()
                | protocol.ByteChunk()
                | protocol.RttReport()
                | protocol.BandwidthReport()
            ):
                raise AssertionError(f"the server handles {type(message).__name__}, not the core")
            case _:
                assert_never(message)

    def _expire_fenced_runs(self) -> None:
        # This needs no timer: while any region could take a task, its inventory causes ticks.
        now_ns = self.effects.now.boot_ns
        if self.ledger.expire_fenced(lambda region: self.fleet.is_lost(region, now_ns)):
            self.wakeups.on_funds_change()

    def _requeue(self, task_id: str) -> None:
        self._enqueuer.requeue(task_id)


def _stored_values(rows: Sequence[LoadedRow]) -> Iterator[object]:
    """Yield the values in the order of loading, and tasks with their shared specs."""
    specs = {row.key: row.value for row in rows if row.kind == SPEC}
    for row in sorted(rows, key=_load_order):
        value = row.value
        if not isinstance(value, Task) or value.spec is not None:
            yield value
        else:
            yield changed(value, spec=specs[value.spec_ref])


def _load_order(row: LoadedRow) -> tuple[int, str, int]:
    """Sort the generation first and tasks last, with an array before its members."""
    if isinstance(row.value, Task):
        return 2, row.value.group or row.key, row.value.index if row.value.group else -1
    return int(row.kind != GENERATION), "", 0
