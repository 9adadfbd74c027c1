"""Match a request against a kind of device. The router and the regions apply the same rules."""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import lru_cache

from intertie.base.values import changed
from intertie.model.pool import WHOLE, ResourceRequest
from intertie.model.units import GIB
from intertie.rules.capability.matching import model_matches

PCIE_BANDWIDTH = 32
"""GB/s that any two devices of a node are assumed to have: PCIe 3.0 x16, both directions."""
_SOLD_GIB = (16, 20, 24, 32, 40, 48, 64, 71, 72, 80, 94, 96, 128, 141, 144, 180, 186, 192, 256, 288)
"""Common sizes of devices and partitions. Any other is taken to be a whole number of GiB."""
_ALIASES = {"ascend": "huawei"}


def common_models(first: Sequence[str], second: Sequence[str]) -> tuple[str, ...]:
    """Return the names that both lists accept. Of `H100` and `H100 PCIe`, that is the latter."""
    if not first or not second:
        return (*first, *second)
    names = [name for name in first if model_matches(second, name)]
    names += [name for name in second if model_matches(first, name)]
    return tuple(dict.fromkeys(names))


def vendor_matches(accepted: Sequence[str], vendor: str) -> bool:
    """Return whether a vendor is one of the accepted vendors, in any case."""
    return not accepted or vendor.lower() in _vendors(tuple(accepted))


@lru_cache(maxsize=256)
def _vendors(names: tuple[str, ...]) -> frozenset[str]:
    return frozenset(_ALIASES.get(name, name) for name in map(str.lower, names))


@lru_cache(maxsize=1024)
def nominal_memory(reported: int) -> int:
    """Return the bytes with which a device is sold, given those that its driver reports.

    Firmware and ECC take up to an eighth: an H100 has 79.6 of 80 GiB, and a 310P 42.7 of 48.
    """
    whole_gib = min(-(-reported // GIB), 1024)  # A forged size must not overflow 64 bits.
    sizes = (gib * GIB for gib in (*_SOLD_GIB, whole_gib))
    return next((size for size in sizes if size * 7 // 8 < reported <= size), reported)


def extra_host_memory(request: ResourceRequest, unified_memory: int) -> int:
    """Return the bytes that a rank needs beside `request.memory`, on devices of a unified size."""
    is_sized = request.device_memory < unified_memory and not request.fraction
    return request.devices * request.device_memory if is_sized else 0


def allows_sharing(request: ResourceRequest, partition: int, tags: Mapping[str, str]) -> bool:
    """Return False if the request would be a soft share of a device that cannot have any."""
    is_soft = bool(request.sharing) and not partition and request.fraction < WHOLE
    return not is_soft or tags.get("soft_shares") != "false"


def device_share(request: ResourceRequest, memory: int, partition: int = 0) -> int:
    """Return the thousandths of a physical device that a request takes, or 0 if it does not fit.

    Args:
        request: A request for whole devices or for a share.
        memory: The reported memory of the device or partition, in bytes.
        partition: The size of a hardware partition (MIG) in thousandths, or 0 for a plain device.
    """
    nominal = nominal_memory(memory)
    if nominal < request.device_memory:
        return 0
    if not request.sharing:
        return WHOLE if partition in (0, WHOLE) else 0
    max_share = request.max_share or WHOLE
    if partition > max_share:
        return 0
    if partition:
        return (request.fraction or partition) if request.fraction <= partition else 0
    if request.sharing == "hw" or not memory:
        return 0
    if request.fraction:
        has_memory = request.device_memory * WHOLE <= nominal * request.fraction
        return request.fraction if has_memory else 0
    # The run is stopped above its share, so a size must be there in full.
    needed = min(WHOLE, -(-request.device_memory * WHOLE // memory))
    return needed if needed <= max_share else 0


def with_max_share(
    request: ResourceRequest,
    shares: Collection[int],
    left: int,
    has_space: Callable[[ResourceRequest, int], bool],
) -> ResourceRequest:
    """Decide how much of a quota a share of a device takes, before its device is known.

    The request is kept to the devices of which it takes least if those have space for all that
    the quota allows. Otherwise it may use every device that the quota allows.

    Args:
        request: A request for a share.
        shares: The thousandths that it would occupy on each kind of device that it fits.
        left: The thousandths that the quota has left. If no share is that small, the smallest
            is chosen, and the request must wait.
        has_space: Whether a number of such requests could start now.
    """
    bounded = changed(request, max_share=min(shares, default=request.max_share))
    for share in sorted(shares)[1:]:
        if share > left or has_space(bounded, left // bounded.max_share):
            break
        bounded = changed(request, max_share=share)
    return bounded


def needs_link(request: ResourceRequest) -> bool:
    """Return whether the devices of a rank must be connected by more than PCIe."""
    return request.devices > 1 and (
        request.topology == "nvlink" or request.link_bandwidth > PCIE_BANDWIDTH
    )
