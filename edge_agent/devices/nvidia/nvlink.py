"""Find which GPUs NVLink connects, and how fast."""

from collections import Counter
from collections.abc import Mapping

import pynvml

from edge_agent.devices.nvidia.nvml import Handle, query
from intertie.base.values import changed
from intertie.model.pool import Device

_SWITCH = "switch"


def active_links(handle: Handle) -> list[int]:
    """Return the numbers of a GPU's links that are up."""
    active = []
    for link in range(pynvml.NVML_NVLINK_MAX_LINKS):
        state = query("nvmlDeviceGetNvLinkState", handle, link)
        if state is None:
            break  # Past the last link, NVML returns "invalid argument" or "not supported".
        if state == pynvml.NVML_FEATURE_ENABLED:
            active.append(link)
    return active


def link_bandwidths(handle: Handle) -> Counter[str]:
    """Return a GPU's GB/s to each peer, by the peer's bus ID. All switches count as one peer."""
    peers: Counter[str] = Counter()
    for link in active_links(handle):
        kind = query("nvmlDeviceGetNvLinkRemoteDeviceType", handle, link)
        remote = query("nvmlDeviceGetNvLinkRemotePciInfo", handle, link)
        version = query("nvmlDeviceGetNvLinkVersion", handle, link) or 0
        speed = _link_speed(version)
        if kind == pynvml.NVML_NVLINK_DEVICE_TYPE_SWITCH:
            peers[_SWITCH] += speed
        elif kind == pynvml.NVML_NVLINK_DEVICE_TYPE_GPU and remote is not None:
            peers[remote.busId.lower()] += speed
    return peers


def _link_speed(version: int) -> int:
    """Return the bandwidth of one link in GB/s."""
    # nvmlNvlinkVersion_t: 1 is NVLink 1.0, 2 to 6 are 2.0 to 4.0, and 7 is 5.0.
    if version <= 1:
        return 40
    return 50 if version < 7 else 100


def connect(gpus: Mapping[str, Device], peers: Mapping[str, Counter[str]]) -> dict[str, Device]:
    """Set the link fields of GPUs. Both arguments and the result are keyed by bus ID."""
    groups: list[set[str]] = []
    for bus in gpus:
        if reached := peers[bus].keys() & {_SWITCH, *gpus}:
            joined = {bus, *reached}.union(*(each for each in groups if each & {bus, *reached}))
            groups = [each for each in groups if not each & joined] + [joined]
    linked = dict(gpus)
    for group in groups:
        members = group - {_SWITCH}
        for bus in members:
            linked[bus] = changed(
                gpus[bus],
                link="nvswitch" if _SWITCH in peers[bus] else "nvlink",
                link_group=min(gpus[member].index for member in members),
                link_bandwidth=peers[bus][_SWITCH] or min(peers[bus].values(), default=0),
            )
    return linked
