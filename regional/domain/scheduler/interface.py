"""The scheduler interface: a read-only cluster state goes in, and a plan comes out.

A scheduler changes nothing. `SchedulingLoop` builds the state, and `PlanApplier` carries out the
plan. The workload simulator builds a `ClusterState` itself and calls the scheduler directly.
Timestamps are UTC milliseconds by the region's clock.
"""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from intertie.base.values import Value, field
from intertie.model.pool import ResourceRequest
from intertie.model.reservations import NodeReservation
from intertie.rules.scheduling.settings import PreemptionRule
from regional.domain.jobs.job import Job
from regional.domain.jobs.queue import JobClass, RunQueue
from regional.domain.jobs.running import RunningJobs
from regional.domain.placement.placer import Placer, RankPlacement
from regional.domain.terms.lending_rules import Quota
from serverlib.model.pilots import PilotRecord


class Reservation(Value, frozen=True, kw_only=True):
    """Resources that are kept for a blocked job as they become free.

    Attributes:
        request: The job's request, limited to the device models that are lent.
        nodes: One node for each rank, or none if the job waits only for lending quota.
        blockers: The keys of the running jobs that must end first.
        start_by_ms: When the job starts at the latest, or 0 if a blocker has no enforced end.
        is_preempting: Whether all blockers are already being stopped.
        since_ms: When the job first got a reservation.
        review_ms: When the scheduler next looks for better nodes.
    """

    job: Job
    request: ResourceRequest
    nodes: tuple[str, ...]
    blockers: tuple[str, ...]
    start_by_ms: int = 0
    is_preempting: bool = False
    since_ms: int = 0
    review_ms: int = 0


class PlaceRun(Value, frozen=True):
    """Start a run. `ranks` has one entry per rank, in order.

    `backfill_for` has the keys of the jobs whose reserved resources it uses.
    """

    run_key: str
    ranks: tuple[RankPlacement, ...]
    backfill_for: tuple[str, ...] = ()


class PreemptRun(Value, frozen=True):
    """Stop a run, with its grace period, so that the job `by` can start."""

    run_key: str
    by: Job
    rule: PreemptionRule


class SchedulingPlan(Value, frozen=True, kw_only=True):
    """The result of one scheduling pass.

    Attributes:
        decisions: What to do, in order.
        reservations: In the order in which the pass made them.
        next_pass_ms: When another pass is due even if nothing changes.
        backoffs: When a long search that failed may be repeated, by class and by whether it looked
            for victims.
        bypassed: Since when later jobs of the same project have been passing a job, by its key.
    """

    decisions: tuple[PlaceRun | PreemptRun, ...] = ()
    reservations: tuple[Reservation, ...] = ()
    next_pass_ms: int | None = None
    backoffs: Mapping[tuple[JobClass, bool], int] = field(default_factory=dict)
    bypassed: Mapping[str, int] = field(default_factory=dict)


class Outlook(Value, frozen=True, kw_only=True):
    """What the region's providers can do for one request.

    Attributes:
        slots: How many such runs fit on the pilots that exist or may be submitted now.
        wait_ms: The expected wait for the next pilot, or 0 if none can come.
        detail: What the region's providers that fit are waiting for, or why they fail.
    """

    slots: int = 0
    wait_ms: int = 0
    detail: str = ""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClusterState:
    """The input of one scheduling pass.

    The fields are views of the region's state, not copies. Do not keep them after the pass.
    """

    now_ms: int
    nodes: Placer
    """The free resources of the schedulable nodes. Change them only inside `what_if`."""
    capacity: Placer
    """The same nodes as if they were empty."""
    queue: RunQueue
    running: RunningJobs
    previous: SchedulingPlan
    """The plan of the previous pass."""
    quota: Quota | None = None
    """What guest runs may still use, or None if lending is unrestricted."""
    may_start: Callable[[Job], bool] = lambda _: True
    """Whether the federation's lease and the restore status allow a job to start."""
    failing_nodes: Callable[[str], Sequence[str]] = lambda _: ()
    """Returns the nodes that keep failing the runs of a project."""
    preferences: Callable[[Job], tuple[Mapping[str, float], Sequence[str]]] = lambda _: ({}, ())
    """The part of a job's data that each node has cached, and the nodes to use only if need be."""
    may_preempt: bool = True
    """False after a restart, until the nodes have had time to reconnect."""
    pilots: Mapping[str, PilotRecord] = dataclasses.field(default_factory=dict)
    """The nodes that are pilots. They take only some jobs (`regional.domain.jobs.pilots`)."""
    node_reservations: Sequence[NodeReservation] = ()
    """The operator's reservations (`regional.domain.jobs.node_reservations`)."""


class Scheduler(Protocol):
    """Decides which queued runs start, on which nodes, and which runs are preempted."""

    def schedule(self, state: ClusterState) -> SchedulingPlan:
        """Return a plan. The same state always gives the same plan."""
        ...
