"""Accept or reject the runs that the federation assigns, and cancel or close them on request.

A repeated assignment gets the same answer, and an older epoch is rejected as stale
(docs/internals/guarantees.md, I4 and I5). An `AssignAck` is sent only after the run is committed.
"""

from collections import defaultdict
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.images import inherited_digest
from intertie.model.names import TaskName
from intertie.model.partners import federation_of, federation_of_task, tenant_of
from intertie.model.pool import ResourceRequest
from intertie.model.requires import NETWORK_NAMESPACES, SANDBOX
from intertie.model.states import Outcome, Party, RunState
from intertie.model.token import Epoch, Token
from intertie.model.validate import resource_requests
from intertie.model.workspaces import SetIdleTimeout
from regional.domain.effects import EffectBuffer
from regional.domain.events import Assigned, AssignRefused
from regional.domain.execution.controller import RunController
from regional.domain.execution.delayed_stops import DelayedStops
from regional.domain.federations import FederationSessions
from regional.domain.jobs.job import job_of
from regional.domain.jobs.node_reservations import booked_nodes
from regional.domain.jobs.queue import RunQueue
from regional.domain.lending.controller import Lender
from regional.domain.lending.residency import ResidencyPolicy
from regional.domain.moves.planner import PreparationPlanner
from regional.domain.pool.named import GUESTS_NAME_NO_NODES
from regional.domain.pool.run_store import RunStore
from regional.domain.restore.reconciler import RestoreReconciler
from regional.domain.runs.checkpoints import has_saved_since
from regional.domain.runs.gangs import is_fetching
from regional.domain.runs.pin_encoding import decode_pins
from regional.domain.runs.redaction import mask_image_digest
from regional.domain.runs.run import (
    PlacementHistory,
    RegionRank,
    RunBilling,
    RunRequest,
    StopIntent,
    key_of,
    ranks_of,
)
from regional.domain.scheduler.lent_shares import with_lent_share
from regional.domain.settings import Site
from regional.domain.terms.lending_rules import admission_refusal, run_limits_of, run_refusal
from regional.domain.terms.partner_rules import (
    LEAVING,
    partner_assignment,
    partner_refusal,
    partner_resources,
)
from serverlib.model.federation_session import (
    AssignAck,
    Assignment,
    CancelRun,
    GrantRenewal,
    PreparationEnded,
    RunClosed,
    StopPreparation,
)
from serverlib.rules.queue_order import FIRST_GUEST

MAX_TOMBSTONES = 10_000
"""How many closed or cancelled runs are remembered, so that a late assignment is rejected."""
MAX_UNCLOSED_RANKS = 10_000
"""Ended ranks stay in memory until their federation closes them. A partner may never do that."""


@dataclass(eq=False)
class Assignments:
    """Admits guest runs to the queue."""

    site: Site
    effects: EffectBuffer
    runs: RunStore
    queue: RunQueue
    sessions: FederationSessions
    controller: RunController
    residency: ResidencyPolicy
    lender: Lender
    restorer: RestoreReconciler
    stops: DelayedStops
    preparations: PreparationPlanner

    def __post_init__(self) -> None:
        self._tombstones: dict[str, dict[str, None]] = defaultdict(dict)
        """By federation, so that a partner cannot push out those of another."""

    def on_assigned(self, event: Assigned) -> None:
        """Queue or reject a verified assignment."""
        if federation_of_task(event.assignment.task):
            if reason := partner_refusal(event.assignment, event.spec):
                self._refuse(event.assignment, "NOT_LENT", reason)
                return
            event = changed(event, assignment=partner_assignment(event.assignment))
        assignment = event.assignment
        if assignment.preparation:
            self._prepare(event)
            return
        if self._has_tombstone(key_of(assignment.task, assignment.epoch)):
            self._ack(assignment, "CANCELLED", "the run was already cancelled or closed")
            return
        if self._answer_duplicate(assignment):
            return
        run = self._with_booking(self._new_run(event), assignment)
        if self.restorer.readopt(run, assignment.last_seen):
            self.runs.save_grant(run, event.signed)
            self._ack(assignment)
            # Only the partner says that the run was admitted, so the policy still applies.
            if run.federation and (reason := self._lending_refusal(assignment, run)):
                self.lender.stop_runs(lambda each: each.task == run.task, reason)
            return
        if (rejected := self._check(event, run)) is not None:
            self._ack(assignment, *rejected)
            return
        older = self.runs.latest(assignment.task)
        if older is not None and self.runs.has_live_rank(older):
            request = StopIntent(
                outcome=Outcome.SUPERSEDED, reason="a newer run exists", cause=Party.FEDERATION
            )
            # A fenced run stays open, so that its usage is metered if its node returns.
            is_fenced = older.token.epoch.n in assignment.fenced_runs
            if self.controller.stop(older, request).is_live and not is_fenced:
                # Two runs of a task must not overlap. The federation assigns it again later.
                self._ack(assignment, "WRONG_STATE", "an older run of the task is being stopped")
                return
        self.runs.save_grant(run, event.signed)
        for rank in ranks_of(run):
            self.runs.save(None, rank)
        self._ack(assignment)

    def _prepare(self, event: Assigned) -> None:
        run = self._new_run(event)
        key = self._preparation_key(run.task, run.token.epoch, run.preparation)
        if self._has_tombstone(key):
            return
        self._add_tombstone(key)
        if self.sessions.of(run).awaits_resync or self._check(event, run) is not None:
            self.preparations.active.refuse(run)
        else:
            self.preparations.start(run)

    def on_stop_preparation(self, stop: StopPreparation) -> None:
        """End a preparation, or keep it from starting when its payload has arrived."""
        self._add_tombstone(self._preparation_key(stop.task, stop.epoch, stop.number))
        self.preparations.active.cancel(stop.task, stop.number)

    def _preparation_key(self, task: str, epoch: Epoch, number: int) -> str:
        """A restored federation may use a number again, but only in a new session."""
        session = self.sessions.get(federation_of_task(task))
        return f"{key_of(task, epoch)}/{number}/{session.id}"

    def on_invalid(self, event: AssignRefused) -> None:
        """Reject an assignment that failed verification, unless it was answered before."""
        self._refuse(event.assignment, event.reason, event.message)

    def _refuse(self, assignment: Assignment, reason: str, message: str) -> None:
        if number := assignment.preparation:
            task, epoch = assignment.task, assignment.epoch
            self.sessions.send(
                PreparationEnded(task=task, epoch=epoch, number=number, is_ready=False)
            )
        elif not self._answer_duplicate(assignment):
            self._ack(assignment, reason, message)

    def on_cancel(self, cancel: CancelRun) -> None:
        """Stop a run, or answer that it was never accepted."""
        key = key_of(cancel.task, cancel.epoch)
        run = self.runs.get(key)
        if run is None:
            session = self.sessions.get(federation_of_task(cancel.task))
            if not session.awaits_resync:  # The federation cancels again after the resync.
                self._add_tombstone(key)
                self._ack(cancel, "CANCELLED", "the region had not accepted it")
            return
        if not self.runs.has_live_rank(run):
            self.sessions.of(run).report(run, is_given_up=cancel.superseded)
            return
        if cancel.is_withdrawn:
            self.stops.withdraw_eviction(run)
            return
        if cancel.discard and run.is_live:
            before, run = run, run.revised(is_discarded=True)
            self.runs.save(before, run)
        ranks = self.runs.ranks(run)
        is_queued = all(rank.state is RunState.QUEUED for rank in ranks)
        abandons_copy = cancel.or_fetching and is_fetching(ranks)
        if cancel.max_unsaved_ms:
            if not has_saved_since(ranks, self.effects.now.utc_ms - cancel.max_unsaved_ms):
                return
        elif cancel.if_queued and not (is_queued or abandons_copy):
            return
        outcome, cause = Outcome.CANCELLED, Party.SUBMITTER
        if cancel.superseded:
            outcome, cause = Outcome.SUPERSEDED, Party.FEDERATION
        elif cancel.evict:
            outcome = Outcome.EVICTED
            cause = Party.SUBMITTER if cancel.for_task else Party.FEDERATION
        intent = StopIntent(
            outcome=outcome, reason=cancel.reason, cause=cause, abandons_copy=abandons_copy
        )
        self.stops.stop_within(run, intent, cancel.prepare_ms)

    def on_grant_renewal(self, renewal: GrantRenewal) -> None:
        """Raise the run-time budget of all ranks of a run, or set one that a restore has lost."""
        run = self.runs.get(key_of(renewal.task, renewal.epoch))
        for rank in self.runs.ranks(run) if run is not None else ():
            if rank.is_live and rank.billing.budget_ms < renewal.budget_ms:
                self.runs.save(rank, rank.with_billing(budget_ms=renewal.budget_ms).revised())

    def on_idle_timeout(self, message: SetIdleTimeout) -> None:
        """Store a workspace's new idle timeout, and pass it to the node."""
        run = self.runs.get(key_of(message.task, message.token.epoch))
        if run is not None and run.is_live and run.idle_timeout_ms != message.timeout_ms:
            after = run.revised(idle_timeout_ms=message.timeout_ms)
            self.runs.save(run, after)
            self.controller.send_idle_timeout(after)

    def on_run_closed(self, closed: RunClosed) -> None:
        """Close a run, because the federation has committed its end."""
        run = self.runs.get(key_of(closed.task, closed.token.epoch))
        if run is not None and not self.runs.has_live_rank(run):
            self.runs.close(run)
            self._add_tombstone(run.key)

    def _answer_duplicate(self, assignment: Assignment) -> bool:
        """Answer and return True if the task already has a run of this epoch or a newer one."""
        existing = self.runs.latest(assignment.task)
        if existing is None or existing.token.epoch < assignment.epoch:
            return False
        if existing.token.epoch == assignment.epoch:
            self._ack(assignment)
            self.sessions.report(existing)
        else:
            self._ack(assignment, "STALE_TOKEN", f"epoch {existing.token.epoch} already exists")
        return True

    def _new_run(self, event: Assigned) -> RegionRank:
        assignment, now_ms = event.assignment, self.effects.now.utc_ms
        project = TaskName.parse(assignment.task).project
        assert assignment.deadline_ms >= 0, "the adapter validates the deadline"
        partner = federation_of(project)
        offline = self.lender.policy.network == "none" and not assignment.at_home
        resources = self._resources(event, project, offline=offline)
        return RegionRank(
            task=assignment.task,
            project=project,
            token=Token(assignment.epoch, 0),
            native=False,
            preparation=assignment.preparation,
            request=RunRequest(
                spec=event.spec,
                resources=resources,
                offline=offline,
                notice_ms=self.lender.policy.notice,
                variant=assignment.variant,
                index=assignment.index,
                principal=assignment.principal,
                user=assignment.user,
                submit_user=assignment.submit_user,
                cache_scope=assignment.cache_scope,
                payer=assignment.payer,
                shard=assignment.shard,
                shard_epoch=assignment.shard_epoch,
                queued_ms=now_ms,
                deadline_ms=now_ms + assignment.deadline_ms if assignment.deadline_ms else 0,
                places=assignment.places,
                relays=assignment.relays,
                checkpoint_origin=assignment.checkpoint_origin,
                has_other_copy=assignment.has_other_copy,
                follows_reclaim=assignment.follows_reclaim,
                inputs_revision=assignment.inputs_revision,
                git_commit=assignment.git_commit,
                variables=assignment.variables,
                pins=decode_pins(event.spec, assignment.pins),
                uncounted_runs=assignment.uncounted_runs,
                queue=assignment.queue,
                at_home=assignment.at_home,
                default_on_disconnect=assignment.default_on_disconnect,
                reclaimable=bool(assignment.reclaimable) and not assignment.at_home,
                partner_region=self.sessions.region_id(partner) if partner else "",
                run_limits=run_limits_of(
                    self.lender.policy, event.spec, at_home=assignment.at_home
                ),
            ),
            checkpoint=assignment.checkpoint,
            image_digest=mask_image_digest(
                event.spec,
                inherited_digest(event.spec.run, assignment.variant, assignment.image_digests),
            ),
            attempts=PlacementHistory(
                retries_left=assignment.local_retries, excluded=assignment.excluded
            ),
            billing=RunBilling(
                grant_sha256=event.grant_sha256,
                budget_ms=event.budget_ms,
                compute_units=event.compute_units,
                caps=event.caps,
                price_minutes=event.price_minutes,
            ),
        )

    def _resources(self, event: Assigned, project: str, *, offline: bool) -> ResourceRequest:
        assignment = event.assignment
        variants = resource_requests(event.spec, project)
        assert -1 <= assignment.variant < len(variants), "the adapter validates the variant"
        resources = variants[max(assignment.variant, 0)]
        if federation_of(project):
            resources = partner_resources(resources)
        if not assignment.at_home:
            resources = resources.as_guest()
        if offline:
            resources = changed(
                resources, requires=(*resources.requires, SANDBOX, NETWORK_NAMESPACES)
            )
        if resources.sharing:
            pool = self.lender.pool
            resources = changed(resources, max_share=max(0, assignment.max_share))
            quota = None if assignment.at_home else self.lender.quota()
            resources = with_lent_share(
                resources, project, quota, pool.capacity(), pool.available()
            )
        return resources

    def _with_booking(self, run: RegionRank, assignment: Assignment) -> RegionRank:
        """Limit a guest to the nodes that it has booked, if the policy admits it to no others."""
        pool, policy = self.lender.pool, self.lender.policy
        if not pool.reservations or not run.is_guest:
            return run
        job = job_of([run], self.lender.timing.notice_ms)
        booked = booked_nodes(pool.reservations, job, self.effects.now.utc_ms)
        if not booked or not pool.capacity().fits(run.resources, only=booked):
            return run
        refusal = admission_refusal(
            policy, run.variant_spec, run.project, at_home=False, reclaimable=assignment.reclaimable
        )
        request = changed(run.request, needs_booking=bool(refusal))
        if run.resources.sharing:  # What is lent must not limit the size of its share.
            resources = changed(run.resources, max_share=max(0, assignment.max_share))
            request = changed(request, resources=resources)
        return changed(run, request=request)

    def _check(self, event: Assigned, run: RegionRank) -> tuple[str, str] | None:
        """Return the reason code and the message if the region must reject the assignment."""
        last_seen = event.assignment.last_seen
        if last_seen is not None and last_seen.accepted:
            return "WRONG_STATE", "the run was accepted before and cannot start a second time"
        decision = self.residency.check_run(run, self.site.jurisdiction)
        if not decision.allowed:
            return "RESIDENCY_VIOLATION", f"{decision.rule}: {decision.reason}"
        if reason := self._lending_refusal(event.assignment, run):
            return "NOT_LENT", reason
        if reason := self.runs.storage_refusal(run.project):
            return "QUOTA_EXCEEDED", reason
        if self._is_queue_full(run):
            return "QUOTA_EXCEEDED", f"the queue is full ({self.site.max_queue} runs)"
        if run.federation and self.runs.count_ended(run.federation) >= MAX_UNCLOSED_RANKS:
            return "QUOTA_EXCEEDED", "the federation has not acknowledged the ends of its runs"
        return None

    def _lending_refusal(self, assignment: Assignment, run: RegionRank) -> str:
        """Return why the pool's owner does not admit a run, or ""."""
        if self.sessions.is_leaving(run.federation):
            return LEAVING
        if run.resources.only_nodes and not run.request.at_home:
            return GUESTS_NAME_NO_NODES
        return run_refusal(self.lender.policy, run, reclaimable=assignment.reclaimable)

    def _is_queue_full(self, run: RegionRank) -> bool:
        """Runs of a lower class or of another project fill the queue only at twice its limit."""
        limit, queued = self.site.max_queue, len(self.queue)
        if run.request.at_home and queued >= limit:  # Guests cannot fill the queue for it.
            classes = self.queue.classes.items()
            queued = sum(len(entries) for group, entries in classes if group.priority < FIRST_GUEST)
        if not limit <= queued < 2 * limit:
            return queued >= limit
        return limit <= sum(
            len(entries)
            for group, entries in self.queue.classes.items()
            if group.priority < run.priority
            or (group.priority, tenant_of(group.project)) == (run.priority, tenant_of(run.project))
        )

    def _ack(self, run: Assignment | CancelRun, reason: str = "", message: str = "") -> None:
        ack = AssignAck(
            task=run.task, epoch=run.epoch, accepted=not reason, reason=reason, message=message
        )
        self.sessions.send(ack)

    def _has_tombstone(self, key: str) -> bool:
        return key in self._tombstones[federation_of_task(key)]

    def _add_tombstone(self, key: str) -> None:
        tombstones = self._tombstones[federation_of_task(key)]
        tombstones[key] = None
        if len(tombstones) > MAX_TOMBSTONES:
            del tombstones[next(iter(tombstones))]
