"""The inputs of a verdict other than the region. Routing, plan and explain share them."""

from collections.abc import Callable

from federation.domain.routing.history import RunHistory
from federation.domain.routing.latency import UNMEASURED, Latencies
from federation.domain.routing.prices import Prices
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.timing import Timing
from intertie.base.interfaces import Now
from intertie.base.values import Value, field
from intertie.model.validate.limits import MAX_VARIANTS
from intertie.rules.residency import EMPTY_POLICY, Policy
from serverlib.rules.capability.performance import DeviceModel

DeviceQuota = Callable[[str, str], tuple[int | None, int]]
"""Takes a project and a user. Returns the limit, if any, and its use, in thousandths."""


def no_quota(_project: str, _user: str) -> tuple[int | None, int]:
    """The `DeviceQuota` of a federation without limits."""
    return None, 0


PriceLimit = Callable[[SchedulingClass, Prices, Now], int | None]
"""See `PriceLimits.of`."""


def no_price_limit(_single: SchedulingClass, _prices: Prices, _now: Now) -> None:
    """The `PriceLimit` that accepts every price."""


def no_usual_model(_scheduling_class: SchedulingClass) -> None:
    """Makes a duration refer to whichever model runs it."""


class RoutingInputs(Value, frozen=True, kw_only=True):
    """The state that regions are checked against. `down` lists regions that a what-if disables."""

    now: Now
    timing: Timing
    history: RunHistory
    latencies: Latencies = UNMEASURED
    prices: Prices = field(default_factory=Prices)
    policy: Policy = EMPTY_POLICY
    down: frozenset[str] = frozenset()
    device_quota: DeviceQuota = no_quota
    price_limit: PriceLimit = no_price_limit
    usual_model: Callable[[SchedulingClass], DeviceModel | None] = no_usual_model
    """See `UsualModels.of`."""
    max_variants: int = MAX_VARIANTS
    """How many variants of a task are compared in each region."""

    def __post_init__(self) -> None:
        assert self.timing.summary_max_age_ms > 0, "the maximum age must be positive"
