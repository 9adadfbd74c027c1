"""Handle the end of a placement: retry the run on another node, or end it.

The region retries a guest only if other hardware may help (`serverlib.rules.failure.recovery`); the
federation decides on all other retries. A run that needs no lease must never execute twice at once.
If its node cannot kill it, it therefore stays on that node until its death is confirmed.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.disconnect import is_resumable
from intertie.model.failure import Failure
from intertie.model.pool import WHOLE
from intertie.model.report_limits import MAX_DETAIL_BYTES
from intertie.model.run_conditions import ConditionKind
from intertie.model.runtimes import runtime_requirement
from intertie.model.states import FailureClass, Outcome, Party, RunState
from intertie.model.texts import shortened
from regional.domain.effects import EffectBuffer
from regional.domain.execution.controller import RunController
from regional.domain.federations import FederationSessions
from regional.domain.pool.fencing import Fencing, kill_failed
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs import lifecycle, local_resumes, usage
from regional.domain.runs.checkpoints import newest_checkpoint
from regional.domain.runs.classify import (
    Cause,
    classify,
    stop_cause,
    with_idle_time,
    with_output_warning,
    with_time_limit,
)
from regional.domain.runs.credits import (
    UNPROVEN_FAULT_PERCENT,
    has_allowance,
    site_outage_percent,
    with_abandoned_credit,
    with_fault_credit,
    with_mismatch_credit,
    with_reclaim_limit,
)
from regional.domain.runs.gangs import blame_unreachable_rank, excluded_nodes, require_outputs
from regional.domain.runs.restarts import WENT_BACK, should_go_back
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank, StopIntent
from regional.domain.settings import Timing
from serverlib.model.agent_session import AckRun, AgentRunUpdate
from serverlib.model.evidence import Evidence
from serverlib.rules.capability.matching import nominal_memory
from serverlib.rules.failure.recovery import ELSEWHERE, Action, action_for
from serverlib.rules.failure.signature import signature
from serverlib.scheduling.blame import repeated_signature

MAX_FAILURES = 16
"""How many of its latest failed placements a run keeps."""
_NO_QUARANTINE = frozenset(
    {
        # The task chooses its sources and their size.
        Evidence.STAGING_TRANSIENT,
        Evidence.SITE_NETWORK,
        Evidence.STAGING_SPACE,
        Evidence.NODE_DISK,
        Evidence.NO_SLOT,
        # The node has already withdrawn what does not work.
        Evidence.VOLUME,
        Evidence.SELF_TEST,
    }
)
_UNCLEAR_CLASSES = frozenset({FailureClass.INTERNAL, FailureClass.ENVIRONMENT})
"""The node may have caused these failures, even where the task pays for them."""
_LOCAL_ACTIONS = frozenset({Action.OTHER_NODES, Action.EXCLUDE_HARDWARE})


@dataclass(eq=False)
class RunCompletion:
    """Ends or requeues a rank whose placement is over, and stops the other ranks of its gang."""

    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    sessions: FederationSessions
    restore: RestoreStatus
    controller: RunController
    fencing: Fencing
    on_placement_end: Callable[[RegionRank, Outcome, Failure | None], None]
    record_run_time: Callable[[int], None]
    start_delay_ms: float = 0.0
    """The moving average of how long a rank holds resources beyond its run time."""
    _delays: int = 0

    def on_ended(self, run: RegionRank, update: AgentRunUpdate) -> None:
        """Handle a node's report that a rank has ended."""
        if kill_failed(update) and not _may_abandon(run):
            self._mark_unkillable(run)
            return
        now, ranks = self.effects.now, self.runs.ranks(run)
        had_outage = self._lacked_federation(run, min(update.ended_ms, now.utc_ms))
        cause = classify(update, run.stop, federation_was_down=had_outage)
        if Evidence.NO_SLOT in update.evidence and run.native and run.stop is None:
            # No federation places a native run again, so it returns to the queue like a lost one.
            run, cause = self._refund_attempt(run), changed(cause, outcome=Outcome.LOST)
        cause = with_idle_time(cause, run)
        cause = with_time_limit(cause, run)
        cause = blame_unreachable_rank(ranks, cause, self.pool.unreachable)
        run_ms = update.boot_ms + run.placement.overhead_ms
        run_ms = min(run_ms, usage.max_run_ms(run, now, self.timing))
        if update.evidence.keys() & {Evidence.NODE_DISK, Evidence.SELF_TEST} and run.stop is None:
            # The rest of the time includes builds, which are never credited.
            percent = cause.credit_percent * min(update.boot_ms, run_ms) // max(1, run_ms)
            cause = changed(cause, credit_percent=percent if has_allowance(run) else 0)
        observed = run.with_placement(
            started_ms=run.placement.started_ms or update.started_ms,
            run_ms=max(run.placement.run_ms, run_ms),
            resumed_step=update.resumed_step or run.placement.resumed_step,
        ).with_result(
            exit_code=update.exit_code,
            signal=update.signal,
            outputs=update.outputs,
            unmatched_outputs=update.unmatched_outputs,
            logs=update.logs,
        )
        if not run.placement.started_ms:  # Otherwise its start has ended the staging.
            unbilled_ms = lifecycle.placement_age_ms(run, now) - observed.placement.run_ms
            observed = observed.with_placement(staging_ms=max(0, unbilled_ms))
        observed = observed.with_node_conditions(update.conditions, now.utc_ms)
        if Evidence.SITE_NETWORK in update.evidence and run.stop is None:
            build_ms = update.evidence.get(Evidence.BUILD_MS, "0")
            percent = site_outage_percent(observed, build_ms, update.boot_ms)
            cause = changed(cause, credit_percent=percent)
        cause = require_outputs(ranks, observed, cause)
        self.record_run_time(observed.placement.run_ms)
        if run.stop is None and update.exit_code == 0 and run.placement.created_boot_time:
            delay_ms = max(0, lifecycle.placement_age_ms(run, now) - observed.placement.run_ms)
            self._delays = min(self._delays + 1, 100)
            self.start_delay_ms += (delay_ms - self.start_delay_ms) / self._delays
        # A backoff would also keep away the runs that do not need the volume.
        if run.stop is None and Evidence.VOLUME not in update.evidence:
            has_failed = cause.cause is not Party.TASK or cause.failure_class in _UNCLEAR_CLASSES
            self.pool.backoffs.record(run, now, has_failed=has_failed)
        failure = None
        if run.stop is None or run.stop.caused_by_rank < 0:  # Otherwise another rank failed.
            failure = _failure(run, cause, update)
            if update.evidence.keys() & _NO_QUARANTINE:
                self.pool.locality.avoid(run)
            else:
                self.on_placement_end(observed, cause.outcome, failure)
        else:
            self.on_placement_end(observed, cause.outcome, None)
        self._complete(run, observed, with_output_warning(cause, update), failure)
        if kill_failed(update):
            self.fencing.add_unfenced(run.with_placement(unkillable=True))
        self.pool.send(run.node, AckRun(task=run.task, token=run.token))

    def _refund_attempt(self, run: RegionRank) -> RegionRank:
        """Give each rank of a run another retry, and return the new state of this one."""
        for rank in self.runs.ranks(run):
            if rank.is_live:
                refunded = rank.with_attempts(retries_left=rank.attempts.retries_left + 1)
                self.runs.save(rank, refunded.revised())
        return self.runs.by_key[run.key]

    def _lacked_federation(self, run: RegionRank, at_ms: int) -> bool:
        """Return whether an outage of the federation can have ended a rank's lease at a time."""
        if run.has_home_lease:
            return False
        return self.sessions.of(run).had_outage_at(at_ms)

    def mark_lost(self, run: RegionRank, message: str) -> RegionRank:
        """Requeue a rank whose placement is lost, or end it as LOST if it cannot be retried.

        Its node is not excluded. It may return, or be replaced, and be the only suitable one.

        Args:
            run: The placed rank.
            message: The explanation for users. It must not quote the task.

        Returns:
            The new state of the rank, which may already be closed.
        """
        assert run.node, "only a placed run can be lost"
        observed, loss = local_resumes.without_pinned(run)
        # A rank that ends with rank 0 has not succeeded before its outputs are stored.
        if run.stop is not None and not (run.stop.requeue or run.stop.outcome is Outcome.SUCCEEDED):
            cause = _with_loss(stop_cause(run.stop), loss)
            if run.stop.allows_retry:
                return self._complete(run, observed, cause, _failure(run, cause, None))
            return self._end(run, observed, cause)
        cause = Cause(
            Outcome.LOST,
            None,
            Party.REGION,
            message,
            credit_percent=UNPROVEN_FAULT_PERCENT,
        )
        cause = _with_loss(cause, loss)
        return self._complete(run, observed, cause, _failure(run, cause, None))

    def on_pinned_ended(self, run: RegionRank, update: AgentRunUpdate | None) -> None:
        """Release the placement from which a run has resumed. Without `update`, it is missing."""
        loss = local_resumes.not_stored(run)
        after = run.with_placement(pinned=None).revised(message=loss, redacted_message=loss)
        cause = Cause(Outcome.PREEMPTED, None, Party.REGION, "")
        if update is not None:
            cause = with_output_warning(cause, update)
            self.pool.send(run.node, AckRun(task=run.task, token=update.token))
        cause = changed(cause, warning="; ".join(filter(None, (loss, cause.warning))))
        dropped = _with_earlier_warning(run, cause).result.dropped
        self.controller.update(run, after.with_result(dropped=dropped))

    def abandon(self, run: RegionRank, message: str) -> RegionRank:
        """Like `mark_lost`, but keep the resources allocated until the node confirms the end."""
        after = self.mark_lost(run, message)
        self.fencing.add_unfenced(run)
        return after

    def on_lease_expired(self, run: RegionRank) -> None:
        """Abandon a rank on an unreachable node. `reinstate` can undo this for a resumable task."""
        message = "its node was unreachable until the lease expired"
        if run.awaits_last_save and run.resources.nodes == 1:
            before = run
            run = run.with_attempts(awaited_node=run.node).revised()
            self.runs.save(before, run)
        self.abandon(run, message)

    def reinstate(self, node_id: str, placement: str) -> None:
        """Make a placement that its node reports current again, if nothing has replaced it.

        The node then reports its usage, its last save and its end in the usual way.
        """
        abandoned = self.pool.allocation(node_id).unfenced.get(placement)
        run = self.runs.get(abandoned.key) if abandoned is not None else None
        if abandoned is None or run is None or self.restore.is_restoring(run.federation):
            return
        is_awaited = run.state is RunState.QUEUED and run.attempts.awaited_node == node_id
        # A restore can have lost a later placement.
        is_latest = run.token == abandoned.token and run.restore.max_lost_sub <= run.token.sub
        if is_awaited and is_latest:
            self.fencing.release(abandoned)
            self.controller.update(run, lifecycle.reinstate(run, abandoned))

    def _complete(
        self, before: RegionRank, observed: RegionRank, cause: Cause, failure: Failure | None
    ) -> RegionRank:
        if failure is not None:
            failure = self._with_context(observed, failure)
        retry = self._should_retry(observed, cause, failure)
        # Only verified evidence blames the region, so a task cannot earn a credit with its logs.
        if cause.cause is Party.REGION and cause.outcome in (Outcome.FAILED, Outcome.LOST):
            observed = with_fault_credit(observed, cause.credit_percent)
        if failure is not None:
            failures = (*observed.attempts.failures, changed(failure, is_retried=retry))
            observed = observed.with_attempts(failures=failures[-MAX_FAILURES:])
            if _needs_other_node(observed, failure):
                # After a timeout, the rank that reports it is rarely the one that caused it.
                is_shared = failure.failure_class is FailureClass.COMMUNICATION
                for rank in (*(self.runs.ranks(observed) if is_shared else ()), observed):
                    self.pool.locality.avoid(rank)
        if retry and should_go_back(observed, cause):
            observed = observed.with_attempts(goes_back=True)
            cause = changed(cause, warning="; ".join(filter(None, (WENT_BACK, cause.warning))))
        if retry:
            requeued = _with_earlier_warning(observed, cause)
            after = lifecycle.requeue(requeued, cause, exclude=_excludes_node(cause))
            self.controller.update(before, after)
        else:
            after = self._end(before, observed, cause)
        self._stop_other_ranks(observed, cause, requeue=retry)
        return after

    def _end(self, before: RegionRank, observed: RegionRank, cause: Cause) -> RegionRank:
        if dropped := observed.result.dropped:
            cause = changed(cause, warning="; ".join(filter(None, (cause.warning, dropped))))
        after = lifecycle.end(
            observed,
            cause,
            self.effects.now.utc_ms,
            exclude=_excludes_node(cause),
            caused_by_rank=observed.stop.caused_by_rank if observed.stop is not None else -1,
        )
        after = with_reclaim_limit(after, cause.credit_percent, observed.billing.reclaimed_ms)
        ranks = (after, *self.runs.ranks(before))
        if any(rank.result.failure_class is FailureClass.DRIVER for rank in ranks):
            after = with_mismatch_credit(after)
        elif observed.stop is not None and observed.stop.abandons_copy:
            after = with_abandoned_credit(after)
        self.controller.finish(before, after)
        return after

    def _with_context(self, run: RegionRank, failure: Failure) -> Failure:
        """Add what the federation needs to choose a recovery."""
        ranks = self.runs.ranks(run)
        node = self.pool.nodes.get(run.node)
        placement = run.placement
        checkpoint = newest_checkpoint(ranks)
        # Nominal sizes, or a request for more memory could match the same device again.
        sizes = (
            nominal_memory(d.memory) * (WHOLE if d.partition else placement.share) // WHOLE
            for d in (node.hello.capability.devices if node is not None else ())
            if d.index in placement.devices
        )
        must_move = _needs_other_node(run, failure)
        return changed(
            failure,
            placement=run.attempts.count,
            checkpoint_step=checkpoint.step if checkpoint else 0,
            memory=run.resources.memory,
            device_memory=min(sizes, default=0),
            is_only_node=must_move and not self._fits(run, _bad_nodes(failure)),
        )

    def _fits(self, run: RegionRank, excluded: Collection[str] = ()) -> bool:
        excluded = {*excluded, *excluded_nodes(self.runs.ranks(run))}
        return self.pool.capacity().fits(run.resources, excluded=excluded)

    def _should_retry(self, run: RegionRank, cause: Cause, failure: Failure | None) -> bool:
        """Retry after a node failure. A guest with no usable node returns to the federation."""
        if self.restore.is_unconfirmed(run):
            return False  # Only the federation knows whether the run is still wanted.
        if cause.outcome is Outcome.SUCCEEDED and run.resources.nodes == 1:
            return False  # It finished before the stop command reached it.
        if run.stop is not None and (run.stop.requeue or not run.stop.allows_retry):
            return run.stop.requeue
        if run.placement.offer is not None and run.placement.offer.is_partial:
            return False  # It would restart without its saves, so its user must decide.
        if failure is None or run.attempts.retries_left <= 0:
            return False
        action = action_for(failure.failure_class, failure.diagnosis)
        is_native_restart = run.native and (action is Action.RESTART or should_go_back(run, cause))
        if not (action in _LOCAL_ACTIONS or cause.outcome is Outcome.LOST or is_native_restart):
            return False
        if not all(rank.is_live for rank in self.runs.ranks(run)):
            return False  # An ended rank cannot start again.
        if repeated_signature((*run.attempts.failures, failure)):
            return False  # The same failure on different nodes points to the task.
        if run.attempts.awaited_node:
            return True  # The federation moves it out of the queue if another region can start it.
        may_wait = (
            run.is_autonomous and not self.sessions.of(run).id
        )  # Nobody else could place it now.
        return run.native or (not failure.is_only_node and (may_wait or self._fits(run)))

    def _stop_other_ranks(self, run: RegionRank, cause: Cause, *, requeue: bool) -> None:
        """Make the other ranks end or requeue like this one, unless it succeeded."""
        if run.resources.nodes == 1:
            return
        if cause.outcome is Outcome.SUCCEEDED and not requeue:
            gang = run.variant_spec.gang
            if run.rank == 0 and gang is not None and gang.end_with_rank0:
                self._end_with_rank0(run)
            return
        source = f"rank {run.rank} on {run.node or 'no node'}"
        request = StopIntent(
            outcome=Outcome.LOST if requeue else cause.outcome,
            reason=f"{source}: {cause.summary}" if cause.summary else source,
            detail=cause.detail,
            cause=cause.cause,
            caused_by_rank=run.rank,
            requeue=requeue,
            credit_percent=cause.credit_percent,
        )
        for other in self.runs.ranks(run):
            is_requeued = requeue and other.state is RunState.QUEUED
            is_stopping = other.stop is not None and (requeue or not other.stop.requeue)
            if other.rank != run.rank and other.is_live and not is_requeued and not is_stopping:
                self.controller.stop_rank(other, request)

    def _end_with_rank0(self, head: RegionRank) -> None:
        reason = "stopped because rank 0 has succeeded"
        request = StopIntent(outcome=Outcome.SUCCEEDED, reason=reason, cause=Party.TASK)
        for other in self.runs.ranks(head)[1:]:
            if other.is_live and other.stop is None:
                self.controller.stop_rank(other, request)

    def _mark_unkillable(self, run: RegionRank) -> None:
        """Leave the rank on its node. The end is not acknowledged, so the node keeps its record."""
        after = run.with_condition(ConditionKind.UNKILLABLE, True, self.effects.now.utc_ms)
        self.controller.update_conditions(run, after.with_placement(unkillable=True))


def _with_loss(cause: Cause, loss: str) -> Cause:
    return changed(cause, summary=f"{cause.summary}; {loss}") if loss else cause


def _with_earlier_warning(run: RegionRank, cause: Cause) -> RegionRank:
    """Keep the warning of a placement for the message of the rank's next one."""
    if not cause.warning:
        return run
    warnings = "; ".join(filter(None, (cause.warning, run.result.dropped)))
    text = f"before the restart from {run.node}: {warnings}"
    return run.with_result(dropped=shortened(text, MAX_DETAIL_BYTES))


def _may_abandon(run: RegionRank) -> bool:
    """Return whether a run may end although its node could not kill all of its processes.

    This is allowed for `move` runs, which rely on their lease, and for tasks that will not be
    retried. The placement then counts as unfenced.
    """
    outcome = run.stop.outcome if run.stop is not None else None
    is_final = outcome is Outcome.CANCELLED or (
        outcome is Outcome.TIMED_OUT and not run.spec.max_requeues
    )
    return run.is_move or is_final


def _failure(run: RegionRank, cause: Cause, update: AgentRunUpdate | None) -> Failure | None:
    """Describe a failed or lost placement. Only a signature of its output leaves the region."""
    assert run.node, "a queued run has no placement that could end"
    if cause.outcome not in (Outcome.FAILED, Outcome.LOST):
        return None
    digest = ""
    if update is not None and cause.outcome is Outcome.FAILED:
        tail = update.evidence.get(Evidence.TAIL, "")
        digest = signature(
            cause.failure_class, update.exit_code, update.signal, cause.message, tail
        )
    has_deadline = update is not None and Evidence.DEADLINE in update.evidence
    is_lease_expiry = has_deadline and cause.outcome is Outcome.LOST
    runtime = update.evidence.get(Evidence.RUNTIME, "") if update is not None else ""
    return Failure(
        node=run.node,
        outcome=cause.outcome,
        failure_class=cause.failure_class,
        signature=digest,
        message=cause.summary if cause.outcome is Outcome.LOST else cause.message,
        diagnosis=cause.diagnosis,
        runtime=runtime if runtime_requirement(runtime) else "",  # It is not redacted.
        is_lease_expiry=is_lease_expiry and is_resumable(run.spec),
        is_node_fault=cause.cause is Party.REGION and cause.outcome is Outcome.FAILED,
    )


def _excludes_node(cause: Cause | Failure) -> bool:
    """Return whether the node itself is faulty. A faulty device is quarantined instead."""
    is_hardware = action_for(cause.failure_class, cause.diagnosis) is Action.EXCLUDE_HARDWARE
    return is_hardware and not (cause.diagnosis and cause.diagnosis.device)


def _needs_other_node(run: RegionRank, failure: Failure) -> bool:
    """Return whether a retry should avoid the node. A task that asks for one may suspect it."""
    if run.result.exit_code in run.spec.tolerance.retry_on_exit_codes:
        return True
    return action_for(failure.failure_class, failure.diagnosis) in ELSEWHERE


def _bad_nodes(failure: Failure) -> tuple[str, ...]:
    """Return the nodes that a retry should not use. After a device fault, any node will do."""
    is_hardware = action_for(failure.failure_class, failure.diagnosis) is Action.EXCLUDE_HARDWARE
    return () if is_hardware and not _excludes_node(failure) else (failure.node,)
