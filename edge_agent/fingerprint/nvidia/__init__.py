"""Probe NVIDIA devices through NVML: inventory, metrics and critical errors.

Call `open_nvml` first and close the session afterwards. A device that fails while it is read is
returned as a `DeviceFailure` and does not affect the other devices.
"""

from edge_agent.fingerprint.nvidia.events import XidWatch, watch_xids
from edge_agent.fingerprint.nvidia.inventory import probe_nvidia
from edge_agent.fingerprint.nvidia.meters import sample_nvidia
from edge_agent.fingerprint.nvidia.session import NvmlSession, open_nvml

__all__ = ["NvmlSession", "XidWatch", "open_nvml", "probe_nvidia", "sample_nvidia", "watch_xids"]
