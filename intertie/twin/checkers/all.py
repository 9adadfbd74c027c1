"""The list of all checkers."""

from intertie.twin.checkers.base import Checker
from intertie.twin.checkers.internal_errors import Broken
from intertie.twin.checkers.leases import Leases
from intertie.twin.checkers.liveness import Settled
from intertie.twin.checkers.message_storms import Storms
from intertie.twin.checkers.pool.capacity import Capacity
from intertie.twin.checkers.pool.exclusion import Exclusion
from intertie.twin.checkers.pool.priority import Order
from intertie.twin.checkers.pool.reclaims import Reclaims
from intertie.twin.checkers.pool.residency import Places
from intertie.twin.checkers.pool.usage import Usage
from intertie.twin.checkers.shard_ownership import Owners
from intertie.twin.checkers.tasks.audit import Audit
from intertie.twin.checkers.tasks.duplicate_runs import Twice
from intertie.twin.checkers.tasks.durability import Durable
from intertie.twin.checkers.tasks.lost_tasks import Lost
from intertie.twin.checkers.tasks.tokens import Tokens


def all_checkers(federation: str, kill_ms: int) -> tuple[Checker, ...]:
    """Return a new instance of every checker.

    Args:
        federation: Name of the store that contains the tasks.
        kill_ms: Maximum time that a node needs to kill a process and verify it (T_kill).
    """
    return (
        Broken(),
        Lost(federation),
        Twice(kill_ms),
        Leases(),
        Tokens(federation),
        Owners(),
        Capacity(),
        Places(),
        Usage(),
        Exclusion(),
        Order(),
        Durable(federation),
        Audit(),
        Reclaims(),
        Storms(),
        Settled(federation),
    )
