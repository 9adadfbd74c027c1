"""Simulates a plan in three phases: fault injection, healing, and liveness."""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import permutations
from unittest.mock import patch

from intertie.base.garbage_collection import reduced_frequency
from intertie.model.partners import OWN_FEDERATION, federation_of_task
from intertie.model.spec import IfUnavailable
from intertie.model.states import RunState, TaskState
from intertie.model.task import Task
from regional.domain.events import EvictRun
from regional.domain.rows import RUN
from regional.domain.runs.run import RegionRank
from tests.simulator.checkers.all import all_checkers
from tests.simulator.checkers.base import CheckerSet, Violation
from tests.simulator.checkers.data.copies import CopyChecker
from tests.simulator.checkers.liveness import LivenessChecker
from tests.simulator.checkers.partners import FormerPartnerChecker
from tests.simulator.checkers.pool.capacity import CapacityChecker
from tests.simulator.checkers.pool.owner_starts import OwnerStartChecker
from tests.simulator.checkers.pool.priority import PriorityChecker
from tests.simulator.checkers.pool.reclaims import ReclaimChecker
from tests.simulator.checkers.pool.usage import UsageChecker
from tests.simulator.checkers.projects.budgets import BudgetChecker
from tests.simulator.checkers.projects.preemption import PreemptionChecker
from tests.simulator.checkers.transitions import Transition, TransitionCoverage
from tests.simulator.engine.history import ClusterHealed, Entry, OfSecondLab
from tests.simulator.engine.loop import MS, Loop
from tests.simulator.engine.views import RegionView
from tests.simulator.services.federation import FEDERATION, read_task
from tests.simulator.swarm.clients import Clients
from tests.simulator.swarm.cluster import KILL_MS, LONG_RUNNING_MS, Cluster
from tests.simulator.swarm.faults import KINDS, Injector
from tests.simulator.swarm.faulty_parties import FaultyPartyInjector
from tests.simulator.swarm.partners import is_dead
from tests.simulator.swarm.plan import PARTNER, Fault, Plan

_NEED_TRUE_REPORTS = (BudgetChecker, CapacityChecker, LivenessChecker, UsageChecker)
"""These compare the reports of all parties with the truth."""
_OF_THE_POOL = (
    CapacityChecker,
    FormerPartnerChecker,
    OwnerStartChecker,
    PreemptionChecker,
    PriorityChecker,
    ReclaimChecker,
)
"""These compare the runs of all federations that share a region."""
CATALOG_PAGE = 3
"""It is small so that many events happen between the pages of a walk."""
TAIL = 60
POLL_MS = 2_000
STUCK_MS = 75_000
RESTART_MS = 620_000
"""Longer than the default wait of `if_unavailable: restart`."""
REPAIR_MS = 450_000
"""Time for a transfer to count as stalled, and for the backoff before the next one."""
QUIET_MS = 14_000
"""Time to continue after all work is done, to check that the state converges and stays stable. It
is longer than the notice period plus the kill time of a superseded run.
"""


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of one simulation.

    Attributes:
        tail: The last entries of the history.
        events: Number of events that the cores handled.
        transitions: The state transitions that occurred.
        occurrences: How often budgets ran out, tasks moved, and so on.
    """

    plan: Plan
    violations: tuple[Violation, ...]
    tail: tuple[Entry, ...]
    events: int
    faults: dict[str, int] = field(default_factory=dict)
    tasks: int = 0
    ended: int = 0
    transitions: frozenset[Transition] = frozenset()
    occurrences: Counter[str] = field(default_factory=Counter)


@reduced_frequency()
def simulate(plan: Plan, *, watch: Callable[[Entry], None] | None = None) -> Result:
    """Run a plan to its end or to the first violation. `watch` receives each history entry."""
    with (
        patch("edge_agent.domain.usage.INTERVAL_MS", plan.sample_ms),
        patch("intertie.billing.metering.intervals.INTERVAL_MS", plan.sample_ms),
        patch("federation.domain.copies.catalog.PAGE", CATALOG_PAGE),
        patch("federation.domain.copies.attempts.PAGE", CATALOG_PAGE),
        patch("regional.adapters.resync.PAGE_ROWS", CATALOG_PAGE),
    ):
        return _simulate(plan, watch)


class _Lab:
    """One federation of a simulation, with its own regions, its clients and its checkers.

    Args:
        plan: The federation's plan.
        loop: The time line.
        observe: Receives each entry of the hosts that belong to the lab.
        has_liars: Whether a party in the simulation sends false numbers.
    """

    def __init__(
        self, plan: Plan, loop: Loop, observe: Callable[["_Lab", Entry], None], *, has_liars: bool
    ) -> None:
        self.plan = plan
        self.transitions = TransitionCoverage()
        selected = [*all_checkers(FEDERATION, KILL_MS), self.transitions]
        if has_liars:
            selected = [each for each in selected if not isinstance(each, _NEED_TRUE_REPORTS)]
        of_pool = [each for each in selected if plan.borrowed and isinstance(each, _OF_THE_POOL)]
        self.pool_checkers = CheckerSet(of_pool)
        """These see the lab's own hosts, with the runs of both federations."""
        self.checkers = CheckerSet(each for each in selected if each not in of_pool)
        region = plan.regions[0]
        nodes = [node.id for node in region.nodes]
        self.own_view = RegionView(OWN_FEDERATION, region.id, region.id, nodes)
        self.lent_view = RegionView(PARTNER, region.id, plan.borrowed, nodes)
        self._loop = loop
        self._observe = observe

    def start(self) -> None:
        """Start the hosts, and schedule the requests and the faults."""
        self.cluster = Cluster(self.plan, partial(self._observe, self), loop=self._loop)
        self.clients = Clients(self.cluster)
        self.injector = Injector(self.cluster)

    @property
    def violations(self) -> list[Violation]:
        """All violations so far."""
        return [*self.checkers.violations, *self.pool_checkers.violations]

    @property
    def is_done(self) -> bool:
        """Whether all requests have been sent and answered."""
        last_request_ms = max((request.at_ms for request in self.plan.requests), default=0)
        return not self.clients.pending and self._loop.now_ms > last_request_ms


def _simulate(plan: Plan, watch: Callable[[Entry], None] | None) -> Result:
    loop = Loop()
    tail: deque[Entry] = deque(maxlen=TAIL)

    def observe(lab: _Lab, entry: Entry) -> None:
        shown = entry if lab is labs[0] else OfSecondLab(entry.at_ms, entry)
        tail.append(shown)
        if watch is not None:
            watch(shown)
        if plan.partner is None:
            lab.checkers.observe(entry)
        else:
            _observe_shared(lab, next(other for other in labs if other is not lab), entry)
        if any(each.checkers.violations or each.pool_checkers.violations for each in labs):
            loop.is_stopped = True

    plans = (plan,) if plan.partner is None else (plan, plan.partner)
    labs = [_Lab(each, loop, observe, has_liars=plan.faulty is not None) for each in plans]
    for lab in labs:
        lab.start()
    for lab, other in permutations(labs, 2):
        lab.cluster.borrow(other.cluster)
    if plan.faulty is not None:
        FaultyPartyInjector(labs[0].cluster, plan.faulty)
    loop.run_until(plan.safety_ms * MS)
    if not loop.is_stopped:
        _settle(labs)
    if not loop.is_stopped:
        for lab in labs:
            lab.checkers.finish(loop.now_ms)
            lab.pool_checkers.finish(loop.now_ms)
    return _result(plan, labs, tuple(tail))


def _observe_shared(lab: _Lab, other: _Lab, entry: Entry) -> None:
    lab.pool_checkers.observe(entry)
    if (own := lab.own_view.project(entry)) is not None:
        lab.checkers.observe(own)
    if (lent := lab.lent_view.project(entry)) is not None:
        other.checkers.observe(lent)


def _result(plan: Plan, labs: Sequence[_Lab], tail: tuple[Entry, ...]) -> Result:
    violations = labs[0].violations
    for lab in labs[1:]:
        violations += (replace(v, text=f"in the second lab, {v.text}") for v in lab.violations)
    checkers = [c for lab in labs for c in (*lab.checkers.checkers, *lab.pool_checkers.checkers)]
    return Result(
        plan=plan,
        violations=tuple(sorted(violations, key=lambda violation: violation.at_ms)),
        tail=tail,
        events=sum(lab.cluster.events for lab in labs),
        faults=dict(sum((Counter(lab.injector.counts) for lab in labs), Counter())),
        tasks=sum(len(lab.clients.tasks) for lab in labs),
        ended=sum(len(lab.cluster.hosts[FEDERATION].disk.rows.get("done", {})) for lab in labs),
        transitions=frozenset(each for lab in labs for each in lab.transitions.transitions),
        occurrences=sum((checker.occurrences for checker in checkers), Counter()),
    )


def _settle(labs: Sequence[_Lab]) -> None:
    """Heal the faults, and let the federations that are not dead finish their work."""
    for lab in labs:
        _heal(lab.cluster, lab.injector)
    alive = [lab for lab in labs if not is_dead(lab.plan)]
    for lab in alive:
        regions, nodes = _healthy_hosts(lab, [other.plan for other in labs if other is not lab])
        borrowed = regions & {lab.plan.borrowed}
        lab.cluster.recorder.add(ClusterHealed(lab.cluster.loop.now_ms, regions, nodes, borrowed))
    _run_liveness_phase(labs, alive)
    for lab in alive:
        if lab.plan.has_copies:
            checker = next(c for c in lab.checkers.checkers if isinstance(c, CopyChecker))
            _wait_for_copies(lab.cluster, checker)


def _heal(cluster: Cluster, injector: Injector) -> None:
    """Heal all faults that are not permanent, and reboot the nodes that need it.

    Also close all streams. Retransmission happens on reconnect, because a real stream never
    continues after it has lost a message.
    """
    injector.heal()
    for name, machine in cluster.machines.items():
        if machine.supervisor.needs_reboot and not machine.is_off:
            KINDS["power_loss"](
                cluster, Fault(kind="power_loss", at_ms=cluster.loop.now_ms, target=name)
            )()
    for host in cluster.hosts.values():
        for stream, index in cluster.network.streams_of(host):
            stream.close(index)


def _healthy_hosts(lab: _Lab, lenders: Sequence[Plan]) -> tuple[frozenset[str], frozenset[str]]:
    plan = lab.plan
    lost = {fault.target for fault in plan.faults if _is_for_good(fault)}
    for lender in lenders:
        down = {f.target for f in lender.faults if _is_for_good(f) and not f.other}
        lost |= down - {region.id for region in lender.regions}
        has_left = any(request.kind == "remove_partner" for request in lender.requests)
        is_member = lab.cluster.memberships[plan.borrowed].is_member
        if lender.regions[0].id in down or has_left or not is_member:
            lost.add(plan.borrowed)
    regions = frozenset(region.id for region in plan.regions if region.id not in lost)
    nodes = frozenset(
        node.id
        for region in plan.regions
        for node in region.nodes
        if region.id in regions and node.id not in lost
    )
    return regions, nodes


def _is_for_good(fault: Fault) -> bool:
    return fault.is_permanent and fault.kind != "full_store"  # That region still runs tasks.


def _run_liveness_phase(labs: Sequence[_Lab], alive: Sequence[_Lab]) -> None:
    """Run until all work is done or nothing has changed for `STUCK_MS`, then for `QUIET_MS`."""
    loop = labs[0].cluster.loop
    end_ns = loop.now_ns + labs[0].plan.liveness_ms * MS
    before = [_versions(lab.cluster) for lab in alive]
    natives = _native_runs(labs)
    since_ms = loop.now_ms
    while loop.now_ns < end_ns and not loop.is_stopped:
        loop.run_until(min(end_ns, loop.now_ns + POLL_MS * MS))
        for lab in labs:
            _evict_endless_runs(lab, labs)
        versions = [_versions(lab.cluster) for lab in alive]
        if versions != before or natives != _native_runs(labs):
            before, since_ms = versions, loop.now_ms
            natives = _native_runs(labs)
        is_done = not any(versions) and all(lab.is_done for lab in alive)
        # A slow commit can outlast its fault.
        is_committing = any(h.is_writing for lab in alive for h in lab.cluster.hosts.values())
        idle_ms = loop.now_ms - since_ms
        waits = (
            _restart_wait_ms(lab.cluster, ids) for lab, ids in zip(alive, versions, strict=True)
        )
        is_stuck = idle_ms > STUCK_MS and idle_ms > max(waits)
        if (is_done and not is_committing) or is_stuck:
            loop.run_until(min(end_ns, loop.now_ns + QUIET_MS * MS))
            return


def _native_runs(labs: Sequence[_Lab]) -> set[str]:
    """Return the open native runs of shared regions. A lab's tasks can all be waiting for these."""
    regions = (r for lab in labs if lab.plan.borrowed for r in lab.cluster.regions.values())
    rows = (row for region in regions for row in region.host.disk.rows.get(RUN, {}).values())
    return {row.key for row in rows if isinstance(row, RegionRank) and row.native}


def _evict_endless_runs(lab: _Lab, labs: Sequence[_Lab]) -> None:
    """Evict the runs that only their federation would end, from regions that it has lost for good.

    The operator of a shared region would do that. It has no effect on runs that the region lacks.
    """
    if len(labs) == 1:
        return
    for region in {fault.target for fault in lab.plan.faults if fault.is_permanent and fault.other}:
        membership = lab.cluster.memberships[region]
        machines = (m for each in labs for m in each.cluster.machines.values())
        tasks = [
            process.command.task
            for machine in machines
            if machine.agent.region is membership.service
            for process in machine.supervisor.kernel.running
            if process.behaviour.duration_ms > LONG_RUNNING_MS // 100
        ]
        for run in membership.host.disk.rows.get(RUN, {}).values():
            assert isinstance(run, RegionRank), "unexpected row type"
            if run.state is RunState.STARTING and run.federation == OWN_FEDERATION:
                tasks.append(run.task)  # It waits for a lease, for as long as its owner wants.
        for task in tasks:
            if federation_of_task(task) == membership.federation:
                membership.host.request(
                    partial(_eviction, task, lab.cluster.loop.now_ms), lambda _: None
                )


def _eviction(task: str, at_ms: int, correlation_id: int) -> EvictRun:
    name = f"evict {task} at {at_ms}/{correlation_id}"
    return EvictRun(
        correlation_id=correlation_id,
        request_id=name,
        request_digest=name,
        task=task,
        reason="its federation is gone",
    )


def _restart_wait_ms(cluster: Cluster, task_ids: Iterable[str]) -> int:
    """Return how long tasks may wait for a checkpoint before `if_unavailable: restart` applies."""
    for task_id in task_ids:
        task = read_task(cluster.hosts[FEDERATION].disk, task_id)
        if task is None or task.spec is None or task.checkpoint is None:
            continue
        settings = task.spec.checkpoint
        may_restart = settings is not None and settings.if_unavailable is IfUnavailable.RESTART
        is_default = task.spec.tolerance.move_after is None
        if may_restart and is_default and task.state is TaskState.PENDING:
            return RESTART_MS
    return 0


def _wait_for_copies(cluster: Cluster, checker: CopyChecker) -> None:
    """Continue for up to `REPAIR_MS` while copies are missing. Most seeds need no time here."""
    loop = cluster.loop
    end_ms = loop.now_ms + REPAIR_MS
    cluster.list_tasks()
    while any(checker.problems()) and loop.now_ms < end_ms and not loop.is_stopped:
        loop.run_until(loop.now_ns + QUIET_MS * MS)
        cluster.list_tasks()


def _versions(cluster: Cluster) -> dict[str, int]:
    """Return the version of each active task. A stopped workspace has no work to wait for."""
    live = cluster.hosts[FEDERATION].disk.rows.get("task", {})
    return {
        key: task.version
        for key, task in live.items()
        if isinstance(task, Task) and not (task.is_workspace and task.held)
    }
