"""What the federation hands to the region: runs that are accepted or refused, stopped, and closed.

The same assignment again gets the same answer; an older epoch is refused as stale (I4, I5). Commit
before ack: an AssignAck leaves only after the commit that it tells of. Must not choose nodes.
"""

from typing import TYPE_CHECKING

from intertie.model.federation_session import (
    AssignAck,
    Assignment,
    CancelRun,
    GrantRenewal,
    RunClosed,
)
from intertie.model.names import TaskName
from intertie.model.states import Outcome, RunState
from intertie.model.token import Token
from intertie.model.validate import resource_requests
from regional.domain.admission import lending_rules
from regional.domain.events import Assigned, AssignRefused
from regional.domain.runs import usage
from regional.domain.runs.run import RegionRun, StopRequest, key_of, moved, ranks_of

if TYPE_CHECKING:
    from regional.domain.core import RegionCore


KEPT_OVER = 10_000
"""Runs that are remembered when they were closed, or cancelled before they came: an assignment that
comes late begins nothing."""


class Assignments:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self._over: dict[str, None] = {}

    def heard(self, event: Assigned | AssignRefused) -> None:
        """An assignment came, with a grant that holds or not."""
        if isinstance(event, Assigned):
            self.assigned(event)
        else:
            self.refused(event)

    def assigned(self, event: Assigned) -> None:
        """Accept or refuse an assignment. The same one again gets the same answer."""
        core, assignment = self._core, event.assignment
        if event.session_id != core.session.id:
            return
        core.scheduling.used(assignment.offer)
        if f"{assignment.task}@{assignment.epoch}" in self._over:
            self._ack(assignment, "CANCELLED", "the region was told before that it is over")
            return
        standing = core.run_of(assignment.task)
        if standing is not None and standing.token.epoch >= assignment.epoch:
            self._repeat(standing, assignment)
            return
        run = self._new(event)
        if core.restore.takes_back(run, assignment.last_seen):
            core.keep_grant(run, event.signed)
            self._ack(assignment)
            return
        refusal = self._refusal(event)
        if refusal is not None:
            self._ack(assignment, *refusal)
            return
        if standing is not None and core.lives(standing):
            order = StopRequest(
                outcome=Outcome.SUPERSEDED, reason="a newer run exists", cause="federation"
            )
            if core.downward.stop(standing, order).is_live:
                # Not beside it, wherever: the federation asks again when it has had time to die.
                self._ack(assignment, "WRONG_STATE", "an older run of the task is being stopped")
                return
        core.keep_grant(run, event.signed)
        for rank in ranks_of(run):
            core.change(None, rank)
        self._ack(assignment)

    def _new(self, event: Assigned) -> RegionRun:
        assignment = event.assignment
        options = resource_requests(event.spec)
        assert -1 <= assignment.variant < len(options), "the shell has checked the variant"
        return RegionRun(
            task=assignment.task,
            project=TaskName.parse(assignment.task).project,
            token=Token(assignment.epoch, 0),
            native=False,
            spec=event.spec,
            resources=options[max(assignment.variant, 0)],
            variant=assignment.variant,
            index=assignment.index,
            principal=assignment.principal,
            payer=assignment.payer,
            grant_sha256=event.grant_sha256,
            budget_ms=event.budget_ms,
            shard=assignment.shard,
            shard_epoch=assignment.shard_epoch,
            local_retries=assignment.local_retries,
            queued_ms=self._core.now.utc_ms,
            checkpoint=assignment.checkpoint,
            excluded=assignment.excluded,
            places=assignment.places,
            relays=assignment.relays,
            until_ms=self._until_ms(assignment),
        )

    def _until_ms(self, assignment: Assignment) -> int:
        left_ms = assignment.deadline_ms
        assert left_ms >= 0, "the shell has checked the deadline"
        return self._core.now.utc_ms + left_ms if left_ms > 0 else 0

    def _refusal(self, event: Assigned) -> tuple[str, str] | None:
        """Why the region does not accept: it re-checks residency and its own bounds."""
        core, spec = self._core, event.spec
        places, heard = event.assignment.places, event.assignment.last_seen
        if heard is not None and heard.accepted:
            return "WRONG_STATE", "it was accepted before, and does not begin a second time"
        answer = core.residency.ruling(spec, core.site.jurisdiction, places)
        if not answer.allowed:
            return "RESIDENCY_VIOLATION", f"{answer.rule}: {answer.reason}"
        project = TaskName.parse(event.assignment.task).project
        not_lent = lending_rules.rejection_reason(core.lender.policy, spec, project)
        if not_lent:
            return "NOT_LENT", not_lent
        if core.scheduling.queued >= core.site.max_queue:
            return "QUOTA_EXCEEDED", f"the queue holds {core.site.max_queue} runs already"
        return None

    def _repeat(self, standing: RegionRun, assignment: Assignment) -> None:
        if standing.token.epoch == assignment.epoch:
            self._ack(assignment)
            self._core.session.tell(standing)
        else:
            self._ack(assignment, "STALE_TOKEN", f"epoch {standing.token.epoch} is here already")

    def _ack(self, assignment: Assignment, reason: str = "", message: str = "") -> None:
        ack = AssignAck(
            task=assignment.task,
            epoch=assignment.epoch,
            accepted=not reason,
            reason=reason,
            message=message,
        )
        self._core.session.send(ack)

    def refused(self, event: AssignRefused) -> None:
        """Refuse, unless a run of that epoch or a later one stands: then that is the answer."""
        if event.session_id != self._core.session.id:
            return
        standing = self._core.run_of(event.assignment.task)
        if standing is not None and standing.token.epoch >= event.assignment.epoch:
            self._repeat(standing, event.assignment)
        else:
            self._ack(event.assignment, event.reason, event.message)

    def cancel(self, cancel: CancelRun) -> None:
        """Stop a run, or say that it was never accepted."""
        core = self._core
        key = f"{cancel.task}@{cancel.epoch}"
        run = core.runs.get(key)
        if run is None and core.restore.may_lack:
            return  # it is told again when we have it back
        if run is None:
            self._remember(key)
            ack = AssignAck(
                task=cancel.task,
                epoch=cancel.epoch,
                accepted=False,
                reason="CANCELLED",
                message="the region had not accepted it",
            )
            self._core.session.send(ack)
            return
        if not core.lives(run):
            core.session.tell(run)
            return
        outcome, cause = Outcome.CANCELLED, "submitter"
        if cancel.superseded:
            outcome, cause = Outcome.SUPERSEDED, "federation"
        elif cancel.evict:
            outcome, cause = Outcome.EVICTED, "federation"
        order = StopRequest(outcome=outcome, reason=cancel.reason, cause=cause)
        core.downward.stop(run, order)

    def renewed(self, renewal: GrantRenewal) -> None:
        """Give all ranks of a run the run time that the federation has reserved for it."""
        run = self._core.runs.get(key_of(renewal.task, renewal.epoch))
        for rank in self._core.ranks(run) if run is not None else ():
            if rank.is_live and 0 < rank.budget_ms < renewal.budget_ms:
                self._core.change(rank, moved(rank, rank.state, budget_ms=renewal.budget_ms))

    def closed(self, closed: RunClosed) -> None:
        """The federation has the end of a run on disk."""
        run = self._core.runs.get(f"{closed.task}@{closed.token.epoch}")
        if run is not None and not self._core.lives(run):
            self._core.close(run)
            self._remember(run.key)

    def _remember(self, key: str) -> None:
        self._over[key] = None
        if len(self._over) > KEPT_OVER:
            del self._over[next(iter(self._over))]

    def finish(self, run: RegionRun) -> None:
        """End a run that no node holds, with its record, and tell the federation."""
        assert run.state is RunState.ENDED, "finish ends a run"
        assert not run.node, "a node that holds a run says itself how it ended"
        self._core.change(None, run, [usage.run_end_body(run, self._core.site.region)])
        self._core.session.tell(run)
        self._core.over(run)
