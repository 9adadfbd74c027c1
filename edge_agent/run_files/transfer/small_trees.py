"""Pack small trees in memory, so that they reach the region in one call and one commit."""

from collections.abc import Sequence

from edge_agent.run_files.transfer.blobs import RegionBlobs
from intertie.tree.packer import TreePlan
from intertie.tree.sources import Bytes
from serverlib.blobs.batches import MAX_SMALL_TREE_BLOBS, MAX_SMALL_TREE_BYTES

_BLOBS_PER_PART = 2


def is_small(plans: Sequence[TreePlan]) -> bool:
    """Return whether all blobs of some trees, with their manifests, fit into one call."""
    max_blobs = sum(1 + _BLOBS_PER_PART * len(plan.parts) for plan in plans)
    max_bytes = sum(plan.new_bytes for plan in plans)
    return max_blobs <= MAX_SMALL_TREE_BLOBS and max_bytes <= MAX_SMALL_TREE_BYTES


class SmallTrees:
    """The blobs of the trees of one call."""

    def __init__(self) -> None:
        self.blobs: dict[str, Bytes] = {}

    async def add(self, blob: Bytes) -> None:
        """Keep a blob. Pass this method to a `Packer`, and then add the tree's manifest."""
        self.blobs[blob.sha256] = blob

    async def upload(self, region: RegionBlobs, result_manifests: Sequence[str] = ()) -> bool:
        """Send the blobs. See `RegionBlobs.upload_small_trees`."""
        return await region.upload_small_trees(list(self.blobs.values()), result_manifests)
