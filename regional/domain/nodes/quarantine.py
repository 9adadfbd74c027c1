"""Nodes that get no work because they are to blame (I12).

Different tasks failing on one node, which fail so nowhere else, are the node's fault
(`intertie.failure.blame`). It is set aside with an alarm until the operator releases it; what runs
there goes on. Failures are counted in this life of the region; that a node is set aside is durable.
Never is more than a quarter of the pool set aside by itself: what fails everywhere is no node's
fault, and only the alarm is raised.
"""

from collections import deque
from typing import TYPE_CHECKING

from intertie.errors import IntertieError, Reason, error
from intertie.failure.blame import NODE_FAILURE_CLASSES, NodeFailure, failures_blamed_on_node
from intertie.model.failure import Failure
from intertie.model.states import Outcome
from intertie.runtime.effects import Erase, Fail, Record, Reply, Write
from intertie.values import Value
from regional.domain.events import Alarm, QuarantineNode, ReleaseNode
from regional.domain.runs.run import RegionRun

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

SHARD = 0
QUARANTINED = "quarantined"
"""The kind of rows: one per node that is set aside, by its id."""
MOST = 4
"""At most one in so many attached nodes is set aside by itself, and one in any case."""
REMEMBERED = 64
"""Failures in a row that are remembered of a node."""


class Quarantined(Value, frozen=True, kw_only=True):
    """A node that gets no work: since when (UTC ms), by whom, and why."""

    node: str
    since_ms: int
    by: str
    reason: str


class Quarantine:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self.rows: dict[str, Quarantined] = {}
        self._failed: dict[str, deque[NodeFailure]] = {}

    def load(self, row: Quarantined) -> None:
        """Take a row back at the start."""
        assert row.node not in self.rows, "a row is loaded once"
        self.rows[row.node] = row

    def of(self, node: str) -> Quarantined | None:
        """Why a node is set aside, None if it is not."""
        return self.rows.get(node)

    # --- blame -----------------------------------------------------------------------------------

    def ended(self, run: RegionRun, outcome: Outcome, failure: Failure | None) -> None:
        """A placement ended on its node: a success clears the node, a failure may blame it."""
        assert run.node, "a placement ends on a node"
        if outcome is Outcome.SUCCEEDED:
            self._failed.pop(run.node, None)
        if (
            failure is None
            or not failure.signature
            or failure.failure_class not in NODE_FAILURE_CLASSES
        ):
            return
        seen = self._failed.setdefault(run.node, deque(maxlen=REMEMBERED))
        now_ms = self._core.now.utc_ms
        seen.append(NodeFailure(kind=kind_of(run), signature=failure.signature, at_ms=now_ms))
        blamed = failures_blamed_on_node(run.node, self._failed, now_ms)
        if blamed and run.node not in self.rows:
            self._blame(run.node, blamed)

    def _blame(self, node: str, blamed: tuple[NodeFailure, ...]) -> None:
        attached = sum(bool(each.session_id) for each in self._core.nodes.values())
        told = f"{len(blamed)} different tasks failed on it in a row: "
        told += ", ".join(sorted({failure.signature for failure in blamed}))
        if len(self.rows) >= max(1, attached // MOST):
            why = f"{node} is suspected ({told}), but too much is set aside already"
            self._core.emit(Alarm(kind="node_suspected", message=why, node=node))
            return
        self._set_aside(node, self._core.site.region, told)
        self._core.emit(Alarm(kind="node_quarantined", message=told, node=node))

    # --- orders ----------------------------------------------------------------------------------

    def ordered(self, event: QuarantineNode | ReleaseNode) -> None:
        """An operator sets a node aside, or gives it work again; the same again is no harm."""
        core = self._core
        known = event.node in core.nodes or event.node in self.rows
        if not known and not core.held_by(event.node).is_taken:
            core.emit(Fail(event.correlation_id, _missing(event.node)))
            return
        if isinstance(event, ReleaseNode):
            self._release(event)
        elif event.node not in self.rows:
            self._set_aside(event.node, event.actor, event.reason)
        core.reserve(event.request_id, event.request_digest, event.node)
        core.emit(Reply(event.correlation_id, event.node))

    def _set_aside(self, node: str, by: str, reason: str) -> None:
        core = self._core
        row = Quarantined(node=node, since_ms=core.now.utc_ms, by=by, reason=reason)
        self.rows[node] = row
        core.emit(Write(SHARD, QUARANTINED, node, row))
        fact = {"node": node, "quarantined": reason, "by": by}
        core.emit(Record(SHARD, node, core.site.region, fact))
        self._mark(node)
        core.session.summary_soon()

    def _release(self, event: ReleaseNode) -> None:
        core = self._core
        self._failed.pop(event.node, None)
        if self.rows.pop(event.node, None) is None:
            return
        core.emit(Erase(SHARD, QUARANTINED, event.node))
        fact = {"node": event.node, "released": event.reason, "by": event.actor}
        core.emit(Record(SHARD, event.node, core.site.region, fact))
        self._mark(event.node)
        core.scheduling.freed()

    def _mark(self, name: str) -> None:
        """Tell the node's place in the pool."""
        node = self._core.nodes.get(name)
        if node is not None:
            node.quarantined = name in self.rows
            assert not (node.quarantined and node.is_schedulable), "set aside, and given work (I12)"


def kind_of(run: RegionRun) -> str:
    """What tasks of one making have in common."""
    program = run.spec.run
    return f"{run.project}/{run.spec.name}/{program.command!r}"


def _missing(node: str) -> IntertieError:
    return error(
        Reason.NOT_FOUND,
        f"There is no node {node[:63]}.",
        remedy="List the nodes: intertie node list.",
    )
