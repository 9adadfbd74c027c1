"""Faults of a replicated federation. See `intertie.twin.swarm.faults` for all other faults."""

from collections.abc import Callable, Mapping

from intertie.twin.replicas.database import STORE
from intertie.twin.replicas.etcd import ETCD
from intertie.twin.replicas.replica_set import Shared

Undo = Callable[[], None]
Begin = Callable[[Shared, str, float], Undo]
"""Injects a fault, given a replica name and a magnitude. Returns a function that heals it."""


def _etcd_away(shared: Shared, _: str, __: float) -> Undo:
    """Lose the quorum. Healing elects a new etcd leader."""
    shared.etcd.lose_quorum()
    return shared.etcd.elect


def _etcd_answers_lost(shared: Shared, _: str, share: float) -> Undo:
    """Apply requests, but drop some responses."""
    shared.etcd.loses = share

    def undo() -> None:
        shared.etcd.loses = 0.0

    return undo


def _etcd_restored(shared: Shared, _: str, __: float) -> Undo:
    """Take a snapshot now, and restore it when the fault ends."""
    snapshot = shared.etcd.keys.copied()
    return lambda: shared.etcd.restore(snapshot)


def _store_fails_over(shared: Shared, _: str, __: float) -> Undo:
    shared.database.fail_over()
    return shared.database.take_over


def _store_full(shared: Shared, _: str, __: float) -> Undo:
    """Refuse all connections."""
    shared.database.is_full = True

    def undo() -> None:
        shared.database.is_full = False

    return undo


def _store(field: str, normal: float) -> Begin:
    def begin(shared: Shared, _: str, share: float) -> Undo:
        setattr(shared.database.state, field, share)
        return lambda: setattr(shared.database.state, field, normal)

    return begin


def _cut(other: str) -> Begin:
    """Partition one replica from the host `other`."""

    def begin(shared: Shared, replica: str, _: float) -> Undo:
        return shared.cut(replica, other)

    return begin


def _stop(shared: Shared, replica: str, _: float) -> Undo:
    """Simulate a rolling restart: send SIGTERM now, and start a new process when the fault ends."""
    host = shared.parts[replica].host
    if host.is_up and not host.is_frozen:
        shared.parts[replica].stop()

    def undo() -> None:
        host.crash()
        host.start()

    return undo


SHARED_KINDS: Mapping[str, Begin] = {
    "stop": _stop,
    "etcd_partition": _cut(ETCD),
    "etcd_quorum_loss": _etcd_away,
    "etcd_response_loss": _etcd_answers_lost,
    "etcd_restore": _etcd_restored,
    "store_partition": _cut(STORE),
    "store_failover": _store_fails_over,
    "store_connection_limit": _store_full,
    "store_slow": _store("commit_ms", 2.0),
    "store_failing": _store("fail", 0.0),
    "store_unknown_commit": _store("unknown", 0.0),
}

SHARES = {
    "etcd_response_loss": (0.1, 0.9),
    "store_slow": (20.0, 4_000.0),
    "store_failing": (0.01, 0.3),
    "store_unknown_commit": (0.01, 0.15),
}
