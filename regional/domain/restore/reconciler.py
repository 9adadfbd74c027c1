"""Reconcile a store that was restored from a backup (ADR 10).

The backup has runs that have since ended, moved or become forbidden, and it lacks newer runs. Only
new native runs can start until the region has caught up. Running processes are unaffected.

1. The region fetches its metering log from the federation's mirror and replays it (`replay`).
2. The federation checks the region's run inventory and resends the missing runs.
3. The region waits until its nodes have reported their runs (`in_doubt`).

For each run, the newest token from the log, the federation or a node decides where it is placed.
"""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.federation_session import LastSeenRun
from intertie.model.token import Token
from regional.domain.effects import CloseFederationSession, EffectBuffer, ReconnectNodes
from regional.domain.events import LogReplayed, RestoreDetected
from regional.domain.federations import FederationSessions
from regional.domain.nodes.pool import NodePool, PoolNode
from regional.domain.restore.in_doubt import InDoubtRuns
from regional.domain.restore.replay import LoggedRun, apply_log
from regional.domain.restore.status import RestoreMarker, RestoreStatus
from regional.domain.rows import RESTORED, SHARD, SINGLETON_KEY
from regional.domain.runs.run import RegionRank, key_of, ranks_of
from regional.domain.runs.store import RunStore
from serverlib.runtime.effects import Erase, Reply, Write


@dataclass(eq=False)
class RestoreReconciler:
    """Performs steps 1 and 2, and starts step 3."""

    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    sessions: FederationSessions
    status: RestoreStatus
    in_doubt: InDoubtRuns
    on_node_in_use: Callable[[str], None]
    """Called for a node that turns out to have received work after the backup."""
    recheck_nodes: Callable[[], None]

    def on_restore_detected(self, event: RestoreDetected) -> None:
        """Start the reconciliation, or restart it if the log must be replayed again."""
        assert event.size >= -1, "the size is a count or -1"
        marker = self.status.marker
        if marker is None or marker.is_replayed or marker.size < 0:
            native_keys = frozenset(run.key for run in self.runs.values() if run.native)
            self._save_marker(RestoreMarker(size=event.size, native_keys=native_keys))
        self.effects.emit(Reply(event.correlation_id, None))

    def on_log_replayed(self, event: LogReplayed) -> None:
        """Update the runs from the log, except those that have advanced beyond it."""
        marker = self.status.marker
        assert marker is not None, "the log is replayed only after a restore"
        for node_id, until_ms in event.metered_until_ms.items():
            self.pool.mark_metered(node_id, until_ms)
        for key, logged in event.known_runs.items():
            run = self.runs.get(key)
            if run is None or not run.is_live or run.token > logged.token:
                continue
            after = apply_log(run, logged, self.effects.now.utc_ms)
            self._save_run(run, after)
            self.sessions.report(after)
            self.runs.close_if_native(after)
        self._save_marker(changed(marker, is_replayed=True, unknown_runs=event.unknown_runs))
        if self.sessions.own.id:
            # A new session starts with an inventory request, which starts the resync.
            reason = "The region's store was restored from a backup."
            self.effects.emit(
                CloseFederationSession(session_id=self.sessions.own.id, reason=reason)
            )
        self.effects.emit(Reply(event.correlation_id, None))

    def on_no_federation(self) -> None:
        """Finish at once in a standalone region that has no guest runs."""
        marker = self.status.marker
        if marker is None:
            return
        if all(run.native for run in self.runs.values()):
            self._finish()
        else:  # No log will arrive, so the native runs would wait forever.
            self._save_marker(changed(marker, native_keys=frozenset()))

    def on_resync_done(self) -> None:
        """Finish the resync, and start waiting for the nodes."""
        if not self.status.is_replayed:
            return
        # Nodes may have placements and samples that reached neither the log nor the federation.
        for node in self.pool.nodes.values():
            self._adopt_newer_placements(node)
        for run in [run for run in self.runs.values() if run.is_live and run.node]:
            self.runs.save(run, run.with_restore(may_skip_samples=True).revised())
        self._finish()
        self.in_doubt.start()

    def on_node_connect(self, node: PoolNode) -> None:
        """Take the runs of an awaited node into account."""
        if not self.status.in_progress and node.id in self.status.awaited_nodes:
            self._adopt_newer_placements(node)
            self.in_doubt.on_node_connect(node)

    def readopt(self, run: RegionRank, last_seen: LastSeenRun | None) -> bool:
        """Recreate a run that was accepted after the backup. Return False if the run is new."""
        marker = self.status.marker
        if marker is None or last_seen is None or not marker.is_replayed:
            return False
        if not (last_seen.accepted or run.key in marker.unknown_runs or self._is_on_a_node(run)):
            return False
        assert self.runs.get(run.key) is None, "the run already exists"
        request = changed(run.request, queued_ms=last_seen.since_ms)
        for rank in ranks_of(changed(run, request=request)):
            logged = marker.unknown_runs.get(rank.key)
            self._save_run(None, self._last_known_state(rank, logged, last_seen))
        self.sessions.report(run)
        return True

    def _last_known_state(
        self, rank: RegionRank, logged: LoggedRun | None, last_seen: LastSeenRun
    ) -> RegionRank:
        if logged is not None:
            rank = apply_log(rank, logged, self.effects.now.utc_ms)
        if last_seen.token <= rank.token:
            return rank
        node_id = last_seen.nodes[rank.rank] if rank.rank < len(last_seen.nodes) else ""
        if node_id and rank.is_live:
            return self._with_unlogged_placement(rank, last_seen.token, node_id)
        return changed(rank, token=last_seen.token)

    def _with_unlogged_placement(self, run: RegionRank, token: Token, node_id: str) -> RegionRank:
        assert token > run.token, "tokens never decrease (docs/internals/guarantees.md, I4)"
        placement_ms = max(run.request.queued_ms, run.placement.created_ms)
        logged = LoggedRun(token, 0, node_id, placement_ms=placement_ms)
        return apply_log(run, logged, self.effects.now.utc_ms)

    def _is_on_a_node(self, run: RegionRank) -> bool:
        reported = (each for node in self.pool.nodes.values() for each in node.hello.runs)
        return any(key_of(each.task, each.token.epoch) == run.key for each in reported)

    def _adopt_newer_placements(self, node: PoolNode) -> None:
        for reported in node.hello.runs:
            run = self.runs.get(key_of(reported.task, reported.token.epoch))
            if run is None or not run.is_live or run.resources.nodes > 1:
                continue
            if reported.token > run.token and (self.status.in_progress or run.restore.in_doubt):
                closed = run.with_usage_closed().revised()
                self.runs.save(run, closed)
                after = self._with_unlogged_placement(closed, reported.token, node.id)
                self._save_run(closed, after.with_restore(may_skip_samples=True))
                self.sessions.report(run)

    def _save_run(self, before: RegionRank | None, after: RegionRank) -> None:
        if after.node:
            self.on_node_in_use(after.node)
            self.pool.register(after.node)
            if not after.placement.intervals:  # Its usage follows that of the node's earlier runs.
                until_ms = self.pool.allocation(after.node).metered_until_ms
                until_ms = max(until_ms, after.billing.metered_until_ms)
                after = after.with_billing(metered_until_ms=until_ms)
        self.runs.save(before, after)

    def _save_marker(self, marker: RestoreMarker) -> None:
        self.status.marker = marker
        self.effects.emit(Write(SHARD, RESTORED, SINGLETON_KEY, marker))

    def _finish(self) -> None:
        """Resume normal operation. Nodes reconnect, so that their runs are reconciled again."""
        self.status.marker = None
        self.effects.emit(Erase(SHARD, RESTORED, SINGLETON_KEY))
        self.effects.emit(ReconnectNodes(reason="The region has resynced after a restore."))
        self.pool.on_capacity_change()
        self.recheck_nodes()
