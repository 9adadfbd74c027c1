"""Runs a plan: safety phase, healing, liveness phase; and says what was violated."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from intertie.model.task import Task
from intertie.runtime.process.collector import seldom
from intertie.twin.checkers.all import all_checkers
from intertie.twin.checkers.base import Judge, Violation
from intertie.twin.checkers.taken import Row, Taken
from intertie.twin.engine.history import Entry, Healed
from intertie.twin.engine.loop import MS
from intertie.twin.parts.federation import FEDERATION
from intertie.twin.swarm.clients import Clients
from intertie.twin.swarm.cluster import KILL_MS, Cluster
from intertie.twin.swarm.faults import KINDS, Injector
from intertie.twin.swarm.plan import Fault, Plan

TAIL = 60
LOOK_MS = 2_000
STUCK_MS = 75_000
QUIET_MS = 14_000
"""How long it goes on when nothing is left to do: views converge, and nothing flaps. Longer than
the notice and the kill of a run that lost against the last result."""


@dataclass(frozen=True, slots=True)
class Result:
    """How a run went. `tail`: the last entries of its history; `events`: handled by the cores;
    `taken`: rows of the transition tables.
    """

    plan: Plan
    violations: tuple[Violation, ...]
    tail: tuple[Entry, ...]
    events: int
    faults: dict[str, int] = field(default_factory=dict)
    tasks: int = 0
    ended: int = 0
    taken: frozenset[Row] = frozenset()


@seldom()
def simulate(plan: Plan, *, watch: Callable[[Entry], None] | None = None) -> Result:
    """Run a plan to its end, or to its first violation."""
    taken = Taken()
    judge = Judge((*all_checkers(FEDERATION, KILL_MS), taken))
    tail: deque[Entry] = deque(maxlen=TAIL)
    stop: list[Callable[[], None]] = []

    def see(entry: Entry) -> None:
        tail.append(entry)
        if watch is not None:
            watch(entry)
        judge.see(entry)
        if judge.violations and stop:
            stop[0]()

    cluster = Cluster(plan, see)
    stop.append(lambda: setattr(cluster.loop, "is_over", True))
    clients, injector = Clients(cluster), Injector(cluster)
    loop = cluster.loop
    loop.run_until(plan.safety_ms * MS)
    if not judge.violations:
        _heal(cluster, injector)
        _live(cluster, clients)
    if not judge.violations:
        judge.finish(loop.now_ms)
    disk = cluster.hosts[FEDERATION].disk
    return Result(
        plan=plan,
        violations=tuple(judge.found),
        tail=tuple(tail),
        events=cluster.events,
        faults=injector.counts,
        tasks=len(clients.tasks),
        ended=len(disk.rows.get("done", {})),
        taken=frozenset(taken.rows),
    )


def _heal(cluster: Cluster, injector: Injector) -> None:
    """End what is not permanent. Streams to which something was done that no stream may do break:
    re-sends rest on that, for a real one that lost a message never goes on. A node that needs it is
    booted again, as its operator would.
    """
    injector.heal()
    for name, machine in cluster.machines.items():
        if machine.supervisor.needs_boot and not machine.is_off:
            KINDS["power"](cluster, Fault(kind="power", at_ms=cluster.loop.now_ms, target=name))()
    for host in cluster.hosts.values():
        for stream, index in cluster.network.streams_of(host):
            stream.close(index)
    regions, nodes = _core(cluster.plan)
    cluster.recorder.add(Healed(cluster.loop.now_ms, regions, nodes))


def _core(plan: Plan) -> tuple[frozenset[str], frozenset[str]]:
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
    return fault.is_permanent


def _live(cluster: Cluster, clients: Clients) -> None:
    """Let the healed core finish what there is to do, and then be quiet for a while.

    What has not moved for longer than anything waits by itself will not move.
    """
    loop, plan = cluster.loop, cluster.plan
    end_ns = loop.now_ns + plan.liveness_ms * MS
    last_ask_ms = max((ask.at_ms for ask in plan.asks), default=0)
    before, since_ms = _versions(cluster), loop.now_ms
    while loop.now_ns < end_ns and not loop.is_over:
        loop.run_until(min(end_ns, loop.now_ns + LOOK_MS * MS))
        versions = _versions(cluster)
        if versions != before:
            before, since_ms = versions, loop.now_ms
        is_done = not versions and not clients.unanswered and loop.now_ms > last_ask_ms
        hangs = any(host.is_writing for host in cluster.hosts.values())  # a sync outlasts its fault
        if (is_done and not hangs) or loop.now_ms - since_ms > STUCK_MS:
            loop.run_until(min(end_ns, loop.now_ns + QUIET_MS * MS))
            return


def _versions(cluster: Cluster) -> dict[str, int]:
    """The tasks that have not ended, and how often each has changed."""
    live = cluster.hosts[FEDERATION].disk.rows.get("task", {})
    return {key: task.version for key, task in live.items() if isinstance(task, Task)}
