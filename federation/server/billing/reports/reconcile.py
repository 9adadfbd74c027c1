"""Compare a month's tasks, metering logs, charges and invoices (docs/billing/reports.md)."""

from collections import Counter
from collections.abc import AsyncIterator
from decimal import Decimal

from federation.domain.rows import scope_of
from federation.server.billing.credits import cost_of
from federation.server.billing.metering.billing import Billing
from federation.server.billing.metering.logs import LogCatalog, MeteringLogs
from federation.server.billing.metering.statements import task_charges
from federation.server.task.reader import TaskReader
from intertie.base.interfaces import Clock
from intertie.billing.charges.rater import decode_state
from intertie.billing.charges.usage import GrantState
from intertie.billing.metering.audit.reader import RecordReader
from intertie.billing.metering.audit.runs import STEP_MS
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.intervals import INTERVAL_MS, RECORD_MINUTES, month_of
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.verify import region_of
from intertie.billing.pricing.charges import Charge, ChargeKind
from intertie.billing.reports.table import EXACT, Page, Row, columns_of, number
from intertie.errors import IntertieError, Reason
from intertie.model.arrays import array_id_of
from intertie.model.meters import METERS
from intertie.model.task import Run, Task

DIFFERENCES = columns_of(text="reason region payer task detail")
IN_FLIGHT_MS = 60_000
"""The usage of a run that ended this recently may not be cosigned yet."""
_UNSENT_MS = RECORD_MINUTES * INTERVAL_MS + IN_FLIGHT_MS
"""The usage that a lost region can take along: the open interval, and what was in flight."""
_BILLABLE = frozenset(name for name, meter in METERS.items() if meter.billable)
_TASK_PAGE = 200


class Reconciler:
    """Finds differences. It streams logs, charges and tasks, and keeps only sums."""

    def __init__(
        self,
        billing: Billing,
        logs: MeteringLogs,
        origins: LogCatalog,
        tasks: TaskReader,
        clock: Clock,
    ) -> None:
        self._billing, self._store = billing, billing.store
        self._logs = logs
        self._origins = origins
        self._tasks = tasks
        self._clock = clock

    async def run(self, month: str) -> AsyncIterator[Page]:
        """Yield the differences, and a notice after each step."""
        async with self._billing.snapshot():
            rated, accounted = await self._store.rated(), await self._accounted()
            rows = await self._invoice_differences(month)
            rows += await self._excess_credits(month)
        yield Page(DIFFERENCES, rows, "compared charges with invoices")
        for origin in self._origins.all_origins():
            region = region_of(origin) or ""
            size = rated.get(region, CompactRange()).size
            rows = await self._log_differences(origin, region, month, size, accounted)
            yield Page(DIFFERENCES, rows, f"compared {size} entries of {region} with charges")
        async for charge in self._store.charges(month, kinds=[ChargeKind.REFUSED]):
            if charge.records or charge.quantity:
                yield Page(DIFFERENCES, [_refusal(charge)])
        count = 0
        for project in sorted(self._tasks.core.projects.names):
            async for runs in self._ended_runs(scope_of(project), month):
                count += len(runs)
                if rows := await self._run_differences(runs):
                    yield Page(DIFFERENCES, rows)
        yield Page(DIFFERENCES, notice=f"compared {count} runs with their usage records")

    async def _accounted(self) -> Counter[tuple[str, str]]:
        """Return the quantity that was billed or refused in any period, by region and meter."""
        sums = Counter[tuple[str, str]]()
        async for charge in self._store.totals(
            kinds=[ChargeKind.USAGE, ChargeKind.CORRECTION, ChargeKind.REFUSED]
        ):
            sign = -1 if charge.sku == "below_zero" else 1
            sums[charge.region, charge.meter] += sign * charge.quantity
        return sums

    async def _invoice_differences(self, month: str) -> list[Row]:
        """Compare the exact cost of hourly charges with their totals and with the invoices."""
        closed = {close.part for close in await self._store.closes() if close.period == month}
        hourly, totals, invoiced = (Counter[tuple[str, str, int, str]]() for _ in range(3))
        for sums, read in ((hourly, self._store.charges), (totals, self._store.totals)):
            async for c in read(month):
                sums[c.region, c.payer, c.part, c.currency] += c.pricing_nanos * c.price_nanos
        async for invoice, _ in self._store.invoices(month):
            for line in invoice.lines:
                key = (line.region, invoice.payer, invoice.close.part, invoice.currency)
                invoiced[key] += int(Decimal(line.cost).scaleb(18, EXACT))
        rows: list[Row] = []
        for key in sorted({*hourly, *totals, *invoiced}):
            region, payer, part, currency = key
            costs = {"hourly charges": hourly[key], "totals": totals[key]}
            costs |= {"invoices": invoiced[key]} if part in closed or part < 0 else {}
            if len(set(costs.values())) > 1:
                each = (f"{n} {number(Decimal(f'{c}E-18'))} {currency}" for n, c in costs.items())
                rows.append(["invoice_mismatch", region, payer, "", ", ".join(each)])
        return rows

    async def _excess_credits(self, month: str) -> list[Row]:
        """Find the tasks whose charge has fallen below their credit notes in this month."""
        notes = self._store.invoices()
        credited = {(n.payer, n.credit.task) async for n, _ in notes if n.credit and n.credit.task}
        reduced: set[tuple[str, str]] = set()
        async for each in self._store.charges(
            month, kinds=[ChargeKind.CORRECTION, ChargeKind.CREDIT]
        ):
            if each.pricing_nanos < 0:
                reduced |= credited & {
                    (each.payer, each.task),
                    (each.payer, array_id_of(each.task)),
                }
        rows: list[Row] = []
        for payer, task in sorted(reduced):
            net = cost_of([charge async for charge in task_charges(self._store, task, payer)])
            if net < 0:
                rows.append(["excess_credit", "", payer, task, f"the net charge is {number(net)}"])
        return rows

    async def _log_differences(
        self, origin: str, region: str, month: str, rated: int, accounted: Counter[tuple[str, str]]
    ) -> list[Row]:
        head, found = await self._logs.head(origin), list[tuple[str, str]]()
        if head.fork and month_of(head.fork_ms) >= month:
            found.append(("fork", f"{head.fork}; only the cosigned history is billed"))
        if head.witnessed_size > head.published_size:
            missing = f"entries {head.published_size} to {head.witnessed_size - 1}"
            found.append(("withheld", f"{missing} are cosigned, but the region has not sent them"))
        if region in self._billing.errors:
            found.append(("not_rated", self._billing.errors[region].message))
        try:
            recorded = await self._recorded(origin, rated)
        except IntertieError as exc:
            if exc.reason is not Reason.LOG_CHANGED:
                raise
            found.append(("log_changed", exc.message))
        else:
            for meter in sorted(_BILLABLE):
                if recorded[meter] != (charged := accounted[region, meter]):
                    detail = f"{meter}: {recorded[meter]} recorded, {charged} billed or refused"
                    found.append(("charge_mismatch", detail))
        return [[reason, region, "", "", detail] for reason, detail in found]

    async def _recorded(self, origin: str, size: int) -> Counter[str]:
        """Hash a log again, and sum the guests' usage in its first `size` entries by meter."""
        sums, read = Counter[str](), RecordReader().read
        async for leaves in self._logs.verified_entries(origin, CompactRange()):
            for leaf in leaves[: max(size, 0)]:
                try:
                    record = read(leaf)
                except MeteringError:
                    continue  # The rater has refused it, and that refusal is listed.
                if "meter" in record and record["payer"] != record["region"]:
                    sums[record["meter"]] += record["quantity"]
            size -= len(leaves)
        return sums

    async def _ended_runs(self, scope: str, month: str) -> AsyncIterator[list[tuple[Task, Run]]]:
        """Yield the runs of a project or an array that ended in a month, in pages."""
        before, until_ms = "", self._clock.now().utc_ms - IN_FLIGHT_MS
        while page := await self._tasks.page(scope, before, _TASK_PAGE):
            before = page[-1][0]
            yield [
                (task, run)
                for _, task in page
                for run in task.runs
                if 0 < run.ended_ms < until_ms and month_of(run.ended_ms) == month
            ]
            for array in (task for _, task in page if task.members is not None):
                async for runs in self._ended_runs(scope_of(array.project, array.id), month):
                    yield runs

    async def _run_differences(self, runs: list[tuple[Task, Run]]) -> list[Row]:
        """Compare the duration of runs, as reported for their tasks, with their usage records."""
        states = await self._store.grant_states([run.grant_sha256 for _, run in runs])
        rows: list[Row] = []
        for task, run in runs:
            stored = states.get(run.grant_sha256)
            state = decode_state(stored.encode()) if stored else GrantState({})
            metered_ms = max(state.metered_ms.values(), default=0)
            if state.misdated:
                detail = f"{state.misdated} records of run {run.n} are dated outside the run"
                rows.append(["misdated_usage", run.region, "", task.id, detail])
            if not _matches_duration(run, metered_ms):
                reason = "missing_usage" if metered_ms < run.ran_ms else "excess_usage"
                lasted = "was seen for" if run.seen_ms else "lasted"
                detail = f"run {run.n} of {task.project} ({run.outcome}) {lasted} {run.ran_ms} ms"
                rows.append([reason, run.region, "", task.id, f"{detail}; {metered_ms} ms metered"])
        return rows


def _matches_duration(run: Run, metered_ms: int) -> bool:
    """Return whether the metered time agrees with what the federation knows of a run."""
    if run.seen_ms:
        # It may have continued unseen. The rater refuses usage beyond its signed observation.
        return metered_ms >= run.ran_ms - _UNSENT_MS
    return abs(metered_ms - run.ran_ms) <= STEP_MS


def _refusal(charge: Charge) -> Row:
    where = f" at index {charge.first_seq} to {charge.last_seq}" if charge.records else ""
    detail = (
        f"not billed: {charge.quantity} {charge.meter or 'ms'}" if charge.quantity else "entries"
    )
    return [charge.sku, charge.region, charge.payer, charge.task, detail + where]
