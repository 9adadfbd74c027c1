"""Estimate what a running task would save in another region (docs/tasks/savings.md).

Amounts are in the unit of the task's objective: nanos of the currency, or grams of CO2e for each kW
of the first variant. Both regions are compared for the same amount of work.
"""

from collections.abc import Mapping

from federation.domain.regions.fleet import FleetMember
from federation.domain.routing.duration import RESTART_MS, TimeEstimate, lending_ends_ms
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.move_time import move_steps, steps_ms
from federation.domain.routing.off_peak import SAFETY_FACTOR, SAFETY_MS
from federation.domain.routing.quote import quote_class
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.variants import (
    QuotaFit,
    VariantOption,
    best_variant,
    estimate_variant,
)
from federation.domain.tasks.deadlines import remaining_ms
from intertie.base.values import Value
from intertie.model.meters import EGRESS_METER
from intertie.model.money import NANOS, Money
from intertie.model.spec import Objective
from intertie.model.task import Run, Task
from intertie.model.units import GIB, HOUR_MS, format_millis

MIN_SAVING = 0.15
PAYBACK = 3
"""A move must save this share, and this multiple of its own cost."""
MAX_UNSAVED_MS = 30_000
"""The most work that a task repeats after a move, if it does not save when it is stopped."""
_HORIZON_MS = 6 * HOUR_MS
"""Prices and grids have daily cycles, and the task can move again. A slow move looks further."""
_MAX_STARTUP_MS = HOUR_MS // 2
"""A run that took longer to start probably waited in a queue."""


class Saving(Value, frozen=True, kw_only=True):
    """A possible move. `net` is the share saved after its cost, and `needed_ms` the time left.

    `obstacle` says why the task must not make it, or is empty.
    """

    region: str
    variant: int
    net: float
    needed_ms: int
    text: str
    obstacle: str


class SavingsEstimator:
    """Compares other regions with the one in which a task runs and has a checkpoint."""

    def __init__(
        self,
        task: Task,
        scheduling_class: SchedulingClass,
        members: Mapping[str, FleetMember],
        facts: RoutingInputs,
    ) -> None:
        assert task.run is not None, "the task is running"
        assert task.checkpoint is not None, "the task has a checkpoint"
        self._task = task
        self._run = task.run
        self._class = scheduling_class
        self._members = members
        self._facts = facts
        declared = task.spec.checkpoint if task.spec else None
        self._bytes = max(task.checkpoint.size, declared.size if declared else 0)
        self._work_ms = self._estimate(task.run).run_ms
        self.left_ms = self._left_ms()
        """The expected remaining run time in the current region."""
        self._waiting_per_hour = 0.0

    def add_waiting(self, other: SchedulingClass, region: str, variant: int, count: int) -> None:
        """Add runs that connect to the task, and so make no progress while it moves."""
        price = quote_class(other, variant, self._members[region], self._facts, HOUR_MS)
        if self._class.objective is Objective.COST:
            self._waiting_per_hour += count * price.nanos
        else:
            size = other.size(variant) / self._class.size(0)
            self._waiting_per_hour += count * size * (price.grid_g_per_kwh or 0)

    def _estimate(self, run: Run) -> TimeEstimate:
        member = self._members.get(run.region) or self._members[self._run.region]
        return estimate_variant(self._class, run.variant, member, self._facts)[1]

    def _left_ms(self) -> float:
        earlier = sum(run.useful_ms / self._estimate(run).run_ms for run in self._task.runs[:-1])
        ran_ms = max(0, self._facts.now.utc_ms - self._run.started_ms - self._run.lost_ms)
        done_ms = earlier * self._work_ms + ran_ms
        # Without an estimate, a task is as likely as not to last as long again.
        left_ms = done_ms if self._class.work.is_guess else self._work_ms - done_ms
        timeout_ms = self._class.total_timeout_ms
        return min(left_ms, timeout_ms - done_ms) if timeout_ms else left_ms

    def amount_here(self, run_ms: float) -> float | None:
        """Return what running on in the current region costs or emits, or None if unknown."""
        return self._amount(self._run.region, self._run.variant, run_ms)

    def _amount(self, region: str, variant: int, run_ms: float) -> float | None:
        member = self._members[region]
        price = quote_class(self._class, variant, member, self._facts, run_ms)
        if self._class.objective is Objective.COST:
            return price.nanos
        if price.grid_g_per_kwh is None:
            return None
        return price.grid_g_per_kwh * run_ms / HOUR_MS * self._class.relative_size(variant)

    def saving_at(self, region: str) -> Saving | None:
        """Return the saving in a feasible region, or None if it is not clearly better."""
        option = best_variant(self._class, self._members[region], self._facts)
        is_resized = self._class.size(option.variant) != self._class.size(self._run.variant)
        if is_resized and not any(self._class.speeds):
            return None  # Without speeds, the smaller variant would always look better.
        move_ms = self._move_ms(region, option)
        slowdown = option.estimate.run_ms / self._work_ms
        horizon_ms = min(self.left_ms, max(_HORIZON_MS, move_ms * PAYBACK / MIN_SAVING))
        # Work that the task must repeat is paid for again.
        current = self._estimate(self._run)
        slowdown *= max(1.0, _loss_factor(option.estimate) / _loss_factor(current))
        # The first hour counts on its own too, so that a task does not leave before the time.
        for period_ms in (min(horizon_ms, HOUR_MS), horizon_ms):
            here = self.amount_here(period_ms)
            there = self._amount(region, option.variant, period_ms * slowdown)
            if not here or there is None or there > here * (1 - MIN_SAVING):
                return None
        assert here is not None and there is not None  # noqa: PT018 - the loop has checked both
        cost = here * move_ms / horizon_ms + self._egress_nanos()
        cost += self._waiting_per_hour * move_ms / HOUR_MS
        needed_ms = round(move_ms + self.left_ms * slowdown * option.estimate.overhead)
        obstacle = self._obstacle(region, option, needed_ms)
        if here - there < PAYBACK * cost:
            obstacle = f"the saving is less than {PAYBACK} times the cost of moving"
            if self._waiting_per_hour:
                obstacle += ", which includes the wait of the tasks that connect to it"
        return Saving(
            region=region,
            variant=option.variant,
            net=(here - there - cost) / here,
            needed_ms=needed_ms,
            text=f"{region} saves {1 - there / here:.0%} in the next {_minutes(horizon_ms)}: "
            f"{self._format(there)} instead of {self._format(here)}; "
            f"moving takes about {_minutes(move_ms)} and costs {self._format(cost)}",
            obstacle=obstacle,
        )

    def _move_ms(self, region: str, option: VariantOption) -> float:
        """Return the time without progress: saving, copying, staging and repeated work."""
        single, old = self._class.of_variant(option.variant), self._members[self._run.region]
        steps = move_steps(single, self._bytes, old, self._members[region], self._facts)
        pause_ms = steps_ms(steps) + option.estimate.transfer_ms + RESTART_MS
        observed_ms = min(self._run.started_ms - self._run.assigned_ms, _MAX_STARTUP_MS)
        return MAX_UNSAVED_MS + max(pause_ms, self._class.write_ms + observed_ms)

    def _egress_nanos(self) -> float:
        if self._class.objective is not Objective.COST:
            return 0.0
        prices = self._facts.prices.of(self._run.region, self._class.price_epoch)
        return float(prices.price(EGRESS_METER)) * NANOS * self._bytes / GIB

    def _obstacle(self, region: str, option: VariantOption, needed_ms: int) -> str:
        if deadline_ms := remaining_ms(self._task, self._facts.now.utc_ms):
            if self._class.work.is_guess:
                return "a task with a deadline moves only with estimate.duration"
            if SAFETY_FACTOR * needed_ms + SAFETY_MS > deadline_ms:
                return "its deadline is too close"
        if 0 < self._class.total_timeout_ms < needed_ms and option.estimate.run_ms > self._work_ms:
            return "it would exceed run.timeout there"
        if 0 < lending_ends_ms(self._class, self._members[region]) < min(needed_ms, _HORIZON_MS):
            return "the lending hours there end too soon"
        needs_more = self._devices(option.variant) > self._devices(self._run.variant)
        if needs_more and option.quota is not QuotaFit.NOW:
            return "the project's device quota is too small"
        return "" if option.free else "nothing is free there"

    def _devices(self, variant: int) -> int:
        request = self._class.requests[max(variant, 0)]
        return request.device_millis * request.nodes

    def _format(self, amount: float) -> str:
        if self._class.objective is Objective.CARBON:
            return f"{amount:.0f} g CO2e/kW"
        currency = self._facts.prices.of(self._run.region).currency
        return str(Money.of_nanos(currency, int(round(amount, -7 if amount >= NANOS else -5))))


def _loss_factor(estimate: TimeEstimate) -> float:
    return 1.0 + estimate.lost_ms / estimate.run_ms


def _minutes(ms: float) -> str:
    return format_millis(max(1, round(ms / 60_000)) * 60_000)
