"""The plug-in for Huawei Ascend NPUs. It parses the output of `npu-smi`.

See docs/tasks/accelerators.md.
"""

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from edge_agent.devices.ascend_health import health_conditions
from edge_agent.devices.files import host_path, matching
from edge_agent.devices.pci import locate, read_attribute
from edge_agent.devices.plugin import POSITION, DevicePlugin, Exposure, Inventory
from edge_agent.devices.tools import number, run_tool, script_variables, unknown_format
from intertie.base.values import changed
from intertie.model.devices import DeviceSample
from intertie.model.pool import Device
from intertie.model.units import MIB
from intertie.rules.capability.devices import virtual_partition

_HEADER = re.compile(
    r"NPU +(?:ID *\| *)?Name *\| *Health *\| *Power\(W\) +Temp\(C\).*\n"
    r".*Bus-Id *\| *(?:AICore|NPU Util)\(%\) +\w+-Usage\(MB\)"
)
# Each chip has two rows. The 310P and the 910C print a device number after the chip number.
# The 950 has no chip number, and has the name in a separate column.
_CHIP = re.compile(
    r"\| *(?P<npu>\d+)[ |]+(?P<name>[^|\n]*?) *\| *(?P<health>[A-Za-z]+) *\|(?P<first>.*)\n *"
    r"\|(?: +\|)? *(?P<chip>\d*) *(?P<device>\d*)[^|\n]*\| *(?P<bus>\S+) *\|(?P<second>.*)"
)
_PROCESS = re.compile(r"\| *(\d+) *(\d*) *\| *(\d+) *\|.*?\| *(\d+) *\|")
# The files that Ascend Docker Runtime adds. Every 910 needs the first two. Other products have
# only some of the files.
_910_FILES = ("/dev/devmm_svm", "/dev/hisi_hdc")
_OPTIONAL_FILES = (*_910_FILES, "/dev/dvpp_cmdlist", "/dev/uburma", "/dev/ummu")
_INSTALL_INFO = "/etc/ascend_install.info"
# The mounts of Ascend Docker Runtime, and the addresses of the NPUs' own NICs, which HCCL reads.
_DRIVER_PATHS = (
    _INSTALL_INFO,
    "/etc/hccl_rootinfo.json",
    "/etc/hccn.conf",
    "/usr/local/bin/npu-smi",
    "/usr/local/sbin/npu-smi",
    "/usr/local/dcmi",
    "/var/queue_schedule",
)
_UB_DRIVER_LIST = "/etc/ascend-docker-runtime.d/ub_driver.list"
"""The files of the 950's UnifiedBus driver. Each line is a path or a pattern."""
_LIBRARY_DIRECTORIES = ("driver/lib64/common", "driver/lib64/driver", "driver/lib64")
_TOOLKIT_PATTERNS = ("ascend-toolkit", "cann*", "nnal")
_HCCS_DIRECT, _HCCS_SWITCHED = 56, 392
"""GB/s between two NPUs, over one link or over all seven."""


@dataclass(frozen=True, slots=True)
class _Chip:
    """One chip of `npu-smi info`.

    Attributes:
        row: The named groups of `_CHIP`.
        selector: The arguments that select the chip in `npu-smi info -t`.
        file_number: The N of /dev/davinciN.
    """

    row: dict[str, str]
    selector: tuple[str, ...]
    model: str
    file_number: str
    memory: int
    sample: DeviceSample


def _read_chips() -> tuple[str, list[_Chip]]:
    """Return the tool's version and the chips, in the order of the runtime's device numbers."""
    output = run_tool("npu-smi", "info")
    table, _, processes = output.partition("Process id")
    if not _HEADER.search(table) or not _CHIP.search(table):
        raise unknown_format("npu-smi", output)
    chips = []
    for row in (match.groupdict() for match in _CHIP.finditer(table)):
        # The last column with a size is HBM, or DDR on a product without HBM.
        sizes = [pair for pair in re.findall(r"(\d+) */ *(\d+)", row["second"]) if int(pair[1])]
        used, total = (int(size) * MIB for size in sizes[-1]) if sizes else (0, 0)
        selector = ("-i", row["npu"], *(("-c", row["chip"]) if row["chip"] else ()))
        model = f"Ascend {row['name'].removeprefix('Ascend').strip()}"
        if model == "Ascend 910" and "Phy-ID" in table:  # An Atlas A3 does not print its suffix.
            model += " (910C)"
        memory_by_pid = {
            int(pid): int(size) * MIB
            for npu, chip, pid, size in _PROCESS.findall(processes)
            if (npu, chip) == (row["npu"], row["chip"])
        }
        sample = DeviceSample(
            uuid=f"NPU-{row['npu']}-{row['chip'] or 0}",
            utilization_percent=number(r"^ *(\S+)", row["second"]),
            memory_used_bytes=used if total else None,
            power_w=number(r"^ *(\S+)", row["first"]),
            temperature_c=number(r"^ *\S+ +([^\s|]+)", row["first"]),
            processes=memory_by_pid if processes else None,
        )
        chips.append(_Chip(row, selector, model, row["device"] or row["npu"], total, sample))
    version = re.search(r"Version: *([^\s|]+)", table)
    return version[1] if version else "unknown", chips


def _with_hccs(device: Device, chip: _Chip, topology: str) -> Device:
    """Set a device's link fields from the matrix of `npu-smi info -t topo`."""
    rows = re.findall(r"^\s*((?:NPU|Phy-ID)\d+)[ \t]+(?!NPU|Phy-ID)(\S.*)", topology, re.MULTILINE)
    for position, (name, cells) in enumerate(rows):
        links = cells.split()
        peers = [i for i, link in enumerate(links) if link.startswith(("HCCS", "SIO"))]
        if peers and name in (f"NPU{chip.row['npu']}", f"Phy-ID{chip.file_number}"):
            speed = _HCCS_SWITCHED if "HCCS_SW" in links else _HCCS_DIRECT
            group = min(position, *peers)
            return changed(device, link="hccs", link_group=group, link_bandwidth=speed)
    return device


def _with_details(sample: DeviceSample, details: str) -> DeviceSample:
    """Add the readings from the output of `npu-smi info -t usages`, `ecc`, `hccs`, `pcie-err`."""

    def sum_of_links(counter: str) -> int | None:
        match = re.search(rf"hccs {counter} *: *\[([\d ]+)\]", details)
        return sum(map(int, match[1].split())) if match else None

    kind = "HBM" if "HBM" in details else "DDR"
    return changed(
        sample,
        memory_bandwidth_percent=number(rf"{kind} Bandwidth Usage.*: *(\S+)", details),
        ecc_corrected=number(rf"{kind} Single Bit Error Count *: *(\S+)", details),
        ecc_uncorrected=number(rf"{kind} Double Bit Error Count *: *(\S+)", details),
        pcie_errors=number(r"Retry Count *: *(\S+)", details),
        link_rx_bytes=sum_of_links("rx bytes"),
        link_tx_bytes=sum_of_links("tx bytes"),
        link_errors=sum_of_links("error count"),
    )


class AscendPlugin(DevicePlugin):
    """Runs `npu-smi`. Each chip is one device."""

    visibility_variables = ("ASCEND_RT_VISIBLE_DEVICES",)

    def __init__(self, root: Path = Path("/")) -> None:
        super().__init__(root)
        self._chips: list[_Chip] = []
        self._details: dict[str, dict[str, str]] = {}  # The last output, by UUID and topic.
        self._sample_count = 0

    def discover(self) -> Inventory:
        """List the chips and their HCCS links."""
        version, self._chips = _read_chips()
        topology = run_tool("npu-smi", "info", "-t", "topo", optional=True)
        devices = []
        for index, chip in enumerate(self._chips):
            device = Device(
                index=index,
                uuid=chip.sample.uuid,
                vendor="huawei",
                model=chip.model,
                memory=chip.memory,
                healthy=chip.row["health"] in ("OK", "Warning"),
                link="pcie",
                partition=virtual_partition(chip.model),
                exclusive=True,  # The driver refuses a second container, with error -8020.
            )
            devices.append((_with_hccs(device, chip, topology), chip.row["bus"]))
        return Inventory(devices=tuple(locate(devices, self.root)), software={"npu-smi": version})

    def expose(self, device: Device) -> Exposure:
        """Return the chip's variables and files. In a sandbox, the runtime numbers chips from 0."""
        file_number = self._chips[device.index].file_number
        files = [f"/dev/davinci{file_number}", "/dev/davinci_manager"]
        if "910" in device.model:
            files += _910_FILES
        prefix = self._install_prefix()
        listed = re.findall(r"(?m)^/\S+", read_attribute(host_path(self.root, _UB_DRIVER_LIST)))
        bus_files = matching(self.root, *listed)
        bus_directories = (str(Path(path).parent) for path in bus_files if ".so" in Path(path).name)
        return Exposure(
            env={
                "ASCEND_RT_VISIBLE_DEVICES": str(device.index),
                "ASCEND_VISIBLE_DEVICES": file_number,
            },
            files=tuple(files),
            remedy="check the Ascend driver with `npu-smi info` and `dmesg`, or reboot",
            optional_files=_OPTIONAL_FILES,
            driver_paths=(f"{prefix}/driver", *_DRIVER_PATHS, *bus_files),
            toolkit_paths=matching(self.root, *(f"{prefix}/{name}" for name in _TOOLKIT_PATTERNS)),
            library_directories=(
                *(f"{prefix}/{name}" for name in _LIBRARY_DIRECTORIES),
                *bus_directories,
            ),
            toolkit_env=self._cann_variables,
            sandbox_env={"ASCEND_RT_VISIBLE_DEVICES": POSITION},
        )

    @cached_property
    def _cann_variables(self) -> dict[str, str]:
        prefix = host_path(self.root, self._install_prefix())
        scripts = (prefix / name / "set_env.sh" for name in ("ascend-toolkit", "cann"))
        return next((script_variables(each) for each in scripts if os.access(each, os.R_OK)), {})

    def _install_prefix(self) -> str:
        """Return the directory that contains `driver`, and usually the CANN toolkit."""
        info = read_attribute(host_path(self.root, _INSTALL_INFO))
        match = re.search(r"^Driver_Install_Path_Param=(/\S*)", info, re.MULTILINE)
        return match[1].rstrip("/") if match else "/usr/local/Ascend"

    def sample(self, devices: Sequence[Device]) -> Iterator[DeviceSample]:
        """Read the table of all chips, and the details of the next chip in rotation.

        Each detail needs a separate call for each chip, which takes about half a second.
        """
        uuids = {device.uuid for device in devices}
        chips = [chip for chip in _read_chips()[1] if chip.sample.uuid in uuids]
        rotation, next_position = divmod(self._sample_count, len(chips) or 1)
        self._sample_count += 1
        for position, chip in enumerate(chips):
            details = self._details.setdefault(chip.sample.uuid, {})
            if position == next_position:
                for topic in ("usages", "ecc", "pcie-err" if rotation % 2 else "hccs"):
                    arguments = ("info", "-t", topic, *chip.selector)
                    details[topic] = run_tool("npu-smi", *arguments, optional=True)
            state = chip.row["health"]
            command = ("npu-smi", "info", "-t", "health", *chip.selector)
            if state != "Warning":
                details["health"] = ""
            elif position == next_position or not details.get("health"):
                details["health"] = run_tool(*command, optional=True)
            conditions = health_conditions(state, details["health"], " ".join(command))
            sample = _with_details(chip.sample, "".join(details.values()))
            yield changed(sample, conditions=conditions)
