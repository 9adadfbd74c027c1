"""Measure how fast a long run fills the metering log, in simulated time.

    python -m bench.metering

A region's core meters one GPU for six hours, and the sequencer builds the log entries. The region,
the federation's mirror and the archive each store these entries once.
"""

import argparse
from collections.abc import Iterator

from bench.harness import Figure, Report
from intertie.base.values import changed
from intertie.billing.metering.log.tiles import TreeEdge
from intertie.billing.metering.sequence import LogState, sequence
from intertie.model.agent_session import StartRun
from intertie.model.meters import EGRESS_METER, STORAGE_METER
from intertie.model.units import MIB, MINUTE_MS
from regional.domain.rows import PENDING
from tests.support.regional import CAPABILITY, gpu_spec, gpus, new_region, sent

MINUTES = 360
MONTH_MINUTES = 30 * 24 * 60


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


def main() -> None:
    """Run the benchmark."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    report = Report("metering", parser.parse_args().output == "json")
    caps = {STORAGE_METER: MIB, EGRESS_METER: MIB}
    for figure in (*log_growth("gpu", {}), *log_growth("gpu_storage_egress", caps)):
        report.add(figure)


if __name__ == "__main__":
    main()
