"""An edge agent's link, wired: core, journal, supervisor, region. In-process in tests, else
`__main__`.

The supervisor comes first, so that the hello to the region names the runs that really are here.
Must not hold any rule of its own, and must not stop the supervisor when it stops: tasks go on.
"""

import asyncio
import os
import random
from collections.abc import Iterable, Sequence
from pathlib import Path

from edge_agent.adapters.dispatcher import Outward, Parts, TaskSettings
from edge_agent.adapters.region.connection import Connection
from edge_agent.adapters.region.logs import LogReads
from edge_agent.adapters.region.session import Dialling, RegionLink
from edge_agent.domain.core import COMMAND, RUN, SAMPLE, SHARD, AgentCore, NodeSettings
from edge_agent.domain.events import RunKey
from edge_agent.domain.lease import LeaseMargin
from edge_agent.domain.run import REPORTED_STATE, NodeRun
from edge_agent.domain.settings import Settings
from edge_agent.drivers.supervised import Supervision
from edge_agent.drivers.supervisor_process import SupervisorProcess
from edge_agent.fingerprint.machine_id import machine_id
from edge_agent.fingerprint.runner import bounded, probe
from edge_agent.staging.cache import BlobCache
from edge_agent.staging.checkpoints import Checkpoints
from edge_agent.staging.collector import Collector
from edge_agent.staging.directories import Directories, RunDirectories
from edge_agent.staging.stager import Stager
from edge_agent.staging.tree_pool import Trees
from intertie.clock import SystemClock, SystemIds
from intertie.enrollment.renewal import Renewal
from intertie.model.agent_session import AgentHello, AgentRun, StartRun, UsageSample
from intertie.model.pool import NodeCapability
from intertie.pki.load import IdentityDirectory
from intertie.ports import Clock, IdSource, Now
from intertie.runtime.commit_loop import CommitLoop
from intertie.runtime.runtime import LoadedRow, LogEntry, Runtime
from intertie.store.codec import decoder, encode
from intertie.store.journal import JournalStore
from intertie.telemetry.http import TelemetryServer
from intertie.telemetry.logs import logger
from intertie.telemetry.metrics import AGENT_ATTACHED, AGENT_RUNS, AGENT_SUPERVISOR_STARTS, BUILD
from intertie.telemetry.registry import Metrics
from intertie.transport.channels import Channels
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN, software

_log = logger(__name__)


class Application:
    """One agent.

    Args:
        settings: from `Config.as_settings`.
        capability: what the node has; probed if absent.
        clock: time.
        ids: ids and secrets.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        capability: NodeCapability | None = None,
        clock: Clock | None = None,
        ids: IdSource | None = None,
    ) -> None:
        self.settings = settings
        self.metrics = Metrics(process=True)
        self.metrics_port = 0
        self._capability = capability
        self._clock = clock or SystemClock()
        ids = ids or SystemIds()
        self._rng = random.Random(ids.token_hex(16))
        self.incarnation = ids.uuid7()
        self._boot_id = self._clock.now().boot_id
        self.directories = Directories(Path(settings.state_dir), settings.first_uid)
        self._store: JournalStore | None = None
        self._pump: CommitLoop | None = None
        self._channels: Channels | None = None
        self._renewal: Renewal | None = None
        self._telemetry: TelemetryServer | None = None
        self._outward: Outward | None = None
        self._process: SupervisorProcess | None = None
        self._trees: Trees | None = None
        self.keeping: Supervision | None = None
        self.link: RegionLink | None = None

    # --- life ------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Open everything and dial; what was opened before an error is closed again.

        Returns when the supervisor serves; the region may still be away.
        """
        try:
            await self._start()
        except BaseException:
            await self.stop()
            raise

    @property
    def ports(self) -> dict[str, object]:
        """Where it serves."""
        return {"metrics_port": self.metrics_port}

    async def ended(self) -> None:
        """Return when a part has stopped; raises what broke it."""
        assert self._pump is not None, "not started"
        assert self.keeping is not None, "not started"
        assert self._outward is not None, "not started"
        parts = (self._pump.wait_stopped(), self.keeping.ended(), self._outward.ended())
        waits = [asyncio.ensure_future(part) for part in parts]
        try:
            done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for ended in done:
                ended.result()
        finally:
            for wait in waits:
                wait.cancel()

    async def stop(self) -> None:
        """Hang up and close the store; the supervisor and its tasks go on. Idempotent."""
        for part in (
            self._renewal,
            self.link,
            self._outward,
            self.keeping,
            self._telemetry,
            self._pump,
        ):
            if part is not None:
                await part.stop()
        if self._trees is not None:
            await asyncio.to_thread(self._trees.stop)
        for closing in (self._channels, self._store):
            if closing is not None:
                await closing.close()
        self.link = self.keeping = self._outward = self._telemetry = self._pump = None
        self._channels = self._store = self._trees = None

    async def _start(self) -> None:
        settings, directories = self.settings, self.directories
        await asyncio.to_thread(directories.prepare)
        self._store = await asyncio.to_thread(JournalStore, directories.link)
        if self._capability is None:
            self._capability = await asyncio.to_thread(probe, directories.state)
        self._capability = bounded(
            self._capability,
            cpu=settings.cpu,
            memory=settings.memory,
            disk=settings.disk,
            own_users=settings.first_uid is not None,
        )
        await self._wire(self._store, self._capability)
        assert self._pump is not None, "wired"
        assert self.keeping is not None, "wired"
        assert self.link is not None, "wired"
        assert self._trees is not None, "wired"
        await self._pump.start()
        self.keeping.start()
        await self.keeping.ready()
        await self._pump.wait_for_backlog(
            0
        )  # the core has heard what the supervisor has: the hello names it
        kept = {run.key for run in self._runs()} | self.keeping.known
        await asyncio.to_thread(self._trees.discard_unknown, kept)
        self.link.start()
        self._telemetry = TelemetryServer(self.metrics.registry, self._is_healthy)
        self.metrics_port = await self._telemetry.start(settings.metrics_port)
        self._measure()
        _log.info("serving", node=settings.node, metrics_port=self.metrics_port)

    async def _wire(self, store: JournalStore, capability: NodeCapability) -> None:
        settings, directories = self.settings, self.directories
        identity = IdentityDirectory(Path(settings.identity_dir), settings.trust_domain)
        channels = self._channels = Channels(identity, self._clock, self.metrics)
        channels.start()
        pump = self._pump = CommitLoop(
            Runtime(self._make_core, encode),
            store,
            self._clock,
            shards=(SHARD,),
            decoders={
                RUN: decoder(NodeRun),
                COMMAND: decoder(StartRun),
                SAMPLE: decoder(UsageSample),
            },
            release=self._release,
            before_load=self._begin_anew,
        )
        process = SupervisorProcess(
            directories.supervisor,
            cgroup=settings.cgroup,
            kill_ms=settings.kill_ms,
            node=f"{settings.trust_domain}/{settings.region}/{settings.node}@{settings.scheduler}",
        )
        self._process = process
        self.keeping = Supervision(process, pump.post, directories.slot, directories.has_outputs)
        connection = Connection(
            channels,
            scheduler=settings.scheduler,
            region=settings.region,
            trust_domain=settings.trust_domain,
        )
        if settings.renew:
            self._renewal = Renewal(identity, connection.renew, self._clock, self._rng)
            self._renewal.start()
        self.link = self._make_link(connection, capability, pump)
        blobs = connection.blobs(self._rng)
        trees = self._trees = Trees(directories)
        await asyncio.to_thread(trees.start)
        cache = BlobCache(directories.cache, settings.cache_bytes)
        await asyncio.to_thread(cache.load)
        checkpoints = Checkpoints(directories, blobs, self._clock)
        parts = Parts(
            directories=directories,
            keeping=self.keeping,
            link=self.link,
            trees=trees,
            stager=Stager(directories, trees, cache, blobs),
            checkpoints=checkpoints,
            collector=Collector(directories, blobs, checkpoints),
        )
        devices = {device.index: device for device in capability.devices}
        self._outward = Outward(parts, self._task_settings(), devices, pump.post)

    def _make_link(
        self, connection: Connection, capability: NodeCapability, pump: CommitLoop
    ) -> RegionLink:
        settings = self.settings
        link = RegionLink(
            connection.link,
            connection.told,
            lambda: self._hello(capability),
            pump.post,
            free_disk=self._free_disk,
            reserve=self._reserve,
            clock=self._clock,
            rng=self._rng,
            dialling=Dialling(settings.reconnect_ms / 1000, settings.reconnect_max_ms / 1000),
        )
        link.serve_logs(LogReads(self._find_logs, link.answer))
        return link

    @property
    def _reserve(self) -> LeaseMargin:
        return LeaseMargin(self.settings.kill_ms, self.settings.delta_ms)

    def _task_settings(self) -> TaskSettings:
        settings = self.settings
        return TaskSettings(
            task_path=settings.task_path,
            uid_base=settings.uid_base,
            log_bytes=settings.log_bytes,
            pids=settings.pids,
            grace_ms=settings.grace_ms,
        )

    # --- the core --------------------------------------------------------------------------------

    def _begin_anew(self) -> None:
        """A fresh core knows its rows only: everything else introduces itself again."""
        if self._outward is not None:
            self._outward.drop_work()
        if self.keeping is not None:
            self.keeping.resync()
        if self.link is not None:
            self.link.reconnect()

    def _make_core(self, loaded: Iterable[LoadedRow], now: Now) -> AgentCore:
        settings = self.settings
        node = NodeSettings(
            site=settings.site,
            slots=settings.uid_count,
            margin=self._reserve,
            resend_ms=settings.resend_ms,
        )
        return AgentCore(loaded, now, node=node)

    def _release(self, effects: Sequence[object], _logged: Sequence[LogEntry]) -> None:
        assert self._outward is not None, "effects before anything is wired"
        self._outward(effects)

    def _runs(self) -> list[NodeRun]:
        assert self._pump is not None, "not started"
        runs = self._pump.runtime.view.values(RUN)
        return [run for run in runs if isinstance(run, NodeRun)]

    def _hello(self, capability: NodeCapability) -> AgentHello:
        assert self.keeping is not None, "not started"
        assert self._pump is not None, "not started"
        core = self._pump.runtime.core
        listed = [
            AgentRun(task=run.key.task, token=run.key.token, state=REPORTED_STATE[run.phase])
            for run in self._runs()
        ]
        if isinstance(core, AgentCore):
            listed += core.processes.lacking_orders
        return AgentHello(
            node=self.settings.node,
            incarnation=self.incarnation,
            boot_id=self._boot_id,
            site=self.settings.site,
            software=software(),
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            capability=capability,
            runs=tuple(listed),
            supervisor_incarnation=self.keeping.incarnation,
            address=self.settings.address,
            machine=machine_id(self.keeping.journal),
        )

    def _find_logs(self, task: str, n: int) -> tuple[RunDirectories, bool] | None:
        runs = [run for run in self._runs() if run.key.task == task and run.n == n]
        if not runs:
            return None
        run = max(runs, key=lambda each: each.key.token)
        return self.directories.of(RunKey(task, run.key.token)), run.is_live

    # --- what is shown ---------------------------------------------------------------------------

    def _free_disk(self) -> int:
        status = os.statvfs(self.settings.state_dir)
        return status.f_bavail * status.f_frsize

    def _is_healthy(self) -> bool:
        loaded = self._pump is not None and self._pump.is_loaded
        return loaded and self.keeping is not None and self.keeping.is_up.is_set()

    def _measure(self) -> None:
        """Gauges that are read when somebody looks, so that they cost nothing in between."""
        link, process = self.link, self._process
        assert link is not None, "wired"
        assert process is not None, "wired"
        self.metrics.gauge(BUILD, software(), "agent").set(1)
        self.metrics.gauge(AGENT_RUNS).set_function(self._count_runs)
        self.metrics.gauge(AGENT_ATTACHED).set_function(lambda: float(link.is_up.is_set()))
        self.metrics.gauge(AGENT_SUPERVISOR_STARTS).set_function(lambda: float(process.starts))

    def _count_runs(self) -> float:
        return float(self._pump.runtime.view.count(RUN)) if self._pump is not None else 0.0
