"""The list of all checkers."""

from tests.simulator.checkers.base import Checker
from tests.simulator.checkers.data.copies import CopyChecker
from tests.simulator.checkers.data.departures import DepartureChecker
from tests.simulator.checkers.data.indexes import CatalogIndexChecker
from tests.simulator.checkers.data.places import PlaceChecker
from tests.simulator.checkers.data.results import ResultChecker
from tests.simulator.checkers.home_leases import HomeLeaseChecker
from tests.simulator.checkers.internal_errors import InternalErrorChecker
from tests.simulator.checkers.isolation import IsolationChecker
from tests.simulator.checkers.leases import LeaseChecker
from tests.simulator.checkers.liveness import LivenessChecker
from tests.simulator.checkers.message_storms import MessageStormChecker
from tests.simulator.checkers.partners import FormerPartnerChecker, PartnerChecker
from tests.simulator.checkers.pool.capacity import CapacityChecker
from tests.simulator.checkers.pool.exclusion import ExclusionChecker
from tests.simulator.checkers.pool.owner_starts import OwnerStartChecker
from tests.simulator.checkers.pool.priority import PriorityChecker
from tests.simulator.checkers.pool.reclaims import ReclaimChecker
from tests.simulator.checkers.pool.reservations import ReservationChecker
from tests.simulator.checkers.pool.residency import ResidencyChecker
from tests.simulator.checkers.pool.usage import UsageChecker
from tests.simulator.checkers.projects.budgets import BudgetChecker
from tests.simulator.checkers.projects.preemption import PreemptionChecker
from tests.simulator.checkers.projects.savings import SavingsChecker
from tests.simulator.checkers.projects.variants import VariantChecker
from tests.simulator.checkers.projects.workspaces import WorkspaceChecker
from tests.simulator.checkers.shard_ownership import ShardOwnershipChecker
from tests.simulator.checkers.tasks.audit import AuditChecker
from tests.simulator.checkers.tasks.checkpoints import CheckpointChecker
from tests.simulator.checkers.tasks.duplicate_runs import DuplicateRunChecker
from tests.simulator.checkers.tasks.durability import DurabilityChecker
from tests.simulator.checkers.tasks.lost_tasks import LostTaskChecker
from tests.simulator.checkers.tasks.pipelines import PipelineChecker
from tests.simulator.checkers.tasks.prompt_starts import PromptStartChecker
from tests.simulator.checkers.tasks.queue_moves import QueueMoveChecker
from tests.simulator.checkers.tasks.schedules import ScheduleChecker
from tests.simulator.checkers.tasks.tokens import TokenChecker
from tests.simulator.checkers.tasks.updates import UpdateChecker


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
        HomeLeaseChecker(),
        TokenChecker(federation),
        ShardOwnershipChecker(),
        CapacityChecker(),
        ResidencyChecker(),
        UsageChecker(),
        ExclusionChecker(),
        PriorityChecker(),
        DurabilityChecker(federation),
        CheckpointChecker(federation),
        AuditChecker(),
        UpdateChecker(),
        PipelineChecker(federation),
        ScheduleChecker(federation),
        ReclaimChecker(),
        OwnerStartChecker(),
        PlaceChecker(),
        ReservationChecker(),
        BudgetChecker(federation),
        PreemptionChecker(),
        VariantChecker(),
        SavingsChecker(),
        WorkspaceChecker(),
        DepartureChecker(federation),
        CatalogIndexChecker(federation),
        ResultChecker(),
        MessageStormChecker(),
        LivenessChecker(federation),
        PromptStartChecker(federation),
        IsolationChecker(),
        CopyChecker(federation),
        QueueMoveChecker(),
        PartnerChecker(),
        FormerPartnerChecker(),
    )
