"""Map the user and group IDs of an image to IDs of the host (docs/tasks/sandbox.md, "Users").

The user that a container starts as is the run's user on the host. All other IDs map into a block
that follows from that host ID, so nothing is allocated or stored. The cache holds an image as if a
container of the staging helpers' user, started as root, had written it.
"""

from itertools import pairwise
from typing import Final

from edge_agent.supervisor.protocol import Body

BLOCK_SIZE: Final = 1 << 16
_BLOCKS: Final = (1 << 15) - 1
HOST_IDS: Final = range(1 << 31, (1 << 31) + _BLOCKS * BLOCK_SIZE)
"""Above the IDs of accounts, /etc/subuid and SSSD, so that a task cannot become a real user."""
_LAST: Final = BLOCK_SIZE - 1
"""No account has this ID, which is -1 in 16 bits. It stands for all larger ones."""


def block_of(uid: int) -> range:
    """Return the further host IDs of the runs that have the host user `uid`."""
    first = HOST_IDS.start + uid % _BLOCKS * BLOCK_SIZE
    return range(first, first + BLOCK_SIZE)


def stored_id(image_id: int, owner: int) -> int:
    """Return the host ID for an ID of a cached image, whose root directory belongs to `owner`."""
    return block_of(owner)[min(image_id, _LAST)] if image_id else owner


def mappings(own_id: int, uid: int) -> list[dict[str, int]]:
    """Return the OCI ID mappings of a container that starts as `own_id` and has host user `uid`.

    Root is always the first mapping and alone in it, because it is stored outside the block.
    """
    own_index = min(own_id, _LAST)
    result = []
    for start, end in pairwise(sorted({0, 1, own_index, own_index + 1, BLOCK_SIZE})):
        inside, outside = (own_id, uid) if start == own_index else (start, block_of(uid)[start])
        result.append({"containerID": inside, "hostID": outside, "size": end - start})
    return result


def has_range(config: Body) -> bool:
    """Return whether an OCI configuration has more than one user."""
    return len(config["linux"]["uidMappings"]) > 1


class ImageIdMap:
    """Translates the user IDs, or the group IDs, of a cached image for one container.

    Args:
        container: The container's OCI ID mappings. If it has one ID, that gets the files of root.
        owner: The ID that the image's root directory has in the cache.
    """

    def __init__(self, container: list[dict[str, int]], owner: int) -> None:
        self.root = container[0]["hostID"]
        self._extents = [(owner, self.root, 1)]
        for each in container[1:]:
            stored = stored_id(each["containerID"], owner)
            self._extents.append((stored, each["hostID"], each["size"]))

    def translate(self, stored: int) -> int:
        """Return the container's host ID for an ID in the cache."""
        for first, host_id, size in self._extents:
            if first <= stored < first + size:
                return host_id + stored - first
        return self.root

    def __str__(self) -> str:
        """Return the text of a uid_map or gid_map file (user_namespaces(7))."""
        return "".join(f"{first} {host_id} {size}\n" for first, host_id, size in self._extents)
