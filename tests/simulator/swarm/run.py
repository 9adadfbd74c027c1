"""Simulates a plan in three phases: fault injection, healing, and liveness."""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from unittest.mock import patch

from intertie.base.garbage_collection import reduced_frequency
from intertie.model.spec import IfUnavailable
from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.simulator.checkers.all import all_checkers
from tests.simulator.checkers.base import CheckerSet, Violation
from tests.simulator.checkers.data.copies import CopyChecker
from tests.simulator.checkers.liveness import LivenessChecker
from tests.simulator.checkers.pool.capacity import CapacityChecker
from tests.simulator.checkers.pool.usage import UsageChecker
from tests.simulator.checkers.projects.budgets import BudgetChecker
from tests.simulator.checkers.transitions import Transition, TransitionCoverage
from tests.simulator.engine.history import ClusterHealed, Entry
from tests.simulator.engine.loop import MS
from tests.simulator.services.federation import FEDERATION, read_task
from tests.simulator.swarm.clients import Clients
from tests.simulator.swarm.cluster import KILL_MS, Cluster
from tests.simulator.swarm.faults import KINDS, Injector
from tests.simulator.swarm.faulty_parties import FaultyPartyInjector
from tests.simulator.swarm.plan import Fault, Plan

_NEED_TRUE_REPORTS = (BudgetChecker, CapacityChecker, LivenessChecker, UsageChecker)
"""These compare the reports of all parties with the truth."""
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
    ):
        return _simulate(plan, watch)


def _simulate(plan: Plan, watch: Callable[[Entry], None] | None) -> Result:
    transitions = TransitionCoverage()
    selected = all_checkers(FEDERATION, KILL_MS)
    if plan.faulty is not None:
        selected = tuple(each for each in selected if not isinstance(each, _NEED_TRUE_REPORTS))
    checkers = CheckerSet((*selected, transitions))
    tail: deque[Entry] = deque(maxlen=TAIL)
    stop: list[Callable[[], None]] = []

    def observe(entry: Entry) -> None:
        tail.append(entry)
        if watch is not None:
            watch(entry)
        checkers.observe(entry)
        if checkers.violations and stop:
            stop[0]()

    cluster = Cluster(plan, observe)
    stop.append(lambda: setattr(cluster.loop, "is_stopped", True))
    clients, injector = Clients(cluster), Injector(cluster)
    if plan.faulty is not None:
        FaultyPartyInjector(cluster, plan.faulty)
    loop = cluster.loop
    loop.run_until(plan.safety_ms * MS)
    if not checkers.violations:
        _heal(cluster, injector)
        _run_liveness_phase(cluster, clients)
        if plan.has_copies:
            _wait_for_copies(cluster, next(c for c in selected if isinstance(c, CopyChecker)))
    if not checkers.violations:
        checkers.finish(loop.now_ms)
    disk = cluster.hosts[FEDERATION].disk
    return Result(
        plan=plan,
        violations=tuple(checkers.sorted_violations),
        tail=tuple(tail),
        events=cluster.events,
        faults=injector.counts,
        tasks=len(clients.tasks),
        ended=len(disk.rows.get("done", {})),
        transitions=frozenset(transitions.transitions),
        occurrences=sum((checker.occurrences for checker in checkers.checkers), Counter()),
    )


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
    regions, nodes = _healthy_hosts(cluster.plan)
    cluster.recorder.add(ClusterHealed(cluster.loop.now_ms, regions, nodes))


def _healthy_hosts(plan: Plan) -> tuple[frozenset[str], frozenset[str]]:
    lost = {fault.target for fault in plan.faults if _is_for_good(fault)}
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


def _run_liveness_phase(cluster: Cluster, clients: Clients) -> None:
    """Run until all work is done or nothing has changed for `STUCK_MS`, then for `QUIET_MS`."""
    loop, plan = cluster.loop, cluster.plan
    end_ns = loop.now_ns + plan.liveness_ms * MS
    last_request_ms = max((request.at_ms for request in plan.requests), default=0)
    before, since_ms = _versions(cluster), loop.now_ms
    while loop.now_ns < end_ns and not loop.is_stopped:
        loop.run_until(min(end_ns, loop.now_ns + POLL_MS * MS))
        versions = _versions(cluster)
        if versions != before:
            before, since_ms = versions, loop.now_ms
        is_done = not versions and not clients.pending and loop.now_ms > last_request_ms
        # A slow commit can outlast its fault.
        is_committing = any(host.is_writing for host in cluster.hosts.values())
        idle_ms = loop.now_ms - since_ms
        is_stuck = idle_ms > STUCK_MS and idle_ms > _restart_wait_ms(cluster, versions)
        if (is_done and not is_committing) or is_stuck:
            loop.run_until(min(end_ns, loop.now_ns + QUIET_MS * MS))
            return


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
