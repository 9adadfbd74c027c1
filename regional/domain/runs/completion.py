"""How a placement ends, and what becomes of its run: elsewhere, at an end, or kept for its death.

Only a fault of the node lets the region try again by itself (contract.md, retries). A run that goes
on without a lease is never beside itself: if its node could not kill it, it stays where it is until
it is known to be dead.
"""

from typing import TYPE_CHECKING

from intertie.failure.blame import repeated_signature
from intertie.model.agent_session import AckRun, AgentRunUpdate
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.values import changed
from regional.domain.failures.recorded import recorded
from regional.domain.nodes.fencing import gave_up
from regional.domain.runs import run as lifecycle
from regional.domain.runs import usage
from regional.domain.runs.classify import Cause, classify, stop_cause, with_output_warning
from regional.domain.runs.gangs import blamed, excluded_nodes, gather, require_outputs
from regional.domain.runs.run import RegionRun
from regional.domain.scheduler.resources import Room, could

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

_ELSEWHERE = frozenset({FailureClass.HARDWARE, FailureClass.COMMUNICATION})
"""Failures for which the region itself tries another node."""
_STARTS_NOTHING = frozenset({Outcome.CANCELLED, Outcome.TIMED_OUT})
"""Orders after which nobody starts the task again, so that its end need not wait for a death."""


class Ends:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core

    def told(self, run: RegionRun, update: AgentRunUpdate) -> None:
        """The node that has the run says that it ended."""
        core = self._core
        if gave_up(update) and not _may_leave_it(run):
            self._keep(run)
            return
        away = core.session.was_away(min(update.ended_ms, core.now.utc_ms))
        ran_ms = min(update.boot_ms, usage.max_run_ms(run, core.now, core.timing))
        cause = blamed(core, run, classify(update, run.stop, federation_was_down=away))
        seen = changed(
            run,
            started_ms=run.started_ms or update.started_ms,
            exit_code=update.exit_code,
            signal=update.signal,
            placed_ms=max(run.placed_ms, ran_ms),
            resumed_step=update.resumed_step or run.resumed_step,
            outputs=update.outputs,
            logs=update.logs,
        )
        cause = require_outputs(core.ranks(run), seen, cause)
        core.scheduling.ended(seen.placed_ms)
        if run.stop is None or run.stop.caused_by_rank < 0:  # or another rank is to blame
            seen = self._recorded(seen, cause, update)
        self._settle(run, seen, with_output_warning(cause, update))
        if gave_up(update):
            core.fencing.keep(changed(run, unkillable=True))
        core.downward.send(run.node, AckRun(task=run.task, token=run.token))

    def lost(self, run: RegionRun, message: str, *, dead: bool = False) -> RegionRun:
        """A placement that cannot live any longer: elsewhere if it may, else it ends LOST.

        Returns what became of the run, which may be closed by then.

        A node that was declared `dead` is not tried again for the run. One that was silent or began
        again may be: it gets no work before it answers, and it may be the only one.
        """
        failure = FailureClass.HARDWARE if dead else None
        assert run.node, "a run that waits is not lost"
        cause = Cause(Outcome.LOST, failure, "region", message)
        if run.stop is not None and not run.stop.requeue:
            return self._finish(run, run, stop_cause(run.stop))
        return self._settle(run, recorded(run, cause, None), cause)

    def _settle(self, before: RegionRun, seen: RegionRun, cause: Cause) -> RegionRun:
        """Elsewhere, or at its end; the other ranks of the run go the same way."""
        again = self._goes_elsewhere(seen, cause)
        settle = self._requeue if again else self._finish
        after = settle(before, seen, cause)
        gather(self._core, seen, cause, again=again)
        return after

    def _recorded(self, seen: RegionRun, cause: Cause, update: AgentRunUpdate) -> RegionRun:
        """The run with its failure, if it failed; its node is blamed or cleared."""
        after = recorded(seen, cause, update)
        failure = after.failures[-1] if after is not seen else None
        self._core.quarantine.ended(seen, cause.outcome, failure)
        return after

    def _keep(self, run: RegionRun) -> None:
        """It holds its node until it is known to be dead: its node is not told to forget it."""
        message = f"{run.node} could not kill it and may still run it, until it is known to be dead"
        if run.unkillable and run.message == message:
            return
        state = RunState.STOPPING if run.stop is not None else run.state
        after = lifecycle.moved(run, state, unkillable=True, message=message)
        self._core.change(run, after)
        self._core.session.tell(after)

    def _goes_elsewhere(self, run: RegionRun, cause: Cause) -> bool:
        """Whether the region itself tries again: a fault of the node, and somewhere to go.

        A guest's run for which no attached node is left returns to the federation.
        """
        if self._core.restore.holds(run):
            return False  # the federation knows whether it is to begin again
        if run.stop is not None:
            return run.stop.requeue
        is_lost = cause.outcome is Outcome.LOST or cause.failure_class in _ELSEWHERE
        if not is_lost or run.local_retries <= 0:
            return False
        ranks = self._core.ranks(run)
        if not all(other.is_live for other in ranks):
            return False  # what has ended does not begin again
        if repeated_signature(run.failures):
            return False  # it fails alike on disjoint nodes: it is the task
        bad = (
            {*excluded_nodes(ranks), run.node}
            if _is_node_fault(cause)
            else {*excluded_nodes(ranks)}
        )
        left = (
            Room.whole(node)
            for node in self._core.nodes.values()
            if node.is_schedulable and node.id not in bad
        )
        return run.native or could(left, run.resources)

    def _requeue(self, before: RegionRun, seen: RegionRun, cause: Cause) -> RegionRun:
        core = self._core
        after = lifecycle.requeued(
            seen, cause.message, cause=cause.cause, exclude=_is_node_fault(cause)
        )
        core.change(before, after)
        core.session.tell(after)
        return after

    def _finish(self, before: RegionRun, seen: RegionRun, cause: Cause) -> RegionRun:
        core = self._core
        after = lifecycle.ended(
            seen,
            cause.outcome,
            core.now.utc_ms,
            cause=cause.cause,
            message=cause.message,
            failure_class=cause.failure_class,
            exclude=_is_node_fault(cause),
            follows=seen.stop.caused_by_rank if seen.stop is not None else -1,
        )
        assert not after.is_live, "an end"
        core.change(before, after, [usage.run_end_body(after, core.site.region)])
        core.session.tell(after)
        core.over(after)
        return after


def _may_leave_it(run: RegionRun) -> bool:
    """Whether the run may end though processes of it are left on the node.

    One with a lease has stopped itself everywhere by the time that another begins; one after which
    nobody begins another may end as well. Fencing keeps what it holds.
    """
    return run.is_move or (run.stop is not None and run.stop.outcome in _STARTS_NOTHING)


def _is_node_fault(cause: Cause) -> bool:
    """Whether the node itself is not to be tried again for the run."""
    return cause.failure_class in _ELSEWHERE
