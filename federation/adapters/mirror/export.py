"""Copy a mirrored log to the archive, as a static log in the layout of C2SP tlog-tiles."""

from collections.abc import AsyncIterator

from federation.adapters.mirror.reader import MirrorReader
from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log.merkle import leaf_hash
from intertie.billing.metering.log.tiles import WIDTH, Tile, encode_bundle
from intertie.billing.metering.log.trust import Trust, VerifiedCheckpoint, open_checkpoint
from intertie.billing.metering.verify import check_root
from intertie.errors import Reason, error
from serverlib.blobs.archive import Archive
from serverlib.metering.tiles import edge_tiles, tiles_after_append

BATCH = 8 * WIDTH


async def export_log(
    reader: MirrorReader, archive: Archive, trust: Trust, archived: int, opened: VerifiedCheckpoint
) -> None:
    """Extend the archive from `archived` entries to a checkpoint. Idempotent.

    The checkpoint is written last, so it never refers to a missing tile.

    Raises:
        MeteringError: The mirror does not match the checkpoint. Nothing is written.
        IntertieError: CONFIG_INVALID if this is not the archive that the log was written to.
    """
    origin = opened.checkpoint.origin
    path = f"{origin}/checkpoint"
    try:
        note = await archive.get(path)
        size = open_checkpoint(note, trust).checkpoint.size if note else 0
    except MeteringError:
        size = -1  # Another log has the same name. It must not be overwritten.
    if size < archived:
        raise error(
            Reason.CONFIG_INVALID,
            f"archive.url: {archive.url}/{path} is missing, outdated or belongs to another log.",
            remedy="Give each federation its own archive, and move all files to a new URL.",
        )
    # The first pass only verifies, so that a damaged mirror cannot overwrite a good file.
    async for _ in _tiles(reader, archived, opened):
        pass
    async for tiles in _tiles(reader, archived, opened):
        await archive.put((f"{origin}/{tile.path()}", data) for tile, data in tiles)
    if size < opened.checkpoint.size:  # A restored federation can be behind its archive.
        await archive.put([(path, opened.signed)])


async def _tiles(
    reader: MirrorReader, archived: int, opened: VerifiedCheckpoint
) -> AsyncIterator[list[tuple[Tile, bytes]]]:
    """Yield the new tiles and entry bundles in batches. Raises at the end if the root differs."""
    origin, size = opened.checkpoint.origin, opened.checkpoint.size
    edge = await reader.edge_at(origin, archived - archived % WIDTH)
    while (start := edge.size) < size:
        leaves = await reader.entries(origin, start, min(size, start + BATCH))
        edge, writes = tiles_after_append(edge, [leaf_hash(leaf) for leaf in leaves])
        tiles = [(write.tile, write.data) for write in writes if write.tile.width == WIDTH]
        for at in range(0, len(leaves), WIDTH):
            bundle = leaves[at : at + WIDTH]
            tiles.append((Tile(-1, (start + at) // WIDTH, len(bundle)), encode_bundle(bundle)))
        yield tiles
    check_root(Cursor(origin, edge.range, opened.signed), opened)
    yield edge_tiles(edge)
