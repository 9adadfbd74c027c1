"""After a restore, a guest's run may be on any node that has not said what it holds.

Neither log nor federation knows what the region placed while it was cut off. So the runs that it
has when both have told are in doubt: they begin nowhere, and the federation hears of no end of them
but a success. That lasts until each node that the region knows has attached and holds
nothing living but what it should, or was declared dead; for a `move` run no longer than the leases
of those nodes. Runs that come later do not wait (ADR 10).
"""

from typing import TYPE_CHECKING

from intertie.model.agent_session import AgentRun, AgentRunUpdate
from intertie.model.states import RunState
from intertie.runtime.effects import Erase, Write
from intertie.values import Value, changed
from regional.domain.events import ReconnectNodes
from regional.domain.nodes.fencing import gave_up
from regional.domain.nodes.pool import Node
from regional.domain.runs.run import RegionRun

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

AWAITED = "awaited"
"""The kind of rows: one for each such node, by its id."""
_SHARD = 0


class Awaited(Value, frozen=True, kw_only=True):
    """A node may run what the region has forgotten."""

    node: str


class Doubts:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self.awaited: set[str] = set()
        self._are_leases_over = False

    def begin(self) -> None:
        """Log and federation have told what they know; nodes that have attached did so, too."""
        core = self._core
        assert not core.restore.in_progress, "all runs of before are back"
        self._are_leases_over = False
        for id_, held in core.held.items():
            if (held.is_known or held.is_taken) and not core.removal.is_gone(id_):
                self.awaited.add(id_)
                core.emit(Write(_SHARD, AWAITED, id_, Awaited(node=id_)))
        for run in list(core.runs.values()):
            if self.awaited and not run.native and not run.is_end_logged:
                spent_sub = max(run.token.sub, run.spent_sub) + run.local_retries + 1
                self._mark(run, in_doubt=True, spent_sub=spent_sub)
        for node in core.nodes.values():
            self.attached(node)
        self.tick()

    def attached(self, node: Node) -> None:
        """A node has said what it holds."""
        core = self._core
        if node.id not in self.awaited or core.restore.in_progress:
            return
        for listed in node.hello.runs:
            if listed.state is RunState.ENDED:
                continue
            run = core.downward.run_of(node, listed.task, listed.token)
            if run is None or not run.is_live:
                node.strays.add((listed.task, listed.token))
            elif run.in_doubt and not run.is_move and run.resources.nodes == 1:
                self._mark(run, in_doubt=False)  # such a one is not replaced while it lives
        if not node.strays:
            self.cleared(node.id)

    def heard(self, node: Node, update: AgentRunUpdate) -> None:
        """What a node should not hold may have ended, or may have been missing in its hello."""
        if self._core.restore.in_progress:  # an order of before may have waited for its disk
            told = AgentRun(task=update.task, token=update.token, state=update.state)
            others = (r for r in node.hello.runs if (r.task, r.token) != (told.task, told.token))
            node.hello = changed(node.hello, runs=(*others, told))
        if node.strays and update.state is RunState.ENDED and not gave_up(update):
            node.strays.discard((update.task, update.token))
            if not node.strays:
                self.cleared(node.id)

    def cleared(self, id_: str) -> None:
        """Nothing lives on a node that we do not know of."""
        if id_ not in self.awaited:
            return
        self.awaited.remove(id_)
        self._core.emit(Erase(_SHARD, AWAITED, id_))
        self._core.scheduling.freed()
        if not self.awaited:
            self._release([run for run in self._core.runs.values() if run.in_doubt])

    @property
    def deadline(self) -> int | None:
        """When the leases of all awaited nodes are over, as boot_ns."""
        if not self.awaited or self._are_leases_over:
            return None
        return max(map(self._core.downward.lease_over_ns, self.awaited))

    def tick(self) -> None:
        """Wherever a `move` run was, it may have stopped itself by now."""
        core, due_ns = self._core, self.deadline
        if due_ns is not None and due_ns <= core.now.boot_ns:
            self._are_leases_over = True
            self._release([run for run in core.runs.values() if run.in_doubt and run.is_move])

    def _release(self, runs: list[RegionRun]) -> None:
        core = self._core
        for run in runs:
            assert run.is_move or not self.awaited, "silence frees no `stay` run"
            self._mark(run, in_doubt=False)
        for run in runs:
            core.session.tell(run)
        if any(run.is_live and run.node for run in runs):  # those may wait to be asked after
            core.emit(ReconnectNodes(reason="The region knows again where its runs may be."))
        core.scheduling.freed()

    def _mark(self, run: RegionRun, **changes: object) -> None:
        assert not run.native, "the owner's own work is never in doubt"
        self._core.change(run, changed(run, revision=run.revision + 1, **changes))
