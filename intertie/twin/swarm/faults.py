"""The fault kinds, and the injector that applies the faults of a plan.

Each kind is a function that injects the fault and returns a function that heals it.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace

from intertie.twin.engine.history import Faulted
from intertie.twin.engine.network import Weather
from intertie.twin.replicas.faults import SHARED_KINDS
from intertie.twin.services.federation import FEDERATION
from intertie.twin.services.stale_leader import OLD, OldOwner
from intertie.twin.swarm.cluster import Cluster
from intertie.twin.swarm.plan import Fault
from intertie.twin.swarm.restores import federation_restored, region_restored
from regional.domain.failures.owner import LEADER, Leader

Undo = Callable[[], None]
Begin = Callable[[Cluster, Fault], Undo]

MS = 1_000_000


def _nothing() -> None:
    """Heal a fault that needs no cleanup."""


def _cut(cluster: Cluster, fault: Fault) -> Undo:
    network, one, other = cluster.network, fault.target, fault.other
    network.cut(one, other)
    network.cut(other, one)

    def undo() -> None:
        network.mend(one, other)
        network.mend(other, one)

    return undo


def _cut_one_way(cluster: Cluster, fault: Fault) -> Undo:
    network = cluster.network
    network.cut(fault.target, fault.other)
    return lambda: network.mend(fault.target, fault.other)


def _flap(cluster: Cluster, fault: Fault) -> Undo:
    """Alternate between partitioned and healed every `magnitude` seconds."""
    loop, each_ms = cluster.loop, fault.share * 1_000
    state: dict[str, Undo | None] = {"partition": None}
    running = [True]

    def turn() -> None:
        undo = state["partition"]
        if undo is not None:
            state["partition"] = None
            undo()
        elif running[0]:
            state["partition"] = _cut(cluster, fault)
        if running[0]:
            loop.after(each_ms, turn)

    def stop() -> None:
        running[0] = False
        undo = state["partition"]
        state["partition"] = None
        if undo is not None:
            undo()

    turn()
    return stop


def _weather(field: str) -> Begin:
    def begin(cluster: Cluster, fault: Fault) -> Undo:
        paths = [(fault.target, fault.other), (fault.other, fault.target)]
        weather = cluster.network.weather
        for path in paths:
            weather[path] = replace(weather.get(path, Weather()), **{field: fault.share})

        def undo() -> None:
            for path in paths:
                weather[path] = replace(weather.get(path, Weather()), **{field: 0.0})

        return undo

    return begin


def _crash(cluster: Cluster, fault: Fault) -> Undo:
    """Kill the process, and restart it when the fault ends."""
    host = cluster.hosts[fault.target]
    host.crash()

    def undo() -> None:
        machine = cluster.machines.get(fault.target)
        if not host.is_up and (machine is None or not machine.is_off):
            host.start()

    return undo


def _pause(cluster: Cluster, fault: Fault) -> Undo:
    host = cluster.hosts[fault.target]
    host.freeze()
    return host.thaw


def _suspend(cluster: Cluster, fault: Fault) -> Undo:
    """Suspend the whole host. The supervisor resumes first and kills expired runs."""
    host, machine = cluster.hosts[fault.target], cluster.machines.get(fault.target)
    if host.is_frozen or not host.is_up:
        return _nothing
    began_ns = cluster.loop.now_ns
    host.freeze()
    if machine is not None:
        machine.supervisor.freeze()

    def undo() -> None:
        host.clock.slept(cluster.loop.now_ns - began_ns)
        if machine is not None:
            machine.supervisor.thaw()
        host.thaw()

    return undo


def _power(cluster: Cluster, fault: Fault) -> Undo:
    """Cut a node's power without notifying its peers. It returns with a new boot ID."""
    machine = cluster.machines[fault.target]
    if machine.is_off:
        return _nothing
    machine.is_off = True
    for stream, index in cluster.network.streams_of(machine.host):
        stream.vanish(index)
    machine.host.crash()
    machine.supervisor.power_off()

    def undo() -> None:
        machine.is_off = False
        machine.host.clock.reboot()
        machine.supervisor.power_on()
        if not machine.host.is_up:
            machine.host.start()

    return undo


def _supervisor_dies(cluster: Cluster, fault: Fault) -> Undo:
    cluster.machines[fault.target].supervisor.die()
    return _nothing


def _stuck(cluster: Cluster, fault: Fault) -> Undo:
    """Make processes hang in the kernel so that kills have no effect (breaks assumption C3)."""
    supervisor = cluster.machines[fault.target].supervisor
    supervisor.is_stuck = True
    return supervisor.unstick


def _sick(cluster: Cluster, fault: Fault) -> Undo:
    """Make every new run on the node fail quickly, as with a full disk."""
    supervisor = cluster.machines[fault.target].supervisor
    supervisor.is_sick = True

    def undo() -> None:
        supervisor.is_sick = False

    return undo


def _owner_frozen(cluster: Cluster, _: Fault) -> Undo:
    """Freeze the current leader, including its pending writes."""
    hosts = [cluster.hosts[name] for name in cluster.plan.federations]
    serving = [h for h in hosts if h.is_up and not h.is_frozen and h.drive.core is not None]
    for host in serving:
        host.freeze()

    def undo() -> None:
        for host in serving:
            host.thaw()

    return undo


def _old_owner(cluster: Cluster, fault: Fault) -> Undo:
    """Route a region to a stale leader, if the region has already seen a newer one."""
    region = cluster.regions[fault.target]
    heard = region.host.disk.get(LEADER, "only")
    if not isinstance(heard, Leader) or not heard.is_after(OLD):
        return _nothing
    before = region.reach([OldOwner(cluster.hosts[FEDERATION])])

    def undo() -> None:
        region.reach(before)

    return undo


def _staging(cluster: Cluster, fault: Fault) -> Undo:
    part = cluster.machines[fault.target].part
    part.staging_fails = fault.share

    def undo() -> None:
        part.staging_fails = 0.0

    return undo


def _disk(field: str, normal: float) -> Begin:
    def begin(cluster: Cluster, fault: Fault) -> Undo:
        state = cluster.hosts[fault.target].disk_state
        setattr(state, field, fault.share)
        return lambda: setattr(state, field, normal)

    return begin


def _utc_step(cluster: Cluster, fault: Fault) -> Undo:
    """Move the wall clock by `magnitude` ms, permanently."""
    cluster.hosts[fault.target].clock.offset_ms += int(fault.share)
    return _nothing


def _shared(kind: str) -> Begin:
    def begin(cluster: Cluster, fault: Fault) -> Undo:
        assert cluster.shared is not None, f"{kind} needs several replicas"
        return SHARED_KINDS[kind](cluster.shared, fault.target, fault.share)

    return begin


KINDS: Mapping[str, Begin] = {
    "partition": _cut,
    "partition_one_way": _cut_one_way,
    "flap": _flap,
    "delay": _weather("delay_ms"),
    "loss": _weather("loss"),
    "drop": _weather("drop"),
    "duplicate": _weather("duplicate"),
    "reorder": _weather("reorder"),
    "crash": _crash,
    "pause": _pause,
    "suspend": _suspend,
    "power_loss": _power,
    "supervisor_crash": _supervisor_dies,
    "unkillable": _stuck,
    "staging_failure": _staging,
    "slow_disk": _disk("commit_ms", 2.0),
    "failing_disk": _disk("fail", 0.0),
    "unknown_commit": _disk("unknown", 0.0),
    "utc_step": _utc_step,
}


ALL_KINDS = {
    **KINDS,
    **{kind: _shared(kind) for kind in SHARED_KINDS},
    "faulty_node": _sick,
    "leader_pause": _owner_frozen,
    "stale_leader": _old_owner,
    "federation_restore": federation_restored,
    "region_restore": region_restored,
}
"""`KINDS`, plus the faults that only replicated plans and plan variations use."""


class Injector:
    """Injects and heals the faults of a plan on schedule, and counts them by kind."""

    def __init__(self, cluster: Cluster) -> None:
        self.counts: dict[str, int] = {}
        self._cluster = cluster
        self._standing: dict[int, tuple[Fault, Undo]] = {}
        for number, fault in enumerate(cluster.plan.faults):
            cluster.loop.after(fault.at_ms, self._begin, number, fault)

    def _begin(self, number: int, fault: Fault) -> None:
        cluster = self._cluster
        self.counts[fault.kind] = self.counts.get(fault.kind, 0) + 1
        self._standing[number] = (fault, ALL_KINDS[fault.kind](cluster, fault))
        self._note(fault, is_over=False)
        if fault.for_ms and not fault.is_permanent:
            cluster.loop.after(fault.for_ms, self._end, number)

    def _end(self, number: int) -> None:
        standing = self._standing.pop(number, None)
        if standing is not None:
            fault, undo = standing
            undo()
            self._note(fault, is_over=True)

    def heal(self) -> None:
        """Heal all faults that are not permanent."""
        for number, (fault, _) in list(self._standing.items()):
            if not fault.is_permanent:
                self._end(number)

    def _note(self, fault: Fault, *, is_over: bool) -> None:
        cluster = self._cluster
        detail = {"other": fault.other, "share": fault.share, "for_ms": fault.for_ms}
        cluster.recorder.add(
            Faulted(
                at_ms=cluster.loop.now_ms,
                kind=fault.kind,
                target=fault.target,
                detail=detail,
                is_over=is_over,
            )
        )
