"""Simulated agent: the production core, its region session and its supervisor connection.

Replaces `edge_agent.adapters` and contains no decision logic. Staging and uploads use no files, but
they take time and can be interrupted.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from edge_agent.domain.core import AgentCore
from edge_agent.domain.core import NodeSettings as NodeSettings
from edge_agent.domain.events import (
    CancelStaging,
    Collect,
    Collected,
    ExtendDeadline,
    HeartbeatSent,
    IdleChanged,
    LimitUploads,
    MeasureUsage,
    ProgressChanged,
    PurgeRun,
    RegionDown,
    RegionMessage,
    RegionUp,
    RunKey,
    ScheduleProcessStop,
    SetProcessTimeout,
    ShortenDeadlines,
    SnapshotAnnounced,
    SnapshotTaken,
    Stage,
    Staged,
    StagingFailed,
    StartProcess,
    StopProcess,
    TakeSnapshot,
    ToRegion,
)
from edge_agent.domain.lease import LeaseMargin
from edge_agent.domain.run import REPORTED_STATE, NodeRun
from edge_agent.domain.state import COMMAND, RUN, SAMPLE, SHARD
from intertie.base.interfaces import Now
from intertie.model.pool import NodeCapability
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.task import KeepSnapshots, OutputTree
from serverlib.model.agent_session import (
    AgentHello,
    AgentRun,
    AgentWelcome,
    CancelPreparation,
    FromAgent,
    Heartbeat,
    PrepareRun,
    StartRun,
)
from serverlib.model.evidence import Evidence
from serverlib.model.pilots import PilotStatus, is_pilot
from serverlib.runtime.runtime import Core, LoadedRow
from tests.simulator.engine.history import MessageSent
from tests.simulator.engine.host import Host
from tests.simulator.engine.network import Endpoint, Network, Stream
from tests.simulator.engine.recorder import Recorder
from tests.simulator.services.preparations import SimulatedPreparations
from tests.simulator.services.region import RegionService
from tests.simulator.services.supervisor import Supervisor

MIN_BACKOFF_MS, MAX_BACKOFF_MS = 200.0, 5_000.0
MAX_MISSED_HEARTBEATS = 5
SLOTS = 64
OLD_CUDA = "12.4"


class AgentService:
    """The agent of one node. `staging_failure_rate` is the probability that staging fails."""

    kinds: Sequence[str] = (RUN, COMMAND, SAMPLE)
    shards: Sequence[int] = (SHARD,)
    hidden_kinds: frozenset[str] = frozenset()

    def __init__(
        self,
        host: Host,
        region: RegionService,
        supervisor: Supervisor,
        network: Network,
        capability: NodeCapability,
        recorder: Recorder,
        *,
        site: str,
        reserve: LeaseMargin,
    ) -> None:
        self.host = host
        self.supervisor = supervisor
        self.site = site
        self.staging_failure_rate = 0.0
        self.is_store_stuck = False
        self.region = region
        self._network = network
        self._capability = capability
        self._recorder = recorder
        self._reserve = reserve
        self._stream: Stream | None = None
        self._session_id = 0
        self._last_session_id = 0
        self._seq = 0
        self._backoff_ms = MIN_BACKOFF_MS
        self._operations: dict[RunKey, int] = {}
        self._last_operation_id = 0
        supervisor.kernel.on_stall = lambda process: host.push(
            ProgressChanged(key=process.key, stall=process.behaviour.diagnosis, is_overdue=True)
        )
        supervisor.kernel.on_idle = lambda process: host.push(
            IdleChanged(key=process.key, is_idle=True, is_overdue=True)
        )

    # --- Process lifecycle -----------------------------------------------------------------------

    def make_core(self, loaded: Iterable[LoadedRow], now: Now) -> Core:
        """Create the core, and reconnect to the supervisor and the region."""
        self._operations.clear()
        self.supervisor.disconnect()
        if self._stream is not None:
            self._stream.close(0)
        self.supervisor.connect()
        node = NodeSettings(
            site=self.site, slots=SLOTS, margin=self._reserve, is_pilot=is_pilot(self.host.name)
        )
        return AgentCore(loaded, now, node=node)

    def on_start(self) -> None:
        """Connect to the region after a delay that lets the supervisor connect first."""
        self._seq = self._last_session_id = 0
        self._backoff_ms = MIN_BACKOFF_MS
        self.host.call_later(30 + 50 * self.host.rng.random(), self._connect)

    def on_stop(self) -> None:
        """Close the connections. The supervisor and its tasks keep running."""
        self._operations.clear()
        self.supervisor.disconnect()
        if self._stream is not None:
            self._stream.close(0)

    # --- Session with the region -----------------------------------------------------------------

    def _connect(self) -> None:
        host, region = self.host, self.region
        if self._stream is not None:
            return
        is_reachable = self._network.is_reachable(host.name, region.host.name)
        is_running = region.host.is_up and not region.host.is_frozen
        if (
            host.runtime.core is None
            or not is_reachable
            or not is_running
            or not self.supervisor.is_up
        ):
            self._reconnect_later()
            return
        stream = Stream(
            self._network,
            Endpoint(host, self._on_message, self._on_close, 10_000),
            Endpoint(
                region.host,
                lambda m: region.on_agent_message(stream, m),
                lambda: region.on_agent_close(stream),
                region.timing.unknown_after_ms,
            ),
        )
        self._stream, self._session_id = stream, 0
        self._network.loop.after(
            self._network.delay_ms, region.host.call, region.accept, stream, self._hello()
        )

    def _hello(self) -> AgentHello:
        runs = [r for r in self.host.runtime.view.values(RUN) if isinstance(r, NodeRun)]
        core = self.host.runtime.core
        assert isinstance(core, AgentCore), "the core is loaded before connecting"
        return AgentHello(
            node=self.host.name,
            incarnation=f"{self.host.name}-{self.host.start_count}",
            boot_id=self.host.clock.boot_id,
            site=self.site,
            software="1",
            protocol_min=1,
            protocol_max=1,
            capability=self._capability,
            runs=tuple(
                AgentRun(task=r.key.task, token=r.key.token, state=REPORTED_STATE[r.phase])
                for r in runs
            )
            + core.orphans.inventory,
            supervisor_incarnation=self.supervisor.incarnation,
            pilot=PilotStatus() if is_pilot(self.host.name) else None,
        )

    def _reconnect_later(self) -> None:
        self.host.call_later(self._backoff_ms * (0.5 + self.host.rng.random()), self._connect)
        self._backoff_ms = min(self._backoff_ms * 2, MAX_BACKOFF_MS)

    def _on_close(self) -> None:
        session_id, self._stream, self._session_id = self._session_id, None, 0
        if not self.host.is_up:
            return
        if session_id:
            self._backoff_ms = MIN_BACKOFF_MS
            self.host.push(RegionDown(session=session_id))
        self._reconnect_later()

    def _on_message(self, message: object) -> None:
        if isinstance(message, AgentWelcome):
            self._last_session_id += 1
            self._session_id = self._last_session_id
            reserve = self._reserve.negotiate(message.kill_ms, message.delta_ms)
            self.host.push(
                RegionUp(
                    session=self._session_id,
                    jurisdiction=message.jurisdiction,
                    margin=reserve,
                    heartbeat_ms=message.heartbeat_ms,
                )
            )
            assert self._stream is not None, "the welcome arrived on this stream"
            self._stream.endpoints[0].idle_timeout_ms = MAX_MISSED_HEARTBEATS * message.heartbeat_ms
            self._heartbeat(self._session_id, message.heartbeat_ms)
            self._preparations = SimulatedPreparations(
                self.host, partial(self._send, self._session_id)
            )
        elif self._session_id and isinstance(message, PrepareRun | CancelPreparation):
            self._preparations.on_message(message)
        elif isinstance(message, KeepSnapshots):
            pass  # The contents of buckets are not simulated.
        elif self._session_id:
            self.host.push(
                RegionMessage(session=self._session_id, message=message)  # type: ignore[arg-type] # the region sends only those
            )

    def _heartbeat(self, session_id: int, interval_ms: int) -> None:
        if session_id != self._session_id or self._stream is None:
            return
        self._seq += 1
        self.host.push(HeartbeatSent(seq=self._seq, sent_ns=self.host.clock.boot_ns))
        self._stream.send(0, Heartbeat(seq=self._seq))
        self.host.call_later(interval_ms, self._heartbeat, session_id, interval_ms)

    def _send(self, session: int, message: FromAgent) -> None:
        if session == self._session_id and self._stream is not None:
            recorder = self._recorder
            recorder.add(MessageSent(recorder.now_ms, self.host.name, self.region.region, message))
            self._stream.send(0, message)

    # --- Effects ---------------------------------------------------------------------------------

    def dispatch(self, effect: object) -> None:
        """Execute an effect of the core."""
        match effect:
            case ToRegion(session=session, message=message):
                self._send(session, message)
            case (
                StartProcess()
                | StopProcess()
                | MeasureUsage()
                | ExtendDeadline()
                | ShortenDeadlines()
                | ScheduleProcessStop()
                | SetProcessTimeout()
            ):
                self.supervisor.request(effect)
            case Stage(key=key):
                self._start_operation(
                    key, 20 + 300 * self.host.rng.random(), self._finish_staging, effect
                )
            case TakeSnapshot(key=key):
                self._start_operation(key, 50, self._finish_checkpoint_scan, effect)
            case Collect(key=key):
                self._start_operation(
                    key, 20 + 200 * self.host.rng.random(), self._hash_disk, effect
                )
            case CancelStaging(key=key):
                self._operations.pop(key, None)
            case LimitUploads():
                pass  # Simulated uploads are short.
            case PurgeRun(key=key):
                self._operations.pop(key, None)
                self.supervisor.request(effect)
            case _:
                raise AssertionError(f"unknown effect {type(effect).__name__}")

    def _start_operation(
        self, key: RunKey, ms: float, callback: Callable[..., None], effect: object
    ) -> None:
        """Start a file operation for a run. It replaces the run's previous operation."""
        self._last_operation_id += 1
        self._operations[key] = self._last_operation_id
        self.host.call_later(
            ms, self._finish_operation, key, self._last_operation_id, callback, effect
        )

    def _finish_operation(
        self, key: RunKey, operation_id: int, callback: Callable[..., None], effect: object
    ) -> None:
        if self._operations.get(key) == operation_id:
            del self._operations[key]
            callback(effect)

    def _finish_staging(self, stage: Stage) -> None:
        if self.host.rng.random() < self.staging_failure_rate:
            evidence = Evidence.STAGING if stage.command.checkpoint is None else Evidence.CHECKPOINT
            message = "a blob is missing in the region"
            self.host.push(StagingFailed(key=stage.key, message=message, evidence=evidence))
            return
        behaviour = self.supervisor.kernel.behaviour_of(stage.key.task, stage.key.token)
        has_old_driver = self._capability.software.get("cuda") == OLD_CUDA
        if stage.command.devices and behaviour.needs_new_driver and has_old_driver:
            message = "the driver is too old"
            self.host.push(
                StagingFailed(
                    key=stage.key, message=message, evidence=Evidence.DRIVER, runtime="cuda13"
                )
            )
            return
        checkpoint = stage.command.checkpoint
        step = checkpoint.step if checkpoint is not None else 0
        self.host.push(Staged(key=stage.key, resumed_step=step))

    def _finish_checkpoint_scan(self, scan: TakeSnapshot) -> None:
        if self._awaits_pinned(scan.command):
            self._start_operation(scan.key, 500, self._finish_checkpoint_scan, scan)
            return
        saved = self.supervisor.kernel.newest_checkpoint(scan.key, scan.above_step)
        self.host.push(SnapshotTaken(key=scan.key, saved=saved))

    def _awaits_pinned(self, command: StartRun) -> bool:
        if command.pinned_token is None:
            return False
        key = RunKey(command.task, command.pinned_token)
        runs = self.host.runtime.view.values(RUN)
        return any(isinstance(run, NodeRun) and run.key == key for run in runs)

    def _hash_disk(self, collect: Collect) -> None:
        """Announce the last snapshot of an interrupted run, if its upload takes long."""
        key, kernel = collect.key, self.supervisor.kernel
        if self._awaits_pinned(collect.command) or (
            self.is_store_stuck and collect.command.is_guest
        ):
            self._start_operation(key, 500, self._hash_disk, collect)
            return
        saved = kernel.final_snapshot(key, collect.snapshot.above_step)
        upload_ms = kernel.processes[key].behaviour.upload_ms if saved else 0
        if saved and upload_ms and collect.is_evicted and collect.command.announces_snapshot:
            self.host.push(SnapshotAnnounced(key=key, saved=saved, is_pinned=True))
            self._start_operation(key, upload_ms, self._finish_collection, collect)
        else:
            self._finish_collection(collect)

    def _finish_collection(self, collect: Collect) -> None:
        kernel = self.supervisor.kernel
        if (process := kernel.processes.get(collect.key)) is None:
            self.host.push(Collected(key=collect.key))
            return
        behaviour = process.behaviour
        saved = kernel.final_snapshot(collect.key, collect.snapshot.above_step)
        tree = OutputTree(sha256="a" * 64, size=1, is_saved=True)
        cut = RunCondition(kind=ConditionKind.CUT_OUTPUTS, detail="result.npz")
        self.host.push(
            Collected(
                key=collect.key,
                outputs=(tree,) if process.command.outputs or behaviour.has_outputs else (),
                saved=saved,
                conditions=(cut,) if behaviour.has_cut_output else (),
                diagnosis=None if process.signal else behaviour.diagnosis,
            )
        )
