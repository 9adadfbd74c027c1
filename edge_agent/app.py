"""Start and stop an agent: its core, journal, task driver and region session.

The code that starts a part also registers its stop. `StopStack` explains the order of the stops.
Stopping the agent leaves the supervisor and its tasks running.
"""

import asyncio
import os
import random
from collections.abc import Iterable, Sequence
from functools import cached_property, partial
from pathlib import Path

from edge_agent.adapters.committed_runs import CommittedRuns
from edge_agent.adapters.purges import CachePurger
from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.adapters.region.session import SessionToRegion
from edge_agent.adapters.upgrades import UpgradeMonitor
from edge_agent.assembly.node import LocalNode
from edge_agent.assembly.run_work import RunWork, RunWorkBuilder
from edge_agent.assembly.stops import StopStack
from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.diagnosis.shared_files import SharedFileMonitor
from edge_agent.domain.bulkhead import origin_of, replacement_for
from edge_agent.domain.core import AgentCore, NodeSettings
from edge_agent.domain.events import Event, ExternalEffect, RunKey, Stage, YieldToOwner
from edge_agent.domain.lease import LeaseMargin
from edge_agent.domain.run import REPORTED_STATE, NodeRun
from edge_agent.domain.settings import AgentSettings
from edge_agent.domain.state import COMMAND, RUN, SAMPLE, SHARD
from edge_agent.drivers.setup_handover import SetupHandover
from edge_agent.drivers.supervisor_process import SupervisorProcess
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.drivers.translate import node_slots
from edge_agent.drivers.watchdog import MemoryWatchdog
from edge_agent.fingerprint.machine_id import machine_id
from edge_agent.node_disk.directories import PAUSE_FILE
from edge_agent.node_disk.trees import RunTrees
from edge_agent.run_files.inputs.data_step import with_input_space
from edge_agent.run_files.transfer.workers import MAX_THREADS, ProjectExecutor
from edge_agent.site_network.monitor import SiteMonitor
from edge_agent.telemetry.collector import TelemetryCollector
from edge_agent.telemetry.coolant import coolant_sensors
from edge_agent.telemetry.host_usage import OwnerUsage
from edge_agent.telemetry.reporter import TelemetryReporter
from intertie.base.background import wait_first
from intertie.base.backoff import Backoff
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.codec import decoder, encode
from intertie.base.interfaces import Clock, IdSource, Now
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.identity.load import IdentityDirectory
from intertie.model.pool import NodeCapability
from intertie.model.requires import LINKS
from intertie.model.telemetry import NodeTelemetry
from intertie.rules.residency.cache_keys import largest
from intertie.transport.refresh import renew_or_refresh
from intertie.transport.renewal import Renewal
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN, software
from serverlib.model.agent_session import AgentHello, AgentRun, StartRun, UsageSample
from serverlib.rpc.channels import monitored_channels
from serverlib.runtime.bulkhead import CoreBulkhead
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import LoadedRow, LogEntry, Runtime
from serverlib.store.journal import JournalStore
from serverlib.telemetry.alarms import INTERNAL_ERROR
from serverlib.telemetry.http import TelemetryServer
from serverlib.telemetry.metrics import (
    AGENT_ATTACHED,
    AGENT_RUNS,
    AGENT_SUPERVISOR_STARTS,
    ALARMS,
    BUILD,
)
from serverlib.telemetry.registry import Metrics

_DECODERS = {RUN: decoder(NodeRun), COMMAND: decoder(StartRun), SAMPLE: decoder(UsageSample)}
_YIELD_TIMEOUT_MS = scaled(5_000)

_log = logger(__name__)


class Application:
    """One agent. `__main__` runs it as a process, and tests run it in their event loop.

    Args:
        settings: The result of `Config.as_settings`.
        capability: The node's resources. By default the node is fingerprinted.
        clock: Defaults to the system clock.
        ids: Source of IDs and random seeds.
    """

    renewal_type = Renewal

    # These parts need the journal or the result of the self-test, so `start` creates them.
    session: SessionToRegion
    supervisor: SupervisorSession
    _process: SupervisorProcess
    _commit_loop: CommitLoop[Event, ExternalEffect]
    _renewal: Renewal
    _site: SiteMonitor
    _work: RunWork
    _reporter: TelemetryReporter

    def __init__(
        self,
        settings: AgentSettings,
        *,
        capability: NodeCapability | None = None,
        clock: Clock | None = None,
        ids: IdSource | None = None,
    ) -> None:
        self.metrics = Metrics(process=True)
        self.metrics_port = 0
        self._given_capability = capability
        self._clock = clock or SystemClock()
        ids = ids or SystemIds()
        self._rng = random.Random(ids.token_hex(16))
        self.incarnation = ids.uuid7()
        self._stops = StopStack()
        self._runtime: Runtime[Event, ExternalEffect] = Runtime(
            self._make_core, encode, bulkhead=CoreBulkhead(origin_of, replacement_for)
        )
        self.runs = CommittedRuns(self._runtime)
        self.node = LocalNode(settings, self._clock, self.runs, self._stops)
        self.directories = self.node.directories

    @property
    def settings(self) -> AgentSettings:
        """The settings, with the current state of the operator's paths."""
        return self.node.settings

    async def start(self) -> None:
        """Start all components, or stop them again if one fails.

        Returns once the supervisor is connected. The region may still be unreachable.
        """
        try:
            await self._start()
        except BaseException:
            await self.stop()
            raise

    @property
    def ports(self) -> dict[str, object]:
        """The ports that the agent listens on."""
        return {"metrics_port": self.metrics_port}

    async def ended(self) -> None:
        """Wait until a component stops, and raise its error if it failed."""
        await wait_first(self._commit_loop.wait_stopped(), self.supervisor.wait_stopped())

    async def stop(self) -> None:
        """Disconnect and close the journal. Tasks keep running. Idempotent."""
        await self._stops.close()

    async def _start(self) -> None:
        asyncio.get_running_loop().set_default_executor(ProjectExecutor(MAX_THREADS))
        # 1. Lock the journal first, because the self-test writes to the state directory.
        store = await self.node.open_state()
        await self.node.inspect(self._given_capability, self._discover_devices)

        # 2. Build the parts before the core runs, because its first effects need them.
        identity = self._load_identity()
        self._commit_loop = self._make_commit_loop(store)
        bulkhead = Bulkhead(self.metrics, self._commit_loop.post)
        self._process = self._make_supervisor()
        self.supervisor = SupervisorSession(self._process, self.directories, self._commit_loop.post)
        connection = self._connect(identity)
        await self._follow_site()
        trees = await self._open_run_files()
        self._work = RunWorkBuilder(
            node=self.node,
            runs=self.runs,
            commit_loop=self._commit_loop,
            supervisor=self.supervisor,
            connection=connection,
            session=self.session,
            site=self._site,
            trees=trees,
            bulkhead=bulkhead,
            clock=self._clock,
            rng=self._rng,
            stops=self._stops,
        ).build(self._check_host)
        self._serve_purges(store)

        # 3. Reconcile with the supervisor, so that the hello lists the runs that actually exist.
        await self._recover_runs(trees)

        # 4. Measure the devices and the disk before the region can place a run on them.
        self._stops.spawn(self.node.monitor.run())
        await self._start_telemetry()
        await self._watch_disk()

        # 5. Serve.
        self.session.start()
        self.node.proxy.start(identity)
        self._stops.intake.push_async_callback(self.node.proxy.stop)
        self._watch_runs(bulkhead)
        self._stops.spawn(self._upgrades.run(self.session, self.supervisor, self._is_empty))
        await self._serve_metrics()
        _log.info("serving", node=self.settings.node, metrics_port=self.metrics_port)

    def _make_commit_loop(self, store: JournalStore) -> CommitLoop[Event, ExternalEffect]:
        return CommitLoop(
            self._runtime,
            store,
            self._clock,
            shards=(SHARD,),
            decoders=_DECODERS,
            release=self._release,
            before_load=self._before_reload,
            on_contained=lambda: self.metrics.counter(ALARMS, INTERNAL_ERROR).inc(),
        )

    def _make_supervisor(self) -> SupervisorProcess:
        settings = self.settings
        return SupervisorProcess(
            self.directories.supervisor,
            cgroup=self.node.support.cgroup,
            kill_ms=settings.kill_ms,
            node=f"{settings.trust_domain}/{settings.region}/{settings.node}@{settings.scheduler}",
            pilot_grace_ms=settings.pilot_grace_ms,
        )

    def _connect(self, identity: IdentityDirectory) -> RegionConnection:
        """Open the channels to the region, create the session, and keep the certificate valid."""
        settings = self.settings
        channels = monitored_channels(identity, self._clock, self.metrics)
        self._stops.base.push_async_callback(channels.close)
        channels.start()
        connection = RegionConnection(
            channels,
            scheduler=settings.scheduler,
            region=settings.region,
            trust_domain=settings.trust_domain,
        )
        self.session = self._make_session(connection)
        self._stops.intake.push_async_callback(self.session.stop)
        self.node.path_listeners.append(self.session.reconnect)
        request = partial(renew_or_refresh, identity, self._clock, connection.renew)
        self._renewal = self.renewal_type(identity, request, self._clock, self._rng)
        if settings.renew:
            self._renewal.start()
            self._stops.intake.push_async_callback(self._renewal.stop)
        return connection

    def _make_session(self, connection: RegionConnection) -> SessionToRegion:
        settings = self.settings
        return SessionToRegion(
            connection.session_stub,
            connection.to_error,
            self._hello,
            self._commit_loop.post,
            cached=lambda: largest(self.node.directory_cache.summary()),
            margin=self._margin,
            clock=self._clock,
            backoff=Backoff(
                settings.reconnect_ms / 1000, settings.reconnect_max_ms / 1000, rng=self._rng
            ),
        )

    async def _follow_site(self) -> None:
        """Follow the `[network]` table and the volumes that the region sends."""
        self._site = SiteMonitor(self.settings, self.node.sandbox, self.session.reconnect)
        self._stops.work.push_async_callback(self._site.stop)
        await self._site.start()
        self.session.on_network = self._site.inherit
        self.session.on_volumes = self.node.region_volumes.inherit

    async def _open_run_files(self) -> RunTrees:
        trees = RunTrees(self.directories, has_quotas=not self.node.support.disk_quotas)
        trees.start()
        self._stops.base.push_async_callback(asyncio.to_thread, trees.stop)
        await asyncio.to_thread(self.node.chunk_cache.load)
        return trees

    def _serve_purges(self, store: JournalStore) -> None:
        node = self.node
        purger = CachePurger(store, node.chunk_cache, node.directory_cache, self._work.preparer)
        self._stops.base.push_async_callback(purger.stop)
        self.session.on_purge = purger.purge

    async def _recover_runs(self, trees: RunTrees) -> None:
        self._stops.base.push_async_callback(self._commit_loop.stop)
        await self._commit_loop.start()
        self._work.links.start(self.runs.all())
        self._work.run_api.start(self.runs.all())
        self.supervisor.start()
        self._stops.base.push_async_callback(self.supervisor.stop)
        await self.supervisor.wait_ready()
        await self._commit_loop.wait_for_backlog(0)
        known_runs = {run.key for run in self.runs.all()} | self.supervisor.listed_runs
        await asyncio.to_thread(trees.discard_unknown, known_runs)

    async def _start_telemetry(self) -> None:
        settings, supervisor = self.settings.telemetry, self.supervisor
        node, monitor = self.node.capability, self.node.monitor
        self.metrics.registry.register(TelemetryCollector(node.devices, monitor.samples))
        first_uid = self.settings.first_uid
        self._reporter = TelemetryReporter(
            node.devices,
            monitor.samples,
            lambda: {index for run in self.runs.running_commands() for index in run.devices},
            lambda: supervisor.hello.pid if supervisor.hello else 0,
            with_host=settings.host,
            host_usage=OwnerUsage(node.cpu, node.memory) if settings.host else None,
            coolant=coolant_sensors(settings),
            task_uids=range(first_uid, first_uid + self.settings.uid_count) if first_uid else (),
            is_paused=partial(os.path.exists, self.directories.state / PAUSE_FILE),
            on_update=self._yield_without_region,
        )
        await self._reporter.start()
        await self.node.measure_devices(self._reporter)
        self._stops.spawn(self._reporter.run())
        self.session.telemetry = self._telemetry

    async def _watch_disk(self) -> None:
        node, disk = self.node, self._work.disk

        def advertise_cache() -> None:
            node.capability = with_input_space(node.capability, node.directory_cache.capacity_bytes)
            self.session.reconnect()

        await disk.check()
        self._stops.spawn(disk.run(advertise_cache))
        self.session.is_stalled = disk.is_stalled

    def _watch_runs(self, bulkhead: Bulkhead) -> None:
        node, runs = self.node, self.runs
        supervisor, post = self.supervisor, self._commit_loop.post
        observers = self._work.restore_observers
        for watcher in (
            MemoryWatchdog(
                node.capability.devices, node.monitor, runs.running_commands, supervisor, post
            ),
            SetupHandover(self.directories, runs.running, supervisor, bulkhead, observers),
            SharedFileMonitor(runs.running_commands, self.directories, post),
        ):
            self._stops.spawn(watcher.run())
        self._stops.spawn(self._work.logs.run(runs.commands))

    async def _serve_metrics(self) -> None:
        server = TelemetryServer(self.metrics.registry, self._is_healthy)
        self._stops.base.push_async_callback(server.stop)
        settings, gauge = self.settings, self.metrics.gauge
        self.metrics_port = await server.start(settings.metrics_port, settings.metrics_host)
        gauge(BUILD, software(), "agent").set(1)
        gauge(AGENT_RUNS).set_function(lambda: float(self.runs.count()))
        gauge(AGENT_ATTACHED).set_function(lambda: float(self.session.is_up.is_set()))
        gauge(AGENT_SUPERVISOR_STARTS).set_function(lambda: float(self._process.starts))

    # --- what the parts call back, and what subclasses override -----------------------------------

    def _load_identity(self) -> IdentityDirectory:
        return IdentityDirectory(Path(self.settings.identity_dir), self.settings.trust_domain)

    async def _discover_devices(self) -> None:
        await self.node.monitor.discover(self.directories.state)

    async def _check_host(self, key: RunKey) -> str:
        """Return the fault of the host that explains the failure of a run, or ""."""
        return self.settings.host_faults.get(str(key), "")

    def _make_core(self, loaded: Iterable[LoadedRow], now: Now) -> AgentCore:
        settings = self.settings
        node = NodeSettings(
            site=settings.site,
            slots=settings.uid_count,
            margin=self._margin,
            resend_ms=settings.resend_ms,
            is_pilot=settings.pilot_grace_ms is not None,
        )
        return AgentCore(loaded, now, meter=self.node.monitor.with_device_use, node=node)

    def _before_reload(self) -> None:
        """Reconnect, so that a reloaded core receives `SupervisorUp` and `RegionUp` again."""
        self._work.dispatcher.reset()
        self.session.reconnect()

    def _release(self, effects: Sequence[ExternalEffect], _logged: Sequence[LogEntry]) -> None:
        for effect in effects:
            if isinstance(effect, Stage):
                self._work.preparer.on_staging(effect.command)
        self._work.dispatcher.dispatch(effects)
        self.node.proxy.on_commit()

    def _hello(self) -> AgentHello:
        node = self.node
        listed = [
            AgentRun(task=run.key.task, token=run.key.token, state=REPORTED_STATE[run.phase])
            for run in self.runs.all()
        ]
        if core := self.runs.core():
            listed += core.orphans.inventory
        capability = node.paths.advertise(self._site.advertise(node.capability))
        capability = node.region_volumes.advertise(capability)
        capability = changed(capability, slots=node_slots(self.settings.uid_count))
        if not node.support.sandbox:
            tags = {**capability.sandbox_tags, LINKS: "true"}
            capability = changed(capability, sandbox_tags=tags)
        return AgentHello(
            node=self.settings.node,
            incarnation=self.incarnation,
            boot_id=node.boot_id,
            site=self.settings.site,
            software=software(),
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            capability=self._upgrades.advertise(capability),
            runs=tuple(listed),
            supervisor_incarnation=self.supervisor.incarnation,
            address=node.advertised_address,
            service_port=node.proxy.port,
            machine=machine_id(self.supervisor.journal),
        )

    def _telemetry(self) -> NodeTelemetry:
        capacity = self._work.disk.capacity_bytes
        return changed(
            self._reporter.summary or NodeTelemetry(),
            disk_capacity=min(capacity, self.settings.disk or capacity),
            disk_problem=self._work.disk.problem,
        )

    def _yield_without_region(self, telemetry: NodeTelemetry) -> None:
        """Normally the region stops guests, because it also stops gangs and drains replicas."""
        if self.session.unanswered_ms >= _YIELD_TIMEOUT_MS:
            self._commit_loop.post(YieldToOwner(telemetry=telemetry))

    def _is_healthy(self) -> bool:
        return self._commit_loop.is_loaded and self.supervisor.is_up.is_set()

    def _is_empty(self) -> bool:
        return self._is_healthy() and not self.runs.all()

    @property
    def _margin(self) -> LeaseMargin:
        return LeaseMargin(self.settings.kill_ms, self.settings.delta_ms)

    @cached_property
    def _upgrades(self) -> UpgradeMonitor:
        return UpgradeMonitor(self.settings)
