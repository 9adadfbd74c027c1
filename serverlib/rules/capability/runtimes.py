"""Which software a device and its driver can run. Routing and the node's own check share this.

Source: NVIDIA's guide "CUDA Compatibility". A driver runs all minor versions of its major version,
and all older ones. Forward compatibility adds the next major version, on data center GPUs only.
"""

import re
from collections.abc import Mapping

from intertie.model.pool import Device
from intertie.model.runtimes import CUDA, VENDOR_RUNTIMES

_LAST_CUDA_MAJOR = {"kepler": 11, "maxwell": 12, "pascal": 12, "volta": 12}
"""Later toolkits have no code for the architecture, even if their driver supports it."""
_DESKTOP_MODEL = re.compile(r"GeForce|RTX|Quadro|TITAN|\b(GB10|T\d{3,4})\b", re.IGNORECASE)


def runtime_tags(device: Device, software: Mapping[str, str]) -> dict[str, str]:
    """Return the known values of `RUNTIME_TAGS`. `software` has the versions on the node."""
    runtime = VENDOR_RUNTIMES.get(device.vendor)
    tags = {"device_runtime": runtime} if runtime else {}
    if runtime == CUDA and (version := re.match(r"[0-9]{1,2}", software.get(CUDA, ""))):
        major = int(version[0])
        forward = major if _DESKTOP_MODEL.search(device.model) else major + 1
        last = _LAST_CUDA_MAJOR.get(device.architecture, forward)
        tags["cuda_major"] = str(min(major, last))
        tags["cuda_compat_major"] = str(min(forward, last))
    return tags
