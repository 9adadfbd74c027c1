"""A generated month on two device models, under tariffs with one rate for all devices."""

from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property

from intertie.billing.metering.observation import RunObservation
from intertie.billing.pricing.prices import PriceList
from intertie.model.meters import CU_METER, DEVICE_METER
from intertie.model.money import Money
from regional.domain.metering_records import Body
from tests.support.month import CPU, MINUTE_MS, Month

H100 = "NVIDIA H100 80GB HBM3"
A100 = "NVIDIA A100-SXM4-40GB"
TEAMS = ("vision", "视觉组", "007")


class DeviceMonth(Month):
    """Each task has one device, which costs 6 EUR an hour, and 10 compute units for 0.06 EUR each.

    Even tasks run on an H100, and odd ones on an A100. Task 0 has its last minute on an A100.
    Task 6 loses a minute to a reclaim, and a minute to a hardware failure.
    """

    @cached_property
    def prices(self) -> dict[str, PriceList]:
        rates = {
            CPU: Money("EUR", 1),
            DEVICE_METER: Money("EUR", 6),
            CU_METER: Money("EUR", 0, 60_000_000),
        }
        return {
            version: PriceList(
                version, "EUR", 2, rates, reclaim_credit_percent=100, hardware_credit_percent=100
            )
            for version in (f"{region}-1" for region in self.regions)
        }

    def observation(self, n: int) -> RunObservation:
        observed = super().observation(n)
        resources = {CPU: 1_000, DEVICE_METER: 1_000, CU_METER: 10_000}
        grant = replace(observed.grant, resources=resources)
        return replace(observed, grant=grant, labels={"team": TEAMS[n % len(TEAMS)]})

    def bodies(self, n: int) -> Iterator[Body]:
        model = A100 if n % 2 else H100
        last_minute_ms = self.observation(n).until_ms - MINUTE_MS
        for body in super().bodies(n):
            if n == 0 and body["start_ms"] == last_minute_ms:
                body = body | {"run": "1-1.2", "rid": body["rid"].replace("1-1.1", "1-1.2")}
                model = A100
            if body.get("meter") == DEVICE_METER or body.get("reclaimed_ms"):
                body = body | {"model": model}
            if n == 6 and body["kind"] == "run_end":
                body = body | {"hardware_ms": MINUTE_MS, "lost_ms": 2 * MINUTE_MS}
                body["useful_ms"] -= MINUTE_MS
            yield body
