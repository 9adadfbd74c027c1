"""Let a guest that must leave go on computing while its destination prepares.

It is stopped when the federation reports that the destination is ready or that there is none, and
at the latest in time to save. Its nodes know that time too, so the owner's deadline does not depend
on this process. A replica of a service goes on serving, and its destination is its replacement.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.run_conditions import ConditionKind
from intertie.model.spec import CheckpointSpec
from intertie.model.states import Outcome, RunState
from regional.domain.effects import EffectBuffer
from regional.domain.execution.controller import RunController
from regional.domain.execution.rates import RateTracker
from regional.domain.federations import FederationSessions
from regional.domain.jobs.queue import RunQueue
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.commands import grace_ms, save_grace_ms
from regional.domain.runs.lifecycle import placement_age_ms
from regional.domain.runs.run import DelayedStop, RegionRank, StopIntent, key_of
from regional.domain.serving import split_grace, takes_requests
from serverlib.model.agent_session import ScheduleStop
from serverlib.model.federation_session import PreparationRequest, StartMove
from serverlib.model.preparations import has_slow_staging
from serverlib.rules.queue_order import FIRST_GUEST

_REVIEW_MS = 1_000
_NODE_LAG_MS = 500
"""A node waits this much longer, so that the region's command, which has the reason, is first."""


def save_time_ms(
    ranks: Sequence[RegionRank], notice_ms: int, upload_bytes_per_s: int, *, with_upload: bool
) -> int | None:
    """Return how much of a notice a run needs to save, or None if that is unknown.

    Other tenants influence the region's `upload_bytes_per_s`, so it can only add time.
    """
    spec = ranks[0].spec.checkpoint or CheckpointSpec()
    offers = [rank.placement.offer for rank in ranks if rank.placement.offer is not None]
    write_ms = max((offer.write_ms for offer in offers), default=0)
    if not (spec.write_time or write_ms):
        return None
    write_ms = max(write_ms, ranks[0].longest_save_ms)
    # The node sees only the writing. A program usually finishes its step first.
    needed_ms = max(2 * write_ms, 2 * spec.write_time or notice_ms // 4)
    if not with_upload:
        return needed_ms
    upload_ms = max((offer.upload_ms for offer in offers), default=0)
    if upload_ms and upload_bytes_per_s:  # The snapshots so far may have had little that was new.
        size = max(spec.size // len(ranks), *(offer.size for offer in offers))
        upload_ms = max(upload_ms, 1000 * size // upload_bytes_per_s)
    return needed_ms + upload_ms if upload_ms else None


@dataclass(eq=False)
class DelayedStops:
    """Delays and then sends stops. `min_notice_ms` is the region's default grace period."""

    min_notice_ms: int
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    queue: RunQueue
    sessions: FederationSessions
    controller: RunController
    rates: RateTracker

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the delayed stops are next reviewed (boot_ns)."""
        self._stops: dict[str, DelayedStop] = {}

    def stop_within(
        self, run: RegionRank, intent: StopIntent, within_ms: int, *, node_ends: bool = False
    ) -> None:
        """Stop a run so that it has saved within a time. With `node_ends`, also uploaded."""
        if takes_requests(run):
            self._serve_within(run, intent, within_ms, is_final=node_ends)
            return
        now = self.effects.now
        ranks = self.runs.ranks(run)
        if earlier := self._stops.get(run.key):
            self._stop_again(run, earlier, intent, within_ms)
            return
        save_ms = save_time_ms(ranks, within_ms, self.rates.current().upload, with_upload=node_ends)
        lead_ms = max(save_ms or within_ms, self.min_notice_ms)
        delay_ms = within_ms - lead_ms - _NODE_LAG_MS
        is_useful = delay_ms > 0 and has_slow_staging(run.variant_spec, run.checkpoint)
        if intent.notice_ms < 0 and within_ms > self.min_notice_ms:
            write_ms = save_grace_ms(run, self.min_notice_ms)
            intent = changed(intent, notice_ms=grace_ms(write_ms, within_ms))
        if not is_useful or not self._may_wait(ranks):
            self.controller.stop(run, intent)
            return
        for rank in ranks:
            age_ms = placement_age_ms(rank, now)
            stop = DelayedStop(
                intent=intent,
                signal_age_ms=age_ms + delay_ms,
                end_age_ms=age_ms + within_ms,
                node_ends=node_ends,
            )
            self._store(rank, stop)

    def give_notice(self, run: RegionRank, intent: StopIntent) -> None:
        """Start a run's notice now. A task is signalled to save, and a replica serves during it."""
        if takes_requests(run):
            self._serve_within(run, intent, intent.notice_ms, is_final=True)
        else:
            self.controller.stop(run, intent)

    def _serve_within(
        self, run: RegionRank, intent: StopIntent, within_ms: int, *, is_final: bool
    ) -> None:
        """Let a replica take requests until one grace period before its earliest deadline."""
        age_ms = placement_age_ms(run, self.effects.now)
        end_age_ms = age_ms + within_ms
        if earlier := self._stops.get(run.key):
            end_age_ms = min(end_age_ms, earlier.end_age_ms)
            # With two reasons to leave, the withdrawal of one must not let the replica stay.
            is_final |= earlier.is_final or intent.outcome is not earlier.intent.outcome
        signal_age_ms = end_age_ms - self.min_notice_ms
        if signal_age_ms <= age_ms or not self.pool.connected(run.node):
            self.controller.stop(run, intent)
            return
        if intent.notice_ms < 0:
            intent = changed(intent, notice_ms=within_ms)
        stop = DelayedStop(
            intent=earlier.intent if earlier else intent,
            signal_age_ms=signal_age_ms,
            end_age_ms=end_age_ms,
            is_final=is_final,
        )
        if stop != earlier:
            self._store(run, stop)

    def _stop_again(
        self, run: RegionRank, earlier: DelayedStop, intent: StopIntent, within_ms: int
    ) -> None:
        """Signal a run now, unless its delayed stop also serves the new request."""
        if intent.outcome is Outcome.EVICTED:  # A drain is repeated, and has no notice of its own.
            intent = earlier.intent
        left_ms = earlier.end_age_ms - placement_age_ms(run, self.effects.now)
        if intent.outcome is not earlier.intent.outcome or within_ms + _NODE_LAG_MS < left_ms:
            self.controller.stop(run, intent)

    def withdraw_eviction(self, run: RegionRank) -> None:
        """Let a run stay whose drain was cancelled, unless it has been signalled."""
        for rank in self.runs.ranks(run):
            stop = self._stops.get(rank.key)
            if stop is not None and stop.intent.outcome is Outcome.EVICTED and not stop.is_final:
                self._store(rank, None)

    def withdraw_reclaims(self) -> None:
        """Let the reclaimed runs stay that have not been signalled yet."""
        for key, stop in list(self._stops.items()):
            if stop.intent.outcome is Outcome.RECLAIMED and not stop.is_final:
                self._store(self.runs.by_key[key], None)

    def on_run_change(self, run: RegionRank) -> None:
        """Track a rank that was loaded or changed, and notice when the owner submits work."""
        stop = run.placement.delayed_stop
        if stop is None or not run.node or run.state is not RunState.RUNNING:
            self._stops.pop(run.key, None)
        elif self._stops.get(run.key) != stop:
            self._stops[run.key] = stop
            self.deadline = self.effects.now.boot_ns
        if not run.is_guest and self._stops:
            self.deadline = self.effects.now.boot_ns

    def on_node_connect(self, node_id: str) -> None:
        """Repeat the node's delayed stops, and the withdrawals that it may have missed."""
        for run in self.pool.runs_on(node_id):
            is_slow = run.key in self._stops or has_slow_staging(run.variant_spec, run.checkpoint)
            if takes_requests(run) or (is_slow and run.state is RunState.RUNNING):
                self._notify_node(run)

    def on_start_move(self, message: StartMove) -> None:
        """Stop a run whose destination is ready, or which has none."""
        key = key_of(message.task, message.epoch)
        if stop := self._stops.get(key):
            self.controller.stop(self.runs.by_key[key], stop.intent)

    def tick(self) -> None:
        """Stop the runs that can wait no longer, and ask for the destinations of the others."""
        now = self.effects.now
        if self.deadline is None or now.boot_ns < self.deadline:
            return
        next_ms = _REVIEW_MS
        for key in list(self._stops):
            if (stop := self._stops.get(key)) is None:
                continue  # It was stopped with another rank.
            run = self.runs.by_key[key]
            left_ms = stop.signal_age_ms - placement_age_ms(run, now)
            if left_ms > 0 and takes_requests(run):  # Its service starts the replacement.
                next_ms = min(next_ms, left_ms)
            elif left_ms <= 0 or not self._may_wait(self.runs.ranks(run)):
                self.controller.stop(run, stop.intent)
            elif run.rank == 0:
                next_ms = min(next_ms, left_ms)
                request = PreparationRequest(
                    task=run.task, epoch=run.token.epoch, for_move=True, may_stay=stop.node_ends
                )
                self.sessions.send(request)
        self.deadline = now.boot_ns + next_ms * NS_PER_MS if self._stops else None

    def _may_wait(self, ranks: Sequence[RegionRank]) -> bool:
        is_owner_waiting = any(
            group.is_native or (group.priority < FIRST_GUEST and ranks[0].request.reclaimable)
            for group in self.queue.classes
        )
        if ranks[0].native or is_owner_waiting or not self.sessions.of(ranks[0]).id:
            return False
        return all(r.state is RunState.RUNNING and self.pool.connected(r.node) for r in ranks)

    def _store(self, run: RegionRank, stop: DelayedStop | None) -> None:
        now_ms = self.effects.now.utc_ms
        after = run.with_condition(ConditionKind.MOVING_SOON, stop is not None, now_ms)
        after = after.with_placement(delayed_stop=stop).revised()
        self.controller.update(run, after)
        self._notify_node(after)

    def _notify_node(self, run: RegionRank) -> None:
        stop = run.placement.delayed_stop
        message = ScheduleStop(task=run.task, token=run.token, is_withdrawn=stop is None)
        if stop is not None:
            age_ms = placement_age_ms(run, self.effects.now)
            lag_ms = _NODE_LAG_MS
            if takes_requests(run):  # The gateway first waits for its open requests.
                lag_ms, _ = split_grace(stop.intent.outcome, self.min_notice_ms, 0)
            delay_ms = max(0, stop.signal_age_ms + lag_ms - age_ms)
            notice_ms = max(0, stop.end_age_ms - age_ms - delay_ms)
            message = changed(message, delay_ms=delay_ms, notice_ms=notice_ms)
        self.pool.send(run.node, message)
