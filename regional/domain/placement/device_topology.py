"""Choose the devices of a rank within one node: the smallest domain that fits.

The domains are, in order of importance: an island of devices that NVLink or HCCS connects, a NUMA
node, and a PCIe switch.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import lru_cache

from intertie.base.values import Value
from intertie.model.pool import Device

_DOMAINS: tuple[Callable[[Device], int], ...] = (
    lambda device: device.link_group,
    lambda device: device.numa,
    lambda device: device.pcie_group,
)


class Reach(Value, frozen=True, cache_hash=True):
    """How close the free devices of a node are.

    Attributes:
        count: The number of free devices.
        islands: The free devices of each island, largest first.
        local: The most that share both an island and a NUMA node.
        numa: The most that share a NUMA node.
    """

    count: int
    islands: tuple[int, ...]
    local: int
    numa: int

    def distance(self, devices: int) -> float:
        """Rate the best set of so many devices: 0 is as close as possible, 1 crosses sockets."""
        if devices <= max(1, self.local):
            return 0.0
        if self.islands and devices <= self.islands[0]:
            return 0.1
        return 0.6 if devices <= self.numa else 1.0


def reach_of(devices: Sequence[Device]) -> Reach:
    """Summarize the positions of free devices."""
    return _reach(tuple((device.link_group, device.numa) for device in devices))


@lru_cache(maxsize=4096)
def _reach(positions: tuple[tuple[int, int], ...]) -> Reach:
    linked = [position for position in positions if position[0] >= 0]
    return Reach(
        len(positions),
        tuple(sorted(Counter(island for island, _ in linked).values(), reverse=True)),
        max(Counter(linked).values(), default=0),
        max(Counter(numa for _, numa in positions).values(), default=0),
    )


def closest_devices(free: Sequence[Device], count: int, depth: int = 0) -> list[Device]:
    """Return `count` of the free devices from the fullest domain that has enough of them.

    Taking the fullest domain keeps the others whole for larger runs. If no domain has enough, the
    devices come from as few domains as possible.
    """
    assert count <= len(free), "the node has too few devices (docs/internals/guarantees.md, I6)"
    if depth == len(_DOMAINS) or count in (0, len(free)):
        return list(free[:count])
    groups: dict[int, list[Device]] = {}
    for device in free:
        groups.setdefault(_DOMAINS[depth](device), []).append(device)
    # Devices without a domain (-1) are not close to each other, so only single runs prefer them.
    enough = [(key < 0 and count > 1, len(g), key) for key, g in groups.items() if len(g) >= count]
    if enough:
        _, _, smallest = min(enough)
        return closest_devices(groups[smallest], count, depth + 1)
    largest = max(groups.values(), key=len)
    others = [device for device in free if device not in largest]
    return largest + closest_devices(others, count - len(largest), depth)


def describe_devices(devices: Sequence[Device]) -> str:
    """Say what connects some devices of one node, such as "one NVLink island, NUMA node 0"."""
    island, numa, switch = ({domain(device) for device in devices} for domain in _DOMAINS)
    parts = []
    if len(devices) > 1:
        link = {"nvlink": "NVLink", "nvswitch": "NVSwitch"}.get(devices[0].link)
        is_linked = len(island) == 1 and -1 not in island
        parts.append(f"connected by {(link or devices[0].link.upper()) if is_linked else 'PCIe'}")
        if len(switch) == 1 and -1 not in switch:
            parts.append("on one PCIe switch")
    if -1 not in numa:
        parts.append(f"NUMA node{'s' * (len(numa) > 1)} {', '.join(map(str, sorted(numa)))}")
    return ", ".join(parts)
