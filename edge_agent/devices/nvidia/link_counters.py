"""Read the traffic and the errors of all NVLinks of a GPU."""

from collections.abc import Sequence
from typing import NamedTuple

import pynvml

from edge_agent.devices.nvidia.nvlink import active_links
from edge_agent.devices.nvidia.nvml import Handle, query

# The IDs of NVML_FI_DEV_NVLINK_* in nvml.h. Not every release of nvidia-ml-py has all of them.
_ALL_LINKS = 0xFFFF_FFFF
_RX_KIB, _TX_KIB = 139, 138
_ERROR_TOTALS = (45, 52, 59)
"""Bad data checksums, replays and recoveries, up to Hopper."""
_LINK_RX_BYTES, _LINK_TX_BYTES = 204, 202
_LINK_ERRORS = (208, 215)
"""Bad packets and recoveries of one link, from Blackwell on."""


class LinkCounters(NamedTuple):
    """Sums since the driver was loaded. None is unknown."""

    rx_bytes: int | None
    tx_bytes: int | None
    errors: int | None


def link_counters(gpu: Handle) -> LinkCounters:
    """Read the totals of a GPU. Where it has none, add up its links."""
    rx_kib, tx_kib = (_sum(gpu, [field], [_ALL_LINKS]) for field in (_RX_KIB, _TX_KIB))
    errors = _sum(gpu, _ERROR_TOTALS, [0])
    links = active_links(gpu) if None in (rx_kib, tx_kib, errors) else []
    return LinkCounters(
        rx_bytes=_sum(gpu, [_LINK_RX_BYTES], links) if rx_kib is None else rx_kib * 1024,
        tx_bytes=_sum(gpu, [_LINK_TX_BYTES], links) if tx_kib is None else tx_kib * 1024,
        errors=_sum(gpu, _LINK_ERRORS, links) if errors is None else errors,
    )


def _sum(gpu: Handle, fields: Sequence[int], scopes: Sequence[int]) -> int | None:
    requests = [(field, scope) for field in fields for scope in scopes]
    results = query("nvmlDeviceGetFieldValues", gpu, requests) if requests else None
    values = [r.value.ullVal for r in results or () if r.nvmlReturn == pynvml.NVML_SUCCESS]
    return sum(values) if values else None
