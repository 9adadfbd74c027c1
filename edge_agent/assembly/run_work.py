"""Create the parts that stage, start, watch and collect runs, and connect them to the session."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from edge_agent.adapters.committed_runs import CommittedRuns
from edge_agent.adapters.disk import DiskMonitor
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
from edge_agent.assembly.node import LocalNode
from edge_agent.assembly.stops import StopStack
from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.containment.crashes import CrashRecords
from edge_agent.diagnosis.activity import ActivityMonitor
from edge_agent.diagnosis.failures import FailureDiagnoser
from edge_agent.diagnosis.hangs import HangDetector
from edge_agent.diagnosis.stacks import StackDumper
from edge_agent.domain.events import Event, ExternalEffect, RunKey
from edge_agent.drivers.container import work_directory
from edge_agent.drivers.devices import numa_cpus
from edge_agent.drivers.process import ProcessDriver
from edge_agent.drivers.start_spec import StartSpecBuilder, TaskSettings
from edge_agent.drivers.stats import StatsReader
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.node_disk.trees import RunTrees
from edge_agent.run_files.checkpoints.pinned_disks import PinnedDisks
from edge_agent.run_files.checkpoints.restore_observers import RestoreObservers
from edge_agent.run_files.checkpoints.snapshotter import CheckpointUploader
from edge_agent.run_files.inputs.build_layer import LayerStep
from edge_agent.run_files.inputs.data_step import InputStep
from edge_agent.run_files.inputs.layer_output import BuildLogs
from edge_agent.run_files.inputs.layer_pins import PinnedLayerStep
from edge_agent.run_files.inputs.overlap import StagingSteps
from edge_agent.run_files.inputs.preparer import Preparer
from edge_agent.run_files.inputs.remote import RemoteInputs
from edge_agent.run_files.inputs.site_cache import MAX_UPLOADS, SiteInput
from edge_agent.run_files.inputs.stager import Stager
from edge_agent.run_files.inputs.uploads import write_uploads
from edge_agent.run_files.inputs.user_caches import UserCaches
from edge_agent.run_files.outputs.collector import Collector
from edge_agent.run_files.outputs.log_shipper import LogShipper
from edge_agent.run_files.outputs.result_store import ResultStore
from edge_agent.run_files.transfer.secrets import RunSecrets
from edge_agent.run_files.transfer.transfers import Transfers
from edge_agent.site_network.monitor import SiteMonitor
from edge_agent.software.conda import cuda_version
from edge_agent.software.driver_check import DriverCheckStep
from edge_agent.software.images import ImageStep
from edge_agent.software.python import PipStep, PythonStep
from intertie.base.interfaces import Clock
from intertie.base.programs import SYSTEM_PATH
from serverlib.rpc.tunnels import DialBacks
from serverlib.runtime.commit_loop import CommitLoop


@dataclass(frozen=True)
class RunWork:
    """The parts that the agent still starts or calls after they were built."""

    dispatcher: EffectDispatcher
    preparer: Preparer
    links: LinkListeners
    run_api: RunApiSockets
    disk: DiskMonitor
    logs: LogShipper
    restore_observers: RestoreObservers


class RunWorkBuilder:
    """Builds the `RunWork` of an inspected node, and registers the stop of each part."""

    def __init__(
        self,
        *,
        node: LocalNode,
        runs: CommittedRuns,
        commit_loop: CommitLoop[Event, ExternalEffect],
        supervisor: SupervisorSession,
        connection: RegionConnection,
        session: SessionToRegion,
        site: SiteMonitor,
        trees: RunTrees,
        bulkhead: Bulkhead,
        clock: Clock,
        rng: random.Random,
        stops: StopStack,
    ) -> None:
        self._node = node
        self._runs = runs
        self._commit_loop = commit_loop
        self._supervisor = supervisor
        self._connection = connection
        self._session = session
        self._site = site
        self._trees = trees
        self._bulkhead = bulkhead
        self._clock = clock
        self._rng = rng
        self._stops = stops
        self._post = commit_loop.post
        self._secrets = RunSecrets(partial(fetch_secrets, connection))
        self._transfers = Transfers(node.sandbox, self._secrets, node.settings.transfer_stall_ms)
        self._pinned = PinnedDisks(runs.has)
        self._observers = RestoreObservers()
        self._blobs = connection.blobs(rng, lambda: node.sandbox.site)
        stops.base.callback(self._blobs.close)

    def build(self, check_host: Callable[[RunKey], Awaitable[str]]) -> RunWork:
        """Build all parts. `check_host` returns the host's fault that explains a failed run."""
        node, session = self._node, self._session
        directories, stops = node.directories, self._stops
        logs = self._serve_logs()
        self._serve_debug()
        self._detect_hangs()
        session.health = DeviceHealth(
            node.settings, node.monitor, session.reply, node.readiness.busy
        )
        user_caches = UserCaches(node.directory_cache, directories, node.sandbox)
        stops.base.push_async_callback(user_caches.stop)
        links = LinkListeners(self._connection, self._runs.named, node.sandbox, directories)
        stops.intake.push_async_callback(links.stop)
        inputs = self._input_step()
        has_sandbox = not node.sandbox.unavailable
        run_api = RunApiSockets(self._connection, self._runs.named, directories, has_sandbox)
        stops.work.push_async_callback(run_api.stop)
        task_settings = self._task_settings()
        stager = self._stager(self._steps(task_settings, inputs, user_caches, run_api))
        specs = StartSpecBuilder(directories, task_settings, node.sandbox)
        driver = ProcessDriver(self._supervisor, self._trees, specs, self._bulkhead, self._post)
        checkpoints = self._checkpoints(driver)
        session.on_keep_snapshots = checkpoints.on_keep_snapshots
        disk = self._disk_monitor()
        dispatcher = EffectDispatcher(
            health=session.health,
            disk_problem=disk.explain_failure,
            site_outage=self._site.explain_exit,
            check_host=check_host,
            drain_links=links.drain,
            secrets=self._secrets,
            session=session,
            driver=driver,
            trees=self._trees,
            stager=stager,
            checkpoints=checkpoints,
            transfers=self._transfers,
            collector=self._collector(logs, checkpoints, user_caches),
            bulkhead=self._bulkhead,
            crashes=CrashRecords(directories.crashes, node.boot_id),
            post=self._post,
        )
        stops.work.push_async_callback(dispatcher.stop)
        preparer = session.preparer = Preparer(
            stager,
            directories,
            node.directory_cache,
            node.chunk_cache,
            self._secrets,
            self._bulkhead,
            self._runs.live_commands,
        )
        stops.work.push_async_callback(preparer.stop)
        return RunWork(dispatcher, preparer, links, run_api, disk, logs, self._observers)

    def _serve_logs(self) -> LogShipper:
        session, bulkhead = self._session, self._bulkhead
        logs = LogShipper(
            self._connection.log_stub, self._node.directories, self._clock, self._rng, bulkhead
        )
        session.serve_logs(LogReads(self._runs.find_logs, logs, session.reply, bulkhead))
        return logs

    def _serve_debug(self) -> None:
        node = self._node
        stats = StatsReader(
            node.settings.node,
            self._supervisor,
            node.directories,
            node.capability.devices,
            node.monitor,
            self._clock,
        )
        activity = ActivityMonitor(
            running=self._runs.running,
            stats=stats,
            sandbox=node.sandbox,
            directories=node.directories,
            clock=self._clock,
            post=self._post,
            bulkhead=self._bulkhead,
        )
        self._stops.spawn(activity.run())
        debug = DebugSessions(
            self._runs.find,
            stats,
            self._secrets,
            node.sandbox,
            node.directories,
            self._bulkhead,
            activity,
            partial(save_now, self._runs.core, self._clock, self._post),
        )
        self._session.serve_debug(DialBacks(self._connection.debug_stub, debug.serve))

    def _detect_hangs(self) -> None:
        node = self._node
        hangs = HangDetector(
            running=self._runs.running_commands,
            supervisor=self._supervisor,
            directories=node.directories,
            device_samples=node.monitor.samples,
            dump_stacks=StackDumper(node.sandbox, node.directories, self._secrets).dump,
            clock=self._clock,
            post=self._post,
            bulkhead=self._bulkhead,
        )
        self._stops.spawn(hangs.run())

    def _task_settings(self) -> TaskSettings:
        node, settings = self._node, self._node.settings
        return TaskSettings(
            task_path=settings.task_path,
            uid_base=settings.uid_base,
            log_bytes=settings.log_bytes,
            pids=settings.pids,
            grace_ms=settings.grace_ms,
            devices={device.index: device for device in node.capability.devices},
            exposure=node.monitor.devices,
            numa_cpus=numa_cpus(),
            address=node.local_address,
            imex_for_all=settings.sandbox.imex_for_all,
        )

    def _input_step(self) -> InputStep:
        node, connection = self._node, self._connection
        uploads = asyncio.Semaphore(MAX_UPLOADS)
        site_input = partial(SiteInput, connection.site_cache_stub, self._blobs, uploads)
        remote = RemoteInputs(
            node.directory_cache, self._transfers, site_input, node.directories.trees
        )
        self._stops.work.push_async_callback(remote.stop)
        return InputStep(
            node.directory_cache,
            node.chunk_cache,
            self._blobs,
            self._transfers,
            remote,
            node.paths,
            partial(list_input_files, connection),
            region_volumes=node.region_volumes,
            has_sandbox=not node.support.sandbox,
        )

    def _steps(
        self,
        tasks: TaskSettings,
        inputs: InputStep,
        user_caches: UserCaches,
        run_api: RunApiSockets,
    ) -> StagingSteps:
        node, settings = self._node, self._node.settings
        sandbox, cache = node.sandbox, node.directory_cache
        host_path = ":".join((*tasks.task_path, SYSTEM_PATH))
        write_files = partial(write_uploads, node.chunk_cache, cache, self._blobs)
        return StagingSteps(
            image=[
                ImageStep(settings.images, sandbox, cache, tasks.devices),
                DriverCheckStep(node.capability, with_python=False),
            ],
            inputs=[inputs],
            environment=[
                PythonStep(
                    settings.python, sandbox, cache, host_path, cuda_version(node.capability)
                ),
                PinnedLayerStep(
                    LayerStep(
                        settings.python,
                        sandbox,
                        cache,
                        tasks.devices.values(),
                        write_files,
                        self._site.explain_staging,
                        BuildLogs(settings.log_bytes),
                    )
                ),
                PipStep(settings.python, sandbox),
                DriverCheckStep(
                    node.capability, with_python=True, checks_setup=not sandbox.unavailable
                ),
            ],
            last=user_caches,  # What the run needs can then still evict its caches.
            client=run_api,
        )

    def _stager(self, steps: StagingSteps) -> Stager:
        node = self._node
        return Stager(
            node.directories,
            self._trees,
            node.chunk_cache,
            node.directory_cache,
            self._blobs,
            self._secrets,
            self._transfers,
            steps,
            node.settings.staging_ms,
            self._session.is_up.is_set,
            work_directory,
            self._site.explain_staging,
            self._pinned,
            self._observers,
            node.region_volumes.account_of,
        )

    def _checkpoints(self, driver: ProcessDriver) -> CheckpointUploader:
        return CheckpointUploader(
            self._node.directories,
            self._blobs,
            self._node.chunk_cache,
            self._transfers,
            self._clock,
            self._bulkhead,
            work_directory,
            driver.frozen,
            partial(await_ranks, self._connection),
            self._post,
            self._pinned,
            self._observers,
        )

    def _collector(
        self, logs: LogShipper, checkpoints: CheckpointUploader, user_caches: UserCaches
    ) -> Collector:
        node, secrets = self._node, self._secrets
        diagnoser = FailureDiagnoser(
            node.directories, secrets, node.monitor.events, self._clock, node.settings.rules_file
        )
        return Collector(
            node.directories,
            self._blobs,
            logs,
            checkpoints,
            ResultStore(self._blobs, self._transfers, secrets),
            secrets,
            work_directory,
            diagnoser.diagnose,
            user_caches.keep,
            self._bulkhead,
            self._post,
        )

    def _disk_monitor(self) -> DiskMonitor:
        node = self._node
        return DiskMonitor(
            directories=node.directories,
            reserve_bytes=node.settings.disk_reserve,
            chunks=node.chunk_cache,
            max_chunk_bytes=node.settings.cache_bytes,
            trees=node.directory_cache,
            supervisor=self._supervisor,
            commands=self._runs.stored_commands,
            has_journal=lambda: self._commit_loop.is_loaded,
            post=self._post,
        )
