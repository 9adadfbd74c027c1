"""Run preparations on nodes, and limit the CPU time of their builds.

A preparation has one `RegionRank` for each rank, so that its nodes can fetch what a run's could.
These are not in the `RunStore` and hold no resources. A preparation ends at the first obstacle,
such as a lost session or a restart, because losing it costs only time.
"""

import math
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import changed
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.states import RunState
from intertie.model.token import Token
from intertie.model.units import HOUR_MS
from regional.domain.effects import EffectBuffer, ImportCheckpoint
from regional.domain.events import ImportEnded
from regional.domain.federations import FederationSessions
from regional.domain.pool.nodes import NodePool
from regional.domain.rows import LISTED, PREPARATION, PREPARED, SHARD
from regional.domain.runs.checkpoints import needs_import
from regional.domain.runs.commands import ZonePaths, start_command, with_access
from regional.domain.runs.pins import with_pins
from regional.domain.runs.run import RegionRank, RunPlacement
from serverlib.model.agent_session import CancelPreparation, PreparationUpdate, PrepareRun
from serverlib.model.federation_session import PreparationEnded
from serverlib.model.preparations import (
    BUILD_CPU_MS_PER_HOUR,
    MAX_PREPARATION_CPU,
    MAX_PREPARATION_MS,
)
from serverlib.runtime.effects import Erase, Write

_REVIEW_MS = 1_000


@dataclass(slots=True)
class _Rank:
    run: RegionRank
    session_id: int
    build_cpu_ms: int = 0
    is_done: bool = False


@dataclass(slots=True)
class _Preparation:
    """`is_adopted` once the task's run is placed on its nodes, and pays for the cores."""

    head: RegionRank
    session_id: int
    started_ns: int
    is_importing: bool
    is_build_limited: bool
    is_adopted: bool = False
    ranks: dict[str, _Rank] = field(default_factory=dict)

    @property
    def cpu(self) -> int:
        return min(self.head.resources.cpu, MAX_PREPARATION_CPU)

    def age_ms(self, now: Now) -> int:
        return (now.boot_ns - self.started_ns) // NS_PER_MS


@dataclass(eq=False)
class NodePreparations:
    """The active preparations. `is_allowed` checks lending and residency for a run and a node."""

    region: str
    effects: EffectBuffer
    pool: NodePool
    sessions: FederationSessions
    zone_paths: ZonePaths
    is_allowed: Callable[[RegionRank, str], bool]
    on_failed: Callable[[str], None]
    """Gets the task of a preparation that was refused, or has ended early."""

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the preparations are next reviewed (boot_ns)."""
        self._by_task: dict[str, _Preparation] = {}
        self._loaded: list[RegionRank] = []
        self._hour = 0
        self._build_cpu_ms: Counter[str] = Counter()
        """What each project has used in `_hour`. A restart resets it."""

    def __contains__(self, task: str) -> bool:
        """Return whether a task is being prepared."""
        return task in self._by_task

    def load(self, run: RegionRank) -> None:
        """Load the rank of a preparation that a restart has ended."""
        self._loaded.append(run)
        self.deadline = self.effects.now.boot_ns

    def start(self, head: RegionRank, nodes: Sequence[str]) -> None:
        """Prepare one rank on each node. `head` is rank 0, with the preparation's number."""
        assert head.task not in self._by_task, "a task has at most one preparation"
        now = self.effects.now
        has_build = bool(head.variant_spec.run.python or head.variant_spec.run.build)
        preparation = self._by_task[head.task] = _Preparation(
            head=head,
            session_id=self.sessions.of(head).id,
            started_ns=now.boot_ns,
            is_build_limited=has_build and self._count_build(head, 0),
            is_importing=needs_import([head], self.region),
        )
        for number, node in enumerate(nodes):
            run = changed(
                head,
                rank=number,
                token=Token(head.token.epoch, 0),
                state=RunState.STAGING,
                placement=RunPlacement(node=node, created_ms=now.utc_ms),
            )
            preparation.ranks[node] = _Rank(run, self.pool.nodes[node].session_id)
        self._store(preparation)
        self._send(preparation)
        if preparation.is_importing:
            self.effects.emit(ImportCheckpoint(head))
        self.deadline = self.deadline or now.boot_ns + _REVIEW_MS * NS_PER_MS

    def refuse(self, head: RegionRank) -> None:
        """Answer that a preparation cannot start. Its payload may be here, so keep a row."""
        self._close(head)
        self.on_failed(head.task)
        self._report(head, is_ready=False, is_build_limited=False)

    def cancel(self, task: str, number: int) -> None:
        """End a preparation, if it is active."""
        preparation = self._by_task.get(task)
        if preparation is not None and preparation.head.preparation == number:
            self._end(preparation)

    def on_run_change(self, run: RegionRank) -> None:
        """End the preparation of a run that has started elsewhere, or has left the queue."""
        preparation = self._by_task.get(run.task)
        if preparation is None or run.rank:
            return
        if run.state is RunState.STAGING and run.node in preparation.ranks:
            preparation.is_adopted = True
        elif run.state is RunState.STAGING or not (run.is_live or run.has_started):
            self._end(preparation)
        elif run.state is RunState.QUEUED and preparation.is_importing:
            if _newest(run) != _newest(preparation.head):
                self._end_import(preparation)  # The run fetches a newer snapshot now.
        elif preparation.is_adopted:
            self._end(preparation)

    def on_import_ended(self, event: ImportEnded) -> None:
        """Record the snapshot that has arrived, or go on without one."""
        for preparation in list(self._by_task.values()):
            if preparation.is_importing and preparation.head.key == event.key:
                for rank in preparation.ranks.values():
                    rank.run = changed(rank.run, imported=event.snapshot)
                self._end_import(preparation)

    def on_update(self, node: str, update: PreparationUpdate) -> None:
        """Count build time, and end the preparation with its last rank or first failure."""
        preparation = self._by_task.get(update.task)
        rank = preparation.ranks.get(node) if preparation else None
        if preparation is None or rank is None or rank.run.token != update.token or rank.is_done:
            return
        # A faulty node must not use up more than the preparation's cores could.
        max_ms = preparation.age_ms(self.effects.now) * math.ceil(preparation.cpu / 1000)
        added_ms = min(update.build_cpu_ms, max_ms) - rank.build_cpu_ms
        must_stop = False
        if added_ms > 0 and not preparation.is_adopted:
            rank.build_cpu_ms += added_ms
            must_stop = self._count_build(rank.run, added_ms) and not update.is_done
            preparation.is_build_limited |= must_stop
        rank.is_done = update.is_done
        if update.has_failed or must_stop:
            self._end(preparation)
        else:
            self._end_if_ready(preparation)

    def _count_build(self, run: RegionRank, cpu_ms: int) -> bool:
        """Add CPU time to the run's project, and return whether a guest has reached the limit."""
        hour = self.effects.now.utc_ms // HOUR_MS
        if hour != self._hour:
            self._hour = hour
            self._build_cpu_ms.clear()
        self._build_cpu_ms[run.project] += cpu_ms
        return not run.native and self._build_cpu_ms[run.project] >= BUILD_CPU_MS_PER_HOUR

    def tick(self) -> None:
        """End the preparations that have expired, lost a session, or are no longer allowed."""
        now_ns = self.effects.now.boot_ns
        if self.deadline is None or now_ns < self.deadline:
            return
        while self._loaded:
            self._close(self._loaded.pop())
        for preparation in list(self._by_task.values()):
            is_expired = preparation.age_ms(self.effects.now) >= MAX_PREPARATION_MS
            if is_expired or not self._may_continue(preparation):
                self._end(preparation)
        self.deadline = now_ns + _REVIEW_MS * NS_PER_MS if self._by_task else None

    def _may_continue(self, preparation: _Preparation) -> bool:
        for node_id, rank in preparation.ranks.items():
            node = self.pool.nodes.get(node_id)
            if node is None or node.session_id != rank.session_id or not node.is_schedulable:
                return False
            if not self.is_allowed(rank.run, node_id):
                return False
        head = preparation.head
        return head.native or preparation.session_id == self.sessions.of(head).id

    def _end_import(self, preparation: _Preparation) -> None:
        preparation.is_importing = False
        self._store(preparation)
        self._end_if_ready(preparation)

    def _end_if_ready(self, preparation: _Preparation) -> None:
        are_nodes_done = all(each.is_done for each in preparation.ranks.values())
        if are_nodes_done and not preparation.is_importing:
            self._end(preparation, is_ready=True)

    def _store(self, preparation: _Preparation) -> None:
        """Store the ranks, which gives their nodes access."""
        for rank in preparation.ranks.values():
            run = rank.run
            if needs_import([run], self.region):  # Its digests are not verified yet.
                run = changed(run, checkpoint=None)
            if preparation.is_importing:
                run = changed(run, progress=StagingProgress(ProgressStep.FETCHING, "checkpoint"))
            self.effects.emit(Write(SHARD, PREPARATION, run.key, run))

    def _send(self, preparation: _Preparation) -> None:
        """Send the commands. The nodes fetch each chunk as soon as it has reached this region."""
        for rank in preparation.ranks.values():
            run = rank.run
            command = start_command(run, 0, self.zone_paths, [run])
            if (node := self.pool.nodes.get(run.node)) is not None:
                command = with_pins(command, run, node.hello.capability)
                command = with_access(command, run, node.hello.capability)
            if preparation.is_build_limited:
                execution = changed(command.execution, python=None, build=None)
                command = changed(command, execution=execution)
            message = PrepareRun(
                command=changed(command, cpu=preparation.cpu), limit_ms=MAX_PREPARATION_MS
            )
            self.pool.send(run.node, message)

    def _end(self, preparation: _Preparation, *, is_ready: bool = False) -> None:
        head = preparation.head
        del self._by_task[head.task]
        if not is_ready:
            self.on_failed(head.task)
        for node, rank in preparation.ranks.items():
            self._close(rank.run)
            if not rank.is_done:
                self.pool.send(node, CancelPreparation(task=head.task, token=rank.run.token))
        if not head.native:
            self._report(head, is_ready=is_ready, is_build_limited=preparation.is_build_limited)

    def _report(self, head: RegionRank, *, is_ready: bool, is_build_limited: bool) -> None:
        ended = PreparationEnded(
            task=head.task,
            epoch=head.token.epoch,
            number=head.preparation,
            is_ready=is_ready,
            is_build_limited=is_build_limited,
        )
        self.sessions.send(ended)

    def _close(self, run: RegionRank) -> None:
        """Keep a row of what was fetched, so that a deletion of the task can remove it."""
        ended = changed(run, state=RunState.ENDED).with_result(ended_ms=self.effects.now.utc_ms)
        self.effects.emit(Erase(SHARD, PREPARATION, run.key))
        self.effects.emit(
            Write(SHARD, PREPARED, run.key, ended, LISTED, f"{run.ord}.{run.preparation}")
        )


def _newest(run: RegionRank) -> tuple[str, ...]:
    return run.checkpoint.snapshots[0].manifests if run.checkpoint else ()
