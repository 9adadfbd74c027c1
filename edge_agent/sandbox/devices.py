"""Find the device files of a run's accelerators. A sandbox has no others."""

import re
from collections.abc import Sequence
from pathlib import Path

from edge_agent.sandbox.host import read_text
from intertie.model.pool import Device

_NVIDIA = ("nvidiactl", "nvidia-uvm", "nvidia-uvm-tools", "nvidia-modeset")
_ASCEND = ("davinci_manager", "devmm_svm", "hisi_hdc")


def device_files(devices: Sequence[Device], *, rdma: bool, root: Path = Path("/")) -> list[str]:
    """Return the paths below /dev that exist. `root` is the file system root; tests pass one."""
    names = {"infiniband"} if rdma else set()
    minors = _nvidia_minors(root) if devices else {}
    for device in devices:
        if device.vendor in ("ascend", "huawei"):
            names |= {*_ASCEND, f"davinci{device.index}"}
        elif (minor := minors.get(device.parent or device.uuid)) is not None:
            names |= {*_NVIDIA, f"nvidia{minor}", *(["nvidia-caps"] if device.parent else [])}
    return sorted(f"/dev/{name}" for name in names if (root / "dev" / name).exists())


def _nvidia_minors(root: Path) -> dict[str, str]:
    """Return the minor number of each GPU's device file, by UUID. It can differ from the index."""
    minors = {}
    for file in (root / "proc/driver/nvidia/gpus").glob("*/information"):
        text = read_text(file)
        uuid = re.search(r"^GPU UUID:\s*(\S+)", text, re.MULTILINE)
        minor = re.search(r"^Device Minor:\s*(\d+)", text, re.MULTILINE)
        if uuid and minor:
            minors[uuid[1]] = minor[1]
    return minors
