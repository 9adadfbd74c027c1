"""Warn a running task if some way of stopping it leaves too little time for its saves."""

from collections.abc import Iterator
from dataclasses import dataclass

from intertie.model.states import RunState
from intertie.model.units import format_millis
from regional.domain.execution.controller import RunController
from regional.domain.federations import FederationSessions
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.runs.commands import save_grace_ms
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Timing

_MIN_SAVE_MS = 2_000
"""Nodes measure saves by scanning, which is too coarse for shorter ones."""


@dataclass(eq=False)
class SlowSaveWarnings:
    """Sets and clears `RunPlacement.save_warning`."""

    timing: Timing
    pool: NodePool
    sessions: FederationSessions
    controller: RunController

    def review(self, node: PoolNode, owner_notice_ms: int) -> None:
        """Compare the saves of a node's runs with the current limits."""
        for run in self.pool.runs_on(node.id):
            if run.longest_save_ms < _MIN_SAVE_MS or run.rank or run.state is not RunState.RUNNING:
                continue
            warning = ""
            if limits := "; ".join(self._short_limits(run, node, owner_notice_ms)):
                warning = (
                    f"a save took {_seconds(run.longest_save_ms)} and may be cut off: {limits}"
                )
            if warning != run.placement.save_warning:
                self.controller.update(run, run.with_placement(save_warning=warning).revised())

    def _short_limits(self, run: RegionRank, node: PoolNode, owner_notice_ms: int) -> Iterator[str]:
        save_ms = run.longest_save_ms
        notice_ms = save_grace_ms(run, self.timing.notice_ms)
        if not run.native:
            notice_ms = min(notice_ms, owner_notice_ms)
        # SIGTERM waits for a save in progress, and may then start another.
        if notice_ms < 2 * save_ms:
            yield (
                f"the region's notice of {_seconds(notice_ms)} is less than two saves "
                "(save less data, or ask its owner for a longer notice)"
            )
        if node.hello.pilot is not None and node.hello.pilot.notice_ms < save_ms:
            left = _seconds(node.hello.pilot.notice_ms)
            yield (
                f"if the cluster takes its node back, the task gets only {left} to save "
                "(ask the operator for a longer grace period)"
            )
        lease_ms = self.sessions.of(run).save_ms(run)
        if 0 < lease_ms < save_ms:
            declared_ms = run.spec.checkpoint.write_time if run.spec.checkpoint else 0
            is_limited_by_lease = lease_ms < max(declared_ms, self.timing.notice_ms)
            remedy = "save regularly" if is_limited_by_lease else "raise checkpoint.write_time"
            yield (
                "if a network outage makes the task move, it gets only "
                f"{_seconds(lease_ms)} to save ({remedy})"
            )
        is_cut_short = (run.timeout_ms and not run.spec.max_requeues) or run.request.deadline_ms
        if save_ms > self.timing.notice_ms and is_cut_short:
            yield (
                f"at its time limit, the task gets only {_seconds(self.timing.notice_ms)} to save "
                "(save before the limit)"
            )


def _seconds(duration_ms: int) -> str:
    return format_millis(round(duration_ms, -3))
