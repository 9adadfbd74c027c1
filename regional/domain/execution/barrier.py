"""Start the ranks of a gang together, after all have staged.

A staged rank repeats its report until it gets `LaunchRun`, so a lost message or a restart needs no
repair. It stays STAGING meanwhile. The allowance, budgets and deadlines therefore apply to its wait
as they do to a download (`overhead`).
"""

from dataclasses import dataclass

from intertie.model.states import RunState
from regional.domain.federations import FederationSessions
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import LaunchRun


@dataclass(eq=False)
class StartBarrier:
    """Decides when the staged ranks of a gang may start their processes."""

    runs: RunStore
    pool: NodePool
    sessions: FederationSessions
    restore: RestoreStatus

    def on_report(self, run: RegionRank) -> None:
        """Launch the waiting ranks of a run if all of its ranks are ready."""
        ranks = [rank for rank in self.runs.ranks(run) if rank.is_live]
        waiting = [rank for rank in ranks if rank.placement.awaits_launch]
        if waiting and self.sessions.of(run).may_start(run) and all(map(self._is_ready, ranks)):
            for rank in waiting:
                self.pool.send(rank.node, LaunchRun(task=rank.task, token=rank.token))

    def _is_ready(self, rank: RegionRank) -> bool:
        if self.restore.is_unconfirmed(rank) or rank.stop is not None or not rank.node:
            return False
        if rank.placement.awaits_launch:
            return self.pool.connected(rank.node) is not None
        return rank.state is not RunState.STAGING or rank.has_started
