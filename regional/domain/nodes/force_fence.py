"""Force-fence a run: an operator attests that it is dead, so it may start again.

This is like `removal`, but for one run on a node that is expected to return. The placement's
resources stay allocated until the node confirms its end, and the run keeps the attestation. The
request fails while the node is connected or was seen recently, because the node can then stop the
run itself. See docs/internals/guarantees.md.
"""

from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.errors import IntertieError, Reason, error
from intertie.model.failure import Attestation
from intertie.model.states import RunState
from regional.domain.effects import EffectBuffer
from regional.domain.events import FenceRun
from regional.domain.execution.completion import RunCompletion
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.rows import SHARD
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Timing
from serverlib.runtime.effects import Record


@dataclass(eq=False)
class ForceFence:
    """Handles `FenceRun` requests."""

    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    completion: RunCompletion

    def fence(self, request: FenceRun) -> None:
        """Abandon every rank of the task's run whose node is UNKNOWN."""
        head = self.runs.latest(request.task)
        if head is None:
            self.effects.fail(request, _no_active_run_error(request.task))
            return
        errors = {rank.key: self._check(rank) for rank in self.runs.ranks(head)}
        keys = [key for key, rejection in errors.items() if rejection is None]
        if not keys:
            self.effects.fail(request, next(filter(None, errors.values())))
            return
        for key in keys:
            after = self._fence_rank(request, self.runs.by_key[key])
        self.effects.reply(request, after, result=after.key)

    def _fence_rank(self, request: FenceRun, run: RegionRank) -> RegionRank:
        actor, reason = request.actor, request.reason
        attestation = Attestation(by=actor, at_ms=self.effects.now.utc_ms, reason=reason)
        attested = run.with_attempts(attestation=attestation).revised()
        self.runs.save(run, attested)
        message = f"{actor} attests that it is dead: {reason}"
        if run.federation:
            message = "an operator attests that it is dead"
        after = self.completion.abandon(attested, message)
        fact = {"fenced": str(run.token), "node": run.node, "by": actor, "reason": reason}
        self.effects.emit(Record(SHARD, run.key, run.project, fact))
        assert after.node != run.node or not after.is_live, "a fenced run leaves its node"
        return after

    def _check(self, run: RegionRank) -> IntertieError | None:
        if not run.is_live:
            return _no_active_run_error(run.task)
        if run.state is RunState.QUEUED:
            return error(
                Reason.WRONG_STATE,
                f"{run.task} is queued and has no processes.",
                remedy="There is nothing to fence.",
            )
        if self.pool.connected(run.node) is not None:
            return error(
                Reason.WRONG_STATE,
                f"{run.node} is connected, so it can stop the run itself.",
                remedy=f"Evict the run (intertie pool run evict), or restart {run.node}.",
                metadata={"node": run.node},
            )
        unreachable_ms = (self.effects.now.boot_ns - self.pool.last_seen_ns(run.node)) // NS_PER_MS
        if unreachable_ms < self.timing.unknown_after_ms:
            return error(
                Reason.WRONG_STATE,
                f"{run.node} was last seen {unreachable_ms / 1000:.0f} s ago, "
                "so the run may still be alive.",
                remedy=f"Wait until {run.node} is UNKNOWN. It may reconnect before then.",
                metadata={"node": run.node},
            )
        return None


def _no_active_run_error(task: str) -> IntertieError:
    message = f"{task} has no active run in this region."
    return error(Reason.NOT_FOUND, message, remedy="List the runs.")
