"""The plug-in for simulated devices. It reports what `intertie dev fault` has injected."""

import os
import signal
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from edge_agent.devices.nvidia.xids import xid_event
from edge_agent.devices.plugin import POSITION, DevicePlugin, EventSource, Exposure, Inventory
from intertie.base.values import changed
from intertie.model.devices import DeviceEvent, DeviceSample
from intertie.model.pool import Device
from serverlib.rules.capability import simulated

_VARIABLES = {
    "nvidia": ("CUDA_VISIBLE_DEVICES", "NVIDIA_VISIBLE_DEVICES"),
    "huawei": ("ASCEND_RT_VISIBLE_DEVICES", "ASCEND_VISIBLE_DEVICES"),
    "cambricon": ("MLU_VISIBLE_DEVICES", "CAMBRICON_VISIBLE_DEVICES"),
    "amd": ("ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"),
}
"""The first variable of a vendor selects the devices."""
_IDLE = DeviceSample(
    uuid="",
    utilization_percent=0,
    memory_used_bytes=0,
    memory_bandwidth_percent=0,
    pcie_rx_bytes_per_s=0,
    pcie_tx_bytes_per_s=0,
    pcie_max_bytes_per_s=32 * 10**9,
    pcie_errors=0,
    link_rx_bytes=0,
    link_tx_bytes=0,
    link_errors=0,
    ecc_corrected=0,
    ecc_uncorrected=0,
    throttling=(),
    clock_mhz=1_500,
    power_w=70,
    temperature_c=35,
    temperature_limit_c=90,
    processes={},
)


class SimulatedPlugin(DevicePlugin):
    """Devices that exist only in the agent's configuration (`fake_gpus`)."""

    def __init__(self, root: Path = Path("/")) -> None:
        super().__init__(root)
        text = os.environ[simulated.SETTINGS_VARIABLE]
        settings: simulated.Simulation = msgspec.json.decode(text, type=simulated.Simulation)
        self._software = simulated.simulated_software(settings.devices)
        self._devices = simulated.simulated_devices(settings.devices, settings.node)
        self._directory = Path(settings.state_dir, simulated.FAULTS_DIRECTORY)
        self.visibility_variables = _VARIABLES[self._devices[0].vendor][:1]

    def discover(self) -> Inventory:
        """List the configured devices."""
        return Inventory(devices=self._devices, software=self._software)

    def expose(self, device: Device) -> Exposure:
        """Set the variables as the vendor's plug-in does. There are no device files."""
        first, second = _VARIABLES[device.vendor]
        number = str(device.index)
        return Exposure(
            env={
                first: device.uuid if device.parent or device.vendor == "amd" else number,
                second: {"nvidia": device.uuid, "amd": POSITION}.get(device.vendor, number),
                "INTERTIE_SIMULATED_MEMORY": str(device.memory),
            },
            common_env={"CUDA_DEVICE_ORDER": "PCI_BUS_ID"} if device.vendor == "nvidia" else {},
            sandbox_env={first: "" if device.vendor == "amd" else POSITION},
        )

    def sample(self, devices: Sequence[Device]) -> Iterator[DeviceSample]:
        """Report idle devices, changed by the injected faults."""
        path = self._directory / simulated.FAULTS_FILE
        text = path.read_bytes() if path.exists() else b"{}"
        faults: simulated.Faults = msgspec.json.decode(text, type=simulated.Faults)
        if faults.vendor_call == "hang":
            threading.Event().wait()
        if faults.vendor_call == "crash":
            signal.raise_signal(signal.SIGKILL)
        for device in devices:
            if device.index not in faults.lost:
                yield changed(_IDLE, uuid=device.uuid, **faults.readings_of(device.index))

    def event_sources(self, devices: Sequence[Device]) -> Sequence[EventSource]:
        """Report each injected XID once."""
        uuids = {device.index: device.uuid for device in devices}

        def injected() -> Iterator[DeviceEvent]:
            for path in sorted(self._directory.glob(f"*{simulated.XID_SUFFIX}")):
                index, xid = map(int, path.read_text().split())
                path.unlink()
                yield xid_event(uuids.get(index, "hidden"), xid)

        return (injected,)
