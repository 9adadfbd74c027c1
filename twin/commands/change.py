"""Turn the flags of `intertie admin twin rehearse` into a `Change`."""

import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar

from federation.config import Config as FederationConfig
from federation.config import RouterSection
from intertie.base.values import changed
from intertie.billing.metering import canonical
from intertie.billing.pricing.prices import PriceList
from intertie.errors import invalid
from intertie.formats.lending_file import load_lending
from intertie.formats.policy_file import load_policy
from intertie.formats.snapshot_file import read_file
from intertie.formats.tariff_file import parse_tariff
from intertie.model import money
from intertie.model.units import parse_milli, parse_millis
from intertie.rules.scheduling.rehearsal import Change
from intertie.rules.scheduling.settings import SchedulerSettings
from intertie.rules.scheduling.snapshot import TwinSnapshot
from regional.config import Config as RegionConfig
from regional.config import PlacementSection, QueueSection
from serverlib.config import Settings, with_overrides
from twin.rehearsal.metrics import has_devices
from twin.workload.federation import check_region

_FIELDS = {"order": "mode"}
"""Configuration keys whose field in the scheduler's settings has another name."""
_METERS = {"gpu": "device", "core": "cpu", "gib": "memory"}
_MAX_ADDED_NODES = 100_000


class _Sections(Settings):
    removed: ClassVar[Mapping[str, str]] = {**FederationConfig.removed, **RegionConfig.removed}

    placement: PlacementSection = PlacementSection()
    queue: QueueSection = QueueSection()
    router: RouterSection = RouterSection()


def parse_change(snapshot: TwinSnapshot, flags: Mapping[str, Any]) -> Change:
    """Parse the command's parameters. Raise INVALID_FIELD or CONFIG_INVALID for a bad value."""
    regions = {region.name: region for region in snapshot.regions}

    def each(flag: str, equals_in_value: int = 0) -> Iterator[tuple[str, str]]:
        """Yield the region and value of each `[REGION=]VALUE`. No region means all of them."""
        for text in flags[flag] or ():
            region, value = text.split("=", 1) if text.count("=") > equals_in_value else ("", text)
            for name in [region] if region else regions:
                check_region(snapshot, name)
                yield name, value

    lending = {
        name: load_lending(Path(file), current=regions[name].lending)
        for name, file in each("lending")
    }
    for name, text in each("share"):
        if (share := parse_milli(text, "--share")) > 1000:
            raise invalid("--share", f"{text} is not between 0 and 1")
        lending[name] = changed(lending.get(name, regions[name].lending), lends=True, share=share)
    tariffs = {name: parse_tariff(read_file(Path(file)), file) for name, file in each("tariff")}
    for name in dict(each("price")):
        prices = [text for region, text in each("price") if region == name]
        tariffs[name] = _flat_tariff(prices, "gpu" if has_devices(snapshot) else "core")
    scheduler: dict[str, SchedulerSettings] = {}
    router = None
    for name, text in each("setting", equals_in_value=1):
        section, key, value = _setting(text)
        if section == "router":
            router = _with_field(router or snapshot.router, key, value)
        else:
            old = scheduler.get(name, regions[name].scheduler)
            new_section = _with_field(getattr(old, section), key, value)
            scheduler[name] = changed(old, **{section: new_section})
    for _, text in each("add_nodes"):
        if not (text.isdecimal() and 0 < int(text) <= _MAX_ADDED_NODES):
            raise invalid("--add-nodes", f"{text!r} is not a number from 1 to {_MAX_ADDED_NODES}")
    drains = (text.partition("=") for text in flags["drain"] or ())
    return Change(
        policy=load_policy(Path(flags["policy"])).canonical.decode() if flags["policy"] else None,
        lending=lending,
        scheduler=scheduler,
        router=router,
        tariffs={name: canonical.encode(t.to_fields()).decode() for name, t in tariffs.items()},
        drains={name: parse_millis(after or "0", "--drain") for name, _, after in drains},
        lost=tuple(flags["lose"] or ()),
        added_nodes={name: int(count) for name, count in each("add_nodes")},
        surge=flags["surge"],
    )


def _flat_tariff(prices: Sequence[str], default_unit: str) -> PriceList:
    """Return the tariff of prices such as `0.02EUR/core`. The last one of each unit applies."""
    by_meter = {}
    for text in prices:
        amount, _, unit = text.partition("/")
        meter = _METERS.get(unit.lower() or default_unit)
        if not (meter and (match := money.TEXT.fullmatch(amount))):
            raise invalid(
                "--price", f"{text!r} is not like 1.50EUR/gpu, 0.02EUR/core or 0.01EUR/GiB"
            )
        by_meter[meter] = match
    currency, *others = {match[2] for match in by_meter.values()}
    if others:
        raise invalid("--price", "all prices must have the same currency")
    rates = [{"meter": meter, "price": match[1]} for meter, match in by_meter.items()]
    flat = {"version": "flat", "currency": currency, "rates": rates}
    return parse_tariff(json.dumps(flat).encode(), "--price")


def _setting(text: str) -> tuple[str, str, object]:
    """Parse `section.key=value` with the rules of the services' configuration."""
    name, equals, value = text.partition("=")
    section, _, key = name.partition(".")
    if not (equals and key and section in _Sections.model_fields):
        raise invalid("--set", f"{text!r} is not like queue.*=, placement.*= or router.*=VALUE")
    parsed = getattr(with_overrides(_Sections(), {name: value}), section)
    return section, key, getattr(parsed, key)


def _with_field(settings: Any, key: str, value: object) -> Any:  # noqa: ANN401 - any section
    """Set the field of a configuration key. Some keys of `[queue]` are in its `order`."""
    for name in (_FIELDS.get(key, key), f"{key}_ms"):
        if name in settings.__struct_fields__:
            return changed(settings, **{name: type(getattr(settings, name))(value)})
    return changed(settings, order=_with_field(settings.order, key, value))
