"""Assign a task to a region: create its run and grant, store both, and send them.

The ledger decides how much run time the grant covers.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace

from federation.domain.billing.funds import Funds
from federation.domain.billing.ledger import (
    ReservationLedger,
    Shortfall,
    min_funded_ms,
)
from federation.domain.billing.projects import Projects
from federation.domain.billing.quotas import QuotaTracker
from federation.domain.effects import EffectBuffer, ReadGrant, SendAssignment
from federation.domain.events import GrantRead
from federation.domain.membership.fleet import Fleet
from federation.domain.restore.generation import Generations
from federation.domain.restore.region_resync import last_seen_run
from federation.domain.routing.lending import guest_terms
from federation.domain.routing.prices import NO_PRICES
from federation.domain.routing.quote import granted
from federation.domain.routing.reclaims import has_lost_too_much, is_reclaimable
from federation.domain.routing.router import Router
from federation.domain.routing.shares import counted_request
from federation.domain.rows import GRANT
from federation.domain.task_state import lifecycle
from federation.domain.task_state.deadlines import remaining_ms
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.queue import DelayedTask, TaskQueue
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.checkpoint_waits import CheckpointWaits
from federation.domain.tasks.trust import eviction_reason
from federation.domain.timing import MAX_GRANT_MS
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.billing.metering.grant import Grant, grant_sha256, parse_grant
from intertie.model.codes import EventReason
from intertie.model.inputs import volume_requirements
from intertie.model.names import shard_of_id
from intertie.model.run_record import image_origins
from intertie.model.spec import Kind, TaskSpec
from intertie.model.states import RunState, TaskState, WaitReason
from intertie.model.task import Run, Task, Wait
from intertie.model.token import Epoch, Token
from intertie.model.validate import resource_requests
from intertie.model.variants import required_variant, variant_name
from intertie.model.workspaces import SetIdleTimeout
from serverlib.model.federation_session import CancelRun, LastSeenRun, Offer

LOCAL_RETRIES = 2
"""How many times a region may retry a run on another of its nodes."""
_BUDGET_RETRY_MS = 60_000
_ACCEPT_WITHIN_MS = 7 * 24 * 3_600_000
"""A region rejects an assignment that arrives later than this. The task is then assigned again."""


class Assigner:
    """Creates, sends and resends assignments.

    `is_resyncing` returns whether a region is being sent the runs that it lost in a restore.
    `may_assign` returns whether a task's checkpoint may enter a region, and requeues it if not. See
    `FederationCore` for the other keyword arguments.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        queue: TaskQueue,
        ledger: ReservationLedger,
        router: Router,
        fleet: Fleet,
        generations: Generations,
        projects: Projects,
        quotas: QuotaTracker,
        funds: Funds,
        checkpoints: CheckpointWaits,
        *,
        is_resyncing: Callable[[str], bool],
        may_assign: Callable[[Task, str], bool],
        spec_digest: Callable[[TaskSpec], str],
        default_price_version: str,
        shard_epochs: Mapping[int, int],
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._queue = queue
        self._ledger = ledger
        self._router = router
        self._fleet = fleet
        self._generations = generations
        self._projects = projects
        self._quotas = quotas
        self._funds = funds
        self._checkpoints = checkpoints
        self._is_resyncing = is_resyncing
        self._may_assign = may_assign
        self._spec_digest = spec_digest
        self._default_price_version = default_price_version
        self._shard_epochs = shard_epochs

    def assign(self, task: Task, region: str, offer: Offer, decision: str) -> bool:
        """Assign a queued task under a region's offer and a routing decision's ID.

        Returns:
            False if a quota, a budget, a balance or the residency of its checkpoint does not allow
            the run. The task then waits or fails.
        """
        assert region not in task.excluded, (
            "the region is excluded (docs/internals/guarantees.md, I10)"
        )
        if not self._may_assign(task, region):
            return False
        spec, now = spec_of(task), self._effects.now
        if (variant := required_variant(task)) is not None:
            offer = changed(offer, variant=variant)
        if not task.runs and spec.budget is None:  # Larger sizes could exceed a budget.
            spec = self._sized_spec(task, region, offer.variant)
        prices = self._router.prices.of(region, task.price_epoch)
        request = resource_requests(spec)[max(offer.variant, 0)]
        resources, terms = granted(
            request, spec.priority, prices, self._fleet.members[region].classes
        )
        hourly_nanos = prices.hourly_nanos(resources, terms)
        if shortfall := self._ledger.shortfall(task, hourly_nanos, prices):
            self._wait_for_budget_or_fail(task, shortfall)
            return False
        quota = self._quotas.device_quota(task.project, task.user)
        member = self._fleet.members[region]
        lending = guest_terms(self._queue.class_of(task.id), member)
        request = counted_request(request, member, lending, quota, offer.units)
        if detail := self._quotas.device_shortfall(task.project, task.user, request):
            self._queue.block(task.id, WaitReason.QUOTA, detail)
            return False
        hold = self._funds.new_hold(task.project, prices, resources, terms, request.nodes)
        if hold is not None and (detail := self._funds.shortfall(hold, min_funded_ms(task))):
            self._queue.block(task.id, WaitReason.BUDGET, detail)
            return False
        jurisdiction = self._fleet.members[region].hello.jurisdiction
        generation = self._generations.current.number
        after = lifecycle.assign(task, region, jurisdiction, offer.variant, now.utc_ms, generation)
        after = self._with_terms(after)
        if spec != task.spec:
            after = changed(after, spec=spec, spec_ref="")  # An array member gets its own copy.
        budget_ms = self._ledger.first_grant_ms(task, hourly_nanos, prices, hold)
        grant = replace(
            self._new_grant(after, resources, budget_ms), terms=terms, nodes=request.nodes
        )
        sha256, placements = grant.sha256, max_placements(after)
        home = self._home_for_reports(task.project)
        self._ledger.open(after, grant, sha256, hourly_nanos, now, placements=placements, home=home)
        if hold is not None:
            self._funds.put(changed(hold, grant=sha256, granted_ms=budget_ms))
        after = lifecycle.with_grant(after, sha256, request.max_share)
        after = lifecycle.with_decision(after, decision)
        self._tasks.update(task, after, EventReason.ASSIGNED, _assigned_message(after))
        encoded = grant.encode()
        store_grant(self._effects, task.id, encoded)
        self._send(after, offer.id, encoded, grant.payer)
        return True

    def _home_for_reports(self, project: str) -> str:
        """Return a project's home, unless that region is known not to agree.

        A lab also borrows while its own region is down, and its policy may then be unknown.
        """
        home = self._projects.home(project)
        member = self._fleet.members.get(home)
        if member is None or member.summary is None:
            return home
        terms = member.summary.lending
        return home if terms is not None and project in terms.home_projects else ""

    def _with_terms(self, task: Task) -> Task:
        """Record whether a new run is at home, or else whether its region may take it back."""
        summary = self._fleet.members[task.region].summary
        if summary is None or summary.lending is None:
            return task
        terms = summary.lending
        is_named = self._projects.home(task.project) == task.region
        at_home = is_named and task.project in terms.home_projects
        # The term may be newer than the offer. The region then rejects a task that refuses it.
        accepts = is_reclaimable(spec_of(task)) and not has_lost_too_much(task)
        reclaimable = terms.reclaims_for_home and accepts and not at_home
        run = changed(task.runs[-1], at_home=at_home, reclaimable=reclaimable)
        if at_home:
            run = changed(run, default_on_disconnect=self._projects.get(task.project).on_disconnect)
        return changed(task, runs=(*task.runs[:-1], run))

    def _sized_spec(self, task: Task, region: str, variant: int) -> TaskSpec:
        """Set the sizes for which no node was known at submission, if their price is usual."""
        spec, now = spec_of(task), self._effects.now
        sized = self._router.with_default_sizes(spec, task.project, now, region)
        if sized is spec:
            return spec
        single = self._router.classes.of_task(changed(task, spec=sized)).of_variant(variant)
        return sized if self._router.has_usual_price(single, region, now) else spec

    @property
    def is_paused(self) -> bool:
        """Whether a restore awaits its confirmation, so that no region may get a task."""
        return self._generations.current.is_paused

    def prepare(self, task: Task, region: str, variant: int, number: int) -> Epoch:
        """Send a preparation of the queued run, or else of the next one, and return its epoch."""
        if task.runs[-1].state is not RunState.QUEUED or task.region != region:
            epoch = Epoch(self._generations.current.number, task.epoch.n + 1)
            now_ms = self._effects.now.utc_ms
            run = Run(
                n=epoch.n, token=Token(epoch, 0), region=region, variant=variant, assigned_ms=now_ms
            )
            task = changed(task, epoch=epoch, region=region, runs=(*task.runs, run))
            task = self._with_terms(task)
        self._send(task, "", b"", "", preparation=number)
        return task.epoch

    def move_shortfall(self, task: Task, region: str, variant: int, run_ms: int) -> str:
        """Return why a running task could not run for `run_ms` in another region, or ""."""
        if task.epoch.generation < self._generations.current.complete_since:
            return "it was restored from a backup, so it would be held"
        spec = spec_of(task)
        prices = self._router.prices.of(region, task.price_epoch)
        request = resource_requests(spec)[variant]
        classes = self._fleet.members[region].classes
        resources, terms = granted(request, spec.priority, prices, classes)
        hold = self._funds.new_hold(task.project, prices, resources, terms, request.nodes)
        if hold is not None and self._funds.shortfall(hold, min(run_ms, MAX_GRANT_MS)):
            return "the project's monthly budget or prepaid balance is too low"
        hourly_nanos = prices.hourly_nanos(resources, terms)
        return self._ledger.move_shortfall(task, hourly_nanos, run_ms, self._effects.now)

    def resend(self, task: Task, run: Run) -> None:
        """Send an assignment again. The region answers with the full state of the run.

        The grant is read back from the store, because each run has exactly one grant, even if
        prices or the rules for grants have changed since.
        """
        assert run.grant_sha256, "an assigned run has a grant"
        shard, epoch = shard_of_id(task.id), run.token.epoch
        self._effects.emit(
            ReadGrant(task=task.id, epoch=epoch, shard=shard, sha256=run.grant_sha256)
        )

    def on_grant_read(self, event: GrantRead) -> None:
        """Complete a `resend`, unless the run has ended or been replaced in the meantime."""
        task = self._tasks.live.get(event.task)
        run = task.live_run if task is not None else None
        if task is None or run is None or run.token.epoch != event.epoch:
            return
        if reason := eviction_reason(task, run, self._router):
            # The region may never have received the assignment, which holds the task's payload.
            cancel = CancelRun(task=str(task.name), epoch=event.epoch, reason=reason)
            self._effects.send(run.region, changed(cancel, evict=True))
        elif self._is_resyncing(run.region) or task.state is not TaskState.CANCELLING:
            if run.granted_settings is not None:  # The update follows in its own message.
                task = changed(task, spec=run.granted_settings.applied_to(spec_of(task)))
            self._send(task, "", event.grant, parse_grant(event.grant).payer, last_seen_run(run))

    def _wait_for_budget_or_fail(self, task: Task, shortfall: Shortfall) -> None:
        now = self._effects.now
        if shortfall.final:
            after = lifecycle.fail_for_budget(task, shortfall.message, now.utc_ms)
            self._tasks.update(task, after, EventReason.BUDGET_EXHAUSTED, shortfall.message)
            return
        wait = Wait(
            reason=WaitReason.BUDGET,
            detail=shortfall.message,
            since_ms=task.updated_ms,
            next="tries again when another run under this budget ends",
        )
        due_ns = now.boot_ns + _BUDGET_RETRY_MS * NS_PER_MS
        self._queue.add_delayed(task.id, DelayedTask(self._queue.pop(task.id), due_ns, wait))
        self._ledger.wait(task)

    def _new_grant(self, task: Task, resources: Mapping[str, int], budget_ms: int) -> Grant:
        spec = spec_of(task)
        run = task.run
        policy = self._router.policy
        assert run is not None, "an assigned task has a run"
        # Cite the price list that the quote was based on.
        prices = self._router.prices.of(run.region, task.price_epoch)
        return Grant(
            task=task.id,
            epoch=str(run.token.epoch),
            region=run.region,
            project=task.project,
            payer=self._projects.get(task.project).payer,
            spec_sha256=self._spec_digest(spec),
            resources=resources,
            price_version=self._default_price_version if prices is NO_PRICES else prices.version,
            policy_sha256=policy.sha256 if policy.is_set else "",
            not_after_ms=run.assigned_ms + _ACCEPT_WITHIN_MS,
            assigned_ms=run.assigned_ms,
            budget_ms=budget_ms,
            price_minutes=prices.schedule.change_minutes(),
        )

    def _send(
        self,
        task: Task,
        offer: str,
        grant: bytes,
        payer: str,
        last_seen: LastSeenRun | None = None,
        preparation: int = 0,
    ) -> None:
        now = self._effects.now
        checkpoint = self._router.checkpoint_for(task, task.region, now)
        is_withheld = task.checkpoint is not None and checkpoint is None and not preparation
        if is_withheld and task.run is not None and task.run.state is RunState.ASSIGNED:
            # The policy has changed since the assignment, which the region may not have received.
            reason = f"residency no longer allows its checkpoint in {task.region}"
            cancel = CancelRun(task=str(task.name), epoch=task.run.token.epoch, reason=reason)
            self._effects.send(task.region, changed(cancel, evict=True))
            return
        if task.run is not None and required_variant(task) not in (None, task.run.variant):
            checkpoint = None  # An earlier run reported it after this one was assigned.
        has_quota = self._quotas.limits(task.project).device_millis is not None
        self._effects.emit(
            SendAssignment(
                task=task if checkpoint == task.checkpoint else changed(task, checkpoint=None),
                grant=grant,
                payer=payer,
                offer=offer,
                local_retries=_local_retries(task),
                shard_epoch=self._shard_epochs.get(shard_of_id(task.id), 0),
                places=self._router.places_of(task),
                deadline_ms=remaining_ms(task, now.utc_ms),
                last_seen=last_seen,
                preparation=preparation,
                names_user=self._names_user(task),
                has_other_copy=bool(self._checkpoints.other_location(task)),
                max_share=task.run.max_share if task.run and has_quota else 0,
                image_digests=self._image_digests(task),
                pins=self._pins(task),
                queue=self._projects.queue_info(task, self._router.classes.work_ms(task)),
                session=self._fleet.session_of(task.region),
            )
        )

    def _names_user(self, task: Task) -> bool:
        """A home needs the name for a task with a volume, to find the user's Unix account."""
        if task.region in self._projects.trust(task.project).regions:
            return True
        is_at_home = task.run is not None and task.run.at_home
        return is_at_home and bool(volume_requirements(spec_of(task), task.project))

    def _image_digests(self, task: Task) -> dict[int, str]:
        """Return the digests of the task's earlier runs, or else of its array, by variant."""
        array = self._tasks.live.get(task.group)
        has_its_image = array and spec_of(array).run.image == spec_of(task).run.image
        status = array.members if array and has_its_image else None
        shared = status.image_digests if status else {}
        runs = task.runs_with_current_code
        reported = [(run.variant, run.image_digest) for run in runs if run.image_digest]
        reported += [(int(variant), digest) for variant, digest in shared.items()]
        origins = image_origins(task, status)
        digests: dict[int, str] = {}
        for variant, digest in reported:
            region = origins.get(digest)
            if not region or self._may_pin(task, region):
                digests.setdefault(variant, digest)
        return digests

    def _pins(self, task: Task) -> tuple[str, ...]:
        """Return the pins of the task's runs, oldest first."""
        # These have no result. Each start would fail for ever once an input has changed.
        if spec_of(task).kind in (Kind.SERVICE, Kind.WORKSPACE):
            return ()
        return tuple(run.pins for run in task.runs if run.pins and self._may_pin(task, run.region))

    def _may_pin(self, task: Task, region: str) -> bool:
        """A version chooses code, so an untrusted region needs consent, as for a checkpoint."""
        is_accepted = region in spec_of(task).accept_writers
        return is_accepted or not self._router.refusal(task.project, region)


def store_grant(effects: EffectBuffer, task_id: str, grant: bytes) -> None:
    """Store a grant. Usage records cite only its digest, so the digest is also its scope."""
    digest = grant_sha256(grant)
    effects.write_with_task(task_id, GRANT, digest, grant, digest, task_id)


def send_idle_timeout(effects: EffectBuffer, task: Task) -> None:
    """Send a workspace's idle timeout to its region, if it was changed. This is idempotent."""
    settings = task.next_start.workspace if task.next_start else None
    if settings is not None and (run := task.live_run) is not None:
        message = SetIdleTimeout(str(task.name), run.token, settings.idle_timeout)
        effects.send(run.region, message)


def send_cancel(effects: EffectBuffer, task: Task, *, discard: bool = False) -> None:
    """Ask its region to stop the run of a cancelled task. This is idempotent."""
    run = task.live_run
    assert run is not None, "the task has no run to cancel"
    cancel = CancelRun(
        task=str(task.name), epoch=run.token.epoch, reason=task.cancel_reason, discard=discard
    )
    effects.send(run.region, cancel)


def _assigned_message(task: Task) -> str:
    target = task.region
    if task.run is not None and (variant := variant_name(spec_of(task), task.run.variant)):
        target += f" as variant {variant}"
    return f"to {target}"


def max_placements(task: Task) -> int:
    """Return how often its region may place the task's current run."""
    return 1 + _local_retries(task)


def _local_retries(task: Task) -> int:
    return max(0, min(LOCAL_RETRIES, spec_of(task).tolerance.max_attempts - task.attempts))
