"""Score the rest of a running task's work here and elsewhere (docs/tasks/savings.md)."""

from collections.abc import Callable, Mapping
from dataclasses import replace

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.duration import RESTART_MS, lending_ends_ms
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.leaving import MIN_GAIN, PAYBACK, SAVINGS, should_leave
from federation.domain.routing.move_time import move_steps, steps_ms
from federation.domain.routing.off_peak import SAFETY_FACTOR, SAFETY_MS
from federation.domain.routing.quote import quote_class
from federation.domain.routing.ranking import MEASURES, SATURATED_SLOWDOWN
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.score import Scorer
from federation.domain.routing.variants import (
    QuotaFit,
    VariantOption,
    best_variant,
    estimate_variant,
)
from federation.domain.task_state.deadlines import remaining_ms
from intertie.base.values import Value, changed
from intertie.model.decision import OfferPart
from intertie.model.meters import EGRESS_METER
from intertie.model.money import NANOS, Money
from intertie.model.spec import Objective
from intertie.model.task import Task
from intertie.model.units import GIB, HOUR_MS, format_millis

MAX_UNSAVED_MS = 30_000
"""The most work that a task repeats after a move, if it does not save when it is stopped."""
_HORIZON_MS = 6 * HOUR_MS
"""Prices and grids have daily cycles, and the task can move again. A slow move looks further."""
_MAX_STARTUP_MS = HOUR_MS // 2
"""A run that took longer to start probably waited in a queue."""


class MoveGain(Value, frozen=True, kw_only=True):
    """A possible move. `net` is the share gained after its cost, and `needed_ms` the time left.

    `obstacle` says why the task must not make it, or is empty. With `is_saturated`, it gains even
    on saturated nodes.
    """

    region: str
    variant: int
    net: float
    needed_ms: int
    text: str
    obstacle: str
    is_saturated: bool


class GainEstimator:
    """Compares other regions with the one in which a task runs and has a checkpoint.

    Amounts are in the unit of the objective: nanos, grams of CO2e for each kW, or else ms.
    """

    def __init__(
        self,
        task: Task,
        scheduling_class: SchedulingClass,
        members: Mapping[str, FleetMember],
        facts: RoutingInputs,
        scorer_of: Callable[[SchedulingClass], Scorer],
    ) -> None:
        assert task.checkpoint is not None, "the task has a checkpoint"
        self._task = task
        self._run = task.runs[-1]
        self._class = scheduling_class
        self._members = members
        self._facts = facts
        self._scorer_of = scorer_of
        declared = task.spec.checkpoint if task.spec else None
        self._bytes = max(task.checkpoint.size, declared.size if declared else 0)
        self._waiting_per_hour = 0.0
        whole = self._scorer(1)
        self._work_ms = whole.staying(self._run).score.run_ms
        earlier = (run for run in task.runs[:-1] if run.useful_ms and run.region in members)
        done = sum(run.useful_ms / whole.staying(run).score.run_ms for run in earlier)
        ran_ms = max(0, facts.now.utc_ms - self._run.started_ms - self._run.lost_ms)
        done_ms = done * self._work_ms + ran_ms
        self.left_ms = self._work_ms - done_ms
        """The expected remaining run time in the current region."""
        _, here = estimate_variant(scheduling_class, self._run.variant, members[task.region], facts)
        overdue_ms = self._work_ms * (1 if here.is_speed_guessed else 2)
        if scheduling_class.work.is_guess or done_ms > overdue_ms:
            self.left_ms = done_ms  # It is as likely as not to last as long again.
        if timeout_ms := scheduling_class.total_timeout_ms:
            self.left_ms = min(self.left_ms, timeout_ms - done_ms)

    def _scorer(self, share: float) -> Scorer:
        """Return a scorer for a share of the work. `_obstacle` checks deadlines and budgets."""
        work = self._class.work
        work = changed(work, ms=max(1, round(work.ms * share)), source="history")
        budget = changed(self._class.budget, total=None)
        return self._scorer_of(replace(self._class, work=work, deadline_ms=0, budget=budget))

    def _parts(self, region: str, variant: int, run_ms: float) -> tuple[OfferPart, OfferPart]:
        """Score `run_ms` of the work here, and the same work in another region without the move."""
        scorer = self._scorer(run_ms / self._work_ms)
        stay = scorer.staying(self._run)
        other = scorer.staying(changed(self._run, region=region, variant=variant, device_model=""))
        # Work that the task must repeat is paid for again.
        losses = max(1.0, _loss_factor(other) / _loss_factor(stay))
        carbon = other.carbon_g_per_kw
        return stay, changed(
            other,
            cost_nanos=round(other.cost_nanos * losses),
            carbon_g_per_kw=carbon and carbon * losses,
            score=changed(other.score, bonus_ms=0),
            is_home=False,
        )

    def add_waiting(self, other: SchedulingClass, region: str, variant: int, count: int) -> None:
        """Add runs that connect to the task, and so make no progress while it moves."""
        price = quote_class(other, variant, self._members[region], self._facts, HOUR_MS)
        if self._class.objective is Objective.CARBON:
            size = other.size(variant) / self._class.size(0)
            self._waiting_per_hour += count * size * (price.grid_g_per_kwh or 0)
        else:
            self._waiting_per_hour += count * price.nanos

    def gain_at(self, region: str) -> MoveGain | None:
        """Return the gain in a feasible region, or None if it is not clearly better."""
        option = best_variant(self._class, self._members[region], self._facts)
        is_resized = self._class.size(option.variant) != self._class.size(self._run.variant)
        if is_resized and not any(self._class.speeds):
            return None  # Without speeds, the smaller variant would always look better.
        task, objective = self._task, self._class.objective
        move_ms = self._move_ms(region, option)
        horizon_ms = self.left_ms
        if objective in SAVINGS:
            horizon_ms = min(horizon_ms, max(_HORIZON_MS, move_ms * PAYBACK / MIN_GAIN))
            # The first hour counts on its own too, so that a task does not leave before the time.
            first = self._parts(region, option.variant, min(horizon_ms, HOUR_MS))
            if not should_leave(task, *first, objective):
                return None
        stay, other = self._parts(region, option.variant, horizon_ms)
        # A summary does not count saturated nodes as free, so only an offer can tell.
        has_saturated = any(each.saturated for each in self._members[region].classes)
        is_saturated = has_saturated and not option.free and objective not in SAVINGS
        run_ms = round(other.score.run_ms * (SATURATED_SLOWDOWN if is_saturated else 1))
        other = changed(
            other, score=changed(other.score, transfer_ms=round(move_ms), run_ms=run_ms)
        )
        if not should_leave(task, stay, other, objective):
            return None
        needed_ms = round(move_ms + other.score.run_ms * self.left_ms / horizon_ms)
        obstacle = self._obstacle(region, option, needed_ms)
        if not (obstacle or option.free or is_saturated):
            obstacle = "nothing is free there"
        measure = MEASURES.get(objective, MEASURES[Objective.COST])
        here, there = measure(stay), measure(other)
        cost = self._egress_nanos() + self._waiting_per_hour * move_ms / HOUR_MS
        if objective in SAVINGS and here:
            cost += here * move_ms / horizon_ms
            net = (here - there - cost) / here
            text = f"saves {1 - there / here:.0%} in the next {_minutes(horizon_ms)}: "
            text += f"{self._format(there)} instead of {self._format(here)}; "
            text += f"moving takes about {_minutes(move_ms)} and costs {self._format(cost)}"
            if not should_leave(task, stay, other, objective, cost):
                obstacle = f"the saving is less than {PAYBACK} times the cost of moving"
                if self._waiting_per_hour:
                    obstacle += ", which includes the wait of the tasks that connect to it"
        else:
            net = 1 - other.score.finish_ms / stay.score.finish_ms
            text = f"ends it in about {_minutes(other.score.finish_ms)} instead of "
            text += f"{_minutes(stay.score.finish_ms)}, with {_minutes(move_ms)} for the move"
            cost += there * (move_ms / run_ms + (SATURATED_SLOWDOWN - 1) * is_saturated)
            if there + cost > here and objective is not Objective.TIME:
                obstacle = "the whole job would cost more, which only `objective: time` allows"
        return MoveGain(
            region=region,
            variant=option.variant,
            net=net,
            needed_ms=needed_ms,
            text=f"{region} {text}",
            obstacle=obstacle,
            is_saturated=is_saturated,
        )

    def _move_ms(self, region: str, option: VariantOption) -> float:
        """Return the time without progress: saving, copying, staging and repeated work."""
        single, old = self._class.of_variant(option.variant), self._members[self._run.region]
        steps = move_steps(single, self._bytes, old, self._members[region], self._facts)
        pause_ms = steps_ms(steps) + option.estimate.transfer_ms + RESTART_MS
        observed_ms = min(self._run.started_ms - self._run.assigned_ms, _MAX_STARTUP_MS)
        return MAX_UNSAVED_MS + max(pause_ms, self._class.checkpoint.write_time + observed_ms)

    def _egress_nanos(self) -> float:
        if self._class.objective is Objective.CARBON:
            return 0.0
        prices = self._facts.prices.of(self._run.region, self._class.price_epoch)
        return float(prices.price(EGRESS_METER)) * NANOS * self._bytes / GIB

    def _obstacle(self, region: str, option: VariantOption, needed_ms: int) -> str:
        is_slower = needed_ms > self.left_ms
        if is_slower and (deadline_ms := remaining_ms(self._task, self._facts.now.utc_ms)):
            if self._class.work.is_guess:
                return "a task with a deadline moves only with estimate.duration"
            if SAFETY_FACTOR * needed_ms + SAFETY_MS > deadline_ms:
                return "its deadline is too close"
        if is_slower and 0 < self._class.total_timeout_ms < needed_ms:
            return "it would exceed run.timeout there"
        if 0 < lending_ends_ms(self._class, self._members[region]) < min(needed_ms, _HORIZON_MS):
            return "the lending hours there end too soon"
        needs_more = self._devices(option.variant) > self._devices(self._run.variant)
        if needs_more and option.quota is not QuotaFit.NOW:
            return "the project's device quota is too small"
        return ""

    def _devices(self, variant: int) -> int:
        request = self._class.requests[max(variant, 0)]
        return request.device_millis * request.nodes

    def _format(self, amount: float) -> str:
        if self._class.objective is Objective.CARBON:
            return f"{amount:.0f} g CO2e/kW"
        currency = self._facts.prices.of(self._run.region).currency
        return str(Money.of_nanos(currency, int(round(amount, -7 if amount >= NANOS else -5))))


def _loss_factor(part: OfferPart) -> float:
    return 1.0 + part.score.lost_ms / part.score.run_ms


def _minutes(ms: float) -> str:
    return format_millis(max(1, round(ms / 60_000)) * 60_000)
