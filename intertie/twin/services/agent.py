"""Simulated agent: the production core, its region session and its supervisor connection.

Replaces `edge_agent.adapters` and contains no decision logic. Staging and uploads use no files, but
they take time and can be interrupted.
"""

from collections.abc import Callable, Iterable, Sequence

from edge_agent.domain.core import COMMAND, RUN, SAMPLE, SHARD, AgentCore
from edge_agent.domain.core import NodeSettings as NodeSettings
from edge_agent.domain.events import (
    CancelStaging,
    Collect,
    Collected,
    ExtendDeadline,
    HeartbeatSent,
    MeasureUsage,
    PurgeRun,
    RegionDown,
    RegionMessage,
    RegionUp,
    RunKey,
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
from intertie.model.agent_session import AgentHello, AgentRun, AgentWelcome, FromAgent, Heartbeat
from intertie.model.pool import NodeCapability
from intertie.ports import Now
from intertie.runtime.runtime import Core, LoadedRow
from intertie.twin.engine.history import Sent
from intertie.twin.engine.host import Host
from intertie.twin.engine.network import End, Network, Stream
from intertie.twin.engine.recorder import Recorder
from intertie.twin.services.region import RegionPart
from intertie.twin.services.supervisor import Supervisor

FIRST_DIAL_MS, MOST_DIAL_MS = 200.0, 5_000.0
SILENT_HEARTBEATS = 5
SLOTS = 64


class AgentPart:
    """The agent of one node. `staging_failure_rate` is the probability that staging fails."""

    kinds: Sequence[str] = (RUN, COMMAND, SAMPLE)
    shards: Sequence[int] = (SHARD,)
    unseen: frozenset[str] = frozenset()

    def __init__(
        self,
        host: Host,
        region: RegionPart,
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
        self.staging_fails = 0.0
        self._region = region
        self._network = network
        self._capability = capability
        self._recorder = recorder
        self._reserve = reserve
        self._stream: Stream | None = None
        self._number = 0
        self._numbers = 0
        self._seq = 0
        self._dial_ms = FIRST_DIAL_MS
        self._work: dict[RunKey, int] = {}
        self._works = 0

    # --- Process lifecycle ---

    def make_core(self, loaded: Iterable[LoadedRow], now: Now) -> Core:
        """Create the core, and reconnect to the supervisor and the region."""
        self._work.clear()
        self.supervisor.disconnect()
        if self._stream is not None:
            self._stream.close(0)
        self.supervisor.connect()
        node = NodeSettings(site=self.site, slots=SLOTS, margin=self._reserve)
        return AgentCore(loaded, now, node=node)

    def started(self) -> None:
        """Connect to the region after a delay that lets the supervisor connect first."""
        self._seq = self._numbers = 0
        self._dial_ms = FIRST_DIAL_MS
        self.host.later(30 + 50 * self.host.rng.random(), self._dial)

    def ended(self) -> None:
        """Close the connections. The supervisor and its tasks keep running."""
        self._work.clear()
        self.supervisor.disconnect()
        if self._stream is not None:
            self._stream.close(0)

    # --- Session with the region ---

    def _dial(self) -> None:
        host, region = self.host, self._region
        if self._stream is not None:
            return
        is_open = self._network.connects(host.name, region.host.name)
        is_there = region.host.is_up and not region.host.is_frozen
        if host.drive.core is None or not is_open or not is_there or not self.supervisor.is_up:
            self._dial_again()
            return
        stream = Stream(
            self._network,
            End(host, self._heard, self._closed, 10_000),
            End(
                region.host,
                lambda m: region.node_heard(stream, m),
                lambda: region.node_closed(stream),
                region.timing.unknown_after_ms,
            ),
        )
        self._stream, self._number = stream, 0
        self._network.loop.after(
            self._network.delay_ms, region.host.do, region.accept, stream, self._hello()
        )

    def _hello(self) -> AgentHello:
        runs = [r for r in self.host.drive.view.values(RUN) if isinstance(r, NodeRun)]
        core = self.host.drive.core
        assert isinstance(core, AgentCore), "the core is loaded before connecting"
        return AgentHello(
            node=self.host.name,
            incarnation=f"{self.host.name}-{self.host.starts}",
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
            + core.processes.lacking_orders,
            supervisor_incarnation=self.supervisor.incarnation,
        )

    def _dial_again(self) -> None:
        self.host.later(self._dial_ms * (0.5 + self.host.rng.random()), self._dial)
        self._dial_ms = min(self._dial_ms * 2, MOST_DIAL_MS)

    def _closed(self) -> None:
        number, self._stream, self._number = self._number, None, 0
        if not self.host.is_up:
            return
        if number:
            self._dial_ms = FIRST_DIAL_MS
            self.host.push(RegionDown(session=number))
        self._dial_again()

    def _heard(self, message: object) -> None:
        if isinstance(message, AgentWelcome):
            self._numbers += 1
            self._number = self._numbers
            reserve = self._reserve.negotiate(message.kill_ms, message.delta_ms)
            self.host.push(
                RegionUp(
                    session=self._number,
                    jurisdiction=message.jurisdiction,
                    margin=reserve,
                    heartbeat_ms=message.heartbeat_ms,
                )
            )
            assert self._stream is not None, "the welcome arrived on this stream"
            self._stream.ends[0].silence_ms = SILENT_HEARTBEATS * message.heartbeat_ms
            self._heartbeat(self._number, message.heartbeat_ms)
        elif self._number:
            self.host.push(
                RegionMessage(session=self._number, message=message)  # type: ignore[arg-type] # the region sends only those
            )

    def _heartbeat(self, number: int, every_ms: int) -> None:
        if number != self._number or self._stream is None:
            return
        self._seq += 1
        self.host.push(HeartbeatSent(seq=self._seq, sent_ns=self.host.clock.boot_ns))
        self._stream.send(0, Heartbeat(seq=self._seq))
        self.host.later(every_ms, self._heartbeat, number, every_ms)

    def _send(self, link: int, message: FromAgent) -> None:
        if link == self._number and self._stream is not None:
            recorder = self._recorder
            recorder.add(Sent(recorder.now_ms, self.host.name, self._region.region, message))
            self._stream.send(0, message)

    # --- Effects ---

    def release(self, effect: object) -> None:
        """Execute an effect of the core."""
        match effect:
            case ToRegion(session=link, message=message):
                self._send(link, message)
            case StartProcess() | StopProcess() | MeasureUsage():
                self.supervisor.ask(effect)
            case ExtendDeadline(deadline_ns=deadline_ns):
                self.supervisor.extend(deadline_ns)
            case Stage(key=key):
                self._begin(key, 20 + 300 * self.host.rng.random(), self._staged, effect)
            case TakeSnapshot(key=key):
                self._begin(key, 50, self._looked, effect)
            case Collect(key=key):
                self._begin(key, 20 + 200 * self.host.rng.random(), self._collected, effect)
            case CancelStaging(key=key):
                self._work.pop(key, None)
            case PurgeRun(key=key):
                self._work.pop(key, None)
                self.supervisor.forget(key)
            case _:
                raise AssertionError(f"unknown effect {type(effect).__name__}")

    def _begin(self, key: RunKey, ms: float, act: Callable[..., None], effect: object) -> None:
        """Start a file operation for a run. It replaces the run's previous operation."""
        self._works += 1
        self._work[key] = self._works
        self.host.later(ms, self._done, key, self._works, act, effect)

    def _done(self, key: RunKey, work: int, act: Callable[..., None], effect: object) -> None:
        if self._work.get(key) == work:
            del self._work[key]
            act(effect)

    def _staged(self, stage: Stage) -> None:
        if self.host.rng.random() < self.staging_fails:
            self.host.push(StagingFailed(key=stage.key, message="a blob is missing in the region"))
            return
        checkpoint = stage.command.checkpoint
        step = checkpoint.step if checkpoint is not None else 0
        self.host.push(Staged(key=stage.key, resumed_step=step))

    def _looked(self, look: TakeSnapshot) -> None:
        saved = self.supervisor.newest_step(look.key, look.above_step)
        self.host.push(SnapshotTaken(key=look.key, saved=saved))

    def _collected(self, collect: Collect) -> None:
        saved = self.supervisor.newest_step(collect.key, collect.snapshot.above_step)
        self.host.push(Collected(key=collect.key, saved=saved))
