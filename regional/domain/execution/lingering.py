"""End the runs whose files keep a node from its owner (docs/operate/owner-first.md).

A run whose processes are dead uploads its last files for as long as that takes, unless its notice
is over and one of these holds:

- A task that may displace it waits only for its disk or its slot.
- The owner has taken the node back, and the store takes nothing.
- The operator discards its partner.

The run then ends as it was stopped, never as a success, and its node deletes the files. The times
are not stored, so a restart of the region starts the notice again.
"""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.run_conditions import ConditionKind
from intertie.model.states import Outcome, Party
from regional.domain.effects import EffectBuffer
from regional.domain.execution.completion import RunCompletion
from regional.domain.execution.controller import RunController
from regional.domain.jobs.job import job_of
from regional.domain.jobs.node_reservations import foreign
from regional.domain.jobs.queue import RunQueue
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.commands import stop_command
from regional.domain.runs.run import RegionRank, StopIntent
from regional.domain.settings import Timing
from serverlib.model.agent_session import AckRun
from serverlib.rules.queue_order import FIRST_GUEST

UPLOAD_GRACE_MS = 10_000
"""How long after its notice a run may upload in any case."""
_REVIEW_MS = 1_000
_TAKEN_BACK = StopIntent(
    outcome=Outcome.RECLAIMED, reason="the owner has taken its node back", cause=Party.OWNER
)
_NOT_STORED = "its last files were not stored in time, so it continues from its last snapshot"


@dataclass(eq=False)
class LingeringRuns:
    """Watches the ranks that are stopping or only upload. Native ones are the owner's own."""

    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    queue: RunQueue
    controller: RunController
    completion: RunCompletion
    is_reclaimed: Callable[[RegionRank], bool]

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the ranks are next reviewed (boot_ns)."""
        self.discarded: set[str] = set()
        """The partners that the operator discards."""
        self._notice_ends_ns: dict[str, int | None] = {}
        """By the key of the rank. It is None for one that has no notice yet."""

    def on_run_change(self, run: RegionRank) -> None:
        """Track a rank that was loaded or changed."""
        is_placed = run.is_live and run.node and not (run.native or run.preparation)
        if not (is_placed and (run.stop is not None or run.holds_only_disk)):
            self._notice_ends_ns.pop(run.key, None)
            return
        end_ns = self._notice_ends_ns.setdefault(run.key, None)
        if run.stop is not None:
            new_ns = self._after(stop_command(run, self.timing.notice_ms).notice_ms)
            self._notice_ends_ns[run.key] = min(new_ns, end_ns or new_ns)
        self.deadline = self.deadline or self._after(_REVIEW_MS)

    def tick(self) -> None:
        """End the runs whose time is up."""
        now_ns = self.effects.now.boot_ns
        if self.deadline is None or now_ns < self.deadline:
            return
        for key in list(self._notice_ends_ns):
            if key in self._notice_ends_ns:  # It may have ended with another rank.
                self._review(self.runs.by_key[key])
        self.deadline = self._after(_REVIEW_MS) if self._notice_ends_ns else None

    def _after(self, delay_ms: int) -> int:
        return self.effects.now.boot_ns + delay_ms * NS_PER_MS

    def _review(self, run: RegionRank) -> None:
        end_ns = self._notice_ends_ns[run.key]
        if end_ns is None:
            if self._is_blocked(run) and self._is_taken_back(run):
                self.controller.stop(run, changed(_TAKEN_BACK, notice_ms=run.request.notice_ms))
            return
        if self._after(-UPLOAD_GRACE_MS) < end_ns or run.placement.is_end_deferred:
            return
        if run.federation in self.discarded and not run.holds_only_disk:
            self.completion.abandon(run, "its node did not report its end in time")
        elif run.holds_only_disk and (
            run.federation in self.discarded
            or (self._is_blocked(run) and self._is_taken_back(run))
            or self._blocks_queued_run(run)
        ):
            self._end_without_files(run)

    def _is_blocked(self, run: RegionRank) -> bool:
        """A store that is making space refuses for a moment, which does not count."""
        since_ms = self.effects.now.utc_ms - UPLOAD_GRACE_MS
        return any(
            each.kind is ConditionKind.CHECKPOINT_FAILING and each.since_ms <= since_ms
            for each in run.conditions
        )

    def _is_taken_back(self, run: RegionRank) -> bool:
        if (run.stop is not None and run.stop.cause is Party.OWNER) or self.is_reclaimed(run):
            return True
        if (node := self.pool.nodes.get(run.node)) is not None and node.load.is_paused:
            return True
        now_ms = self.effects.now.utc_ms
        others = foreign(self.pool.reservations, job_of([run], self.timing.notice_ms), now_ms)
        return any(each.is_active(now_ms) and run.node in each.nodes for each in others)

    def _blocks_queued_run(self, run: RegionRank) -> bool:
        node = [run.node]
        for group in self.queue.classes:
            may_displace = group.priority < FIRST_GUEST and run.request.reclaimable
            if not (group.is_native or may_displace) or run.node in group.excluded:
                continue
            rank = changed(group.resources, nodes=1)
            available = self.pool.available()
            free = available.nodes.get(run.node)
            lacks_slot = free is not None and free.slots <= 0
            if (
                (lacks_slot or available.fits(changed(rank, disk=0), only=node))
                and not available.fits(rank, only=node)
                and self.pool.capacity().fits(rank, only=node)
            ):
                return True
        return False

    def _end_without_files(self, run: RegionRank) -> None:
        noted = run.with_result(dropped=_NOT_STORED).revised()
        self.runs.save(run, noted)
        self.completion.mark_lost(noted, _NOT_STORED)
        for placement in (run, run.placement.pinned):
            if placement is not None:
                self.pool.send(run.node, AckRun(task=run.task, token=placement.token))
