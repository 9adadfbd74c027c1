"""The pure parts of the device monitor: visibility, implausible readings and conditions."""

import csv
import math
from pathlib import Path
from typing import Any

import pytest

from edge_agent.devices.inventory import select_visible
from edge_agent.devices.nvidia.xids import KernelLog, xid_event
from edge_agent.devices.plugin import Exposure
from edge_agent.devices.readings import GROWTH_WINDOW_MS, ConditionDetector, plausible
from intertie.model.devices import DeviceSample, Severity
from intertie.model.pool import Device
from tests.support.datasets import data_file

GPUS = [
    Device(index=i, uuid=uuid, vendor="nvidia", model="H100", memory=1000)
    for i, uuid in enumerate(("GPU-aa11", "GPU-bb22", "GPU-cc33", "GPU-cc334"))
]


@pytest.mark.parametrize(
    ("values", "indexes"),
    [
        ([], [0, 1, 2, 3]),
        (["1"], [1]),
        (["2, 0"], [0, 2]),
        (["GPU-bb22,GPU-aa"], [0, 1]),
        (["GPU-cc33"], [2]),
        (["GPU-cc"], []),
        (["all"], [0, 1, 2, 3]),
        ([""], []),
        (["NoDevFiles"], []),
        (["0,-1,1"], [0]),
        (["2,1", "0"], [2]),
        (["GPU-parent"], [2, 3]),
    ],
)
def test_visibility_variables(values: list[str], indexes: list[int]) -> None:
    exposures = {gpu.uuid: Exposure(aliases=("GPU-parent",) * (gpu.index > 1)) for gpu in GPUS}
    assert [gpu.index for gpu in select_visible(GPUS, exposures, values)] == indexes


@pytest.mark.parametrize("value", [math.nan, math.inf, -1, 2**32 - 1, 2**64 - 1, "N/A"])
def test_implausible_readings_are_dropped(value: Any) -> None:
    names = ("utilization_percent", "memory_used_bytes", "temperature_c", "ecc_uncorrected")
    sample = DeviceSample(uuid="", power_w=70, **dict.fromkeys(names, value))
    assert plausible(sample, GPUS[0]) == DeviceSample(uuid="", power_w=70)


def test_conditions_follow_the_readings() -> None:
    detector = ConditionDetector()

    def codes(**readings: Any) -> list[str]:
        return [each.code for each in detector.conditions(DeviceSample(uuid="", **readings))]

    assert codes(ecc_corrected=5_000, temperature_c=85) == []
    assert codes(ecc_corrected=5_060) == []
    assert codes(ecc_corrected=5_120) == codes() == ["ecc-growth"]
    assert codes(ecc_corrected=5_121, at_ms=GROWTH_WINDOW_MS + 1) == []
    assert codes(ecc_uncorrected=1, temperature_c=99) == ["ecc-uncorrected", "overheating"]
    assert codes(temperature_c=99, temperature_limit_c=110) == []
    assert codes(temperature_c=88, temperature_limit_c=87) == []
    assert [codes(throttling=("power",)) for _ in range(3)] == [[], [], []]
    assert [codes(throttling=("thermal",)) for _ in range(3)] == [[], [], []]
    assert [codes(throttling=("hardware",)) for _ in range(3)] == [[], [], ["throttling"]]


@pytest.mark.parametrize(
    ("line", "severity"),
    [
        ("145, RLW_REMAP Nonfatal XC0 i0 Link 03 (0x00000004 0x00000100)", Severity.APPLICATION),
        ("149, NETIR_INT  Fatal   XC0 i0 Link -1", Severity.FATAL),
        ("149, pid=7, name=x Fatal XC0 i0, unknown text", Severity.DEGRADING),
        ("154, GPU recovery action changed from 0x0 (None) to 0x1 (PF FLR)", Severity.FATAL),
        ("154, GPU recovery action changed from 0x1 (PF FLR) to 0x0 (None)", Severity.APPLICATION),
    ],
)
def test_kernel_log_text_decides_some_severities(
    tmp_path: Path, line: str, severity: Severity
) -> None:
    (path := tmp_path / "kmsg").touch()
    log = KernelLog(path)
    path.write_text(f"4,1,5,-;NVRM: Xid (PCI:0018:01:00): {line}\n")
    ((_, xid, text),) = log.read()
    assert xid_event("", xid, text).severity is severity


def test_xid_severities_agree_with_the_catalog() -> None:
    catalog = data_file("failures/xid_catalogue.csv")
    for row in csv.DictReader(catalog.read_text().splitlines()):
        severity = xid_event("", int(row["xid"])).severity
        if row["suggested_label"] in ("user_code", "ignore", "consequence"):
            assert severity is Severity.APPLICATION, row
        if row["suggested_label"] in ("hardware", "communication"):
            assert severity is not Severity.APPLICATION, row
        if "fatal)" in row["published_action"].replace("non-fatal", ""):
            assert severity is Severity.FATAL, row
