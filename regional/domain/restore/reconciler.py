"""Reconcile a store that was restored from a backup (ADR 10).

The backup has runs that have since ended, moved or become forbidden, and it lacks newer runs. No
run starts until the operator has confirmed the restore, and then only new native runs until the
region has caught up. Running processes are unaffected.

1. The region fetches its metering log from the federation's mirror and replays it (`replay`).
2. The federation checks the region's run inventory and resends the missing runs.
3. The region waits until its nodes have reported their runs (`in_doubt`).

For each run, the newest token from the log, the federation or a node decides where it is placed.

Each federation takes these steps by itself, and only its own runs wait for them. If a partner has
not resynced in time, the region stops its placements that the backup lacks, and frees those that
have ended. It acknowledges none of their reports, so the partner can still resync at any time.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.partners import OWN_FEDERATION
from intertie.model.restore import RestorePause
from intertie.model.states import RunState
from intertie.model.token import Token
from regional.domain.effects import CloseFederationSession, EffectBuffer, ReconnectNodes
from regional.domain.events import ConfirmRegionRestore, LogReplayed, RestoreDetected
from regional.domain.federations import FederationSessions
from regional.domain.nodes.removal import NodeRemoval
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.pool.run_store import RunStore
from regional.domain.restore.in_doubt import InDoubtRuns
from regional.domain.rows import PAUSE, RESTORED, SHARD, SINGLETON_KEY, federation_key
from regional.domain.runs.commands import probe_command
from regional.domain.runs.replay import LoggedRun, apply_log
from regional.domain.runs.restore_status import RestoreMarker, RestoreStatus
from regional.domain.runs.run import RegionRank, key_of, ranks_of
from serverlib.model.federation_session import LastSeenRun
from serverlib.runtime.effects import Erase, Fail, Reply, Write


@dataclass(eq=False)
class RestoreReconciler:
    """Performs steps 1 and 2, and starts step 3."""

    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    sessions: FederationSessions
    status: RestoreStatus
    in_doubt: InDoubtRuns
    removal: NodeRemoval
    partner_wait_ms: int
    recheck_nodes: Callable[[], None]

    def __post_init__(self) -> None:
        self._overdue_ns: dict[str, int] = {}
        """When each partner that the region still waits for becomes overdue (boot_ns)."""

    def load(self, federation: str, marker: RestoreMarker) -> None:
        """Load a stored marker. A partner's time starts again with the scheduler."""
        self.status.markers[federation] = marker
        if marker.is_overdue:
            self._overdue_ns.pop(federation, None)
        elif federation:
            due_ns = self.effects.now.boot_ns + self.partner_wait_ms * NS_PER_MS
            self._overdue_ns.setdefault(federation, due_ns)

    def on_restore_detected(self, event: RestoreDetected) -> None:
        """Start the reconciliation, or restart it if the log must be replayed again."""
        assert event.size >= -1, "the size is a count or -1"
        federations = [event.federation]
        if event.federation == OWN_FEDERATION and event.size < 0:
            federations += self.sessions.partners
        # A log that is behind also reveals a restore with other tools, unless that one is known.
        if event.size < 0 or not (self.status.markers or self.status.pause.is_paused):
            self.status.pause = RestorePause(since_ms=self.effects.now.utc_ms)
            self.effects.emit(Write(SHARD, PAUSE, SINGLETON_KEY, self.status.pause))
        for federation in filter(self.sessions.is_member, federations):
            old = self.status.markers.get(federation)
            if old is None or old.is_replayed or old.size < 0:
                natives = (run.key for run in self._runs_of(federation) if run.native)
                marker = RestoreMarker(
                    size=event.size,
                    native_keys=frozenset(natives),
                    detected_ms=old.detected_ms if old else self.effects.now.utc_ms,
                    is_overdue=self.status.is_overdue(federation),
                )
                self._save_marker(federation, marker)
        self.effects.emit(Reply(event.correlation_id, None))

    def confirm(self, event: ConfirmRegionRestore) -> None:
        """End the pause. Nodes reconnect, so that the starts that have waited are sent."""
        if refusal := self.status.pause.confirmation_error(event.pause):
            self.effects.emit(Fail(event.correlation_id, refusal))
            return
        if self.status.pause.is_paused:
            self.status.pause = RestorePause()
            self.effects.emit(Erase(SHARD, PAUSE, SINGLETON_KEY))
            self.effects.emit(ReconnectNodes(reason="The operator has confirmed the restore."))
            self.pool.on_capacity_change()
        self.effects.emit(Reply(event.correlation_id, None))

    def on_log_replayed(self, event: LogReplayed) -> None:
        """Update the runs from the log, except those that have advanced beyond it."""
        if self.sessions.is_member(event.federation):
            self._apply_log(event)
        self.effects.emit(Reply(event.correlation_id, None))

    def _apply_log(self, event: LogReplayed) -> None:
        federation = event.federation
        marker = self.status.markers.get(federation)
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
        self._abandon_on_dead_nodes(federation, self._runs_of(federation))
        marker = changed(marker, is_replayed=True, unknown_runs=event.unknown_runs)
        self._save_marker(federation, marker)
        if session_id := self.sessions.get(federation).id:
            # A new session starts with an inventory request, which starts the resync.
            reason = "The region's store was restored from a backup."
            self.effects.emit(CloseFederationSession(session_id=session_id, reason=reason))

    def on_no_federation(self) -> None:
        """Finish at once in a standalone region that has no runs of an own federation."""
        marker = self.status.markers.get(OWN_FEDERATION)
        if marker is None:
            return
        if all(run.native for run in self._runs_of(OWN_FEDERATION)):
            self.finish(OWN_FEDERATION)
        else:  # No log will arrive, so the native runs would wait forever.
            self._save_marker(OWN_FEDERATION, changed(marker, native_keys=frozenset()))

    def on_resync_done(self, federation: str) -> None:
        """Finish the resync with a federation, and start waiting for the nodes."""
        if not self.status.is_replayed(federation):
            return
        # Nodes may have placements and samples that reached neither the log nor the federation.
        for node in self.pool.nodes.values():
            node.will_resend = True
            self._adopt_newer_placements(node, lambda run: run.federation == federation)
        for run in [run for run in self._runs_of(federation) if run.is_live and run.node]:
            self.runs.save(run, run.with_restore(may_skip_samples=True).revised())
        self.finish(federation)
        self.in_doubt.start(federation)

    def on_node_connect(self, node: PoolNode) -> None:
        """Take the runs of an awaited node into account."""
        if node.id in self.status.awaited_nodes:
            self._adopt_newer_placements(node, self._is_resynced_and_in_doubt)
            self.in_doubt.on_node_connect(node)

    @property
    def deadline(self) -> int | None:
        """When the next partner becomes overdue (boot_ns)."""
        return min(self._overdue_ns.values(), default=None)

    def tick(self) -> None:
        """Stop waiting for the partners that have not resynced in time."""
        for federation, due_ns in list(self._overdue_ns.items()):
            if due_ns <= self.effects.now.boot_ns:
                self.stop_waiting(federation)

    def stop_waiting(self, partner: str) -> None:
        """Take the nodes back from a partner. They reconnect, and `RunReconciler` frees them."""
        if partner in self._overdue_ns:
            self._save_marker(partner, changed(self.status.markers[partner], is_overdue=True))
            self.effects.emit(ReconnectNodes(reason=f"The partner {partner} has not resynced."))

    def readopt(self, run: RegionRank, last_seen: LastSeenRun | None) -> bool:
        """Recreate a run that was accepted after the backup. Return False if the run is new."""
        marker = self.status.markers.get(run.federation)
        if marker is None or last_seen is None or not marker.is_replayed:
            return False
        if not (last_seen.accepted or run.key in marker.unknown_runs or self._is_on_a_node(run)):
            return False
        assert self.runs.get(run.key) is None, "the run already exists"
        request = changed(run.request, queued_ms=last_seen.since_ms)
        for rank in ranks_of(changed(run, request=request)):
            logged = marker.unknown_runs.get(rank.key)
            self._save_run(None, self._last_known_state(rank, logged, last_seen))
        self._abandon_on_dead_nodes(run.federation, self.runs.ranks(run))
        if run.federation:
            self._probe_unlisted(self.runs.ranks(run))
        self.sessions.report(run)
        return True

    def _probe_unlisted(self, ranks: Sequence[RegionRank]) -> None:
        """A partner can invent a placement, which must not keep the resources of its node."""
        for rank in ranks:
            node = self.pool.nodes.get(rank.node)
            if node is None or not rank.is_live:
                continue
            listed = {(r.task, r.token) for r in node.hello.runs if r.state is not RunState.ENDED}
            if (rank.task, rank.token) not in listed:
                self.pool.send(node.id, probe_command(rank))

    def _runs_of(self, federation: str) -> list[RegionRank]:
        return [run for run in self.runs.values() if run.federation == federation]

    def _is_resynced_and_in_doubt(self, run: RegionRank) -> bool:
        return run.restore.in_doubt and not self.status.is_restoring(run.federation)

    def _abandon_on_dead_nodes(self, federation: str, runs: Sequence[RegionRank]) -> None:
        for node_id in sorted({run.node for run in runs if run.node}):
            if self._has_died_since(federation, node_id):
                self.removal.abandon_runs(node_id)

    def _has_died_since(self, federation: str, node_id: str) -> bool:
        """A partner can return days later. The operator need not keep dead nodes until then."""
        marker = self.status.markers.get(federation)
        if marker is None or federation == OWN_FEDERATION:
            return False
        return self.removal.was_removed_after(node_id, marker.detected_ms)

    def _is_plausible(self, federation: str, node_id: str) -> bool:
        """A partner must not add a node to the pool, or undo the removal of one."""
        allocation = self.pool.allocations.get(node_id)
        is_known = allocation is not None and allocation.is_known
        return federation == OWN_FEDERATION or (is_known and not self.removal.has_row(node_id))

    def _last_known_state(
        self, rank: RegionRank, logged: LoggedRun | None, last_seen: LastSeenRun
    ) -> RegionRank:
        if logged is not None:
            rank = apply_log(rank, logged, self.effects.now.utc_ms)
        if last_seen.token <= rank.token:
            return rank
        node_id = last_seen.nodes[rank.rank] if rank.rank < len(last_seen.nodes) else ""
        if node_id and rank.is_live and self._is_plausible(rank.federation, node_id):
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

    def _adopt_newer_placements(
        self, node: PoolNode, may_adopt: Callable[[RegionRank], bool]
    ) -> None:
        for reported in node.hello.runs:
            run = self.runs.get(key_of(reported.task, reported.token.epoch))
            if run is None or not run.is_live or run.resources.nodes > 1:
                continue
            if reported.token > run.token and may_adopt(run):
                closed = run.with_usage_closed().revised()
                self.runs.save(run, closed)
                after = self._with_unlogged_placement(closed, reported.token, node.id)
                self._save_run(closed, after.with_restore(may_skip_samples=True))
                self.sessions.report(run)

    def _save_run(self, before: RegionRank | None, after: RegionRank) -> None:
        if after.node:
            if not self._has_died_since(after.federation, after.node):
                self.removal.clear_after_restore(after.node)
            self.pool.register(after.node)
            if not after.placement.intervals:  # Its usage follows that of the node's earlier runs.
                until_ms = self.pool.allocation(after.node).metered_until_ms
                until_ms = max(until_ms, after.billing.metered_until_ms)
                after = after.with_billing(metered_until_ms=until_ms)
        self.runs.save(before, after)

    def _save_marker(self, federation: str, marker: RestoreMarker) -> None:
        self.load(federation, marker)
        self.effects.emit(Write(SHARD, RESTORED, federation_key(federation), marker))

    def finish(self, federation: str) -> None:
        """Clear a federation's marker. Nodes reconnect, so that their runs are reconciled again."""
        if self.status.markers.pop(federation, None) is None:
            return
        self._overdue_ns.pop(federation, None)
        self.effects.emit(Erase(SHARD, RESTORED, federation_key(federation)))
        self.effects.emit(ReconnectNodes(reason="The region has resynced after a restore."))
        self.pool.on_capacity_change()
        self.recheck_nodes()
