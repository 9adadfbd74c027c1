"""Limit guest runs to the resources that the pool's owner lends.

The policy, the lending hours and the reclaims together define one quantity that is lent. When
guests use more than that, some of them are stopped with notice. A lower share, the end of the
lending hours and a reclaim therefore all work the same way. Native runs, runs at home and
guests on the nodes that are reserved for them do not count. A guest that the policy would no longer
admit, or that exceeds its project's cap, is stopped in the same way.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import reduce

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.model.checkpoint_rates import ASSUMED_BANDWIDTH
from intertie.model.lending import Lending, Quantity, Reclaim, ReclaimState
from intertie.model.pool import LendingTerms, NodeClass, ResourceRequest
from intertie.model.states import Outcome, Party, RunState
from intertie.model.telemetry import reclaim_reason
from intertie.model.units import format_bytes
from regional.domain.effects import EffectBuffer
from regional.domain.events import CreateReclaim, ReturnReclaim, SetLending
from regional.domain.execution.delayed_stops import DelayedStops
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.rows import LENDING, POOL, RECLAIM, RECLAIMS, SHARD, SINGLETON_KEY
from regional.domain.runs.commands import stop_command
from regional.domain.runs.credits import RUNS_WITH_RECLAIM_ALLOWANCE
from regional.domain.runs.run import RegionRank, StopIntent
from regional.domain.settings import Timing
from regional.domain.terms.lending_rules import (
    USER_BANNED,
    Guest,
    Quota,
    in_thousandths,
    is_unrestricted,
    lent_quantity,
    next_change_ms,
    over_caps,
    run_refusal,
    select_victims,
    total_quantity,
    with_lent_ratios,
)
from regional.domain.terms.partner_rules import reason_for
from serverlib.runtime.effects import Write

_UNRESTRICTED = Lending()
_OVER_CAP = "the region lends less to its project now"


@dataclass(eq=False)
class Lender:
    """Stores the lending policy and the reclaims, and enforces them."""

    timing: Timing
    effects: EffectBuffer
    pool: NodePool
    stops: DelayedStops
    initial_policy: Lending = _UNRESTRICTED

    def __post_init__(self) -> None:
        self.policy = self.initial_policy
        self.reclaims: dict[str, Reclaim] = {}
        self.reclaim_watchers: list[Callable[[Reclaim], None]] = []
        """Called when a reclaim has freed its resources."""
        self._reclaim_expiries_ns: dict[str, int] = {}
        self._stored_pool_size = Quantity()
        self._warmup_end_ns = self.pool.started_ns + self.timing.agent_lease_over_ms * NS_PER_MS
        self.deadline: int | None = self._warmup_end_ns
        """When the lent quantity next changes without a request (boot_ns)."""

    def load(self, row: Lending | Reclaim | Quantity) -> None:
        """Load a stored row."""
        if isinstance(row, Lending):
            self.policy = row
        elif isinstance(row, Quantity):
            self._stored_pool_size = row
        elif row.state is not ReclaimState.RETURNED:
            self._add_reclaim(row)

    # --- the lent quantity -----------------------------------------------------------------------

    def lent(self) -> Quantity:
        """Return the total that guests may use now. Devices are in thousandths."""
        reclaimed = [reclaim.quantity for reclaim in self.reclaims.values()]
        now_ms = self.effects.now.utc_ms
        return in_thousandths(lent_quantity(self.policy, self._pool_size(), reclaimed, now_ms))

    def with_reclaims(self, policy: Lending) -> Lending:
        """Return a policy with its floor raised by the active reclaims."""
        size, reclaimed = self._pool_size(), [each.quantity for each in self.reclaims.values()]
        kept = policy.floor.max_with(size.minus(size.share(policy.share)))
        floor = reduce(Quantity.plus, reclaimed, kept) if reclaimed else policy.floor
        return changed(policy, floor=floor)

    def as_lent(self, classes: tuple[NodeClass, ...]) -> tuple[NodeClass, ...]:
        """Return node classes with the CPU and memory that guests may have for each device."""
        if is_unrestricted(self.policy):
            return classes
        size = self._pool_size()
        return tuple(with_lent_ratios(c, self.policy, size) for c in classes)

    def quota(self) -> Quota | None:
        """Return the limits and the usage of guests, or None if lending is unrestricted."""
        if not self.reclaims and is_unrestricted(self.policy):
            return None
        by_project = dict(self.pool.guest_usage)
        used = reduce(Quantity.plus, by_project.values(), Quantity())
        return Quota(self.policy, self.lent(), used, by_project)

    def could_lend(self, run: RegionRank) -> bool:
        """Return whether what is lent has space for a placed guest that does not count yet."""
        if run_refusal(self.policy, run.with_placement(is_booked=False)):
            return False
        quota = self.quota()
        resources = changed(run.resources, max_share=run.counted_resources.max_share)
        return quota is None or quota.units(run.project, resources, 1) > 0

    def terms(self) -> LendingTerms | None:
        """Return the terms for the region's summary, or None if lending is unrestricted."""
        quota = self.quota()
        if quota is None:
            return None
        now_ms = self.effects.now.utc_ms
        active = [each for each in self.pool.reservations if each.is_active(now_ms)]
        return changed(
            quota.terms(self._pool_size(), now_ms),
            booked_projects=tuple(sorted({name for each in active for name in each.projects})),
            booked_users=tuple(sorted({name for each in active for name in each.users})),
        )

    def lent_again_ms(self, project: str, request: ResourceRequest) -> int:
        """Return the time until enough reclaims have expired to admit a run, or 0 if unknown."""
        now = self.effects.now
        quota = self.quota()
        active = {name: reclaim.quantity for name, reclaim in self.reclaims.items()}
        for name, expiry_ns in sorted(self._reclaim_expiries_ns.items(), key=lambda item: item[1]):
            del active[name]
            lent = lent_quantity(self.policy, self._pool_size(), active.values(), now.utc_ms)
            if quota and changed(quota, limit=in_thousandths(lent)).units(project, request, 1):
                return max(1, (expiry_ns - now.boot_ns) // NS_PER_MS)
        return 0

    def on_node_connect(self) -> None:
        """Store the size of the pool if it has changed."""
        size = self._pool_size()
        if size != self._stored_pool_size:
            self._stored_pool_size = size
            self.effects.emit(Write(SHARD, POOL, SINGLETON_KEY, size))

    def _pool_size(self) -> Quantity:
        """Return the total resources of the pool.

        After a restart, the stored size applies until all nodes have had time to connect. Otherwise
        the pool would look too small, and guests would be stopped.
        """
        size = self.pool.size.plus(self.pool.startable)
        return size.max_with(self._stored_pool_size) if self._is_warming_up else size

    @property
    def _is_warming_up(self) -> bool:
        return self.effects.now.boot_ns < self._warmup_end_ns

    def _guest_runs(self) -> Iterator[RegionRank]:
        """Yield one rank of each placed guest run. A gang is counted and stopped as a whole."""
        seen: set[str] = set()
        for allocation in self.pool.allocations.values():
            for run in allocation.runs.values():
                is_counted = run.resources.nodes > 1 and run.placement_id in seen
                if not run.borrows or run.holds_only_disk or is_counted:
                    continue
                seen.add(run.placement_id)
                yield run

    # --- operator requests -----------------------------------------------------------------------

    def set_policy(self, request: SetLending) -> None:
        """Replace the policy, unless it has changed since the operator read it."""
        if request.revision not in (-1, self.policy.revision):
            message = f"The lending policy is now at revision {self.policy.revision}."
            remedy = "Read it again, apply your change, and retry."
            self.effects.fail(request, error(Reason.ETAG_MISMATCH, message, remedy=remedy))
            return
        self.policy = changed(request.policy, revision=self.policy.revision + 1)
        self.effects.emit(Write(SHARD, LENDING, SINGLETON_KEY, self.policy))
        self.effects.reply(request, self.policy, result=SINGLETON_KEY)
        banned = set(self.policy.banned_users)
        self.stop_runs(lambda run: run.request.principal in banned, USER_BANNED)
        self._reconcile()

    def create_reclaim(self, request: CreateReclaim) -> None:
        """Take resources back, and stop the guests that no longer fit."""
        size, now_ms = self._pool_size(), self.effects.now.utc_ms
        if not size.covers(request.quantity):
            total = f"{size.devices} devices, {size.cpu / 1000:g} cpu, {format_bytes(size.memory)}"
            message = f"is more than the pool has: {total}"
            self.effects.fail(request, invalid("quantity", message, remedy="Reclaim less."))
            return
        reclaim = Reclaim(
            name=request.name,
            quantity=request.quantity,
            deadline_ms=request.deadline_ms,
            reason=request.reason,
            created_ms=now_ms,
            until_ms=now_ms + request.for_ms if request.for_ms else 0,
        )
        self._add_reclaim(reclaim)
        left_ms = max(0, reclaim.deadline_ms - self.timing.kill_ms)
        victims = self._excess_guests(self.lent())
        stopped = len(victims)
        for run in victims:
            intent = _reclaim_intent(reason_for(run.project, request.reason), left_ms)
            # A guest that will wait for the reclaim's end needs no other region to prepare.
            transfer_ms = 1000 * run.checkpoint.size / ASSUMED_BANDWIDTH if run.checkpoint else 0
            is_immediate = request.immediate or 0 < request.for_ms < transfer_ms
            self.stops.stop_within(run, intent, 0 if is_immediate else left_ms)
        self._save_reclaim(changed(reclaim, guests=stopped, guests_left=stopped))
        self.update_reclaims()
        self.effects.reply(request, self.reclaims[reclaim.name], result=reclaim.name)
        self._update_timer()
        self.pool.on_capacity_change()

    def return_reclaim(self, request: ReturnReclaim) -> None:
        """End a reclaim and lend its resources again."""
        reclaim = self.reclaims.get(request.name)
        if reclaim is None:
            message = f"There is no active reclaim {request.name[:80]}."
            self.effects.fail(request, error(Reason.NOT_FOUND, message))
            return
        self.effects.reply(request, self._end_reclaim(reclaim), result=request.name)
        self._keep_guests_that_fit()
        self._update_timer()

    # --- enforcement -----------------------------------------------------------------------------

    def tick(self) -> None:
        """Expire reclaims, and follow the lending hours."""
        now_ns = self.effects.now.boot_ns
        if self.deadline is None or now_ns < self.deadline:
            return
        for reclaim in list(self.reclaims.values()):
            if self._reclaim_expiries_ns.get(reclaim.name, math.inf) <= now_ns:
                self._end_reclaim(reclaim)
        self._reconcile()

    def yield_to_owner(self, node: PoolNode) -> None:
        """Signal the guests of a paused node, and those on a device that its owner computes on."""
        if not (node.load.is_paused or node.load.owner_devices):
            return
        for run in self.pool.runs_on(node.id):
            reason = reclaim_reason(node.telemetry, run.placement.devices)
            if not reason or run.native or run.holds_only_disk:
                continue
            if run.stop is not None:
                if stop_command(run, self.timing.notice_ms).notice_ms > self.policy.notice:
                    shorter = changed(run.stop, notice_ms=self.policy.notice)
                    self.stops.controller.stop_rank(run, shorter)
                continue
            intent = _reclaim_intent(reason, self.policy.notice)
            # A task that runs as the agent's user could pose as the owner.
            is_proven = node.hello.capability.isolation != "none"
            if not is_proven or run.token.epoch.n > RUNS_WITH_RECLAIM_ALLOWANCE:
                intent = changed(intent, credit_percent=0)
            self.stops.give_notice(run, intent)

    def update_reclaims(self) -> None:
        """Update the progress of the reclaims whose guests still run or upload."""
        pending = [
            r for r in self.reclaims.values() if r.state is ReclaimState.RECLAIMING or r.uploads
        ]
        if not pending:
            return
        excess = len(self._excess_guests(self.lent()))
        for reclaim in pending:
            if reclaim.state is ReclaimState.RECLAIMED:
                if (uploads := self._uploads_on(reclaim.uploads)) != reclaim.uploads:
                    self._save_reclaim(changed(reclaim, uploads=uploads))
                continue
            uploads = self._uploads_on(self.pool.allocations)
            after = changed(reclaim, guests_left=excess, uploads=uploads)
            if not excess:
                now_ms = self.effects.now.utc_ms
                after = changed(after, state=ReclaimState.RECLAIMED, reclaimed_ms=now_ms)
                for watcher in self.reclaim_watchers:
                    watcher(after)
            if after != reclaim:
                self._save_reclaim(after)

    def is_upload_reclaimed(self, run: RegionRank) -> bool:
        """Return whether a reclaim would have stopped a guest, had its program not ended before."""
        if not (run.borrows and any(run.node in each.uploads for each in self.reclaims.values())):
            return False
        staying = [each for each in self._guest_runs() if each.stop is None]
        guests = [self._as_guest(each) for each in (*staying, run)]
        return bool(select_victims(guests, self.lent()))

    def _uploads_on(self, node_ids: Iterable[str]) -> dict[str, int]:
        """Return `Reclaim.uploads` for some nodes."""
        uploads: dict[str, int] = {}
        for node_id in node_ids:
            for run in self.pool.runs_on(node_id):
                if run.holds_only_disk and run.is_guest:
                    left = run.progress.total_bytes - run.progress.done_bytes if run.progress else 0
                    uploads[node_id] = uploads.get(node_id, 0) + max(0, left)
        return uploads

    def _reconcile(self) -> None:
        unwanted = self._unwanted_guests()
        for run, reason in unwanted:
            intent = _reclaim_intent(reason, self.policy.notice)
            if run.state is RunState.QUEUED:
                self.stops.controller.stop(run, intent)
            else:
                self.stops.stop_within(run, intent, self.policy.notice)
        stopped = {run.task for run, _ in unwanted}
        by_policy = lent_quantity(self.policy, self._pool_size(), [], self.effects.now.utc_ms)
        exceeds_policy = bool(self._excess_guests(in_thousandths(by_policy)))
        intent = _reclaim_intent("the region lends less now", self.policy.notice)
        for run in self._excess_guests(self.lent()):
            delayed = run.placement.delayed_stop
            has_deadline = delayed is not None and delayed.intent.outcome is Outcome.RECLAIMED
            if (exceeds_policy or not has_deadline) and run.task not in stopped:
                self.stops.stop_within(run, intent, self.policy.notice)
        self._keep_guests_that_fit()
        self.update_reclaims()
        self._update_timer()
        self.pool.on_capacity_change()

    def stop_runs(self, is_selected: Callable[[RegionRank], bool], reason: str) -> None:
        """Stop some of the runs that are not native, with the policy's notice."""
        one_rank_each = {
            (run.task, run.token.epoch): run
            for run in self.stops.runs.values()
            if run.is_live and not run.native and is_selected(run)
        }
        request = _reclaim_intent(reason, self.policy.notice)
        for run in one_rank_each.values():
            self.stops.controller.stop(run, request)  # A delayed stop could be withdrawn.

    def _keep_guests_that_fit(self) -> None:
        staying = [self._as_guest(run) for run in self._guest_runs() if run.stop is None]
        if not (select_victims(staying, self.lent()) or self._unwanted_guests()):
            self.stops.withdraw_reclaims()

    def _unwanted_guests(self) -> list[tuple[RegionRank, str]]:
        """Return one rank of each guest that the policy refuses or that exceeds a cap, and why."""
        guests = {
            (run.task, run.token.epoch): run
            for run in self.stops.runs.values()
            if run.is_live and run.is_guest and run.stop is None and not run.holds_only_disk
        }
        refusals = {name: run_refusal(self.policy, run) for name, run in guests.items()}
        unwanted = [(guests[name], reason) for name, reason in refusals.items() if reason]
        admitted = {
            run.key: run
            for run in self._guest_runs()
            if refusals.get((run.task, run.token.epoch)) == ""
        }
        excess = over_caps(self.policy, [self._as_guest(run) for run in admitted.values()])
        return unwanted + [(admitted[key], _OVER_CAP) for key in excess]

    def _excess_guests(self, lent: Quantity) -> list[RegionRank]:
        """Return the guests that must stop, so that the others fit in a quantity."""
        placed = {run.key: run for run in self._guest_runs()}
        victims = select_victims([self._as_guest(run) for run in placed.values()], lent)
        return [placed[key] for key in victims]

    def _as_guest(self, run: RegionRank) -> Guest:
        resources = changed(run.resources, max_share=run.counted_resources.max_share)
        quantity, placement = total_quantity(resources), run.placement
        if run.stop or placement.delayed_stop:  # It leaves anyway, so it is the best victim.
            return Guest(run.key, run.project, quantity, unsaved_ms=0, interruptible=True)
        running_ms = self.effects.now.utc_ms - placement.started_ms if placement.started_ms else 0
        unsaved_ms = max(0, running_ms + placement.overhead_ms - placement.checkpointed_ms)
        return Guest(run.key, run.project, quantity, unsaved_ms, run.spec.tolerance.interruptible)

    def _add_reclaim(self, reclaim: Reclaim) -> None:
        self.reclaims[reclaim.name] = reclaim
        if reclaim.until_ms:  # Use the boot clock, so that a wall-clock change cannot extend it.
            now, duration_ms = self.effects.now, reclaim.until_ms - reclaim.created_ms
            left_ms = min(duration_ms, max(0, reclaim.until_ms - now.utc_ms))
            self._reclaim_expiries_ns[reclaim.name] = now.boot_ns + left_ms * NS_PER_MS

    def _end_reclaim(self, reclaim: Reclaim) -> Reclaim:
        now_ms = self.effects.now.utc_ms
        after = changed(
            reclaim, state=ReclaimState.RETURNED, returned_ms=now_ms, guests_left=0, uploads={}
        )
        self._save_reclaim(after)
        del self.reclaims[reclaim.name]
        self._reclaim_expiries_ns.pop(reclaim.name, None)
        self.pool.on_capacity_change()
        return after

    def _save_reclaim(self, reclaim: Reclaim) -> None:
        self.reclaims[reclaim.name] = reclaim
        sort_key = f"{reclaim.created_ms:015d}.{reclaim.name}"
        self.effects.emit(Write(SHARD, RECLAIM, reclaim.name, reclaim, RECLAIMS, sort_key))

    def _update_timer(self) -> None:
        now = self.effects.now
        timers = list(self._reclaim_expiries_ns.values())
        change_ms = next_change_ms(self.policy.hours, now.utc_ms)
        if change_ms is not None:
            timers.append(now.boot_ns + max(1, change_ms - now.utc_ms) * NS_PER_MS)
        if self._is_warming_up:
            timers.append(self._warmup_end_ns)
        self.deadline = min(timers, default=None)


def _reclaim_intent(reason: str, notice_ms: int) -> StopIntent:
    return StopIntent(
        outcome=Outcome.RECLAIMED, reason=reason, cause=Party.OWNER, notice_ms=notice_ms
    )
