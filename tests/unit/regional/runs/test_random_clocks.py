"""The metering log verifies exactly, even if wall clocks are wrong and change during runs."""

import json
from collections.abc import Callable
from itertools import pairwise

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from intertie.billing.metering.audit.auditor import Auditor
from intertie.billing.metering.intervals import split_intervals
from intertie.model.pool import NodeCapability
from intertie.model.units import HOUR_MS
from regional.domain import metering_records
from serverlib.model.agent_session import StartRun, UsageSample
from tests.support.properties import examples
from tests.support.regional import (
    Region,
    gpu_spec,
    gpus,
    new_region,
    sent,
)

MINUTE_MS = 60_000
OFF_MS = st.sampled_from([0, 0, -30_000, 30_000, -270_000, 270_000]) | st.integers(
    -270_000, 270_000
)
"""Any two clocks differ by less than the 10 minutes that verifiers tolerate."""


class Log:
    """Seals pending records like the sequencer, using the region's clock."""

    def __init__(self, region: Region) -> None:
        self.region = region
        self.leaves: list[bytes] = []

    def write(self) -> None:
        pending = sorted(key for key in self.region.rows if key[0] == "pending")
        for key in pending:
            body = json.loads(self.region.row(bytes, *key))
            del self.region.rows[key]
            at = {"seq": len(self.leaves), "recorded_ms": self.region.now.utc_ms}
            self.leaves.append(metering_records.seal(body, salt="0" * 32, **at))


def _run(region: Region, log: Log, start: StartRun, draw: Callable[..., int]) -> int:
    """Execute one run on an honest node while both wall clocks change, and return its run time."""
    region.clock_off_ms = draw(OFF_MS)
    region.report_running("n1", start)
    started_ms = region.true_ms + draw(OFF_MS)
    ran_ms: int = draw(st.integers(1, 4 * MINUTE_MS))
    pieces = split_intervals(started_ms, started_ms + ran_ms)
    for number, (start_ms, end_ms) in enumerate(pieces, 1):
        region.advance_ms(end_ms - start_ms)
        region.clock_off_ms = draw(OFF_MS)
        sample = UsageSample(
            task=start.task,
            token=start.token,
            interval=number,
            start_ms=start_ms,
            end_ms=end_ms,
            boot_ms=end_ms - start_ms,
            cpu_used_ms=0,
            memory_peak=0,
            final=number == len(pieces),
        )
        region.from_node("n1", sample)
        log.write()
    region.report_ended("n1", start, boot_ms=ran_ms)
    log.write()
    return ran_ms


@settings(
    max_examples=examples(100),
    suppress_health_check=[HealthCheck.too_slow],
)
@given(data=st.data())
def test_log_verifies_without_double_metering_under_any_clock_skew(data: st.DataObject) -> None:
    region = new_region()
    region.base_ms = data.draw(st.integers(0, HOUR_MS), label="minutes to the hour")
    log, ran = Log(region), {}
    capability = NodeCapability(
        cpu=4_000, memory=8 << 30, disk=64 << 30, architecture="x86_64", devices=gpus(1)
    )
    for _ in range(data.draw(st.integers(1, 5), label="runs")):
        region.clock_off_ms = data.draw(OFF_MS)
        if data.draw(st.booleans(), label="the region restarts"):
            region.restart()
        region.connect_federation()
        region.attach("n1", capability=capability)
        _, out = region.assign(gpu_spec(1))
        (start,) = sent(out, StartRun)
        ran[start.task.rpartition("/")[2]] = _run(region, log, start, data.draw)
    auditor = Auditor("eu")
    for seq, leaf in enumerate(log.leaves):
        auditor.feed(seq, leaf)
    assert auditor.finish().listed == []
    held = [
        r for r in map(json.loads, log.leaves) if r.get("meter") == "accelerator.held_device_ms"
    ]
    spans = sorted((record["start_ms"], record["end_ms"]) for record in held)
    assert all(before[1] <= after[0] for before, after in pairwise(spans)), "of one device"
    for task, ran_ms in ran.items():
        assert sum(r["quantity"] for r in held if r["task"] == task) == ran_ms
