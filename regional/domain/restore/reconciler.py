"""A region whose store is an older copy begins no guest's run before the federation has spoken.

The copy holds runs that have ended since, have moved, or are forbidden by now, and lacks those that
came later. So guests wait, and what lives on nodes goes on, until two have told what became of
them: our own metering log, fetched back from the mirror (`runs.relearned`), and then the
federation, which judges all that we hold and sends again what we lack (ADR 10). A run is where the
newest token puts it that the log, the federation or a node knows. Native work goes on. The mark is
a row; whoever restores the store has the shell make it (`regional.metering.replay`).
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from intertie.model.federation_session import LastSeenRun
from intertie.model.token import Token
from intertie.runtime.effects import Erase, Reply, Write
from intertie.values import Value, changed, field
from regional.domain.events import (
    CloseFederationSession,
    LogReplayed,
    NoFederation,
    ReconnectNodes,
    RestoreDetected,
)
from regional.domain.nodes.pool import Node
from regional.domain.restore.in_doubt import Awaited
from regional.domain.restore.replay import LoggedRun, apply_log
from regional.domain.runs.run import RegionRun, key_of, moved, ranks_of

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

RESTORED, ONLY = "restored", "only"
"""Kind and key of the row."""
_SHARD = 0


class RestoreMarker(Value, frozen=True, kw_only=True):
    """The store is one; `size`: records of the log that it held, -1 = no fewer than there are.

    `is_replayed`: what the log says since then was taken in; `unknown_runs` is what it says of runs
    that the copy lacks, by their keys.
    """

    size: int = -1
    is_replayed: bool = False
    unknown_runs: Mapping[str, LoggedRun] = field(default_factory=dict)


class Restored:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self.marker: RestoreMarker | None = None

    def load(self, row: RestoreMarker | Awaited) -> None:
        """Take a row back at the start."""
        if isinstance(row, Awaited):
            self._core.doubts.awaited.add(row.node)
        else:
            self.marker = row

    @property
    def in_progress(self) -> bool:
        """Whether what became of our runs is not known yet."""
        return self.marker is not None

    @property
    def is_replayed(self) -> bool:
        """Whether it is only the federation that has not told yet."""
        return self.marker is not None and self.marker.is_replayed

    @property
    def may_lack(self) -> bool:
        """Whether the federation may yet send runs that we have forgotten."""
        return self.in_progress and self._core.session.reminds

    def holds(self, run: RegionRun) -> bool:
        """Whether a run may begin nowhere for now, and is not given up either."""
        return run.in_doubt or (self.marker is not None and not (run.native or run.is_end_logged))

    def told(self, event: RestoreDetected | LogReplayed | NoFederation) -> None:
        """What the shell found out."""
        match event:
            case RestoreDetected():
                assert event.size >= -1, "a size, or none"
                if self.marker is None or self.marker.is_replayed or self.marker.size < 0:
                    self._keep(RestoreMarker(size=event.size))
                self._core.emit(Reply(event.correlation_id, None))
            case LogReplayed():
                self._read(event)
                self._core.emit(Reply(event.correlation_id, None))
            case NoFederation():
                if all(run.native for run in self._core.runs.values()):
                    self._over()

    def judged(self) -> None:
        """The federation has judged all that we hold, and said what is not ours any more."""
        if self.is_replayed:
            self._ask_nodes()
            self._over()
            self._core.doubts.begin()

    def attached(self, node: Node) -> None:
        """A node comes that may know more than log and federation have told."""
        if not self.in_progress and node.id in self._core.doubts.awaited:
            self._ask(node)
            self._core.doubts.attached(node)

    def takes_back(self, run: RegionRun, heard: LastSeenRun | None) -> bool:
        """Have a run again that was accepted after the copy was made; False if it is a new one."""
        core, copy = self._core, self.marker
        if copy is None or heard is None or not copy.is_replayed:
            return False
        if not (heard.accepted or run.key in copy.unknown_runs or self._is_listed(run)):
            return False
        assert run.key not in core.runs, "what we have is not taken back"
        for rank in ranks_of(changed(run, queued_ms=heard.since_ms)):
            since = copy.unknown_runs.get(rank.key)
            self._learn(None, self._as_last_known(rank, since, heard))
        core.session.tell(run)
        return True

    def _learn(self, before: RegionRun | None, after: RegionRun) -> None:
        if after.node:
            self._core.removal.was_back(after.node)
            self._core.know(after.node)
        self._core.change(before, after)

    def _as_last_known(
        self, rank: RegionRun, since: LoggedRun | None, heard: LastSeenRun
    ) -> RegionRun:
        if since is not None:
            rank = apply_log(rank, since, self._core.now.utc_ms)
        if heard.token <= rank.token:
            return rank
        node = heard.nodes[rank.rank] if rank.rank < len(heard.nodes) else ""
        if node and rank.is_live:
            return self._placed(rank, heard.token, node)
        return changed(rank, token=heard.token)

    def _placed(self, run: RegionRun, token: Token, node: str) -> RegionRun:
        """A run after a placement that never reached the log."""
        assert token > run.token, "tokens grow (I4)"
        since = LoggedRun(token, 0, node, placement_ms=max(run.queued_ms, run.placement_ms))
        return apply_log(run, since, self._core.now.utc_ms)

    def _is_listed(self, run: RegionRun) -> bool:
        listed = (held for node in self._core.nodes.values() for held in node.hello.runs)
        return any(key_of(held.task, held.token.epoch) == run.key for held in listed)

    def _ask_nodes(self) -> None:
        """Nodes know what was placed and metered while neither log nor federation heard of it."""
        core = self._core
        for node in core.nodes.values():
            self._ask(node)
        for run in [run for run in core.runs.values() if run.is_live and run.node]:
            core.change(run, moved(run, run.state, may_skip=True))

    def _ask(self, node: Node) -> None:
        core = self._core
        for held in node.hello.runs:
            run = core.runs.get(key_of(held.task, held.token.epoch))
            if run is None or not run.is_live or run.resources.nodes > 1 or held.token <= run.token:
                continue
            if self.in_progress or run.in_doubt:
                self._learn(run, changed(self._placed(run, held.token, node.id), may_skip=True))
                core.session.tell(run)

    def _read(self, event: LogReplayed) -> None:
        """Take in what the log says; runs that have changed meanwhile know better."""
        core = self._core
        assert self.marker is not None, "the log is read for an older copy only"
        for key, since in event.known_runs.items():
            run = core.runs.get(key)
            if run is None or not run.is_live or run.token > since.token:
                continue
            after = apply_log(run, since, core.now.utc_ms)
            self._learn(run, after)
            core.session.tell(after)
            if not after.is_live:
                core.over(after)
        self._keep(changed(self.marker, is_replayed=True, unknown_runs=event.unknown_runs))
        if core.session.id and core.session.reminds:  # a new link begins with a digest
            core.emit(
                CloseFederationSession(
                    session_id=core.session.id, reason="Our store is an older copy."
                )
            )

    def _keep(self, copy: RestoreMarker) -> None:
        self.marker = copy
        self._core.emit(Write(_SHARD, RESTORED, ONLY, copy))

    def _over(self) -> None:
        """Go on as ever; nodes attach again, so that what they hold is compared again."""
        if self.marker is None:
            return
        self.marker = None
        self._core.emit(Erase(_SHARD, RESTORED, ONLY))
        self._core.emit(ReconnectNodes(reason="The region knows again what became of its runs."))
        self._core.scheduling.freed()
        self._core.downward.look_again()
