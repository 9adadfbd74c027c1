"""`intertie region list --by-model`: the free devices of each model and region, with prices."""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from intertie.billing.metering.grant import RateTerms, resources_of
from intertie.billing.pricing.prices import PriceList
from intertie.cli.printing import Column, View
from intertie.formats.text import format_size
from intertie.model.meters import CU_METER, DEVICE_METER
from intertie.model.money import Money
from intertie.model.pool import Capacity, NodeClass, ResourceRequest
from intertie.model.states import Reachability, RegionState
from intertie.rules.capability.devices import find_data_sheet
from intertie.sdk.client import Client
from intertie.sdk.metering.grants import parse_keys
from intertie.sdk.resources import Region


@dataclass(frozen=True, slots=True)
class DeviceAvailability:
    """The devices of one model in one region.

    Attributes:
        free: The whole devices that a task could get now.
        max_free_per_node: The most of them on one node.
        on_demand: The devices of the nodes that the region would start when a task needs them.
        prices: The distinct prices of one device for an hour at normal priority, lowest first.
        problem: Why the region takes no tasks, or "".
    """

    model: str
    region: str
    memory: int
    free: int
    max_free_per_node: int
    on_demand: int
    prices: tuple[Money, ...]
    problem: str


def _free(row: DeviceAvailability) -> str:
    return f"{row.free} (+{row.on_demand} on demand)" if row.on_demand else str(row.free)


def _price(row: DeviceAvailability) -> str:
    if not any(each.total_nanos for each in row.prices):
        return "no charge"
    return " to ".join(dict.fromkeys((str(row.prices[0]), str(row.prices[-1]))))


def _json(row: DeviceAvailability) -> dict[str, Any]:
    names = ("model", "region", "memory", "free", "max_free_per_node", "on_demand", "problem")
    return {name: getattr(row, name) for name in names} | {
        "currency": row.prices[0].currency,
        "min_price_per_hour": f"{row.prices[0].to_decimal():f}",
        "max_price_per_hour": f"{row.prices[-1].to_decimal():f}",
    }


FREE_DEVICES: View[DeviceAvailability] = View(
    "devices",
    (
        Column("MODEL", lambda row: row.model),
        Column("MEMORY", lambda row: format_size(row.memory)),
        Column("REGION", lambda row: row.region + (f" ({row.problem})" if row.problem else "")),
        Column("FREE", _free),
        Column("ON ONE NODE", lambda row: str(row.max_free_per_node)),
        Column("PER DEVICE-HOUR", _price),
    ),
    lambda row: f"{row.region}/{row.model}",
    _json,
)


async def read_free_devices(client: Client) -> list[DeviceAvailability]:
    """Return the rows by model, with the cheapest region first."""
    keys = parse_keys(await client.metering.grant_keys(), "grant keys")
    tariffs: dict[str, PriceList] = {}
    for published in await client.metering.price_lists():
        tariff = published.open(keys)
        tariffs |= dict.fromkeys(published.regions, tariff)
        if published.common:
            tariffs[""] = tariff
    rows = [
        row
        async for region in client.list_regions()
        if region.state not in (RegionState.LEFT, RegionState.REMOVED)
        for row in free_devices_of(region, tariffs.get(region.id) or tariffs[""])
    ]
    return sorted(rows, key=lambda row: (row.model, row.prices[0].total_nanos, row.region))


def free_devices_of(region: Region, tariff: PriceList) -> Iterable[DeviceAvailability]:
    """Yield one row for each model and memory size in a region's last summary."""
    problem = ""
    if region.reachability is not Reachability.REACHABLE:
        problem = str(region.reachability).lower()
    elif region.state is not RegionState.ACTIVE:
        problem = str(region.state).lower()
    elif region.summary and not region.summary.accepting:
        problem = "not accepting"
    kinds: dict[tuple[str, int], list[NodeClass]] = defaultdict(list)
    for each in region.summary.classes if region.summary else ():
        if each.max_devices:
            kinds[each.model, each.device_memory].append(each)
    for (model, memory), classes in kinds.items():
        usable = [each for each in classes if not (problem or each.startable)]
        pilots = [each for each in classes if each.startable and not problem]
        blocks = [size for each in usable for size, nodes in each.free_blocks.items() if nodes]
        yield DeviceAvailability(
            model=model,
            region=region.id,
            memory=memory,
            free=Capacity.of(usable).free_devices,
            max_free_per_node=max(blocks, default=0),
            on_demand=Capacity.of(pilots).free_devices,
            prices=_hourly_prices(tariff, model),
            problem=problem,
        )


def _hourly_prices(tariff: PriceList, model: str) -> tuple[Money, ...]:
    """A tariff can price a device directly, or by its compute units."""
    sheet = find_data_sheet(model)
    request = ResourceRequest(cpu=0, memory=0, disk=0, devices=1)
    resources = resources_of(request, int(sheet.tflops) if sheet else 0)
    resources = {meter: resources[meter] for meter in resources.keys() & {DEVICE_METER, CU_METER}}
    terms = RateTerms((tariff.model_of(model),))
    periods = range(len(tariff.schedule.names))
    nanos = {tariff.hourly_nanos(resources, terms, period) for period in periods}
    return tuple(Money.of_nanos(tariff.currency, each) for each in sorted(nanos))
