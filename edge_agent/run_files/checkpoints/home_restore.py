"""Restore the home of a workspace in batches, because it can have millions of entries."""

import asyncio
from collections.abc import Iterator, Sequence
from pathlib import Path

from edge_agent.node_disk.steps import StagingContext
from edge_agent.node_disk.trees import remove_tree
from edge_agent.run_files.transfer.files import FileStager, space_needed
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.manifest import Manifest
from intertie.model.workspaces import MAX_HOME_ENTRIES
from intertie.tree.contents import TreeContents
from intertie.tree.writer import TreeWriter, restore_order

_BATCH_BUNDLES = 12


async def restore_home(run: StagingContext, ranks: Sequence[Manifest], files: FileStager) -> None:
    """Replace the content of the home. Raises as `FileStager.write` does.

    With `resume_from`, the snapshot may be the checkpoint of any task. The first rank then wins.
    """
    root = Path(run.directories.checkpoint)
    for path in await asyncio.to_thread(list, root.iterdir()):
        await asyncio.to_thread(remove_tree, str(path))  # Another snapshot was damaged.
    # Batches share directories, which then count repeatedly. The supervisor is exact.
    bytes_left = 4 * run.command.disk
    entries_left = MAX_HOME_ENTRIES
    for manifest in reversed(ranks):
        writer = TreeWriter(root, (), run.uid)
        writer.bytes_left = 4 * run.command.disk // len(ranks)
        on_written = files.meter(sum(manifest.blobs.values()))
        for batch in _batches(manifest):
            contents = TreeContents()
            entries = await contents.add(batch, files.read)
            await asyncio.to_thread(writer.continue_with, entries)
            bytes_left -= await asyncio.to_thread(space_needed, "home", writer, has_holes=True)
            entries_left -= len(entries)
            if min(bytes_left, entries_left) < 0:
                remedy = "Raise resources.disk."
                raise error(Reason.TOO_LARGE, "The home does not fit.", remedy=remedy)
            await contents.unpack(writer, on_written)
        await asyncio.to_thread(writer.finish)
    await asyncio.to_thread(restore_order, root, ranks[0].order)


def _batches(manifest: Manifest) -> Iterator[Manifest]:
    for start in range(0, len(manifest.bundles), _BATCH_BUNDLES):
        yield Manifest(bundles=manifest.bundles[start : start + _BATCH_BUNDLES])
    yield changed(manifest, bundles=())
