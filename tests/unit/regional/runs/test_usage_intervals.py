"""A region sums the samples of a long run into few records, without changing what they bill."""

from collections import Counter
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.grid import GridData, GridPoint
from intertie.model.meters import CPU_METER, EGRESS_METER, ENERGY_METER, STORAGE_METER
from intertie.model.units import HOUR_MS, MIB, MINUTE_MS
from regional.domain import metering_records
from regional.domain.events import GridChanged
from serverlib.model.agent_session import AckUsage, StartRun, UsageSample
from serverlib.runtime.effects import Tick
from tests.support.regional import CAPABILITY, START_MS, Backup, gpu_spec, gpus, new_region, sent

NODE = changed(CAPABILITY, devices=gpus(1))


class LongRun:
    """A run that starts at a full hour, on a node that keeps its unacknowledged samples."""

    def __init__(self, **terms: Any) -> None:
        self.region = region = new_region()
        region.connect_federation()
        region.attach(capability=NODE)
        caps = {STORAGE_METER: MIB, EGRESS_METER: MIB}
        self.task, out = region.assign(gpu_spec(1), caps=caps, **terms)
        (self.start,) = sent(out, StartRun)
        region.report_running("n1", self.start)
        self.samples: list[UsageSample] = []
        self.acked = 0

    def run_until(self, last: int, *, final: bool = False) -> None:
        for minute in range(len(self.samples) + 1, last + 1):
            self.region.advance_ms(MINUTE_MS)
            sample = UsageSample(
                task=self.task,
                token=self.start.token,
                interval=minute,
                start_ms=START_MS + (minute - 1) * MINUTE_MS,
                end_ms=START_MS + minute * MINUTE_MS,
                boot_ms=MINUTE_MS,
                cpu_used_ms=1,
                memory_peak=MIB,
                disk_bytes=minute * MIB,
                egress_total_bytes=minute**2,
                energy_mj=minute,
                final=final and minute == last,
            )
            self.samples.append(sample)
            if self.region.sessions:
                self._send(sample)

    def reconnect(self) -> None:
        self.region.attach(capability=NODE, runs=[self.start])
        for sample in self.samples[self.acked :]:
            self._send(sample)

    def _send(self, sample: UsageSample) -> None:
        for ack in sent(self.region.from_node("n1", sample), AckUsage):
            self.acked = max(self.acked, ack.interval)

    def records_of(self, meter: str) -> list[dict[str, Any]]:
        return [each for each in self.region.records("usage") if each["meter"] == meter]

    def record_ends(self) -> list[int]:
        return [(each["end_ms"] - START_MS) // MINUTE_MS for each in self.records_of(CPU_METER)]

    def assert_billed(self, minutes: int, *mirrored: dict[str, Any]) -> None:
        totals = Counter[str]()
        for each in (*mirrored, *self.region.records("usage")):
            totals[each["meter"]] += each["quantity"]
        run = self.region.run(self.task)
        assert totals[CPU_METER] == run.run_ms == minutes * MINUTE_MS
        assert totals[STORAGE_METER] == sum(range(minutes + 1)) * MINUTE_MS
        assert totals[EGRESS_METER] == minutes**2
        assert run.billing.billed.items() <= totals.items()


@pytest.mark.parametrize(
    ("terms", "ends"),
    [
        ({}, [1, 20, 40, 60, 69]),
        ({"price_minutes": (7,)}, [1, 7, 20, 40, 60, 67, 69]),
        ({"budget_ms": 86 * MINUTE_MS}, [1, 20, 40, 60, 67, 68, 69]),
    ],
)
def test_when_records_end(terms: dict[str, Any], ends: list[int]) -> None:
    run = LongRun(**terms)
    run.run_until(30)
    run.region.checkpoint("n1", run.start, 1, 30 * MINUTE_MS)
    run.run_until(69, final=True)
    assert run.record_ends() == ends
    run.assert_billed(69)


@pytest.mark.parametrize("has_rebooted", [False, True])
def test_a_dead_node_is_paid_until_its_last_sample(has_rebooted: bool) -> None:
    run = LongRun()
    run.run_until(5)
    run.region.restart()
    if has_rebooted:
        run.region.attach(capability=NODE, boot="b2", supervisor="k2")
    run.region.advance_ms(4_000)
    run.region.handle(Tick())
    assert run.record_ends() == [1, 5]
    run.assert_billed(5)


@pytest.mark.parametrize("restored_at", [5, 9, 20, 23])
@pytest.mark.parametrize("has_ended", [False, True])
def test_a_restored_region_bills_each_minute_once(restored_at: int, has_ended: bool) -> None:
    run = LongRun()
    run.run_until(5)
    backup = Backup(run.region)
    run.run_until(restored_at)
    mirrored = backup.restore()
    run.run_until(25, final=has_ended)
    run.reconnect()
    if has_ended:
        run.region.report_ended("n1", run.start)
    backup.replay(mirrored)
    run.region.connect_federation()
    run.reconnect()
    if not has_ended:
        run.run_until(26, final=True)
    run.assert_billed(len(run.samples), *mirrored)


def test_a_summed_record_weighs_the_grid_factor_by_energy_and_can_be_adjusted() -> None:
    run = LongRun()
    change_ms = START_MS + 2 * MINUTE_MS
    points = (GridPoint(START_MS, change_ms, 100), GridPoint(change_ms, START_MS + HOUR_MS, 600))
    run.region.handle(GridChanged(GridData(points)))
    run.run_until(3, final=True)
    _, summed = run.records_of(ENERGY_METER)
    assert (summed["quantity"], summed["grid_mg_per_kwh"]) == (5, 400_000)
    leaf = metering_records.seal(summed, seq=0, recorded_ms=change_ms, salt="0" * 32)
    assert metering_records.adjustment(leaf, n=1, quantity=-1, reason="stalled")["quantity"] == -1
