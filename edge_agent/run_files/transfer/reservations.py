"""Reserve the region's space for a tree, without counting the blobs that it already has."""

from collections.abc import Awaitable, Callable

from edge_agent.run_files.transfer.blobs import RegionBlobs, SendChunk, fail_if_full
from intertie.errors import IntertieError, Reason
from intertie.model.units import format_size
from intertie.tree.packer import PackedTree


class NeverFitsError(Exception):
    """A tree, or a gang's trees together, exceed the space that the region gives to a project."""

    def __init__(self, size: int, max_bytes: int, what: str = "the files") -> None:
        super().__init__(
            f"{what} have {format_size(size)}, and the region's store gives a project at most "
            f"{format_size(max_bytes)}"
        )


async def reserve_tree(
    blobs: RegionBlobs,
    size: int,
    hash_tree: Callable[[], Awaitable[PackedTree]],
    *,
    replace: bool = False,
    must_fit: bool = False,
) -> SendChunk:
    """Reserve `size` bytes, or only what the region lacks if it has too little space.

    Args:
        blobs: The region.
        size: The most that the tree needs.
        hash_tree: Packs the tree without sending it. That reads all files, so it is avoided.
        replace: See `RegionBlobs.reserve`.
        must_fit: Whether to raise NeverFitsError instead of waiting for a larger store.
    """
    try:
        with fail_if_full():
            return await blobs.reserve(size, replace=replace)
    except IntertieError as exc:
        if exc.reason is not Reason.QUOTA_EXCEEDED:
            raise
        max_bytes = exc.metadata.get("max_tree_bytes", "")
    tree = await hash_tree()
    total = tree.manifest.size + sum(tree.blobs.values())
    if must_fit and max_bytes.isdigit() and total > int(max_bytes):
        raise NeverFitsError(total, int(max_bytes))
    # Asking gives the lease the blobs that need not be sent, so it must not be replaced now.
    missing = await blobs.missing(list(tree.blobs))
    while True:
        try:
            return await blobs.reserve(
                tree.manifest.size + sum(tree.blobs[each] for each in missing)
            )
        except IntertieError as exc:
            if not (must_fit and "gang_bytes" in exc.metadata):
                raise
            gang_bytes = int(exc.metadata["gang_bytes"])
            limit = int(exc.metadata["max_tree_bytes"])
        # Another rank may have uploaded the same files while this one has waited.
        before = missing
        missing = await blobs.missing(list(tree.blobs))
        if missing == before:
            raise NeverFitsError(gang_bytes, limit, "the files of all ranks")
