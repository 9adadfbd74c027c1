"""I11: a run does not take a placement that would fit a queued run of higher priority.

The priority order is: native tasks, runs at home, and guests, each by priority class. A run that
does not fit may be overtaken. So if a commit places a run of lower priority, no run of higher
priority that stays in the queue may fit into the same resources.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from types import NoneType
from typing import Any

from intertie.base.values import changed
from intertie.model.reservations import NodeReservation
from intertie.model.states import FailureClass, RunState
from intertie.model.units import HOUR_MS
from regional.domain.placement.resources import Hardware, NodeResources
from regional.domain.runs.checkpoints import needs_import
from regional.domain.runs.run import RegionRank
from tests.simulator.checkers.base import Checker
from tests.simulator.checkers.pool.reservations import StoredReservations
from tests.simulator.engine.history import Committed, NodeJoined, StoreRestored

_UNLISTED_FAILURES = (FailureClass.CHECKPOINT, FailureClass.UPSTREAM)
"""A node that cannot fetch these has not started the run, although the run lists no failure."""


class PriorityChecker(Checker):
    """Detects priority inversions. Gangs are scheduled separately and are not checked."""

    invariants = ("I11",)
    row_types = frozenset({RegionRank, NodeReservation, NoneType})

    def __init__(self) -> None:
        super().__init__()
        self._waiting: dict[str, dict[str, RegionRank]] = {}
        self._reservations = StoredReservations()
        self._tokens: dict[tuple[str, str], object] = {}
        self._failures: defaultdict[tuple[str, str], set[tuple[str, int]]] = defaultdict(set)
        """The failed placements by project and node. After two, the project avoids the node."""
        self._empty: dict[str, NodeResources] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            NodeJoined: self._on_node_joined,
            StoreRestored: self._on_restore,
        }

    def _on_node_joined(self, entry: NodeJoined) -> None:
        self._empty[entry.node] = NodeResources(Hardware.of(entry.node, entry.capability, {}))

    def _uses_kept_resources(self, queued: RegionRank, placed: RegionRank) -> bool:
        """Return whether a run got what its node keeps for devices, which smaller runs may not."""
        node = self._empty.get(placed.node)
        if node is None or placed.resources.devices or queued.resources == placed.resources:
            return False
        return not node.ranks_beside_free_devices(placed.resources)

    def _on_restore(self, entry: StoreRestored) -> None:
        self._waiting.pop(entry.host, None)
        self._on_commit(entry.as_commit)

    def _avoids_node(self, queued: RegionRank, placed: RegionRank) -> bool:
        """Return whether a run may leave a node that has failed its project to another run."""
        if queued.project == placed.project:
            # A larger run may fit no other node, and then does not avoid this one.
            if queued.resources == placed.resources:
                return False
        elif not queued.request.at_home:
            return False
        return len(self._failures[queued.project, placed.node]) > 1

    def _is_kept_out(self, queued: RegionRank, placed: RegionRank) -> bool:
        """Return whether a reservation may close a node to one run, and not to the other."""
        is_closed = self._reservations.is_reserved_for_others(placed.node, queued.project)
        return is_closed or queued.request.needs_booking

    def _note_failures(self, key: str, run: RegionRank) -> None:
        for failure in run.attempts.failures:
            self._failures[run.project, failure.node].add((key, failure.placement))
        if run.node and run.result.failure_class in _UNLISTED_FAILURES:
            self._failures[run.project, run.node].add((key, run.token.sub))

    def _on_commit(self, entry: Committed) -> None:
        self._reservations.update(entry)
        rows = [(key, run) for kind, key, run in entry.rows if kind == "run"]
        if not rows:
            return
        waiting = self._waiting.setdefault(entry.store, {})
        before, placed = dict(waiting), []
        for key, run in rows:
            waiting.pop(key, None)
            if isinstance(run, RegionRank):
                self._note_failures(key, run)
            if not isinstance(run, RegionRank) or run.resources.nodes > 1:
                continue
            if run.state is RunState.QUEUED and not run.node and not run.restore.in_doubt:
                if not needs_import([run], entry.store):
                    waiting[key] = run
            elif run.node and self._tokens.get((entry.store, key)) != run.token:
                placed.append(run)
                self._tokens[entry.store, key] = run.token
        for run in placed:
            for key in before.keys() & waiting.keys():
                is_excused = run.is_replayed or self._avoids_node(waiting[key], run)
                is_excused = is_excused or self._uses_kept_resources(waiting[key], run)
                is_excused = is_excused or self._is_kept_out(waiting[key], run)
                if not is_excused and _overtakes(run, waiting[key]):
                    text = (
                        f"{run.key} was placed on {run.node} before {key}, which has higher "
                        "priority"
                    )
                    self.fail("I11", entry.at_ms, text)


def _overtakes(run: RegionRank, other: RegionRank) -> bool:
    """Return whether `run` took resources that `other`, with higher priority, could have used."""
    if other.priority >= run.priority or run.node in other.attempts.excluded:
        return False
    if other.federation != run.federation and not other.native:
        return False  # `other` may be waiting for the lease or the resync of its own federation.
    if run.placement.backfill_for:  # `other` may not have been allowed to use a reservation.
        return False
    if run.is_autonomous and not (other.is_autonomous or other.native):
        return False  # `other` may be waiting for the federation.
    if other.is_move and not run.is_move:  # `other` may be waiting for a lease.
        return False
    if other.long_lease_ms(HOUR_MS) > run.long_lease_ms(HOUR_MS):  # Or for one with time to save.
        return False
    if not other.native and other.token.epoch.generation < run.token.epoch.generation:
        return False  # `other` may be waiting until a restored federation has resynced.
    # `other` may be limited by its project's share.
    if other.is_guest and other.project != run.project:
        return False
    needed, allocated = other.resources, run.resources
    is_smaller = (
        needed.cpu <= allocated.cpu
        and needed.memory <= allocated.memory
        and needed.disk <= allocated.disk
    )
    return is_smaller and allocated == changed(
        needed, cpu=allocated.cpu, memory=allocated.memory, disk=allocated.disk
    )
