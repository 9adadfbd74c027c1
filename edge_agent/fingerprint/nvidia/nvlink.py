"""Probe the NVLinks of a device."""

from collections import Counter

import pynvml

from edge_agent.fingerprint.model import (
    Absence,
    Found,
    LinkPeer,
    NotFound,
    NvLinkGroup,
    Probe,
)
from edge_agent.fingerprint.nvidia.session import Handle, query

PEERS = {
    pynvml.NVML_NVLINK_DEVICE_TYPE_GPU: LinkPeer.GPU,
    pynvml.NVML_NVLINK_DEVICE_TYPE_SWITCH: LinkPeer.SWITCH,
    pynvml.NVML_NVLINK_DEVICE_TYPE_IBMNPU: LinkPeer.CPU,
}


def groups(handle: Handle) -> Probe[tuple[NvLinkGroup, ...]]:
    """Return the active links grouped by peer. Without NVLink the result is `Found` and empty."""
    active: Counter[tuple[LinkPeer, str, int]] = Counter()
    for link in range(pynvml.NVML_NVLINK_MAX_LINKS):
        state = query(pynvml.nvmlDeviceGetNvLinkState, handle, link)
        if isinstance(state, NotFound):
            if state.absence is Absence.DENIED:
                return state
            break  # Past the last link, NVML returns "invalid argument" or "not supported".
        if state.value == pynvml.NVML_FEATURE_ENABLED:
            active[_remote_end(handle, link)] += 1
    found = tuple(
        NvLinkGroup(peer, bus_id, links, version)
        for (peer, bus_id, version), links in sorted(active.items())
    )
    return Found(found, "nvmlDeviceGetNvLinkState")


def _remote_end(handle: Handle, link: int) -> tuple[LinkPeer, str, int]:
    """Return the peer's kind, its bus ID and the NVLink version, with defaults if unknown."""
    kind = query(pynvml.nvmlDeviceGetNvLinkRemoteDeviceType, handle, link)
    place = query(pynvml.nvmlDeviceGetNvLinkRemotePciInfo, handle, link)
    version = query(pynvml.nvmlDeviceGetNvLinkVersion, handle, link)
    peer = PEERS.get(kind.value, LinkPeer.UNKNOWN) if isinstance(kind, Found) else LinkPeer.UNKNOWN
    return (
        peer,
        place.value.busId if isinstance(place, Found) else "",
        version.value if isinstance(version, Found) else 0,
    )
