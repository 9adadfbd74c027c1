"""Start and stop runs: store the change, report it to the federation and command the nodes."""

from collections.abc import Mapping
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.run_conditions import ConditionKind
from intertie.model.states import Outcome, RunState
from intertie.model.token import Token
from intertie.model.unix_accounts import ACCOUNTS_SOFTWARE
from intertie.model.workspaces import SetIdleTimeout
from regional.domain.accounts import account_of
from regional.domain.effects import EffectBuffer
from regional.domain.federations import FederationSessions
from regional.domain.pool.fencing import Fencing
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs import lifecycle, usage
from regional.domain.runs.classify import stop_cause
from regional.domain.runs.commands import (
    ZonePaths,
    start_command,
    stop_command,
    with_access,
)
from regional.domain.runs.lifecycle import transition
from regional.domain.runs.pins import awaits_rank_0, with_pins
from regional.domain.runs.run import RegionRank, StopIntent
from regional.domain.settings import Site, Timing


@dataclass(eq=False)
class RunController:
    """Sends start and stop commands. Lost commands are sent again when the node reconnects."""

    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    sessions: FederationSessions
    fencing: Fencing
    site: Site
    zone_paths: ZonePaths

    def __post_init__(self) -> None:
        self.region = self.site.region
        self._deferred_starts: dict[str, Token] = {}

    def update(self, before: RegionRank, after: RegionRank) -> None:
        """Store a change of a rank and report it to the federation."""
        self.runs.save(before, after)
        self.sessions.report(after)

    def update_conditions(self, before: RegionRank, after: RegionRank) -> None:
        """Store and report the result of `RegionRank.with_condition`, if it is a change."""
        if after.conditions != before.conditions:
            self.update(before, after.revised())

    def finish(self, before: RegionRank | None, after: RegionRank) -> None:
        """Store an ended rank together with its end record, and report it."""
        assert not after.is_live, "the run has not ended"
        self.runs.save(before, after, [usage.run_end_body(after, self.region)])
        self.sessions.report(after)
        self.runs.close_if_native(after)

    # --- start -----------------------------------------------------------------------------------

    def start(self, run: RegionRank) -> None:
        """Report a run that was just placed, and send a start command for each rank."""
        self.sessions.report(run)
        for rank in self.runs.ranks(run):
            self.send_start(rank)

    def send_start(self, run: RegionRank) -> None:
        """Send the start command of a placed rank, unless `pin` will send it."""
        if awaits_rank_0(run):
            return
        # The node applies this lease to all runs of the own federation.
        has_own_lease = run.is_move and not run.federation
        lease_ms = self.sessions.own.node_lease_ms() if has_own_lease else 0
        command = start_command(run, lease_ms, self.zone_paths, self.runs.ranks(run))
        if long_ms := run.long_lease_ms(self.timing.long_lease_ms):
            command = changed(
                command, long_lease_ms=long_ms, save_ms=self.sessions.of(run).save_ms(run)
            )
        node = self.pool.nodes.get(run.node)
        if node is not None:
            command = with_pins(command, run, node.hello.capability)
            command = with_access(command, run, node.hello.capability)
        if node is not None and ACCOUNTS_SOFTWARE in node.hello.capability.software:
            command = changed(command, account=account_of(run, self.site))
        self.pool.send(run.node, command)

    def send_idle_timeout(self, run: RegionRank) -> None:
        """Send a workspace's idle timeout to its node, if it was changed."""
        if run.node and run.idle_timeout_ms is not None:
            self.pool.send(run.node, SetIdleTimeout(run.task, run.token, run.idle_timeout_ms))

    def pin(self, run: RegionRank, image_digest: str, pins: Mapping[str, str]) -> None:
        """Store what a rank's node has resolved first, and start the ranks that waited for it."""
        # The pins of another rank than 0 are for inputs that only it has.
        concerns_all = bool(image_digest) or not run.rank
        for rank in self.runs.ranks(run) if concerns_all else [run]:
            if rank.is_live:
                pinned = rank.revised(
                    image_digest=rank.image_digest or image_digest, pins={**pins, **rank.pins}
                )
                self.update(rank, pinned)
                is_released = awaits_rank_0(rank) and not awaits_rank_0(pinned)
                if is_released and rank.node and rank.stop is None:
                    self.resend_start(pinned)

    def resend_start(self, run: RegionRank) -> None:
        """Resend a start command that was lost, or defer it until the region has a lease."""
        if not self.sessions.of(run).may_start(run):
            self._deferred_starts[run.key] = run.token
        elif (node := self.pool.connected(run.node)) is not None:
            self.send_start(self.fencing.bind_to_supervisor(run, node.hello))

    def send_deferred_starts(self) -> None:
        """Send the starts that waited for a lease.

        This is safe because the federation cancels replaced runs before it grants a lease.
        """
        deferred, self._deferred_starts = self._deferred_starts, {}
        for key, token in deferred.items():
            run = self.runs.get(key)
            if run is None or run.token != token or run.has_started:
                continue
            if run.node and run.is_live and run.stop is None:
                self.resend_start(run)

    # --- stop ------------------------------------------------------------------------------------

    def stop(self, run: RegionRank, request: StopIntent) -> RegionRank:
        """Stop all ranks of a run. Return a rank that is still live, or else an ended one."""
        live = [rank for rank in self.runs.ranks(run) if rank.is_live]
        assert live, "an ended run cannot be stopped"
        stopped = [self.stop_rank(rank, request) for rank in live]
        return next((rank for rank in stopped if rank.is_live), stopped[0])

    def stop_rank(self, run: RegionRank, request: StopIntent) -> RegionRank:
        """End a queued rank at once, or ask the node to stop a placed one.

        The first stop request decides the outcome, unless it allows a retry. A later
        request can shorten the notice.
        """
        assert run.is_live, "an ended run cannot be stopped"
        after = run
        if run.state is RunState.QUEUED:
            assert not run.node, "a queued run has no node"
            cause = changed(stop_cause(request), failure_class=request.failure_class)
            now_ms = self.effects.now.utc_ms
            after = lifecycle.end(run, cause, now_ms, caused_by_rank=request.caused_by_rank)
            self.finish(None, after)
            return after
        is_late_cancel = run.stop is not None and run.stop.outcome is not request.outcome
        if is_late_cancel and request.outcome is Outcome.CANCELLED and not run.is_cancelled:
            after = run.revised(is_cancelled=True)
            self.runs.save(run, after)
            run = after
        if run.stop is not None and run.stop.allows_resume and not request.allows_resume:
            after = run.revised(stop=changed(run.stop, must_leave=True))
            self.runs.save(run, after)
            run = after
        if run.stop is None or (run.stop.allows_retry and not request.allows_retry):
            after = transition(run, RunState.STOPPING, stop=request, progress=None)
            after = self._within_delayed_stop(after)
            after = self._with_stop_condition(after)
            self.update(run, after)
        elif 0 <= request.notice_ms < stop_command(run, self.timing.notice_ms).notice_ms:
            after = transition(run, run.state, stop=changed(run.stop, notice_ms=request.notice_ms))
            self.runs.save(run, after)
        elif run.spec.service and request.outcome is Outcome.CANCELLED and request.notice_ms < 0:
            return run  # The federation repeats cancellations. A second command shortens a drain.
        self.send_stop(after)
        return after

    def _within_delayed_stop(self, run: RegionRank) -> RegionRank:
        """Shorten the notice of a stopping rank, which has used a part of it for computing."""
        delayed = run.placement.delayed_stop
        if delayed is None or run.stop is None:
            return run
        now = self.effects.now
        left_ms = max(0, delayed.end_age_ms - lifecycle.placement_age_ms(run, now))
        notice_ms = min(left_ms, stop_command(run, self.timing.notice_ms).notice_ms)
        run = changed(run, stop=changed(run.stop, notice_ms=notice_ms))
        return run.with_condition(ConditionKind.MOVING_SOON, False, now.utc_ms)

    def send_stop(self, run: RegionRank) -> None:
        """Send the stop command of a stopping rank."""
        self.pool.send(run.node, stop_command(run, self.timing.notice_ms))

    def update_stop_conditions(self, node_id: str) -> None:
        """Refresh the conditions of stopping runs after their node connects or disconnects."""
        for run in self.pool.runs_on(node_id):
            if run.stop is not None:
                self.update_conditions(run, self._with_stop_condition(run))

    def _with_stop_condition(self, run: RegionRank) -> RegionRank:
        is_unreachable = self.pool.connected(run.node) is None
        now_ms = self.effects.now.utc_ms
        return run.with_condition(ConditionKind.STOP_UNCONFIRMED, is_unreachable, now_ms)
