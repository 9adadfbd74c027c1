"""Record of a routing decision, complete enough to replay it.

The weights and the seed determine the sampled regions, and the offer parts determine the choice. A
replay therefore does not need the federation's state at the time of the decision.
"""

from intertie.base.values import Value


class Candidate(Value, frozen=True, kw_only=True):
    """A region eligible for sampling, with its weight and the summary that the weight is based on.

    In a large federation only sampled regions are recorded individually. A candidate without a
    region stands for all regions between two sampled ones.
    """

    region: str
    weight: float
    incarnation: str = ""
    revision: int = 0


class Score(Value, frozen=True, kw_only=True):
    """The terms by which a region is ranked, in ms (docs/reference/routing.md).

    Attributes:
        wait_ms: The time in the region's queue. It is at least as long as the task has waited.
        transfer_ms: The time to fetch the inputs and the checkpoint.
        run_ms: The run time on the region's devices.
        lost_ms: The work that the task is expected to lose to failures and reclaims.
        destroyed_ms: The unsaved device time of the runs that it would stop, for each own device.
        penalty_ms: The penalty for a likely miss of the deadline or the budget.
        bonus_ms: The bonus of the project's home.
        is_run_assumed: Whether the length of the work is unknown.
    """

    wait_ms: int = 0
    transfer_ms: int = 0
    run_ms: int = 0
    lost_ms: int = 0
    destroyed_ms: int = 0
    penalty_ms: int = 0
    bonus_ms: int = 0
    is_run_assumed: bool = False

    @property
    def finish_ms(self) -> int:
        """The expected time until the task succeeds."""
        return self.wait_ms + self.transfer_ms + self.run_ms + self.lost_ms

    @property
    def total_ms(self) -> int:
        """The score. Lower is better."""
        return self.finish_ms + self.destroyed_ms + self.penalty_ms - self.bonus_ms

    @property
    def delay_ms(self) -> int:
        """The part of the score that does not depend on the length of the work."""
        return self.wait_ms + self.transfer_ms + self.destroyed_ms - self.bonus_ms


class OfferPart(Value, frozen=True, kw_only=True):
    """The units of an offer that start immediately, or the units that would be queued.

    `wait_ms` is the wait that the region expects, and each further task would wait `interval_ms`
    longer. `expected_ms` is the expected time until the task succeeds, and `success` the
    probability that a run does. `failure_probability` is the probability that all remaining
    attempts fail in this region. `cost_nanos` is the quote. `preempts` means that the region would
    stop other runs for these units. `carbon_g_per_kw` is the grid factor times the run's hours.
    `rtt_ms` is the round trip from the task's origin. `wait_limit_ms` limits the wait beside a free
    device that is equally fast, and is None if only the score does.
    """

    region: str
    units: int
    wait_ms: int
    expected_ms: int = 0
    success: float = 0.0
    deadline_miss_probability: float = 0.0
    failure_probability: float = 0.0
    cost_nanos: int = 0
    over_budget_nanos: int = 0
    assigned_units: int = 0
    preempts: bool = False
    saturated: bool = False
    carbon_g_per_kw: float | None = None
    saturation: float = 0.0
    variant: int = 0
    score: Score = Score()
    interval_ms: int = 0
    rtt_ms: float | None = None
    is_home: bool = False
    is_preferred: bool = False
    is_speed_guessed: bool = False
    has_checkpoint: bool = False
    wait_limit_ms: int | None = None


class Decision(Value, frozen=True, kw_only=True):
    """One routing round: the candidate regions, the sampled regions and their ranked offers.

    `inputs` lists the revisions of the prices, latencies, history and policy that were used. The
    penalties are those of the router's weights at the time.
    """

    id: str
    at_ms: int
    seed: int
    count: int
    objective: str
    work_ms: int
    inputs: str
    candidates: tuple[Candidate, ...]
    sampled: tuple[str, ...]
    offer_parts: tuple[OfferPart, ...] = ()
    units: int = 0
    budget_penalty: float = 0.5
    risk_penalty: float = 10.0
