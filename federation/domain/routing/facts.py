"""Everything that a verdict rests on beside the region itself: one value, the same for plan,
explain, routing, and a question of the form "what if".
"""

from federation.domain.routing.history import History
from federation.domain.routing.latency import UNMEASURED, Latencies
from federation.domain.routing.prices import Prices
from federation.domain.timing import Timing
from intertie.ports import Now
from intertie.residency import EMPTY_POLICY, Policy
from intertie.values import Value, field


class Facts(Value, frozen=True, kw_only=True):
    """See the module's text. `down` are regions that a question supposes to be gone."""

    now: Now
    timing: Timing
    history: History
    latencies: Latencies = UNMEASURED
    prices: Prices = field(default_factory=Prices)
    policy: Policy = EMPTY_POLICY
    down: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        assert self.timing.summary_max_age_ms > 0, "a summary holds for some time"
