"""Estimate the speed of devices, so that offers with different models can be compared."""

import math
from functools import lru_cache

from intertie.base.values import Value, changed
from intertie.model.pool import WHOLE, Device, NodeClass, Performance
from intertie.model.requires import parse_number
from intertie.model.tags import NUMBER_FORMATS
from intertie.rules.capability.devices import DataSheet, data_sheet, find_data_sheet
from intertie.rules.capability.performance import nominal
from serverlib.rules.capability.formats import number_formats

PERFORMANCE_TAGS = ("device_tflops", "device_bandwidth", "device_performance")
_SUSTAINED = 0.75
"""The assumed share of its data sheet that a healthy device reaches in a probe."""
_MIN_TFLOPS_PER_GB_S = 0.07
"""Much of a job waits for memory, so weak matrix units cost less than the data sheet suggests. By
its sheet a P100 has 0.35 of a V100, and Gavel (Narayanan et al., OSDI 2020) measured 0.79."""
_UNLISTED_POWER = 84.0
"""The power of a model without a data sheet: a quarter of a V100, as Gavel measured for a K80."""


class DeviceModel(Value, frozen=True):
    """Devices that are equally fast. The ratio of two `power` values is a guess of their speeds."""

    name: str
    power: float
    has_sheet: bool


def round_down(value: float) -> float:
    """Drop at most a tenth of a positive measurement, so that equal nodes stay in one class."""
    unit = 10.0 ** (math.floor(math.log10(value)) - 1)
    step = max(unit * factor for factor in (1, 2, 5) if factor == 1 or unit * factor <= value / 10)
    return math.floor(value / step + 1e-9) * step


def performance_tags(figures: Performance | None) -> dict[str, str]:
    """Return the values of `PERFORMANCE_TAGS`, or no tags if there are no figures."""
    if figures is None:
        return {}
    numbers = [figures.tflops, figures.memory_bandwidth]
    if figures.source == "measured":
        numbers = [round_down(number) for number in numbers]
    return dict(zip(PERFORMANCE_TAGS, (*(f"{n:g}" for n in numbers), figures.source), strict=True))


def _claimed_shares(c: NodeClass, limit: Performance) -> list[float]:
    """Return the advertised TFLOPS and bandwidth of a class, relative to the nominal ones."""
    peaks = zip(PERFORMANCE_TAGS, (limit.tflops, limit.memory_bandwidth), strict=False)
    return [(parse_number(c.tags.get(name, "")) or peak) / peak for name, peak in peaks]


def data_sheet_tags(device: Device | NodeClass, architecture: str = "") -> dict[str, str]:
    """Return the tags that follow from a device's model. A partition gets its share of figures."""
    formats = number_formats(device.vendor, device.model, architecture)
    tags = {name: str(name in formats).lower() for name in NUMBER_FORMATS if formats}
    if figures := nominal(device):
        tags["device_memory_bandwidth"] = f"{figures.memory_bandwidth:g}"
        # The federation does not know the architecture, and must not overrule a region that does.
        for name in ("bf16", "fp16") if formats else ():
            tags[f"device_{name}"] = f"{figures.tflops:g}" if name in formats else "0"
    return tags


def capped(c: NodeClass) -> NodeClass:
    """Replace what a region claims if it contradicts the data sheet."""
    known = data_sheet_tags(c).items()
    if wrong := {name: value for name, value in known if c.tags.get(name, value) != value}:
        c = changed(c, tags={**c.tags, **wrong})
    limit = nominal(c)
    if limit is None or max(_claimed_shares(c, limit)) <= 1:
        return c
    return changed(c, tags={**c.tags, **performance_tags(limit)})


def model_of(c: NodeClass) -> DeviceModel:
    """Return the model of a node class. A partition is a model of its own."""
    return _model(c.vendor, c.model, c.partition or WHOLE)


def named_model(name: str) -> DeviceModel | None:
    """Return the model for a name that a user gives, such as `A100`, if it has a data sheet."""
    sheet = find_data_sheet(name)
    return DeviceModel(sheet.name, _power(sheet), has_sheet=True) if sheet else None


@lru_cache(maxsize=1024)
def _model(vendor: str, model: str, partition: int) -> DeviceModel:
    sheet = data_sheet(vendor, model)
    name = sheet.name if sheet else model
    if partition != WHOLE:
        name += f" ({partition / WHOLE:.0%})"
    power = _power(sheet) if sheet else _UNLISTED_POWER
    return DeviceModel(name, power * partition / WHOLE, sheet is not None)


def _power(sheet: DataSheet) -> float:
    """Return the geometric mean of compute and memory bandwidth."""
    tflops = max(sheet.tflops, _MIN_TFLOPS_PER_GB_S * sheet.memory_bandwidth)
    return math.sqrt(tflops * sheet.memory_bandwidth)


def probed_share(c: NodeClass) -> float:
    """Return the speed of a class relative to healthy devices of its model, from 0.01 to 1."""
    if "device_tflops" not in c.tags or c.tags.get("device_performance") == "nominal":
        return 1.0
    if (limit := nominal(c)) is None:
        return 1.0
    reached = math.sqrt(math.prod(_claimed_shares(c, limit))) / _SUSTAINED
    return min(1.0, max(0.01, reached))


def relative_speed(c: NodeClass, reference: str) -> float | None:
    """Return a class's speed relative to a model such as `A100`, or None without data sheets."""
    model, named = model_of(c), named_model(reference)
    return model.power / named.power if named and model.has_sheet else None
