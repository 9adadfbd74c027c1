"""The fault kinds, and the injector that applies the faults of a plan.

Each kind is a function that injects the fault and returns a function that heals it.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace

from regional.domain.rows import LEADER, federation_key
from regional.domain.session import Leader
from tests.simulator.engine.history import FaultEvent
from tests.simulator.engine.network import Conditions
from tests.simulator.replicas.faults import REPLICA_FAULTS
from tests.simulator.services.federation import FEDERATION
from tests.simulator.services.stale_leader import FIRST_LEADER, StaleLeader
from tests.simulator.swarm.cluster import Cluster
from tests.simulator.swarm.lying_regions import LIES
from tests.simulator.swarm.plan import Fault
from tests.simulator.swarm.restores import federation_restore, region_restore
from tests.simulator.swarm.store_faults import (
    damaged_files,
    failing_copies,
    full_store,
    stuck_saves,
)

Undo = Callable[[], None]
Inject = Callable[[Cluster, Fault], Undo]


def _no_op() -> None:
    """Heal a fault that needs no cleanup."""


def _partition(cluster: Cluster, fault: Fault) -> Undo:
    network, one, other = cluster.network, fault.target, fault.other
    network.partition(one, other)
    network.partition(other, one)

    def undo() -> None:
        network.heal(one, other)
        network.heal(other, one)

    return undo


def _partition_one_way(cluster: Cluster, fault: Fault) -> Undo:
    network = cluster.network
    network.partition(fault.target, fault.other)
    return lambda: network.heal(fault.target, fault.other)


def _flap(cluster: Cluster, fault: Fault) -> Undo:
    """Alternate between partitioned and healed every `magnitude` seconds."""
    loop, period_ms = cluster.loop, fault.magnitude * 1_000
    state: dict[str, Undo | None] = {"partition": None}
    running = [True]

    def toggle() -> None:
        undo = state["partition"]
        if undo is not None:
            state["partition"] = None
            undo()
        elif running[0]:
            state["partition"] = _partition(cluster, fault)
        if running[0]:
            loop.after(period_ms, toggle)

    def stop() -> None:
        running[0] = False
        undo = state["partition"]
        state["partition"] = None
        if undo is not None:
            undo()

    toggle()
    return stop


def _network_condition(field: str) -> Inject:
    def inject(cluster: Cluster, fault: Fault) -> Undo:
        paths = [(fault.target, fault.other), (fault.other, fault.target)]
        conditions = cluster.network.conditions
        for path in paths:
            conditions[path] = replace(
                conditions.get(path, Conditions()), **{field: fault.magnitude}
            )

        def undo() -> None:
            for path in paths:
                conditions[path] = replace(conditions.get(path, Conditions()), **{field: 0.0})

        return undo

    return inject


def _crash(cluster: Cluster, fault: Fault) -> Undo:
    """Kill the process, and restart it when the fault ends."""
    host = cluster.hosts[fault.target]
    host.crash()

    def undo() -> None:
        machine = cluster.machines.get(fault.target)
        if not host.is_up and (machine is None or not machine.is_off):
            host.start()

    return undo


def _planned_stop(cluster: Cluster, fault: Fault) -> Undo:
    """Stop a region as SIGTERM does, and start it when the fault ends."""
    host = cluster.hosts[fault.target]
    start_count = host.start_count
    if host.is_up:
        host.call(cluster.regions[fault.target].stop_gracefully)

    def undo() -> None:
        if host.start_count == start_count:
            host.crash()  # It may still be waiting for a node.
        if not host.is_up:
            host.start()

    return undo


def _home_node_partition(cluster: Cluster, fault: Fault) -> Undo:
    """Cut a region off from one of its nodes that has a process with a home lease."""
    for name, machine in cluster.machines.items():
        running = machine.supervisor.kernel.running
        if machine.region == fault.target and any(p.command.has_home_lease for p in running):
            return _partition(cluster, replace(fault, other=name))
    return _no_op


def _pause(cluster: Cluster, fault: Fault) -> Undo:
    host = cluster.hosts[fault.target]
    host.freeze()
    return host.thaw


def _suspend(cluster: Cluster, fault: Fault) -> Undo:
    """Suspend the whole host. The supervisor resumes first and kills expired runs."""
    host, machine = cluster.hosts[fault.target], cluster.machines.get(fault.target)
    if host.is_frozen or not host.is_up:
        return _no_op
    suspended_ns = cluster.loop.now_ns
    host.freeze()
    if machine is not None:
        machine.supervisor.kernel.suspend()

    def undo() -> None:
        host.clock.on_resume(cluster.loop.now_ns - suspended_ns)
        if machine is not None:
            machine.supervisor.resume()
        host.thaw()

    return undo


def _power_loss(cluster: Cluster, fault: Fault) -> Undo:
    """Cut a node's power without notifying its peers. It returns with a new boot ID."""
    machine = cluster.machines[fault.target]
    if machine.is_off:
        return _no_op
    machine.is_off = True
    for stream, index in cluster.network.streams_of(machine.host):
        stream.abort(index)
    machine.host.crash()
    machine.supervisor.power_off()

    def undo() -> None:
        machine.is_off = False
        machine.host.clock.reboot()
        machine.supervisor.power_on()
        if not machine.host.is_up:
            machine.host.start()

    return undo


def _supervisor_crash(cluster: Cluster, fault: Fault) -> Undo:
    cluster.machines[fault.target].supervisor.crash()
    return _no_op


def _unkillable(cluster: Cluster, fault: Fault) -> Undo:
    """Make processes hang in the kernel so that kills have no effect (breaks assumption C3)."""
    kernel = cluster.machines[fault.target].supervisor.kernel
    kernel.is_hung = True
    return kernel.end_hang


def _faulty_node(cluster: Cluster, fault: Fault) -> Undo:
    """Make every new run on the node fail quickly, as with a full disk."""
    kernel = cluster.machines[fault.target].supervisor.kernel
    kernel.is_faulty = True

    def undo() -> None:
        kernel.is_faulty = False

    return undo


def _leader_pause(cluster: Cluster, _: Fault) -> Undo:
    """Freeze the current leader, including its pending writes."""
    hosts = [cluster.hosts[name] for name in cluster.plan.federations]
    serving = [h for h in hosts if h.is_up and not h.is_frozen and h.runtime.core is not None]
    for host in serving:
        host.freeze()

    def undo() -> None:
        for host in serving:
            host.thaw()

    return undo


def _stale_leader(cluster: Cluster, fault: Fault) -> Undo:
    """Route a region to a stale leader, if the region has already seen a newer one."""
    region = cluster.memberships[fault.target]
    known_leader = region.host.disk.get(LEADER, federation_key(region.federation))
    if not isinstance(known_leader, Leader) or not known_leader.is_after(FIRST_LEADER):
        return _no_op
    before = region.switch_replicas([StaleLeader(cluster.hosts[FEDERATION])])

    def undo() -> None:
        region.switch_replicas(before)

    return undo


def _staging_failure(cluster: Cluster, fault: Fault) -> Undo:
    agent = cluster.machines[fault.target].agent
    agent.staging_failure_rate = fault.magnitude

    def undo() -> None:
        agent.staging_failure_rate = 0.0

    return undo


def _disk(field: str, normal: float) -> Inject:
    def inject(cluster: Cluster, fault: Fault) -> Undo:
        state = cluster.hosts[fault.target].disk_state
        setattr(state, field, fault.magnitude)
        return lambda: setattr(state, field, normal)

    return inject


def _utc_step(cluster: Cluster, fault: Fault) -> Undo:
    """Move the wall clock by `magnitude` ms, permanently."""
    cluster.hosts[fault.target].clock.offset_ms += int(fault.magnitude)
    return _no_op


def _replica_fault(kind: str) -> Inject:
    def inject(cluster: Cluster, fault: Fault) -> Undo:
        assert cluster.replica_set is not None, f"{kind} needs several replicas"
        return REPLICA_FAULTS[kind](cluster.replica_set, fault.target, fault.magnitude)

    return inject


KINDS: Mapping[str, Inject] = {
    "partition": _partition,
    "partition_one_way": _partition_one_way,
    "flap": _flap,
    "delay": _network_condition("delay_ms"),
    "loss": _network_condition("loss"),
    "drop": _network_condition("drop"),
    "duplicate": _network_condition("duplicate"),
    "reorder": _network_condition("reorder"),
    "crash": _crash,
    "pause": _pause,
    "suspend": _suspend,
    "power_loss": _power_loss,
    "supervisor_crash": _supervisor_crash,
    "unkillable": _unkillable,
    "staging_failure": _staging_failure,
    "slow_disk": _disk("commit_ms", 2.0),
    "failing_disk": _disk("failure_rate", 0.0),
    "unknown_commit": _disk("unknown_rate", 0.0),
    "utc_step": _utc_step,
}


ALL_KINDS = {
    **KINDS,
    **{kind: _replica_fault(kind) for kind in REPLICA_FAULTS},
    **LIES,
    "faulty_node": _faulty_node,
    "failing_copies": failing_copies,
    "full_store": full_store,
    "stuck_saves": stuck_saves,
    "damaged_files": damaged_files,
    "long_outage": _crash,
    "planned_stop": _planned_stop,
    "home_node_partition": _home_node_partition,
    "leader_pause": _leader_pause,
    "stale_leader": _stale_leader,
    "federation_restore": federation_restore,
    "region_restore": region_restore,
}
"""`KINDS`, plus the faults that only replicated plans and plan variations use."""


class Injector:
    """Injects and heals the faults of a plan on schedule, and counts them by kind."""

    def __init__(self, cluster: Cluster) -> None:
        self.counts: dict[str, int] = {}
        self._cluster = cluster
        self._active: dict[int, tuple[Fault, Undo]] = {}
        for number, fault in enumerate(cluster.plan.faults):
            cluster.loop.after(fault.at_ms, self._inject, number, fault)

    def _inject(self, number: int, fault: Fault) -> None:
        cluster = self._cluster
        self.counts[fault.kind] = self.counts.get(fault.kind, 0) + 1
        self._active[number] = (fault, ALL_KINDS[fault.kind](cluster, fault))
        self._record(fault, is_over=False)
        if fault.for_ms and not fault.is_permanent:
            cluster.loop.after(fault.for_ms, self._end, number)

    def _end(self, number: int) -> None:
        active = self._active.pop(number, None)
        if active is not None:
            fault, undo = active
            undo()
            self._record(fault, is_over=True)

    def heal(self) -> None:
        """Heal all faults that are not permanent."""
        for number, (fault, _) in list(self._active.items()):
            if not fault.is_permanent:
                self._end(number)

    def _record(self, fault: Fault, *, is_over: bool) -> None:
        cluster = self._cluster
        detail = {"other": fault.other, "magnitude": fault.magnitude, "for_ms": fault.for_ms}
        cluster.recorder.add(
            FaultEvent(
                at_ms=cluster.loop.now_ms,
                kind=fault.kind,
                target=fault.target,
                detail=detail,
                is_over=is_over,
            )
        )
