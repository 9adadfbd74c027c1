"""Clocks that are off, and are set while runs live: an honest log verifies, to the millisecond."""

import json
from collections.abc import Callable
from itertools import pairwise
from typing import Any

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from intertie.metering import records
from intertie.metering.audit.auditor import Auditor
from intertie.metering.intervals import split_intervals
from intertie.model.agent_session import StartRun, UsageSample
from intertie.model.meters import HOUR_MS
from intertie.model.pool import NodeCapability
from tests.support.regional import Ask, Region

MINUTE_MS = 60_000
OFF_MS = st.sampled_from([0, 0, -30_000, 30_000, -270_000, 270_000]) | st.integers(
    -270_000, 270_000
)
"""Any two clocks are less than 10 minutes apart, as operators.md asks."""


class Log:
    """Records as the sequencer writes them: soon, by the region's own clock."""

    def __init__(self, region: Region) -> None:
        self.region = region
        self.leaves: list[bytes] = []

    def write(self) -> None:
        pending = sorted(key for key in self.region.rows if key[0] == "pending")
        for key in pending:
            body = json.loads(self.region.rows.pop(key))
            at = {"seq": len(self.leaves), "recorded_ms": self.region.now.utc_ms}
            self.leaves.append(records.seal(body, salt="0" * 32, **at))


def _run(region: Region, log: Log, order: StartRun, draw: Any) -> int:
    """One run of an honest node, whose clock and the region's are set now and then."""
    region.clock_off_ms = draw(OFF_MS)
    region.runs_on("n1", order)
    begun_ms = region.true_ms + draw(OFF_MS)
    ran_ms: int = draw(st.integers(1, 4 * MINUTE_MS))
    pieces = split_intervals(begun_ms, begun_ms + ran_ms)
    for number, (start_ms, end_ms) in enumerate(pieces, 1):
        region.pass_ms(end_ms - start_ms)
        region.clock_off_ms = draw(OFF_MS)
        sample = UsageSample(
            task=order.task,
            token=order.token,
            interval=number,
            start_ms=start_ms,
            end_ms=end_ms,
            boot_ms=end_ms - start_ms,
            cpu_used_ms=0,
            memory_peak=0,
            final=number == len(pieces),
        )
        region.says("n1", sample)
        log.write()
    region.ends("n1", order, boot_ms=ran_ms)
    log.write()
    return ran_ms


@settings(
    max_examples=100,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(data=st.data())
def test_an_honest_log_holds_whatever_the_clocks_and_nothing_is_metered_twice(
    make_region: Callable[[], Region], ask: Ask, data: Any
) -> None:
    region = make_region()
    region.base_ms = data.draw(st.integers(0, HOUR_MS), label="minutes to the hour")
    log, ran = Log(region), {}
    capability = NodeCapability(
        cpu=4_000, memory=8 << 30, disk=64 << 30, architecture="x86_64", devices=ask.devices(1)
    )
    for _ in range(data.draw(st.integers(1, 5), label="runs")):
        region.clock_off_ms = data.draw(OFF_MS)
        if data.draw(st.booleans(), label="the region restarts"):
            region.restart()
        region.attach_upward()
        region.attach("n1", capability=capability)
        _, out = region.assign(ask.on_devices(1))
        (order,) = ask.sent(out, StartRun)
        ran[order.task.rpartition("/")[2]] = _run(region, log, order, data.draw)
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
