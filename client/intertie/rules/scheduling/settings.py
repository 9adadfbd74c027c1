"""The settings of the regional scheduler and of the router (docs/tasks/scheduling.md)."""

from enum import StrEnum
from typing import Annotated

from msgspec import Meta

from intertie.base.values import Value
from intertie.rules.scheduling.order import DEFAULT_ORDER, OrderPolicy, Period, Weight

_Count = Annotated[int, Meta(ge=0, le=1_000_000)]


class PlacementPolicy(Value, frozen=True, kw_only=True):
    """How nodes and devices are scored, and whether projects may share a device."""

    policy: Annotated[str, Meta(pattern="^(fgd|best_fit|spread|random)$")] = "fgd"
    reliability_weight: Weight = 1.0
    share_across_projects: bool = False
    keep_for_devices: bool = True


class PreemptionRule(StrEnum):
    """A reason for which one run may preempt another (`regional.domain.scheduler.preemption`)."""

    OWNER = "owner"
    CLASS = "class"
    SHARE = "share"
    SERVICE = "service"
    BACKFILL = "backfill"


class QueuePolicy(Value, frozen=True, kw_only=True):
    """The settings of queue order, reservations and preemption. Times are in milliseconds."""

    order: OrderPolicy = DEFAULT_ORDER
    reservations: _Count = 4
    review_ms: Period = 600_000
    max_bypass_ms: Period = 6 * 3_600_000
    backfill: bool = True
    backfill_depth: _Count = 100
    preemption: frozenset[PreemptionRule] = frozenset(PreemptionRule)
    quantum_ms: Period = 600_000
    restart_cost_ms: Period = 60_000
    max_preemptions: _Count = 32


class SchedulerSettings(Value, frozen=True, kw_only=True):
    """All settings of a region's scheduler."""

    placement: PlacementPolicy = PlacementPolicy()
    queue: QueuePolicy = QueuePolicy()


class RouterWeights(Value, frozen=True, kw_only=True):
    """The weights with which the router ranks offers (docs/tasks/routing.md).

    They apply after the filters, so no value can admit a region that a task may not use.

    Attributes:
        budget_penalty: The cost of exceeding the budget by the whole quote, in multiples of the
            work's duration.
        risk_penalty: The cost of a certain deadline miss, in the same unit.
    """

    budget_penalty: float = 0.5
    risk_penalty: float = 10.0


DEFAULT_WEIGHTS = RouterWeights()
