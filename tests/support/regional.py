"""Test harness for the region's core, with scripted nodes and a scripted federation."""

import itertools
import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from intertie.base.interfaces import NS_PER_MS, Now
from intertie.model.features import declared_features
from intertie.model.pool import Device, NodeCapability, Summary
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect, RunState
from intertie.model.token import Epoch
from intertie.transport.versions import PROTOCOL_MAX
from regional.domain.core import RegionCore
from regional.domain.effects import ToFederation, ToNode
from regional.domain.events import (
    Assigned,
    ConfirmRegionRestore,
    FederationConnected,
    FederationMessage,
    LogReplayed,
    NodeConnected,
    NodeDisconnected,
    NodeMessage,
    RegionEvent,
    RenewalSent,
)
from regional.domain.rows import PENDING, RESTORED, RUN, SINGLETON_KEY, UNFENCED
from regional.domain.runs.replay import LogReplay
from regional.domain.runs.restore_status import RestoreMarker
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Site, Timing
from serverlib.model.agent_session import (
    AgentHello,
    AgentRun,
    AgentRunUpdate,
    CheckpointOffer,
    FromAgent,
    Heartbeat,
    StartRun,
    UsageSample,
)
from serverlib.model.federation_session import Assignment, FromFederation, LeaseGrant, ResyncDone
from serverlib.model.pilots import PilotStatus
from serverlib.runtime.effects import Erase, Record, Reserve, Tick, Write
from serverlib.runtime.runtime import LoadedRow

START_NS, START_MS = 10**12, 1_800_000_000_000
SITE = Site(region="eu", jurisdiction="DE/DE-HE/fra1", incarnation="r1", max_queue=100)
TIMING = Timing(agent_lease_ms=6_000, kill_ms=2_000, unknown_after_ms=3_000)
CAPABILITY = NodeCapability(
    cpu=4_000, memory=8 << 30, disk=64 << 30, architecture="x86_64", features=declared_features()
)


M = TypeVar("M")


@dataclass
class Region:
    """A core with its stored rows and a manual clock. Methods return the external effects."""

    core: RegionCore
    now_ns: int = START_NS
    rows: dict[tuple[str, str], object] = field(default_factory=dict)
    sessions: dict[str, int] = field(default_factory=dict)
    session_id: int = 0
    seen_ns: int = START_NS
    _timer_effects: list[object] = field(default_factory=list)
    facts: list[Mapping[str, object]] = field(default_factory=list)
    base_ms: int = 0
    clock_off_ms: int = 0
    _numbers: Iterator[int] = field(default_factory=lambda: itertools.count(1))

    @property
    def now(self) -> Now:
        return Now(self.now_ns, "boot", self.true_ms + self.clock_off_ms)

    @property
    def true_ms(self) -> int:
        """The true UTC time, without the error of the region's clock."""
        return START_MS + self.base_ms + (self.now_ns - START_NS) // NS_PER_MS

    def handle(self, event: RegionEvent) -> list[object]:
        """Handle one event. The effects of timers that fired earlier come with the next `Tick`."""
        self._timer_effects += self._ticks()
        self.seen_ns = self.now_ns
        out = self._commit(self.core.handle(event, self.now))
        if not isinstance(event, Tick):
            return out
        earlier, self._timer_effects = self._timer_effects, []
        return _newest_summary_only(earlier + out)

    def _commit(self, effects: Sequence[object]) -> list[object]:
        """Apply the durable effects and return the others."""
        external: list[object] = []
        for effect in effects:
            match effect:
                case Write(kind=kind, key=key, value=value):
                    self.rows[kind, key] = value
                case Erase(kind=kind, key=key):
                    self.rows.pop((kind, key), None)
                case Record(value=fact):
                    assert isinstance(fact, Mapping)
                    self.facts.append(fact)
                case Reserve():
                    pass
                case _:
                    external.append(effect)
        return external

    def _ticks(self) -> list[object]:
        """Fire the timers that became due since the last event, each at its own time."""
        until, external = self.now_ns, []
        while (due := self.core.deadline) is not None and max(due, self.seen_ns) < until:
            self.now_ns = self.seen_ns = max(due, self.seen_ns)
            effects = self.core.handle(Tick(), self.now)
            external += self._commit(effects)
            if self.core.deadline == due:
                break
        self.now_ns = until
        return external

    def advance_ms(self, ms: int) -> None:
        self.now_ns += ms * NS_PER_MS

    def confirm_restore(self) -> list[object]:
        """End the pause after a restore, as the operator."""
        return self.handle(ConfirmRegionRestore(correlation_id=1, pause=self.core.restore.pause))

    def restart(self, *, site: Site = SITE, timing: Timing = TIMING) -> None:
        """Restart the scheduler on the same rows. All sessions end."""
        loaded = [LoadedRow(kind, key, value) for (kind, key), value in self.rows.items()]
        self.core = RegionCore(loaded, self.now, site=site, timing=timing)
        self.sessions.clear()
        self.session_id = 0

    # --- the federation --------------------------------------------------------------------------

    def connect_federation(self, lease_ms: int = 20_000) -> list[object]:
        self.session_id = next(self._numbers)
        out = self.handle(FederationConnected(session_id=self.session_id, replica="fed-1"))
        if lease_ms:
            out += self.renew(lease_ms)
        return out

    def renew(self, lease_ms: int = 20_000) -> list[object]:
        seq = next(self._numbers)
        self.handle(RenewalSent(seq=seq, sent_ns=self.now_ns))
        out = self.from_federation(LeaseGrant(seq=seq, lease_ms=lease_ms))
        if self.core.sessions.own.awaits_resync:
            out += self.from_federation(ResyncDone(inventory_id=0))
        return out

    def from_federation(self, message: FromFederation) -> list[object]:
        return self.handle(FederationMessage(session_id=self.session_id, message=message))

    def assign(
        self,
        spec: TaskSpec,
        task: str = "",
        *,
        epoch: Epoch = Epoch(1, 1),
        retries: int = 2,
        budget_ms: int = 0,
        caps: dict[str, int] | None = None,
        price_minutes: tuple[int, ...] = (),
        **changes: Any,
    ) -> tuple[str, list[object]]:
        task = task or task_name(next(self._numbers))
        fields: dict[str, Any] = {
            "task": task,
            "epoch": epoch,
            "shard": 3,
            "shard_epoch": 1,
            "offer": "",
            "variant": -1,
            "local_retries": retries,
            "index": 0,
            "spec": b"",
            "principal": "p-1",
            "payer": "vision",
            **changes,
        }
        event = Assigned(
            session_id=self.session_id,
            assignment=Assignment(**fields),
            spec=spec,
            budget_ms=budget_ms,
            caps=caps or {},
            price_minutes=price_minutes,
            grant_sha256="a" * 64,
        )
        return task, self.handle(event)

    # --- nodes -----------------------------------------------------------------------------------

    def attach(
        self,
        node: str = "n1",
        *,
        capability: NodeCapability = CAPABILITY,
        supervisor: str = "k1",
        boot: str = "b1",
        machine: str = "m1",
        runs: Sequence[StartRun] = (),
        state: RunState = RunState.RUNNING,
        needs_start_command: bool = False,
        pilot: PilotStatus | None = None,
        incarnation: str = "a1",
        address: str = "",
    ) -> list[object]:
        session_id = self.sessions[node] = next(self._numbers)
        hello = AgentHello(
            node=node,
            incarnation=incarnation,
            pilot=pilot,
            boot_id=boot,
            machine=machine,
            address=address,
            site="",
            software="1",
            protocol_min=PROTOCOL_MAX,
            protocol_max=PROTOCOL_MAX,
            capability=capability,
            runs=tuple(
                AgentRun(
                    task=o.task, token=o.token, state=state, needs_start_command=needs_start_command
                )
                for o in runs
            ),
            supervisor_incarnation=supervisor,
        )
        return self.handle(NodeConnected(session_id=session_id, hello=hello))

    def detach(self, node: str = "n1") -> list[object]:
        return self.handle(NodeDisconnected(session_id=self.sessions.pop(node), node=node))

    def from_node(self, node: str, message: FromAgent) -> list[object]:
        return self.handle(NodeMessage(session_id=self.sessions[node], node=node, message=message))

    def heartbeat(self, node: str = "n1") -> list[object]:
        return self.from_node(node, Heartbeat(seq=next(self._numbers)))

    def stay_connected(self, hours: int, node: str = "n1") -> None:
        """Let time pass between two heartbeats of a node."""
        for ms in (60_000, hours * 3_600_000):
            self.advance_ms(ms)
            self.heartbeat(node)

    def report_running(self, node: str, start: StartRun) -> list[object]:
        """Report from a node that a run has started."""
        out = []
        for state in (RunState.STARTING, RunState.RUNNING):
            update = AgentRunUpdate(
                task=start.task, token=start.token, state=state, started_ms=self.now.utc_ms
            )
            out += self.from_node(node, update)
        return out

    def sample(
        self,
        node: str,
        start: StartRun,
        interval: int,
        ms: int = 1_000,
        *,
        final: bool = False,
        **counters: Any,
    ) -> list[object]:
        """Advance the clock and report the interval as a usage sample."""
        self.advance_ms(ms)
        return self.from_node(
            node,
            UsageSample(
                task=start.task,
                token=start.token,
                interval=interval,
                start_ms=self.now.utc_ms - ms,
                end_ms=self.now.utc_ms,
                boot_ms=ms,
                cpu_used_ms=ms // 2,
                memory_peak=1 << 20,
                final=final,
                **counters,
            ),
        )

    def report_ended(self, node: str, start: StartRun, **changes: Any) -> list[object]:
        """Report from a node that a run has ended, by default with exit code 0."""
        fields: dict[str, Any] = {"exit_code": 0, "boot_ms": 1_000, **changes}
        update = AgentRunUpdate(
            task=start.task,
            token=start.token,
            state=RunState.ENDED,
            ended_ms=self.now.utc_ms,
            **fields,
        )
        return self.from_node(node, update)

    def checkpoint(self, node: str, start: StartRun, step: int, at_ms: int = 0) -> list[object]:
        return self.from_node(
            node,
            CheckpointOffer(
                task=start.task,
                token=start.token,
                step=step,
                manifest="ab" * 32,
                size=10,
                written_boot_ms=at_ms,
            ),
        )

    # --- stored state ----------------------------------------------------------------------------

    def run(self, task: str) -> RegionRank:
        """Return the newest stored run of a task, open or closed."""
        result = [
            value
            for (kind, _), value in self.rows.items()
            if kind != UNFENCED and isinstance(value, RegionRank) and value.task == task
        ]
        return max(result, key=lambda run: run.token)

    def row(self, of_type: type[M], kind: str, key: str) -> M:
        """Return a stored row, checking its type."""
        value = self.rows[kind, key]
        assert isinstance(value, of_type)
        return value

    def rows_of(self, of_type: type[M], *kinds: str) -> list[M]:
        """Return all stored rows of these kinds."""
        return [self.row(of_type, kind, key) for kind, key in self.rows if kind in kinds]

    def live(self) -> list[RegionRank]:
        return self.rows_of(RegionRank, RUN)

    def records(self, kind: str) -> list[dict[str, Any]]:
        """Return the pending usage records of one kind."""
        bodies = self.rows_of(bytes, PENDING)
        parsed = [json.loads(body) for body in bodies]
        return [body for body in parsed if body["kind"] == kind]


class Backup:
    """A backup of a region's rows."""

    def __init__(self, region: Region) -> None:
        self.region = region
        self.rows = dict(region.rows)

    def restore(self) -> list[dict[str, Any]]:
        """Restart the region from the backup, and return the usage records that it lacks."""
        region = self.region
        pending = {key: region.row(bytes, *key) for key in region.rows if key[0] == "pending"}
        records = [json.loads(pending[key]) for key in pending if key not in self.rows]
        region.rows = {**self.rows, (RESTORED, SINGLETON_KEY): RestoreMarker()}
        region.restart()
        return records

    def replay(self, records: list[dict[str, Any]]) -> list[object]:
        """Replay these log records."""
        replay = LogReplay(self.region.core.runs.values())
        for record in records:
            replay.add(record)
        out: list[object] = self.region.handle(
            LogReplayed(
                correlation_id=1,
                known_runs=replay.known_runs(),
                metered_until_ms=replay.metered_until_ms,
            )
        )
        return out


def _newest_summary_only(out: Sequence[object]) -> list[object]:
    """Drop all summaries except the newest."""
    summaries = [e for e in out if isinstance(e, ToFederation) and isinstance(e.message, Summary)]
    return [effect for effect in out if effect not in summaries[:-1]]


def task_name(n: int) -> str:
    return f"projects/vision/tasks/03-01890000-0000-7000-8000-{n:012x}"


def new_region() -> Region:
    """Return an empty region without any sessions."""
    return Region(RegionCore([], Now(START_NS, "boot", START_MS), site=SITE, timing=TIMING))


def sent(out: Sequence[object], of_type: type[M], node: str = "") -> list[M]:
    """Return the messages of one type, optionally only those sent to one node."""
    return [
        effect.message
        for effect in out
        if isinstance(effect, ToNode | ToFederation)
        and isinstance(effect.message, of_type)
        and (not node or (isinstance(effect, ToNode) and effect.node == node))
    ]


def message_types(out: Sequence[object]) -> list[str]:
    """Return the type names of the sent messages, in order."""
    return [type(e.message).__name__ for e in out if isinstance(e, ToNode | ToFederation)]


def present(value: M | None) -> M:
    """Assert that an optional value is set, and return it."""
    assert value is not None
    return value


def gpus(count: int, memory: int = 16 << 30) -> tuple[Device, ...]:
    """Return identical devices."""
    return tuple(
        Device(index=i, uuid=f"u{i}", vendor="nvidia", model="a100", memory=memory)
        for i in range(count)
    )


def move_spec() -> TaskSpec:
    """Return a task with `on_disconnect: move`."""
    tolerance = Tolerance(on_disconnect=OnDisconnect.MOVE)
    return TaskSpec(run=RunSpec(command=("train",)), tolerance=tolerance)


def gpu_spec(count: int) -> TaskSpec:
    """Return a task that needs devices."""
    resources = Resources(accelerators=Accelerators(count=count))
    return TaskSpec(run=RunSpec(command=("train",)), resources=resources)
