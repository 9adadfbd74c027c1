"""The scheduler interface: a read-only cluster state goes in, and a plan comes out.

A scheduler changes nothing. `SchedulingLoop` builds the state, and `PlanApplier` carries out the
plan. A simulation can build a `ClusterState` by hand and call a scheduler directly.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from intertie.values import Value
from regional.domain.admission.lending_rules import Quota
from regional.domain.runs.run import RegionRun
from regional.domain.scheduler.placement import Placer, RankPlacement
from regional.domain.scheduler.queue import QueueEntry, SchedulingClass


class GangReservation(Value, frozen=True, kw_only=True):
    """The waiting gang for which nodes are periodically kept free. Times are boot_ns."""

    run_key: str
    since_ns: int
    next_change_ns: int
    """When the reservation is next suspended or resumed. The scheduler must run again then."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClusterState:
    """The input of one scheduling pass.

    `queue` and `runs` are views of the region's state, not copies. Do not keep them after the pass.
    """

    now_ns: int
    nodes: Placer
    """The free resources of the schedulable nodes. A scheduler changes them only in a what-if."""
    capacity: Placer
    """The same nodes without their runs."""
    queue: Mapping[SchedulingClass, Sequence[QueueEntry]]
    runs: Mapping[str, RegionRun]
    """All open ranks, by key."""
    quota: Quota | None = None
    """What guest runs may still use, or None if lending is unrestricted."""
    may_start: Callable[[RegionRun], bool] = lambda _: True
    """Whether the federation's lease and the restore status allow a run to start."""
    may_start_move_runs: bool = True
    """Whether enough of the federation's lease is left to start `move` runs."""
    reservation: GangReservation | None = None
    """The reservation from the previous plan."""


class PlaceRun(Value, frozen=True):
    """Start a run. `ranks` has one entry per rank, in order."""

    run_key: str
    ranks: tuple[RankPlacement, ...]


class GangBlocked(Value, frozen=True):
    """A gang must wait: `eligible` nodes could take a rank, but only `free` have space now."""

    run_key: str
    free: int
    eligible: int


class Plan(Value, frozen=True):
    """The result of one scheduling pass. The decisions are applied in order."""

    decisions: tuple[PlaceRun | GangBlocked, ...] = ()
    reservation: GangReservation | None = None


class Scheduler(Protocol):
    """Decides which queued runs start, and on which nodes."""

    def schedule(self, state: ClusterState) -> Plan:
        """Return a plan. The same state always gives the same plan."""
        ...
