"""Measure how fast a long run fills the metering log and the charge feed, and what the feed costs.

    python -m bench.metering

A region's core meters one GPU for six hours, and the sequencer builds the log entries. The region,
the federation's mirror and the archive each store these entries once.

The feed's figures use generated logs and SQLite. Rating is measured in CPU time, with and without
the feed in turns. The reader is `intertie bill feed --out`, against a real federation over TLS.
Both run in this process, so the rate counts the CPU time of both.
"""

import argparse
import asyncio
import json
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from statistics import median

from bench.harness import Figure, Report
from intertie.base.removal import temporary_directory
from intertie.base.values import changed
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.observation import RunObservation
from intertie.billing.pricing.prices import PriceList
from intertie.billing.reports.feed import page_payload
from intertie.model.meters import EGRESS_METER, METERS, STORAGE_METER
from intertie.model.money import Money
from intertie.model.units import DAY_MS, MIB, MINUTE_MS
from regional.domain.rows import PENDING
from regional.metering.sequence import LogState, sequence
from serverlib.metering.tiles import TreeEdge
from serverlib.model.agent_session import StartRun
from serverlib.store.charges import open_charge_store
from serverlib.store.open import open_store
from tests.support.billed_month import READER, billed_month, last_month
from tests.support.cli_harness import BackgroundLoop
from tests.support.feed import read_feed, start_feed
from tests.support.month import Month
from tests.support.regional import CAPABILITY, gpu_spec, gpus, new_region, sent

MINUTES = 360
MONTH_MINUTES = 30 * 24 * 60
ROUNDS = 9
WORKLOADS = {
    "backlog": (Month(tasks=200, minutes=20), 1_024),
    "live": (Month(tasks=600, minutes=1), 50),
}
"""Logs and the records per commit. In `live`, each usage record becomes an entry."""


def log_growth(name: str, caps: dict[str, int]) -> Iterator[Figure]:
    """Meter a run that checkpoints every five minutes. `caps` adds measured meters."""
    region = new_region()
    region.connect_federation()
    region.attach(capability=changed(CAPABILITY, devices=gpus(1)))
    _, out = region.assign(gpu_spec(1), caps=caps)
    (start,) = sent(out, StartRun)
    region.report_running("n1", start)
    for minute in range(1, MINUTES + 1):
        counters = {"energy_mj": 18_000_000, "disk_bytes": MIB, "egress_total_bytes": minute * MIB}
        region.sample("n1", start, minute, MINUTE_MS, final=minute == MINUTES, **counters)
        if minute % 5 == 0:
            region.checkpoint("n1", start, minute, minute * MINUTE_MS)
    region.report_ended("n1", start)
    pending = region.rows_of(bytes, PENDING)
    leaves = sequence(
        LogState(origin="bench", region="eu", edge=TreeEdge()),
        pending,
        recorded_ms=region.now.utc_ms,
        salts=["0" * 32] * len(pending),
        known={},
        spans={},
    ).leaves
    assert len(leaves) == len(pending), "the sequencer has refused records"
    monthly_bytes = sum(len(leaf.data) for leaf in leaves) * MONTH_MINUTES / MINUTES
    yield Figure(f"records_per_minute.{name}", len(leaves) / MINUTES, "1/min")
    yield Figure(f"log_mb_per_month.{name}", monthly_bytes / 1e6, "MB")
    sent_bytes, stored_bytes = asyncio.run(_feed_bytes([leaf.data for leaf in leaves]))
    months = MINUTES / MONTH_MINUTES
    yield Figure(f"feed_bytes_per_gpu_month.{name}", sent_bytes / months, "B")
    yield Figure(f"feed_stored_bytes_per_gpu_month.{name}", stored_bytes / months, "B")


async def _feed_bytes(leaves: Sequence[bytes]) -> tuple[int, int]:
    """Rate each record as it arrives. Return the size of the JSON Lines, and of the stored rows."""
    records = [json.loads(leaf) for leaf in leaves]
    first = records[0]
    billable = {r["meter"] for r in records if "meter" in r and METERS[r["meter"]].billable}
    month = Month()
    grant = replace(
        month.observation(0).grant,
        **{name: first[name] for name in ("task", "region", "project", "payer")},
        resources=dict.fromkeys(billable, 10**12),  # No limit applies.
        assigned_ms=first["start_ms"],
        not_after_ms=first["start_ms"] + DAY_MS,
    )
    ran_ms = MINUTES * MINUTE_MS
    observed = RunObservation(
        grant=grant, until_ms=grant.assigned_ms + ran_ms, ended=True, billable_ms=ran_ms
    )
    rates = dict.fromkeys(grant.resources, Money("EUR", 1, 370_000_000))
    month.observations = {first["grant_sha256"]: observed}
    month.prices = {grant.price_version: PriceList(grant.price_version, "EUR", 2, rates)}
    store = await open_charge_store("memory:")
    feed = await start_feed(store, month.issuer)
    rater = month.rater(store)
    tree = CompactRange()
    for leaf in leaves:
        tree = await rater.rate(grant.region, tree, [leaf])
    events = await read_feed(feed, month.issuer)
    assert events, "the rater has refused the records"
    sql = "SELECT sum(pgsize) FROM dbstat WHERE name LIKE 'feed_entries' OR name LIKE 'feed_of_%'"
    ((stored_bytes,),) = await store.database.fetch(sql)
    await store.close()
    return len(page_payload(events)), stored_bytes


async def _rating_cpu_s(
    month: Month, logs: Mapping[str, Sequence[bytes]], batch: int, path: Path, *, with_feed: bool
) -> float:
    await open_store(f"sqlite:///{path}").close()
    store = await open_charge_store(f"sqlite:///{path}")
    if with_feed:
        await start_feed(store, month.issuer)
    rater = month.rater(store)
    started_s = time.process_time()
    for region, leaves in logs.items():
        tree = CompactRange()
        for at in range(0, len(leaves), batch):
            tree = await rater.rate(region, tree, leaves[at : at + batch])
    used_s = time.process_time() - started_s
    await store.close()
    return used_s


def rating_cost(name: str, directory: Path) -> Iterator[Figure]:
    """Rate the same logs with and without the feed."""
    month, batch = WORKLOADS[name]
    logs = {region: list(month.leaves(region)) for region in month.regions}
    rounds = []
    for n in range(ROUNDS):
        used_s = {}
        for with_feed in (True, False) if n % 2 else (False, True):
            path = directory / f"{name}-{n}-{with_feed}.sqlite"
            used_s[with_feed] = asyncio.run(
                _rating_cpu_s(month, logs, batch, path, with_feed=with_feed)
            )
        rounds.append(used_s)
    records = sum(map(len, logs.values()))
    rate = records / median(each[True] for each in rounds)
    baseline = f"{records / median(each[False] for each in rounds):,.0f} without the feed"
    yield Figure(f"rated_records_per_s.{name}", rate, "1/s", baseline)
    slowdown = median(each[True] / each[False] for each in rounds) - 1
    yield Figure(f"rating_slowdown_percent.{name}", 100 * slowdown, "%", "target: at most 20")


def catching_up(directory: Path) -> Iterator[Figure]:
    """Read, verify and save a feed from its start."""
    month = replace(last_month(tasks=5_000), minutes=1)
    with closing(BackgroundLoop()) as loop, billed_month(month, directory, loop) as billed:
        billed.harness.ok("bill", "usage", identity=READER)  # Rates the logs.
        started_s = time.perf_counter()
        started_cpu_s = time.process_time()
        result = billed.read_feed(directory)
        elapsed_s = time.perf_counter() - started_s
        used_s = time.process_time() - started_cpu_s
    assert result.exit_code == 0, result.stderr
    entries = (directory / "feed.jsonl").read_bytes().count(b"\n")
    yield Figure("feed_entries_per_s", entries / elapsed_s, "1/s", "target: at least 5,000")
    yield Figure("feed_entries_per_cpu_s", entries / used_s, "1/s")


def main() -> None:
    """Run the benchmark."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    report = Report("metering", parser.parse_args().output == "json")
    caps = {STORAGE_METER: MIB, EGRESS_METER: MIB}
    for figure in (*log_growth("gpu", {}), *log_growth("gpu_storage_egress", caps)):
        report.add(figure)
    with temporary_directory() as temporary:
        for name in WORKLOADS:
            for figure in rating_cost(name, Path(temporary)):
                report.add(figure)
        for figure in catching_up(Path(temporary)):
            report.add(figure)


if __name__ == "__main__":
    main()
