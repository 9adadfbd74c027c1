"""The machine of an agent: its directories, devices and sandbox, and what it can offer."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from edge_agent.adapters.committed_runs import CommittedRuns
from edge_agent.adapters.disk import read_with_ballast
from edge_agent.adapters.serving.proxy import NodeProxy
from edge_agent.assembly.stops import StopStack
from edge_agent.devices.monitor import DeviceMonitor
from edge_agent.domain.settings import AgentSettings
from edge_agent.fingerprint.runner import apply_declarations, apply_limits, probe
from edge_agent.node_disk.chunk_cache import ChunkCache
from edge_agent.node_disk.directories import Directories
from edge_agent.node_disk.directory_cache import DirectoryCache
from edge_agent.run_files.inputs.data_step import with_input_space
from edge_agent.run_files.inputs.region_volumes import RegionVolumes
from edge_agent.run_files.inputs.volumes import PathMonitor
from edge_agent.sandbox.addresses import default_address, local_address
from edge_agent.sandbox.runtime import FILTERED, Sandbox
from edge_agent.selftest.checks import check_node
from edge_agent.selftest.computation import DeviceCheck, quick_computation
from edge_agent.selftest.readiness import DeviceReadiness
from edge_agent.selftest.result import Support, advertise, restrict
from edge_agent.selftest.trials import TrialSettings
from edge_agent.selftest.yielding import yield_problems
from edge_agent.telemetry.probes import with_performance
from edge_agent.telemetry.reporter import TelemetryReporter
from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.model.pool import Device, NodeCapability
from serverlib.rules.capability.simulated import Simulation
from serverlib.store.journal import JournalStore, check_journal_format

_log = logger(__name__)


class LocalNode:
    """Finds out what this machine can offer, and keeps that up to date."""

    sandbox: Sandbox
    """Set by `inspect`."""
    capability: NodeCapability
    """Set by `inspect`."""

    def __init__(
        self, settings: AgentSettings, clock: Clock, runs: CommittedRuns, stops: StopStack
    ) -> None:
        self.settings = settings
        self._clock = clock
        self._runs = runs
        self._stops = stops
        self.boot_id = clock.now().boot_id
        writable = {name for name, volume in settings.volumes.items() if volume.writable}
        self.directories = Directories(Path(settings.state_dir), settings.first_uid, writable)
        self.directory_cache = DirectoryCache(
            self.directories, settings.directory_cache_bytes, self.boot_id
        )
        self.chunk_cache = ChunkCache(self.directories.cache, settings.cache_bytes)
        self.directory_cache.chunks = self.chunk_cache
        simulation = Simulation(
            devices=settings.fake_gpus, node=settings.node, state_dir=settings.state_dir
        )
        self.monitor = DeviceMonitor(clock, simulation if settings.fake_gpus else None)
        self.readiness = DeviceReadiness(
            self._compute, settings.failed_devices, settings.failed_in_image
        )
        self.proxy = NodeProxy(settings, runs.running)
        mounts_file = self.directories.volume_mounts
        host_paths = settings.sandbox.host_paths
        self.paths = PathMonitor(settings.volumes, host_paths, self._use_paths, mounts_file)
        self.region_volumes = RegionVolumes(settings, self.directories, self._use_paths)
        self.path_listeners: list[Callable[[], None]] = []
        """Called when one of the operator's paths appears, moves or fails."""
        self.support = Support()
        self.advertised_address = settings.address
        self.local_address = ""

    async def open_state(self) -> JournalStore:
        """Prepare the state directory, and open and lock its journal."""
        directories = self.directories
        # The state of another version must stay unchanged, so its format is checked first.
        await asyncio.to_thread(check_journal_format, directories.journal)
        await asyncio.to_thread(directories.claim)
        await asyncio.to_thread(read_with_ballast, directories, self.settings.disk_reserve)
        await asyncio.to_thread(directories.prepare)
        store = await asyncio.to_thread(JournalStore, directories.journal)
        self._stops.base.push_async_callback(store.close)
        await asyncio.to_thread(self.directory_cache.load)
        return store

    async def inspect(
        self, node: NodeCapability | None, discover_devices: Callable[[], Awaitable[None]]
    ) -> None:
        """Fingerprint the node unless `node` is given, run the self-test, and open the sandbox."""
        self._stops.work.push_async_callback(self.paths.stop)
        await self.paths.start()
        if node is None:
            probing = asyncio.to_thread(probe, self.directories.state)
            probed, _ = await asyncio.gather(probing, discover_devices())
            node = probed
        elif self.settings.fake_gpus:
            await self.monitor.discover()
        trials = TrialSettings.of(self.settings)
        self.support = await check_node(trials, self.monitor.devices, self.directories.selftest)
        await self._open_sandbox(trials)
        node = await self._offer(node)
        await asyncio.to_thread(self._find_addresses)
        # The proxy serves much later. If the start fails before that, this closes its port.
        self._stops.base.push_async_callback(self.proxy.stop)
        self.capability = await asyncio.to_thread(self.proxy.open, node)

    async def _open_sandbox(self, trials: TrialSettings) -> None:
        directories, stops = self.directories, self._stops
        sandbox = self.sandbox = await asyncio.to_thread(trials.create_sandbox, directories.sandbox)
        stops.base.push_async_callback(sandbox.restore_host)
        sandbox.preparations = self.directory_cache.preparations
        restrict(sandbox, self.support)
        if self.support.sandbox:
            directories.check_traversable()
        stops.work.push_async_callback(self.region_volumes.stop)
        await self.region_volumes.open(sandbox)
        self.path_listeners.append(self._update_sandbox_paths)
        self._use_paths()  # They may have changed during the self-test.
        # Staging runs helpers in sandboxes, so these loops must outlast the `work` stage.
        refresh = asyncio.create_task(sandbox.refresh_policy())
        protection = sandbox.protect_site(directories, self._clock)
        stops.base.push_async_callback(cancel_and_wait, refresh, *protection)

    async def _offer(self, node: NodeCapability) -> NodeCapability:
        """Apply the operator's limits and the result of the self-test to a fingerprint."""
        settings = self.settings
        sandbox, support = self.sandbox, self.support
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
        for part, why in yield_problems(support.cgroup, self.directories.state).items():
            if why and settings.low_weight:
                _log.info("tasks cannot yield to the owner", part=part, reason=why)
        if node.problems:
            _log.warning("some parts of the node do not work", **node.problems)
        return with_input_space(node, self.directory_cache.capacity_bytes)

    def _use_paths(self) -> None:
        """Pass the state of the operator's paths to self-tests and to the listeners."""
        section = changed(self.settings.sandbox, resolved_paths=dict(self.paths.resolved))
        self.settings = changed(self.settings, sandbox=section)
        for listener in self.path_listeners:
            listener()

    def _update_sandbox_paths(self) -> None:
        resolved = self.settings.sandbox.resolved_paths
        self.sandbox.settings = changed(self.sandbox.settings, resolved_paths=resolved)

    def _find_addresses(self) -> None:
        """Find the address to advertise, and the one that ranks on the host's network use."""
        settings = self.settings
        self.advertised_address = settings.address or default_address(settings.scheduler)
        scheduler = settings.scheduler.rpartition(":")[0].strip("[]")
        self.local_address = local_address(self.advertised_address or scheduler)

    async def measure_devices(self, reporter: TelemetryReporter) -> None:
        """Check and measure the idle devices, and withhold those that fail."""
        node = self.capability
        # A probe would disturb the runs, and delay the renewal of their leases.
        free = [] if self._runs.running_commands() else self.idle_devices(reporter)
        self.readiness.request(node.devices)
        await self.readiness.check(node.devices, free)
        node = self.readiness.withhold(node)
        idle = {index: self.monitor.devices.variables([index], sandboxed=False) for index in free}
        settings = self.settings.telemetry
        self.capability = await asyncio.to_thread(with_performance, node, settings, idle)

    def idle_devices(self, reporter: TelemetryReporter) -> list[int]:
        """Return the indexes of the devices that neither the owner nor a live run has."""
        held = {index for command in self._runs.live_commands() for index in command.devices}
        return [index for index in reporter.free_devices() if index not in held]

    async def _compute(self, idle: Sequence[Device]) -> list[DeviceCheck]:
        trials = TrialSettings.of(self.settings)
        directory = self.directories.selftest
        return await quick_computation(trials, self.monitor.devices, self.support, directory, idle)
