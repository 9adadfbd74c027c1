"""I17: no bill can exceed a budget (docs/tasks/budgets.md).

The run time that the federation grants costs no more than `budget.total`, `budget.per_hour` or the
project's monthly budget. Regions record no more usage than was granted, and a region without faults
stops a run when its grant is used up. A restored federation has lost reservations, so the sums are
checked only until a restore. After a failover, the new leader measures a run by the wall clock. If
that is wrong, it can settle less than was used (docs/billing/metering.md).
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from federation.domain.billing.ledger import RunTimeReservation
from federation.domain.billing.price_changes import AnnouncedPrices
from federation.domain.routing.prices import NO_PRICES
from intertie.billing.metering.grant import Grant, parse_grant
from intertie.billing.pricing.prices import PriceList
from intertie.model.money import Money
from intertie.model.project import Project
from intertie.model.spec import Budget, TaskSpec
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task, TaskEvent
from intertie.model.token import Epoch
from intertie.model.units import HOUR_MS
from regional.domain.runs.run import RegionRank
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import (
    Committed,
    FaultEvent,
    ProcessEvent,
    ShardAccessed,
    StoreRestored,
)

_CPU = "cpu.held_core_ms"
_MAX_OVERRUN_MS = 12_000
"""A run always gets the region's notice, and the kill takes some time."""


class BudgetChecker(Checker):
    """Prices each grant with the list that it cites, and compares the sums with the budgets."""

    invariants = ("I17",)

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._is_restored = False
        self._has_wrong_clock = False
        self._leaders: set[str] = set()
        self._overdue: set[tuple[str, Epoch]] = set()
        """Unkillable and suspended runs can outlive their settlement. That time is not billed."""
        self._faulty: set[object] = set()
        self._prices: dict[str, PriceList] = {}
        self._specs: dict[str, TaskSpec] = {}
        self._tasks: dict[str, Task] = {}
        self._monthly: dict[str, Money | None] = {}
        self._grants: dict[str, Grant] = {}
        self._hourly_nanos: dict[str, int] = {}
        self._reservations: dict[str, RunTimeReservation] = {}
        self._max_granted_ms = Counter[str]()
        self._paid_by: defaultdict[str, set[str]] = defaultdict(set)
        """The digests of the grants under the budget of each task, array and project."""
        self._records: dict[str, bytes] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: self._on_restore,
            FaultEvent: self._on_fault,
            ProcessEvent: self._on_process,
            ShardAccessed: lambda entry: self._leaders.add(entry.process),
        }

    def _on_process(self, entry: ProcessEvent) -> None:
        if entry.kind in ("unkillable", "suspend"):
            self._overdue.add((entry.task.rpartition("/")[2], entry.token.epoch))

    def _on_fault(self, entry: FaultEvent) -> None:
        if entry.kind == "utc_step" and entry.target.startswith(self._federation):
            self._has_wrong_clock = True
        hosts = {entry.target, entry.detail.get("other")}
        if self._federation not in hosts:  # A region enforces a grant without the federation.
            self._faulty |= hosts

    def _on_restore(self, entry: StoreRestored) -> None:
        self._is_restored |= entry.host == self._federation
        for _, key, _ in entry.rows:
            self._records.pop(key, None)

    def _on_commit(self, entry: Committed) -> None:
        if entry.store != self._federation:
            self._on_region_commit(entry)
        elif not self._is_restored:
            self._on_federation_commit(entry)

    def _on_region_commit(self, entry: Committed) -> None:
        for kind, key, row in entry.rows:
            if kind == "pending" and key.endswith(_CPU) and isinstance(row, bytes):
                self._records[key] = row
            elif isinstance(row, RegionRank) and row.billing.budget_ms and row.placement.run_ms:
                overrun_ms = min(row.run_ms - row.billing.budget_ms, row.placement.run_ms)
                if overrun_ms > _MAX_OVERRUN_MS and not self._faulty & {entry.store, row.node}:
                    self.fail("I17", entry.at_ms, f"{key} ran {overrun_ms} ms beyond its grant")

    def _on_federation_commit(self, entry: Committed) -> None:
        for event in entry.events:
            if isinstance(event, TaskEvent) and event.reason == "BUDGET_EXHAUSTED":
                self.occurrences["budget exhausted"] += 1
        monthly_before = dict(self._monthly)
        for kind, key, row in entry.rows:
            match row:
                case Task():
                    self._on_task(row)
                case TaskSpec():
                    self._specs[key] = row
                case Project():
                    self._monthly[key] = row.monthly_budget
                case AnnouncedPrices():
                    self._prices |= {p.version: p for p in (row.common, *row.by_region.values())}
                case bytes() if kind == "grant":
                    self._grants[key] = parse_grant(row)
        if not self._prices:
            return
        reservations = [row for _, _, row in entry.rows if isinstance(row, RunTimeReservation)]
        for reservation in reservations:
            self._on_reservation(reservation, monthly_before)
        for reservation in reservations:
            self._check_sums(entry.at_ms, self._tasks[reservation.task])

    def _on_task(self, task: Task) -> None:
        before = self._tasks.get(task.id, task)
        self._tasks[task.id] = task
        was_exhausted = before.is_final and before.failure_class is FailureClass.BUDGET
        if was_exhausted and task.state is not TaskState.FAILED:
            self.occurrences["budget raised"] += 1

    def _on_reservation(
        self, reservation: RunTimeReservation, monthly: Mapping[str, Money | None]
    ) -> None:
        digest = reservation.grant_sha256
        grant = self._grants[digest]
        prices = self._prices.get(grant.price_version, NO_PRICES)
        before = self._reservations.get(digest)
        self._reservations[digest] = reservation
        self._max_granted_ms[digest] = max(self._max_granted_ms[digest], reservation.granted_ms)
        if before is None:
            task = self._tasks[grant.task]
            self._hourly_nanos[digest] = prices.hourly_nanos(grant.resources, grant.terms)
            self._paid_by[task.group or task.id].add(digest)
            if monthly.get(task.project):
                self._paid_by[task.project].add(digest)
                self.occurrences["run under a monthly budget"] += 1
        elif reservation.granted_ms > before.granted_ms:
            self.occurrences["grant renewed"] += 1

    def _check_sums(self, at_ms: int, task: Task) -> None:
        owner = self._tasks[task.group or task.id]
        budget = (owner.spec or self._specs[owner.spec_ref]).budget or Budget()
        grants = self._paid_by[owner.id]
        hourly = sum(self._hourly_nanos[g] for g in grants if not self._reservations[g].ended_ms)
        for name, limit, nanos in (
            ("budget.total", budget.total, self._cost(grants)),
            ("budget.per_hour", budget.per_hour, hourly),
            ("month", self._monthly.get(task.project), self._cost(self._paid_by[task.project])),
        ):
            if limit is not None and nanos > limit.total_nanos:
                granted = Money.of_nanos(limit.currency, nanos)
                self.fail("I17", at_ms, f"{task.name}: {granted} of {limit} ({name}) is granted")

    def _cost(self, grants: Iterable[str]) -> int:
        """Return the most that can be billed for these grants, in nanos."""
        total = sum(self._hourly_nanos[g] * self._reservations[g].granted_ms for g in grants)
        return total // HOUR_MS

    def finish(self, at_ms: int) -> None:
        """Check that all recorded usage can be billed."""
        if self._is_restored:
            return
        recorded = Counter[str]()
        for record in map(msgspec.json.decode, self._records.values()):
            recorded[record.get("grant_sha256", "")] += record["quantity"]
        for digest, reservation in self._reservations.items():
            granted_ms = reservation.granted_ms
            if reservation.cutoff_ms and granted_ms == reservation.max_ms:
                continue  # Its cancel arrived too late, and the operator bears the rest.
            is_overdue = (reservation.task, reservation.epoch) in self._overdue
            if is_overdue or (self._has_wrong_clock and len(self._leaders) > 1):
                granted_ms = self._max_granted_ms[digest]
            granted = self._grants[digest].resources[_CPU] * granted_ms // 1_000
            if recorded[digest] > granted:
                run = f"{reservation.task}@{reservation.epoch}"
                self.fail("I17", at_ms, f"{run} recorded {recorded[digest]} of {granted} core-ms")
