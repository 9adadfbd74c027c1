"""The list of all checkers."""

from intertie.twin.checkers.base import Checker
from intertie.twin.checkers.internal_errors import InternalErrorChecker
from intertie.twin.checkers.leases import LeaseChecker
from intertie.twin.checkers.liveness import LivenessChecker
from intertie.twin.checkers.message_storms import MessageStormChecker
from intertie.twin.checkers.pool.capacity import CapacityChecker
from intertie.twin.checkers.pool.exclusion import ExclusionChecker
from intertie.twin.checkers.pool.priority import PriorityChecker
from intertie.twin.checkers.pool.reclaims import ReclaimChecker
from intertie.twin.checkers.pool.residency import ResidencyChecker
from intertie.twin.checkers.pool.usage import UsageChecker
from intertie.twin.checkers.shard_ownership import ShardOwnershipChecker
from intertie.twin.checkers.tasks.audit import AuditChecker
from intertie.twin.checkers.tasks.duplicate_runs import DuplicateRunChecker
from intertie.twin.checkers.tasks.durability import DurabilityChecker
from intertie.twin.checkers.tasks.lost_tasks import LostTaskChecker
from intertie.twin.checkers.tasks.pipelines import PipelineChecker
from intertie.twin.checkers.tasks.tokens import TokenChecker


def all_checkers(federation: str, kill_ms: int) -> tuple[Checker, ...]:
    """Return a new instance of every checker.

    Args:
        federation: Name of the store that contains the tasks.
        kill_ms: Maximum time that a node needs to kill a process and verify it (T_kill).
    """
    return (
        InternalErrorChecker(),
        LostTaskChecker(federation),
        DuplicateRunChecker(kill_ms),
        LeaseChecker(),
        TokenChecker(federation),
        ShardOwnershipChecker(),
        CapacityChecker(),
        ResidencyChecker(),
        UsageChecker(),
        ExclusionChecker(),
        PriorityChecker(),
        DurabilityChecker(federation),
        AuditChecker(),
        PipelineChecker(federation),
        ReclaimChecker(),
        MessageStormChecker(),
        LivenessChecker(federation),
    )
