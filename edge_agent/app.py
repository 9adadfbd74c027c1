"""Build and run an agent: its core, journal, task driver and region session.

The agent connects to the supervisor first, so that its hello to the region lists the runs that
actually exist. Stopping the agent leaves the supervisor and its tasks running.
"""

import asyncio
import os
import random
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path

from edge_agent.adapters.disk import DiskMonitor, read_with_ballast
from edge_agent.adapters.dispatcher import EffectDispatcher
from edge_agent.adapters.health import DeviceHealth
from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.adapters.region.debug import DebugSessions
from edge_agent.adapters.region.inputs import list_input_files
from edge_agent.adapters.region.links import LinkListeners
from edge_agent.adapters.region.logs import LogReads
from edge_agent.adapters.region.run_api import RunApiSockets
from edge_agent.adapters.region.saves import await_ranks, save_now
from edge_agent.adapters.region.secrets import fetch_secrets
from edge_agent.adapters.region.session import SessionToRegion
from edge_agent.adapters.serving.proxy import NodeProxy
from edge_agent.adapters.upgrades import UpgradeMonitor
from edge_agent.data.inputs import InputStep, with_input_space
from edge_agent.data.region_volumes import RegionVolumes
from edge_agent.data.remote import RemoteInputs
from edge_agent.data.site_cache import MAX_UPLOADS, SiteInput
from edge_agent.data.transfers import Transfers
from edge_agent.data.uploads import write_uploads
from edge_agent.data.user_caches import UserCaches
from edge_agent.data.volumes import PathMonitor
from edge_agent.devices.monitor import DeviceMonitor
from edge_agent.diagnosis.activity import ActivityMonitor
from edge_agent.diagnosis.failures import FailureDiagnoser
from edge_agent.diagnosis.hangs import HangDetector
from edge_agent.diagnosis.shared_files import SharedFileMonitor
from edge_agent.diagnosis.stacks import StackDumper
from edge_agent.domain.bulkhead import origin_of, replacement_for
from edge_agent.domain.core import AgentCore, NodeSettings
from edge_agent.domain.events import Event, EventSink, ExternalEffect, RunKey, Stage, YieldToOwner
from edge_agent.domain.lease import LeaseMargin
from edge_agent.domain.run import REPORTED_STATE, NodeRun
from edge_agent.domain.settings import AgentSettings
from edge_agent.domain.state import COMMAND, RUN, SAMPLE, SHARD
from edge_agent.drivers.container import results_directory, work_directory
from edge_agent.drivers.devices import numa_cpus
from edge_agent.drivers.process import ProcessDriver
from edge_agent.drivers.setup_handover import SetupHandover
from edge_agent.drivers.start_spec import StartSpecBuilder, TaskSettings
from edge_agent.drivers.stats import StatsReader
from edge_agent.drivers.supervisor_process import SupervisorProcess, check_supervisor_format
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.drivers.watchdog import MemoryWatchdog
from edge_agent.fingerprint.machine_id import machine_id
from edge_agent.fingerprint.runner import apply_declarations, apply_limits, probe
from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.chunk_cache import ChunkCache, ChunkOwner
from edge_agent.run_files.directories import PAUSE_FILE, Directories
from edge_agent.run_files.directory_cache import DirectoryCache
from edge_agent.run_files.secrets import RunSecrets
from edge_agent.run_files.trees import RunTrees
from edge_agent.run_files.workers import MAX_THREADS, ProjectExecutor
from edge_agent.sandbox.addresses import default_address, local_address
from edge_agent.sandbox.runtime import FILTERED, Sandbox
from edge_agent.selftest.checks import check_node
from edge_agent.selftest.computation import DeviceCheck, quick_computation
from edge_agent.selftest.readiness import DeviceReadiness
from edge_agent.selftest.result import Support, advertise, restrict
from edge_agent.selftest.trials import TrialSettings
from edge_agent.selftest.yielding import yield_problems
from edge_agent.site_network.monitor import SiteMonitor
from edge_agent.snapshots.pinned_disks import PinnedDisks
from edge_agent.software.conda import cuda_version
from edge_agent.software.driver_check import DriverCheckStep
from edge_agent.software.images import ImageStep
from edge_agent.software.python import PipStep, PythonStep
from edge_agent.staging.build_layer import LayerStep, WriteFiles
from edge_agent.staging.bulkhead import Bulkhead
from edge_agent.staging.checkpoints import CheckpointUploader
from edge_agent.staging.collector import Collector
from edge_agent.staging.crashes import CrashRecords
from edge_agent.staging.layer_output import BuildLogs
from edge_agent.staging.log_shipper import LogShipper
from edge_agent.staging.overlap import StagingSteps
from edge_agent.staging.preparer import Preparer
from edge_agent.staging.stager import Stager
from edge_agent.telemetry.collector import TelemetryCollector
from edge_agent.telemetry.coolant import coolant_sensors
from edge_agent.telemetry.host_usage import OwnerUsage
from edge_agent.telemetry.probes import with_performance
from edge_agent.telemetry.reporter import TelemetryReporter
from intertie.base.background import cancel_and_wait, wait_first
from intertie.base.backoff import Backoff
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.codec import decoder, encode
from intertie.base.interfaces import Clock, IdSource, Now, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.programs import SYSTEM_PATH
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.identity.load import IdentityDirectory
from intertie.model.agent_session import AgentHello, AgentRun, PurgeCache, StartRun, UsageSample
from intertie.model.pool import Device, NodeCapability
from intertie.model.requires import LINKS
from intertie.model.sharing import unfinished_gangs_error
from intertie.model.telemetry import NodeTelemetry
from intertie.rules.capability.simulated import Simulation
from intertie.rules.residency.cache_keys import largest
from intertie.transport.channels import Channels
from intertie.transport.refresh import renew_or_refresh
from intertie.transport.renewal import Renewal
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN, software
from serverlib.rpc.channels import monitored_channels
from serverlib.rpc.tunnels import DialBacks
from serverlib.runtime.bulkhead import CoreBulkhead
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import LoadedRow, LogEntry, Runtime
from serverlib.store.journal import JournalStore, check_journal_format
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

    def __init__(
        self,
        settings: AgentSettings,
        *,
        capability: NodeCapability | None = None,
        clock: Clock | None = None,
        ids: IdSource | None = None,
    ) -> None:
        self.settings = settings
        self.metrics = Metrics(process=True)
        self._bulkhead = Bulkhead(self.metrics, self._post)
        self.metrics_port = 0
        self._capability = capability
        self._clock = clock or SystemClock()
        ids = ids or SystemIds()
        self._rng = random.Random(ids.token_hex(16))
        self.incarnation = ids.uuid7()
        self._boot_id = self._clock.now().boot_id
        writable = {name for name, volume in settings.volumes.items() if volume.writable}
        self.directories = Directories(Path(settings.state_dir), settings.first_uid, writable)
        self.directory_cache = DirectoryCache(
            self.directories, settings.directory_cache_bytes, self._boot_id
        )
        self._remote_inputs: RemoteInputs | None = None
        self._blobs: RegionBlobs | None = None
        self._preparer: Preparer | None = None
        self._chunk_cache = ChunkCache(self.directories.cache, settings.cache_bytes)
        self.directory_cache.chunks = self._chunk_cache
        simulation = Simulation(
            devices=settings.fake_gpus, node=settings.node, state_dir=settings.state_dir
        )
        self.monitor = DeviceMonitor(self._clock, simulation if settings.fake_gpus else None)
        self._readiness = DeviceReadiness(self._compute, settings.failed_devices)
        self._reporter: TelemetryReporter | None = None
        self._reporting: asyncio.Task[None] | None = None
        self._monitoring: asyncio.Task[None] | None = None
        self._disk: DiskMonitor | None = None
        self._disk_checks: asyncio.Task[None] | None = None
        self._proxy = NodeProxy(settings, self._running)
        mounts_file = self.directories.volume_mounts
        host_paths = settings.sandbox.host_paths
        self._paths = PathMonitor(settings.volumes, host_paths, self._use_paths, mounts_file)
        self._region_volumes = RegionVolumes(settings, self.directories, self._use_paths)
        self._user_caches: UserCaches | None = None
        self._site: SiteMonitor | None = None
        self._links: LinkListeners | None = None
        self._run_api: RunApiSockets | None = None
        self._store: JournalStore | None = None
        self._commit_loop: CommitLoop[Event, ExternalEffect] | None = None
        self._channels: Channels | None = None
        self._renewal: Renewal | None = None
        self._telemetry: TelemetryServer | None = None
        self._dispatcher: EffectDispatcher | None = None
        self._process: SupervisorProcess | None = None
        self._trees: RunTrees | None = None
        self._run_watchers: list[asyncio.Task[None]] = []
        self._watchdog: asyncio.Task[None] | None = None
        self._hang_check: asyncio.Task[None] | None = None
        self._sampling: asyncio.Task[None] | None = None
        self._site_protection: list[asyncio.Task[None]] = []
        self._refresh: asyncio.Task[None] | None = None
        self._compaction: asyncio.Task[None] | None = None
        self._advertised_address = settings.address
        self._local_address = ""
        self.support = Support()
        self.sandbox: Sandbox | None = None
        self.supervisor: SupervisorSession | None = None
        self.session: SessionToRegion | None = None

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
        assert self._commit_loop is not None, "not started"
        assert self.supervisor is not None, "not started"
        await wait_first(self._commit_loop.wait_stopped(), self.supervisor.wait_stopped())

    async def stop(self) -> None:
        """Disconnect and close the journal. Tasks keep running. Idempotent."""
        await cancel_and_wait(
            self._watchdog, self._reporting, self._monitoring, self._hang_check, self._sampling
        )
        await cancel_and_wait(self._disk_checks, *self._run_watchers)
        for part in (
            self._proxy,
            self._links,
            self._renewal,
            self.session,
            self._preparer,
            self._dispatcher,
            self._run_api,
            self._remote_inputs,
            self._site,
            self._paths,
            self._region_volumes,
            self.supervisor,
            self._telemetry,
            self._commit_loop,
            self._user_caches,
        ):
            if part is not None:
                await part.stop()
        await cancel_and_wait(self._refresh, *self._site_protection)
        if self._blobs is not None:
            self._blobs.close()
        if self.sandbox is not None:
            await self.sandbox.restore_host()
        if self._trees is not None:
            await asyncio.to_thread(self._trees.stop)
        if self._compaction is not None:
            await self._compaction
        for closing in (self._channels, self._store):
            if closing is not None:
                await closing.close()
        self.session = self.supervisor = self._dispatcher = self._telemetry = None
        self._commit_loop = self._channels = self._store = self._trees = None

    async def _start(self) -> None:
        settings, directories = self.settings, self.directories
        asyncio.get_running_loop().set_default_executor(ProjectExecutor(MAX_THREADS))
        await asyncio.to_thread(check_journal_format, directories.journal)
        await asyncio.to_thread(check_supervisor_format, directories.supervisor)
        await asyncio.to_thread(directories.claim)
        await asyncio.to_thread(read_with_ballast, directories, settings.disk_reserve)
        await asyncio.to_thread(directories.prepare)
        self._store = await asyncio.to_thread(JournalStore, directories.journal)
        await _refuse_merged_gangs(self._store)
        await asyncio.to_thread(self.directory_cache.load)
        await self._paths.start()
        self._capability = await self._inspect_node()
        identity = self._load_identity()
        await self._build(self._store, self._capability, identity)
        assert self._commit_loop is not None, "not started"
        assert self.supervisor is not None, "not started"
        assert self.session is not None, "not started"
        assert self._trees is not None, "not started"
        assert self._links is not None, "not started"
        assert self._run_api is not None, "not started"
        await self._commit_loop.start()
        self._links.start(self._runs())
        self._run_api.start(self._runs())
        self.supervisor.start()
        await self.supervisor.wait_ready()
        # The core must reconcile with the supervisor before the hello lists its runs.
        await self._commit_loop.wait_for_backlog(0)
        known_runs = {run.key for run in self._runs()} | self.supervisor.listed_runs
        await asyncio.to_thread(self._trees.discard_unknown, known_runs)
        self._monitoring = asyncio.create_task(self.monitor.run())
        await self._start_telemetry(self._capability, self.session, self.supervisor)
        await self._watch_disk(self.session)
        self.session.start()
        self._proxy.start(identity)
        devices, post = self._capability.devices, self._commit_loop.post
        watchdog = MemoryWatchdog(
            devices, self.monitor, self._running_commands, self.supervisor, post
        )
        self._watchdog = asyncio.create_task(watchdog.run())
        handover = SetupHandover(directories, self._running, self.supervisor, self._bulkhead)
        shared = SharedFileMonitor(
            self._running_commands, self.supervisor, directories, post, self._bulkhead
        )
        self._run_watchers = [asyncio.create_task(each.run()) for each in (handover, shared)]
        upgrades = self._upgrades.run(self.session, self.supervisor, self._is_empty)
        self._run_watchers.append(asyncio.create_task(upgrades))
        self._run_watchers.append(asyncio.create_task(self._logs.run(self._commands)))
        self._telemetry = TelemetryServer(self.metrics.registry, self._is_healthy)
        self.metrics_port = await self._telemetry.start(
            settings.metrics_port, settings.metrics_host
        )
        self._register_gauges()
        _log.info("serving", node=settings.node, metrics_port=self.metrics_port)

    async def _inspect_node(self) -> NodeCapability:
        """Fingerprint the node, run the self-test, and return what the node can offer."""
        settings = self.settings
        directories = self.directories
        node = self._capability
        if node is None:
            probing = asyncio.to_thread(probe, directories.state)
            probed, _ = await asyncio.gather(probing, self._discover_devices())
            node = probed
        elif settings.fake_gpus:
            await self.monitor.discover()
        trials = TrialSettings.of(settings)
        support = self.support = await check_node(
            trials, self.monitor.devices, directories.selftest
        )
        sandbox = self.sandbox = await asyncio.to_thread(trials.create_sandbox, directories.sandbox)
        sandbox.preparations = self.directory_cache.preparations
        restrict(sandbox, support)
        if support.sandbox:
            directories.check_traversable()
        await self._region_volumes.open(sandbox)
        self._use_paths()  # They may have changed during the self-test.
        self._refresh = asyncio.create_task(sandbox.refresh_policy())
        self._site_protection = sandbox.protect_site(directories, self._clock)
        node = apply_limits(
            self.monitor.devices.advertise(node),
            cpu=settings.cpu,
            memory=settings.memory,
            disk=settings.disk,
            own_users=settings.first_uid is not None,
        )
        await asyncio.to_thread(sandbox.limit_helpers, support.cgroup, settings.pids, node.cpu)
        node = apply_declarations(node, settings)
        has_wheels = bool(settings.python.wheel_dir)
        node = advertise(node, sandbox, support, has_wheels=has_wheels, address=settings.address)
        if support.veth and settings.sandbox.veth and sandbox.network == FILTERED:
            _log.info("the network of tasks uses slirp4netns", reason=support.veth)
        if support.disk_quotas:
            _log.info("a scan enforces resources.disk", reason=support.disk_quotas)
        for part, why in yield_problems(support.cgroup, directories.state).items():
            if why and settings.low_weight:
                _log.info("tasks cannot yield to the owner", part=part, reason=why)
        if node.problems:
            _log.warning("some parts of the node do not work", **node.problems)
        node = with_input_space(node, self.directory_cache.capacity_bytes)
        await asyncio.to_thread(self._find_addresses)
        return await asyncio.to_thread(self._proxy.open, node)

    def _use_paths(self) -> None:
        """Pass the state of the operator's paths to self-tests, new sandboxes and the region."""
        resolved = dict(self._paths.resolved)
        section = changed(self.settings.sandbox, resolved_paths=resolved)
        self.settings = changed(self.settings, sandbox=section)
        if self.sandbox is not None:
            self.sandbox.settings = changed(self.sandbox.settings, resolved_paths=resolved)
        if self.session is not None:
            self.session.reconnect()

    def _find_addresses(self) -> None:
        """Find the address to advertise, and the one that ranks on the host's network use."""
        settings = self.settings
        self._advertised_address = settings.address or default_address(settings.scheduler)
        scheduler = settings.scheduler.rpartition(":")[0].strip("[]")
        self._local_address = local_address(self._advertised_address or scheduler)

    @property
    def _is_pilot(self) -> bool:
        return self.settings.pilot_grace_ms is not None

    def _load_identity(self) -> IdentityDirectory:
        return IdentityDirectory(Path(self.settings.identity_dir), self.settings.trust_domain)

    async def _discover_devices(self) -> None:
        await self.monitor.discover(self.directories.state)

    async def _start_telemetry(
        self, node: NodeCapability, session: SessionToRegion, supervisor: SupervisorSession
    ) -> None:
        """Read and measure the devices before the region can place a run on them."""
        settings, monitor = self.settings.telemetry, self.monitor
        self.metrics.registry.register(TelemetryCollector(node.devices, monitor.samples))
        first_uid = self.settings.first_uid
        reporter = self._reporter = TelemetryReporter(
            node.devices,
            monitor.samples,
            lambda: {index for run in self._running_commands() for index in run.devices},
            lambda: supervisor.hello.pid if supervisor.hello else 0,
            with_host=settings.host,
            host_usage=OwnerUsage(node.cpu, node.memory) if settings.host else None,
            coolant=coolant_sensors(settings),
            task_uids=range(first_uid, first_uid + self.settings.uid_count) if first_uid else (),
            is_paused=partial(os.path.exists, self.directories.state / PAUSE_FILE),
            on_update=partial(self._yield_without_region, session),
        )
        await reporter.start()
        # A probe would disturb the runs, and delay the renewal of their leases.
        free = [] if self._running_commands() else self._idle_devices()
        self._readiness.request(node.devices)
        await self._readiness.check(node.devices, free)
        node = self._readiness.withhold(node)
        idle = {index: monitor.devices.variables([index], sandboxed=False) for index in free}
        self._capability = await asyncio.to_thread(with_performance, node, settings, idle)
        self._reporting = asyncio.create_task(reporter.run())
        session.telemetry = lambda: self._with_disk(reporter.summary)

    def _make_disk_monitor(self, commit_loop: CommitLoop) -> DiskMonitor:
        assert self.supervisor is not None, "not started"

        def commands() -> list[StartRun]:
            rows = commit_loop.runtime.view.values(COMMAND)
            return [row for row in rows if isinstance(row, StartRun)]

        self._disk = DiskMonitor(
            directories=self.directories,
            reserve_bytes=self.settings.disk_reserve,
            chunks=self._chunk_cache,
            max_chunk_bytes=self.settings.cache_bytes,
            trees=self.directory_cache,
            supervisor=self.supervisor,
            commands=commands,
            has_journal=lambda: commit_loop.is_loaded,
            post=commit_loop.post,
        )
        return self._disk

    async def _watch_disk(self, session: SessionToRegion) -> None:
        assert self._disk is not None, "not started"

        def advertise_cache() -> None:
            assert self._capability is not None, "not started"
            size = self.directory_cache.capacity_bytes
            self._capability = with_input_space(self._capability, size)
            session.reconnect()

        await self._disk.check()
        self._disk_checks = asyncio.create_task(self._disk.run(advertise_cache))
        session.is_stalled = self._disk.is_stalled

    def _with_disk(self, load: NodeTelemetry | None) -> NodeTelemetry:
        assert self._disk is not None, "not started"
        capacity = self._disk.capacity_bytes
        return changed(
            load or NodeTelemetry(),
            disk_capacity=min(capacity, self.settings.disk or capacity),
            disk_problem=self._disk.problem,
        )

    def _yield_without_region(self, session: SessionToRegion, telemetry: NodeTelemetry) -> None:
        """Normally the region stops guests, because it also stops gangs and drains replicas."""
        if session.unanswered_ms >= _YIELD_TIMEOUT_MS:
            self._post(YieldToOwner(telemetry=telemetry))

    def _idle_devices(self) -> list[int]:
        """Return the indexes of the devices that neither the owner nor a live run has."""
        assert self._reporter is not None, "not started"
        held = {index for command in self._live_commands() for index in command.devices}
        return [index for index in self._reporter.free_devices() if index not in held]

    async def _compute(self, idle: Sequence[Device]) -> list[DeviceCheck]:
        trials = TrialSettings.of(self.settings)
        directory = self.directories.selftest
        return await quick_computation(trials, self.monitor.devices, self.support, directory, idle)

    async def _check_host(self, key: RunKey) -> str:
        """Return the fault of the host that explains the failure of a run, or ""."""
        return self.settings.host_faults.get(str(key), "")

    def _make_supervisor(self) -> SupervisorProcess:
        settings = self.settings
        return SupervisorProcess(
            self.directories.supervisor,
            cgroup=self.support.cgroup,
            kill_ms=settings.kill_ms,
            node=f"{settings.trust_domain}/{settings.region}/{settings.node}@{settings.scheduler}",
            pilot_grace_ms=settings.pilot_grace_ms,
        )

    async def _open_run_files(self) -> RunTrees:
        trees = self._trees = RunTrees(self.directories, has_quotas=not self.support.disk_quotas)
        trees.start()
        await asyncio.to_thread(self._chunk_cache.load)
        return trees

    async def _build(
        self, store: JournalStore, capability: NodeCapability, identity: IdentityDirectory
    ) -> None:
        settings, directories = self.settings, self.directories
        commit_loop = self._commit_loop = self._make_commit_loop(store)
        process = self._process = self._make_supervisor()
        self.supervisor = SupervisorSession(process, directories, commit_loop.post)
        connection = self._connect(identity)
        self.session = self._make_session(connection, commit_loop.post)
        site, blobs = await self._open_site(connection, self.session)
        trees = await self._open_run_files()
        task_settings = self._task_settings(capability)
        assert self.sandbox is not None, "not started"
        self.session.on_purge = partial(self._purge, store, self._chunk_cache)
        secrets = RunSecrets(partial(fetch_secrets, connection))
        transfers = Transfers(self.sandbox, secrets, settings.transfer_stall_ms)
        self._serve_debug(connection, capability, secrets, commit_loop.post)
        diagnoser = self._start_diagnosis(secrets, commit_loop.post)
        self.session.health = DeviceHealth(
            settings, self.monitor, self.session.reply, self._readiness.busy
        )
        self._user_caches = UserCaches(self.directory_cache, directories, self.sandbox)
        specs = StartSpecBuilder(directories, task_settings, self.sandbox)
        driver = ProcessDriver(self.supervisor, trees, specs, self._bulkhead, commit_loop.post)
        checkpoints = CheckpointUploader(
            directories,
            blobs,
            self._chunk_cache,
            transfers,
            self._clock,
            self._bulkhead,
            work_directory,
            driver.frozen,
            partial(await_ranks, connection),
            commit_loop.post,
            self._pinned,
            driver.warn,
        )
        self.session.on_keep_snapshots = checkpoints.on_keep_snapshots
        self._dispatcher = EffectDispatcher(
            health=self.session.health,
            disk_problem=self._make_disk_monitor(commit_loop).explain_failure,
            site_outage=site.explain_exit,
            check_host=self._check_host,
            drain_links=self._make_links(connection).drain,
            secrets=secrets,
            session=self.session,
            driver=driver,
            trees=trees,
            stager=self._make_stager(connection, blobs, trees, secrets, transfers, task_settings),
            checkpoints=checkpoints,
            transfers=transfers,
            collector=Collector(
                directories,
                blobs,
                self._logs,
                checkpoints,
                transfers,
                secrets,
                results_directory,
                diagnoser.diagnose,
                self._user_caches.keep,
                self._bulkhead,
                commit_loop.post,
            ),
            bulkhead=self._bulkhead,
            crashes=CrashRecords(directories.crashes, self._boot_id),
            post=commit_loop.post,
        )

    async def _open_site(
        self, connection: RegionConnection, session: SessionToRegion
    ) -> tuple[SiteMonitor, RegionBlobs]:
        """Start following the `[network]` table, and create a client of blobs that uses it."""
        sandbox = self.sandbox
        assert sandbox is not None, "not started"
        self._site = SiteMonitor(self.settings, sandbox, session.reconnect)
        await self._site.start()
        session.on_network = self._site.inherit
        session.on_volumes = self._region_volumes.inherit
        self._blobs = connection.blobs(self._rng, lambda: sandbox.site)
        return self._site, self._blobs

    def _connect(self, identity: IdentityDirectory) -> RegionConnection:
        settings = self.settings
        channels = self._channels = monitored_channels(identity, self._clock, self.metrics)
        channels.start()
        connection = RegionConnection(
            channels,
            scheduler=settings.scheduler,
            region=settings.region,
            trust_domain=settings.trust_domain,
        )
        if settings.renew:
            self._start_renewal(identity, connection)
        return connection

    def _start_renewal(self, identity: IdentityDirectory, connection: RegionConnection) -> None:
        request = partial(renew_or_refresh, identity, self._clock, connection.renew)
        self._renewal = self.renewal_type(identity, request, self._clock, self._rng)
        self._renewal.start()

    def _start_diagnosis(self, secrets: RunSecrets, post: EventSink) -> FailureDiagnoser:
        assert self.supervisor is not None, "not started"
        assert self.sandbox is not None, "not started"
        settings, directories = self.settings, self.directories
        hangs = HangDetector(
            running=self._running_commands,
            supervisor=self.supervisor,
            directories=directories,
            device_samples=self.monitor.samples,
            dump_stacks=StackDumper(self.sandbox, directories, secrets).dump,
            clock=self._clock,
            post=post,
            bulkhead=self._bulkhead,
        )
        self._hang_check = asyncio.create_task(hangs.run())
        return FailureDiagnoser(
            directories, secrets, self.monitor.events, self._clock, settings.rules_file
        )

    def _make_stager(
        self,
        connection: RegionConnection,
        blobs: RegionBlobs,
        trees: RunTrees,
        secrets: RunSecrets,
        transfers: Transfers,
        task_settings: TaskSettings,
    ) -> Stager:
        assert self.session is not None, "not connected"
        assert self._site is not None, "not connected"
        settings, cache = self.settings, self._chunk_cache
        uploads = asyncio.Semaphore(MAX_UPLOADS)
        site_input = partial(SiteInput, connection.site_cache_stub, blobs, uploads)
        self._remote_inputs = RemoteInputs(
            self.directory_cache, transfers, site_input, self.directories.trees
        )
        inputs = InputStep(
            self.directory_cache,
            cache,
            blobs,
            transfers,
            self._remote_inputs,
            self._paths,
            partial(list_input_files, connection),
            region_volumes=self._region_volumes,
            has_sandbox=not self.support.sandbox,
        )
        write_files = partial(write_uploads, cache, self.directory_cache, blobs)
        steps = self._steps(task_settings, inputs, connection, write_files)
        stager = Stager(
            self.directories,
            trees,
            cache,
            self.directory_cache,
            blobs,
            secrets,
            transfers,
            steps,
            settings.staging_ms,
            self.session.is_up.is_set,
            work_directory,
            self._site.explain_staging,
            self._pinned,
            self._region_volumes.account_of,
        )
        self._preparer = self.session.preparer = Preparer(
            stager,
            self.directories,
            self.directory_cache,
            cache,
            secrets,
            self._bulkhead,
            self._live_commands,
        )
        return stager

    def _steps(
        self,
        tasks: TaskSettings,
        inputs: InputStep,
        region: RegionConnection,
        write_files: WriteFiles,
    ) -> StagingSteps:
        settings = self.settings
        sandbox = self.sandbox
        cache = self.directory_cache
        assert sandbox is not None, "not started"
        assert self._capability is not None, "not started"
        assert self._user_caches is not None, "not started"
        assert self._site is not None, "not started"
        host_path = ":".join((*tasks.task_path, SYSTEM_PATH))
        has_sandbox = not sandbox.unavailable
        self._run_api = RunApiSockets(region, self._run_named, self.directories, has_sandbox)
        return StagingSteps(
            image=[
                ImageStep(settings.images, sandbox, cache, tasks.devices),
                DriverCheckStep(self._capability, with_python=False),
            ],
            inputs=[inputs],
            environment=[
                PythonStep(
                    settings.python, sandbox, cache, host_path, cuda_version(self._capability)
                ),
                LayerStep(
                    settings.python,
                    sandbox,
                    cache,
                    tasks.devices.values(),
                    write_files,
                    self._site.explain_staging,
                    BuildLogs(settings.log_bytes),
                ),
                PipStep(settings.python, sandbox),
                DriverCheckStep(
                    self._capability, with_python=True, checks_setup=not sandbox.unavailable
                ),
            ],
            last=self._user_caches,  # What the run needs can then still evict its caches.
            client=self._run_api,
        )

    def _serve_debug(
        self,
        connection: RegionConnection,
        capability: NodeCapability,
        secrets: RunSecrets,
        post: EventSink,
    ) -> None:
        assert self.session is not None, "not started"
        assert self.supervisor is not None, "not started"
        assert self.sandbox is not None, "not started"
        settings, directories = self.settings, self.directories
        stats = StatsReader(
            settings.node,
            self.supervisor,
            directories,
            capability.devices,
            self.monitor,
            self._clock,
        )
        activity = ActivityMonitor(
            running=self._running,
            stats=stats,
            sandbox=self.sandbox,
            directories=directories,
            clock=self._clock,
            post=post,
            bulkhead=self._bulkhead,
        )
        self._sampling = asyncio.create_task(activity.run())
        save = partial(save_now, self._core, self._clock, post)
        debug = DebugSessions(
            self._find_run,
            stats,
            secrets,
            self.sandbox,
            directories,
            self._bulkhead,
            activity,
            save,
        )
        self.session.serve_debug(DialBacks(connection.debug_stub, debug.serve))

    def _make_links(self, connection: RegionConnection) -> LinkListeners:
        assert self.sandbox is not None, "not started"
        self._links = LinkListeners(connection, self._run_named, self.sandbox, self.directories)
        return self._links

    def _make_session(self, connection: RegionConnection, post: EventSink) -> SessionToRegion:
        settings = self.settings
        session = SessionToRegion(
            connection.session_stub,
            connection.to_error,
            self._hello,
            post,
            cached=lambda: largest(self.directory_cache.summary()),
            margin=self._margin,
            clock=self._clock,
            backoff=Backoff(
                settings.reconnect_ms / 1000, settings.reconnect_max_ms / 1000, rng=self._rng
            ),
        )
        self._logs = LogShipper(
            connection.log_stub, self.directories, self._clock, self._rng, self._bulkhead
        )
        session.serve_logs(LogReads(self._find_logs, self._logs, session.reply, self._bulkhead))
        return session

    @property
    def _margin(self) -> LeaseMargin:
        return LeaseMargin(self.settings.kill_ms, self.settings.delta_ms)

    def _task_settings(self, capability: NodeCapability) -> TaskSettings:
        settings = self.settings
        return TaskSettings(
            task_path=settings.task_path,
            uid_base=settings.uid_base,
            log_bytes=settings.log_bytes,
            pids=settings.pids,
            grace_ms=settings.grace_ms,
            devices={device.index: device for device in capability.devices},
            exposure=self.monitor.devices,
            numa_cpus=numa_cpus(),
            address=self._local_address,
        )

    def _make_commit_loop(self, store: JournalStore) -> CommitLoop:
        return CommitLoop(
            Runtime(self._make_core, encode, bulkhead=CoreBulkhead(origin_of, replacement_for)),
            store,
            self._clock,
            shards=(SHARD,),
            decoders=_DECODERS,
            release=self._release,
            before_load=self._before_reload,
            on_contained=lambda: self.metrics.counter(ALARMS, INTERNAL_ERROR).inc(),
        )

    def _before_reload(self) -> None:
        """Reconnect, so that a reloaded core receives `SupervisorUp` and `RegionUp` again."""
        if self._dispatcher is not None:
            self._dispatcher.reset()
        if self.session is not None:
            self.session.reconnect()

    def _make_core(self, loaded: Iterable[LoadedRow], now: Now) -> AgentCore:
        settings = self.settings
        node = NodeSettings(
            site=settings.site,
            slots=settings.uid_count,
            margin=self._margin,
            resend_ms=settings.resend_ms,
            is_pilot=self._is_pilot,
        )
        return AgentCore(loaded, now, meter=self.monitor.with_device_use, node=node)

    def _post(self, event: Event) -> None:
        if self._commit_loop is not None:
            self._commit_loop.post(event)

    def _release(self, effects: Sequence[ExternalEffect], _logged: Sequence[LogEntry]) -> None:
        assert self._dispatcher is not None, "not started"
        for effect in effects:
            if isinstance(effect, Stage) and self._preparer is not None:
                self._preparer.on_staging(effect.command)
        self._dispatcher.dispatch(effects)
        self._proxy.on_commit()

    def _runs(self) -> list[NodeRun]:
        assert self._commit_loop is not None, "not started"
        runs = self._commit_loop.runtime.view.values(RUN)
        return [run for run in runs if isinstance(run, NodeRun)]

    @cached_property
    def _upgrades(self) -> UpgradeMonitor:
        return UpgradeMonitor(self.settings)

    def _is_empty(self) -> bool:
        return self._is_healthy() and not self._runs()

    def _hello(self) -> AgentHello:
        assert self._capability is not None, "not started"
        assert self.supervisor is not None, "not started"
        listed = [
            AgentRun(task=run.key.task, token=run.key.token, state=REPORTED_STATE[run.phase])
            for run in self._runs()
        ]
        if core := self._core():
            listed += core.orphans.inventory
        assert self._site is not None, "not started"
        capability = self._paths.advertise(self._site.advertise(self._capability))
        capability = self._region_volumes.advertise(capability)
        if not self.support.sandbox:
            tags = {**capability.sandbox_tags, LINKS: "true"}
            capability = changed(capability, sandbox_tags=tags)
        return AgentHello(
            node=self.settings.node,
            incarnation=self.incarnation,
            boot_id=self._boot_id,
            site=self.settings.site,
            software=software(),
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            capability=self._upgrades.advertise(capability),
            runs=tuple(listed),
            supervisor_incarnation=self.supervisor.incarnation,
            address=self._advertised_address,
            service_port=self._proxy.port,
            machine=machine_id(self.supervisor.journal),
        )

    def _purge(self, store: JournalStore, cache: ChunkCache, message: PurgeCache) -> None:
        async def compact() -> None:
            with suppress(StoreUnavailableError):  # The next commit reports a failing disk.
                await store.compact()

        if self._preparer is not None:
            for task in self._preparer.cancel(message.tasks):  # It has pins until it has ended.
                task.add_done_callback(lambda _: self._purge(store, cache, message))
        cache.discard({ChunkOwner(task, each) for task in message.tasks for each in (False, True)})
        self.directory_cache.discard(message.tasks)
        if self._compaction is None or self._compaction.done():
            self._compaction = asyncio.create_task(compact())

    def _core(self) -> AgentCore | None:
        assert self._commit_loop is not None, "not started"
        core = self._commit_loop.runtime.core
        return core if isinstance(core, AgentCore) else None

    def _newest(self, task: str, n: int) -> NodeRun | None:
        runs = [run for run in self._runs() if run.key.task == task and run.n == n]
        return max(runs, key=lambda each: each.key.token, default=None)

    @cached_property
    def _pinned(self) -> PinnedDisks:
        return PinnedDisks(lambda key: any(run.key == key for run in self._runs()))

    def _live_commands(self) -> list[StartRun]:
        live = filter(None, (self._run_named(str(run.key)) for run in self._runs() if run.is_live))
        return [command for _, command in live]

    def _running_commands(self) -> list[StartRun]:
        return [command for _, command in self._running()]

    def _running(self) -> list[tuple[NodeRun, StartRun]]:
        assert self._commit_loop is not None, "not started"
        view = self._commit_loop.runtime.view
        running = (run for run in self._runs() if run.is_live and run.started_ns)
        pairs = ((run, view.get(COMMAND, str(run.key))) for run in running)
        return [(run, command) for run, command in pairs if isinstance(command, StartRun)]

    def _find_run(self, task: str, n: int) -> tuple[NodeRun, StartRun] | None:
        assert self._commit_loop is not None, "not started"
        run = self._newest(task, n)
        command = run and self._commit_loop.runtime.view.get(COMMAND, str(run.key))
        return (run, command) if run and isinstance(command, StartRun) else None

    def _run_named(self, key: str) -> tuple[NodeRun, StartRun] | None:
        assert self._commit_loop is not None, "not started"
        view = self._commit_loop.runtime.view
        run = view.get(RUN, key)
        command = view.get(COMMAND, key)
        if isinstance(run, NodeRun) and isinstance(command, StartRun):
            return run, command
        return None

    def _find_logs(self, task: str, n: int) -> tuple[StartRun, bool] | None:
        if (found := self._find_run(task, n)) is None:
            return None
        run, command = found
        return command, run.is_live

    def _commands(self) -> list[StartRun]:
        named = filter(None, (self._run_named(str(run.key)) for run in self._runs()))
        return [command for _, command in named]

    def _is_healthy(self) -> bool:
        loaded = self._commit_loop is not None and self._commit_loop.is_loaded
        return loaded and self.supervisor is not None and self.supervisor.is_up.is_set()

    def _register_gauges(self) -> None:
        """Register gauges that are computed on each scrape."""
        session, process = self.session, self._process
        assert session is not None, "not started"
        assert process is not None, "not started"
        self.metrics.gauge(BUILD, software(), "agent").set(1)
        self.metrics.gauge(AGENT_RUNS).set_function(self._count_runs)
        self.metrics.gauge(AGENT_ATTACHED).set_function(lambda: float(session.is_up.is_set()))
        self.metrics.gauge(AGENT_SUPERVISOR_STARTS).set_function(lambda: float(process.starts))

    def _count_runs(self) -> float:
        return (
            float(self._commit_loop.runtime.view.count(RUN))
            if self._commit_loop is not None
            else 0.0
        )


async def _refuse_merged_gangs(store: JournalStore) -> None:
    """Raise WRONG_STATE if the node has a run that only the agent of 0.6.1 can finish."""
    decode = decoder(StartRun)
    commands = [decode(row.body) async for row in store.scan(SHARD, COMMAND)]
    if tasks := {command.task for command in commands if command.is_merged_gang}:
        raise unfinished_gangs_error(tasks)
