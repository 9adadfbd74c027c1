"""Measure what a second key costs in a usage report over a million charges.

    python -m bench.reports

The charges are generated: one month of 40 teams in 10 projects, 4 regions and 6 device models,
under a tariff with one rate for all devices. Every team uses every model in every region. They are
stored in SQLite and invoiced. Both reports run in this process, in turns.
"""

import argparse
import asyncio
import time
from collections.abc import Iterator
from decimal import Decimal
from itertools import islice
from statistics import median

from bench.harness import Figure, Report
from federation.domain.billing.usage_query import UsageQuery
from federation.server.billing.closing import close_period
from federation.server.billing.reports.usage import ReportScope, UsageReport
from intertie.base.removal import temporary_directory
from intertie.base.values import changed
from intertie.billing.charges.database import SqliteConnection
from intertie.billing.charges.store import ChargeStore
from intertie.billing.pricing import rating
from intertie.billing.pricing.charges import Charge
from intertie.model.meters import DEVICE_METER
from intertie.model.units import DAY_MS, HOUR_MS
from tests.support.month import CPU, MEMORY, Month

MODELS = ("H100", "H200", "A100", "L40S", "MI300X", "910B")
TEAMS = 40
HOURS_PER_TASK = 10
BATCH = 20_000
ROUNDS = 9


def charges(month: Month) -> Iterator[Charge]:
    """Yield the hourly charges of an endless series of tasks."""
    for n in range(10**9):
        team = n % TEAMS
        task = Charge(
            period=month.period,
            month=month.period,
            payer="acme",
            project=f"project-{team % 10}",
            region=month.regions[n // TEAMS % 4],
            meter="",
            sku="",
            price_version="flat-1",
            currency="EUR",
            price_nanos=1_370_000_000,
            task=f"task-{n:09}",
            records=1,
            first_seq=n,
            last_seq=n,
            labels={"team": f"team-{team}"},
        )
        for hour in range(HOURS_PER_TASK):
            for meter in (DEVICE_METER, CPU, MEMORY):
                yield changed(
                    task,
                    meter=meter,
                    sku=meter,
                    model=MODELS[n // TEAMS // 4 % len(MODELS)] if meter == DEVICE_METER else "",
                    hour_ms=month.start_ms + (n // 50 % 700 + hour) * HOUR_MS,
                    quantity=HOUR_MS - n % 997,
                    pricing_nanos=rating.pricing_nanos(meter, HOUR_MS - n % 997),
                )


async def run_report(store: ChargeStore, period: str, by: str) -> tuple[float, Decimal]:
    """Return the seconds that a report takes, and its total."""
    started = time.perf_counter()
    query = UsageQuery.parse(by)
    rows = [row async for row in UsageReport(store, ReportScope(period), query).month_rows()]
    elapsed_s = time.perf_counter() - started
    return elapsed_s, rating.total([Decimal(row[3 + len(query.keys)]) for row in rows])


async def measure(path: str, count: int) -> list[Figure]:
    """Fill a store, close its month, and time the reports."""
    month = Month()
    store = await ChargeStore.create(SqliteConnection(path))
    generated = islice(charges(month), count)
    while batch := list(islice(generated, BATCH)):
        await store.add(await store.version(), batch)
    await close_period(store, month.period, month.issuer, month.start_ms + 32 * DAY_MS)
    invoiced = rating.total([Decimal(invoice.exact) async for invoice, _ in store.invoices()])
    ((stored,),) = await store.database.fetch("SELECT count(*) FROM charges")
    one, two = [], []
    for _ in range(ROUNDS):
        one.append(await run_report(store, month.period, "label:team"))
        two.append(await run_report(store, month.period, "label:team,model"))
    await store.close()
    one_s = median(seconds for seconds, _ in one)
    two_s = median(seconds for seconds, _ in two)
    difference = max(abs(total - invoiced) for _, total in one + two)
    return [
        Figure("charges", stored, "rows"),
        Figure("by_team_ms", 1000 * one_s, "ms"),
        Figure("by_team_and_model_ms", 1000 * two_s, "ms"),
        Figure("second_key_ratio", two_s / one_s, "x", "target: at most 2"),
        Figure("totals_differ", bool(difference), "", f"target: 0; invoiced {invoiced:.2f} EUR"),
    ]


def main() -> None:
    """Run the benchmark."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--charges", type=int, default=1_000_000)
    arguments = parser.parse_args()
    report = Report("reports", arguments.output == "json")
    with temporary_directory() as temporary:
        for figure in asyncio.run(measure(f"{temporary}/charges.sqlite", arguments.charges)):
            report.add(figure)


if __name__ == "__main__":
    main()
